//! The mutation IDs that this replica has and may report.
//!
//! ```text
//!   inserted ──► pending ──a sync begins──► syncing ──it is done──► fresh ──somebody asks──► sets
//!      ├── a sync that covers it runs ─────────►                      ▲
//!      └── synced already ────────────────────────────────────────────┘
//! ```
//!
//! **Invariant:** an ID is in a received set only if its record is durable in the log *and* inserted. Records are
//! inserted in log order, so two positions decide this: the synced position and the inserted position.
//!
//! IDs are accumulated per keyspace vnode and merged set by set, because in a table that is synced every few seconds, a
//! million IDs can become reportable at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::change::{Change, State};
use super::change_logs::Arrivals;
use super::missed::NO_FLOOR;
use super::ownership::Foreign;
use crate::commitlog::Position;
use crate::model::{KeyspaceId, MutationName, Stamp, Timestamp, Vnode};
use crate::received::gathered::Gathered;
use crate::received::told::{Floors, Told};
use crate::received::{ReceivedSet, ReceivedSets, Slice};

#[derive(Debug, Default)]
pub(super) struct Names {
    sets: ReceivedSets,
    /// To be told, and not in the sets yet.
    fresh: Gathered,
    /// Inserted, not durable, and no sync covers it.
    pending: Gathered,
    /// Inserted and covered by syncs that run: up to where each reaches, ascending.
    syncing: VecDeque<(Position, Gathered)>,
    /// Where the last record that was logged in this run ends; inserted it may not be yet.
    appended: Position,
    /// Everything that ends here or before is durable.
    synced: Position,
    /// Everything that ends here or before is inserted.
    inserted: Position,
    /// Sets of which the manifest does not know all.
    unsaved: BTreeSet<(KeyspaceId, Vnode)>,
    /// Sets that have grown since somebody asked which had.
    grown: BTreeSet<(KeyspaceId, Vnode)>,
    /// This node has promised to take nothing stamped at or before, except for what it or another replica has already.
    closed_through: Stamp,
    /// Slices of which nothing may be told: something was lost, and what comes meanwhile is told by others.
    withdrawn: BTreeSet<Slice>,
    /// Of slices that were rebuilt since: what was logged before is not among the names, even if it is met only now.
    named_from: BTreeMap<Slice, Position>,
    /// Vnodes that the store does not hold. Their IDs are ignored.
    foreign: Foreign,
    /// Keyspaces whose memtables may have data of foreign vnodes.
    unflushed_foreign: BTreeSet<KeyspaceId>,
    /// How often each slice was withdrawn in this run.
    pub(super) withdrawals: BTreeMap<Slice, u64>,
    /// The IDs that each slice had when it lost data in this run, until it is rebuilt.
    pub(super) before_loss: ReceivedSets,
    /// The slices that got IDs without their records in this run: the closed timestamp when that last happened, and a
    /// floor of the write timestamps of all these mutations.
    pub(super) adoptions: BTreeMap<Slice, (Stamp, Timestamp)>,
    /// The vnodes that got changes for a change log.
    pub(super) arrivals: Arrivals,
    /// Groups of records that are about to be logged, or are logged and not all told yet; in log order.
    unsettled: VecDeque<Unsettled>,
}

/// One group of records that is on its way into the sets.
#[derive(Debug)]
struct Unsettled {
    /// The lowest stamp among them.
    lowest: Stamp,
    /// Where the last of them ends; `None` while they are not logged yet.
    end: Option<Position>,
    /// Whether the log has refused them, and no later group has been logged.
    is_refused: bool,
    /// Whether a vnode was withdrawn after they were admitted.
    precedes_withdrawal: bool,
}

impl Names {
    /// What the manifest saved, with the log to be replayed from where it says.
    pub(super) fn new(saved: &State) -> Names {
        Names {
            sets: saved.received.clone(),
            inserted: saved.replay_from,
            withdrawn: saved.withdrawn.keys().copied().collect(),
            named_from: saved.named_from.clone(),
            foreign: saved.marks.foreign.clone(),
            ..Names::default()
        }
    }

    /// Up to where the log is inserted: where the next record to be inserted begins, or before.
    pub(super) fn inserted(&self) -> Position {
        self.inserted
    }

    /// Where the last record that was logged in this run ends.
    pub(super) fn appended(&self) -> Position {
        self.appended
    }

    /// Up to where the log is durable.
    pub(super) fn synced(&self) -> Position {
        self.synced
    }

    /// Records were logged, up to `end`.
    pub(super) fn on_appended(&mut self, end: Position) {
        self.appended = end.max(self.appended);
        self.unsettled
            .iter_mut()
            .rev()
            .take_while(|group| group.end.is_none())
            .for_each(|group| (group.end, group.is_refused) = (Some(end), false));
    }

    /// The log has refused the group that was begun last.
    pub(super) fn on_refused(&mut self) {
        self.unsettled
            .iter_mut()
            .rev()
            .take_while(|group| group.end.is_none())
            .for_each(|group| group.is_refused = true);
    }

    /// The refused groups can no longer be replayed.
    pub(super) fn forget_refused(&mut self) {
        self.unsettled.retain(|group| !group.is_refused);
    }

    /// Records stamped from `lowest` on are about to be logged; answers what is promised. A group that the log refused
    /// counts on, as it may be read back when the log is opened again, until a later one is logged or
    /// [`Names::forget_refused`] is called.
    pub(super) fn begin(&mut self, lowest: Stamp) -> Stamp {
        self.unsettled.push_back(Unsettled { lowest, end: None, is_refused: false, precedes_withdrawal: false });
        self.closed_through
    }

    /// Nothing of what was begun last was written.
    pub(super) fn cancel(&mut self) {
        self.unsettled.pop_back_if(|group| group.end.is_none());
    }

    /// From now on nothing is logged that is stamped at or before `through`, except as the invariant of
    /// [`Names::closed_through`] allows. Answers up to where the sets, as they are now, hold all there will be.
    pub(super) fn close(&mut self, through: Stamp) -> Stamp {
        self.closed_through = through.max(self.closed_through);
        self.settled_through(self.closed_through)
    }

    /// The latest time up to `through` that precedes every group which is not yet both synced and inserted.
    pub(super) fn settled_through(&mut self, through: Stamp) -> Stamp {
        let settled = self.inserted.min(self.synced);
        while self.unsettled.pop_front_if(|group| group.end.is_some_and(|end| end <= settled)).is_some() {}
        let before = |group: &Unsettled| Stamp(group.lowest.0.saturating_sub(1));
        self.unsettled.iter().map(before).fold(through, Stamp::min)
    }

    /// What is promised.
    pub(super) fn closed_through(&self) -> Stamp {
        self.closed_through
    }

    /// Whether this replica has the name and may say so.
    pub(super) fn has(&mut self, slice: (KeyspaceId, Vnode), name: MutationName) -> bool {
        self.sets().get(&slice).is_some_and(|set| set.contains(name))
    }

    /// What may be told of one slice.
    pub(super) fn of(&mut self, slice: Slice) -> ReceivedSet {
        self.sets().get(&slice).cloned().unwrap_or_default()
    }

    /// Names that the manifest has, with the data that they stand for.
    pub(super) fn adopted(&mut self, slice: Slice, names: &ReceivedSet, floor: Timestamp) {
        self.sets();
        self.sets.entry(slice).or_default().union(names);
        self.grown.insert(slice);
        self.note_adoption(slice, floor);
    }

    fn note_adoption(&mut self, slice: Slice, floor: Timestamp) {
        let floor = self.adoptions.get(&slice).map_or(floor, |(_, earlier)| floor.min(*earlier));
        self.adoptions.insert(slice, (self.closed_through, floor));
        self.arrivals.on_adopted(slice);
    }

    /// Leaves out the runs that are settled: nothing is left to be said of them.
    pub(super) fn forget(&mut self, slice: Slice, settled: &Floors) {
        self.sets();
        let Some(set) = self.sets.get_mut(&slice) else { return };
        *set = Told::new(std::mem::take(set), settled.clone()).set().clone();
    }

    /// The sets that have grown since this was asked before.
    pub(super) fn take_grown(&mut self) -> Vec<((KeyspaceId, Vnode), ReceivedSet)> {
        self.sets();
        let grown = std::mem::take(&mut self.grown);
        grown.into_iter().filter_map(|slice| Some((slice, self.sets.get(&slice)?.clone()))).collect()
    }

    /// The record that ends at `end` is inserted.
    pub(super) fn on_inserted(&mut self, end: Position, name: Option<((KeyspaceId, Vnode), MutationName)>) {
        self.inserted = end.max(self.inserted);
        let Some((place, name)) = name else { return };
        if self.is_passed_over(place, end) {
            return;
        }
        self.stage(end).add(place, name);
    }

    /// Prepares for the names of records that end at `end` or just before: see [`Gathered::prefetch`].
    pub(super) fn prefetch(&mut self, end: Position, slices: impl Iterator<Item = Slice>) {
        self.stage(end).prefetch(slices);
    }

    /// Where the name of an inserted record belongs that ends there.
    fn stage(&mut self, end: Position) -> &mut Gathered {
        let syncing = self.syncing.iter_mut().find(|(to, _)| end <= *to).map(|(_, names)| names);
        if end <= self.synced { &mut self.fresh } else { syncing.unwrap_or(&mut self.pending) }
    }

    /// Whether the name of a record that ends there does not count.
    fn is_passed_over(&self, slice: Slice, end: Position) -> bool {
        self.withdrawn.contains(&slice)
            || self.foreign.contains(slice)
            || self.named_from.get(&slice).is_some_and(|from| end <= *from)
    }

    /// Remembers the IDs of slices that are about to be withdrawn after a loss.
    pub(super) fn note_loss(&mut self, slices: impl Iterator<Item = Slice>) {
        for slice in slices {
            if !self.withdrawn.contains(&slice) {
                let ids = self.of(slice);
                self.before_loss.insert(slice, ids);
            }
        }
    }

    /// Nothing is told of these slices any more.
    pub(super) fn withdraw(&mut self, slices: impl Iterator<Item = Slice>) {
        for slice in slices {
            if self.withdrawn.insert(slice) {
                *self.withdrawals.entry(slice).or_default() += 1;
                self.unsettled.iter_mut().for_each(|group| group.precedes_withdrawal = true);
            }
            self.sets.remove(&slice);
            self.fresh.remove(slice);
            self.pending.remove(slice);
            self.syncing.iter_mut().for_each(|(_, names)| names.remove(slice));
            self.unsaved.remove(&slice);
            self.grown.remove(&slice);
        }
    }

    /// Whether a record that was admitted before a withdrawal may still be inserted.
    pub(super) fn awaits_earlier_records(&self) -> bool {
        self.unsettled.iter().any(|group| group.precedes_withdrawal && group.end.is_none_or(|end| end > self.inserted))
    }

    /// Replaces the foreign vnodes, and forgets their IDs.
    pub(super) fn set_foreign(&mut self, foreign: Foreign) {
        self.sets();
        let known = self.sets.keys().chain(&self.withdrawn).chain(self.named_from.keys());
        let mut released: BTreeSet<Slice> = known.copied().collect();
        released
            .extend(self.pending.slices().chain(self.syncing.iter().flat_map(|(_, names)| names.slices())).copied());
        released.retain(|slice| foreign.contains(*slice));
        self.withdraw(released.iter().copied());
        self.withdrawn.retain(|slice| !released.contains(slice));
        self.named_from.retain(|slice, _| !released.contains(slice));
        self.before_loss.retain(|slice, _| !released.contains(slice));
        self.add_unflushed_foreign(released.into_iter().map(|(keyspace, _)| keyspace));
        self.foreign = foreign;
    }

    /// Notes records that were inserted although their vnodes are foreign.
    pub(super) fn note_foreign(&mut self, inserted: impl Iterator<Item = Slice>) {
        if !self.foreign.0.is_empty() {
            self.unflushed_foreign.extend(inserted.filter(|slice| self.foreign.contains(*slice)).map(|slice| slice.0));
        }
    }

    pub(super) fn add_unflushed_foreign(&mut self, keyspaces: impl Iterator<Item = KeyspaceId>) {
        self.unflushed_foreign.extend(keyspaces);
    }

    pub(super) fn take_unflushed_foreign(&mut self) -> BTreeSet<KeyspaceId> {
        std::mem::take(&mut self.unflushed_foreign)
    }

    /// The keyspaces of which there are names.
    pub(super) fn keyspaces(&mut self) -> BTreeSet<KeyspaceId> {
        self.sets().keys().map(|(keyspace, _)| *keyspace).collect()
    }

    /// Nothing is told of these keyspaces any more: they are gone.
    pub(super) fn forget_keyspaces(&mut self, gone: &BTreeSet<KeyspaceId>) {
        self.sets.retain(|(keyspace, _), _| !gone.contains(keyspace));
        self.named_from.retain(|(keyspace, _), _| !gone.contains(keyspace));
        self.adoptions.retain(|(keyspace, _), _| !gone.contains(keyspace));
        for slices in [&mut self.unsaved, &mut self.grown, &mut self.withdrawn] {
            slices.retain(|(keyspace, _)| !gone.contains(keyspace));
        }
    }

    /// A slice has all that its sources had told, as the manifest says; what was logged up to `from` is not among the names.
    pub(super) fn rebuilt(&mut self, slice: Slice, names: &ReceivedSet, from: Position) {
        self.sets();
        self.withdrawn.remove(&slice);
        self.named_from.insert(slice, from);
        self.sets.insert(slice, names.clone());
        self.grown.insert(slice);
        self.note_adoption(slice, NO_FLOOR);
    }

    /// A sync begins that makes everything durable that was logged, which is up to `end`.
    pub(super) fn on_sync_begun(&mut self, end: Position) {
        if self.syncing.back().is_none_or(|(to, _)| *to < end) {
            self.syncing.push_back((end, std::mem::take(&mut self.pending)));
        }
    }

    /// The log is durable up to `end`, where a sync was begun.
    pub(super) fn on_synced(&mut self, end: Position) {
        self.synced = end.max(self.synced);
        while let Some((_, mut names)) = self.syncing.pop_front_if(|(to, _)| *to <= end) {
            names.drain().for_each(|(place, names)| self.fresh.add_all(place, names));
        }
    }

    /// All that may be told.
    pub(super) fn sets(&mut self) -> &ReceivedSets {
        self.join(usize::MAX);
        &self.sets
    }

    /// Joins what is to be told with the sets, of so many slices at most; whether there were as many.
    pub(super) fn join(&mut self, slices_max: usize) -> bool {
        let mut slices = 0;
        for (place, names) in self.fresh.take(slices_max) {
            slices += 1;
            let set = self.sets.entry(place).or_default();
            if !names.difference(set).is_empty() {
                set.union(&names);
                self.unsaved.insert(place);
                self.grown.insert(place);
            }
        }
        slices == slices_max
    }

    /// The sets that the manifest does not know all of, as changes for its next edit.
    pub(super) fn take_unsaved(&mut self) -> Vec<Change> {
        self.sets();
        let unsaved = std::mem::take(&mut self.unsaved);
        let sets = unsaved.into_iter().filter_map(|place| Some((place, self.sets.get(&place)?.clone())));
        sets.map(|((keyspace, vnode), set)| Change::Received(keyspace, vnode, set)).collect()
    }

    /// Takes back what [`Names::take_unsaved`] gave for an edit that failed.
    pub(super) fn not_saved(&mut self, changes: &[Change]) {
        for change in changes {
            if let Change::Received(keyspace, vnode, _) = change {
                self.unsaved.insert((*keyspace, *vnode));
            }
        }
    }
}
