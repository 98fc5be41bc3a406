//! The mutation IDs that this replica has and may report.
//!
//! ```text
//!   inserted ──► pending ──a sync begins──► syncing ──it is done──► fresh ──a caller asks──► sets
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

use trefoil_model::{KeyspaceId, MutationId, Stamp, Timestamp, Vnode};

use super::missed::NO_FLOOR;
use super::ownership::Foreign;
use crate::commitlog::Position;
use crate::received::gathered::Gathered;
use crate::received::reported_state::{IncarnationWatermarks, ReportedState};
use crate::received::{ReceivedSet, ReceivedSets, Slice};
use crate::store::change_logs::Arrivals;
use crate::store::manifest::change::{Change, State};

#[derive(Debug, Default)]
pub(in crate::store) struct MutationIds {
    sets: ReceivedSets,
    /// IDs that may be reported, but are not yet merged into `sets`.
    fresh: Gathered,
    /// IDs of inserted records that are neither durable nor covered by a running sync.
    pending: Gathered,
    /// IDs of inserted records that a running sync covers, with the position up to which each sync reaches, in
    /// ascending order.
    syncing: VecDeque<(Position, Gathered)>,
    /// The end of the last record that was logged in this run. That record may not be inserted yet.
    appended: Position,
    /// Every record that ends at or before this position is durable.
    synced: Position,
    /// Every record that ends at or before this position is inserted.
    inserted: Position,
    /// The sets that contain IDs which are not yet saved in the manifest.
    unsaved: BTreeSet<(KeyspaceId, Vnode)>,
    /// The sets that have grown since the last call of `take_grown`.
    grown: BTreeSet<(KeyspaceId, Vnode)>,
    /// The closed timestamp. This node accepts no mutation with an HLC timestamp at or before it, unless this or
    /// another replica already has the mutation.
    closed_through: Stamp,
    /// The keyspace vnodes that await a rebuild after a loss. No IDs are reported for them; other replicas report the
    /// writes that arrive meanwhile.
    withdrawn: BTreeSet<Slice>,
    /// For each rebuilt keyspace vnode, a log position. The IDs of records up to it are ignored, even if the records
    /// are inserted later.
    named_from: BTreeMap<Slice, Position>,
    /// Vnodes that the store does not hold. Their IDs are ignored.
    foreign: Foreign,
    /// Keyspaces whose memtables may have data of foreign vnodes.
    unflushed_foreign: BTreeSet<KeyspaceId>,
    /// How often each keyspace vnode was taken out of service in this run.
    pub(super) withdrawals: BTreeMap<Slice, u64>,
    /// The IDs that each keyspace vnode had when it lost data in this run. They are kept until it is rebuilt.
    pub(in crate::store) before_loss: ReceivedSets,
    /// The keyspace vnodes that got IDs without their records in this run. Each has the closed timestamp when that last
    /// happened, and a lower bound on the write timestamps of all these mutations.
    pub(in crate::store) adoptions: BTreeMap<Slice, (Stamp, Timestamp)>,
    /// The vnodes that got changes for a change log.
    pub(in crate::store) arrivals: Arrivals,
    /// Groups of records that are about to be logged, or are logged but not yet both synced and inserted, in log order.
    unsettled: VecDeque<Unsettled>,
}

/// A group of records whose IDs cannot be reported yet.
#[derive(Debug)]
struct Unsettled {
    /// The lowest HLC timestamp among the records.
    lowest: Stamp,
    /// The end of the last record, or `None` until the records are logged.
    end: Option<Position>,
    /// Whether the log has refused them, and no later group has been logged.
    is_refused: bool,
    /// Whether a vnode was withdrawn after they were admitted.
    precedes_withdrawal: bool,
}

impl MutationIds {
    /// Starts from the state saved in the manifest. The log must then be replayed from the manifest's replay position.
    pub(in crate::store) fn new(saved: &State) -> MutationIds {
        MutationIds {
            sets: saved.received.clone(),
            inserted: saved.replay_from,
            withdrawn: saved.withdrawn.keys().copied().collect(),
            named_from: saved.named_from.clone(),
            foreign: saved.marks.foreign.clone(),
            ..MutationIds::default()
        }
    }

    /// The position up to which the log is inserted. The next record to be inserted begins at or after it.
    pub(in crate::store) fn inserted(&self) -> Position {
        self.inserted
    }

    /// The end of the last record that was logged in this run.
    pub(in crate::store) fn appended(&self) -> Position {
        self.appended
    }

    /// The position up to which the log is durable.
    pub(in crate::store) fn synced(&self) -> Position {
        self.synced
    }

    /// Notes that records were logged up to `end`.
    pub(in crate::store) fn on_appended(&mut self, end: Position) {
        self.appended = end.max(self.appended);
        for group in self.unsettled.iter_mut().rev().take_while(|group| group.end.is_none()) {
            group.end = Some(end);
            group.is_refused = false;
        }
    }

    /// Notes that the log has refused the group that was begun last.
    pub(in crate::store) fn on_refused(&mut self) {
        for group in self.unsettled.iter_mut().rev().take_while(|group| group.end.is_none()) {
            group.is_refused = true;
        }
    }

    /// Forgets the refused groups. Call it once they cannot be replayed.
    pub(in crate::store) fn forget_refused(&mut self) {
        self.unsettled.retain(|group| !group.is_refused);
    }

    /// Registers a group of records that is about to be logged, and returns the closed timestamp. `lowest` is the
    /// group's lowest HLC timestamp.
    ///
    /// A group that the log refuses stays registered, because it may be replayed when the log is reopened. It stays
    /// until a later group is logged or [`MutationIds::forget_refused`] is called.
    pub(in crate::store) fn begin(&mut self, lowest: Stamp) -> Stamp {
        self.unsettled.push_back(Unsettled { lowest, end: None, is_refused: false, precedes_withdrawal: false });
        self.closed_through
    }

    /// Unregisters the group that was begun last, of which nothing was written.
    pub(in crate::store) fn cancel(&mut self) {
        self.unsettled.pop_back_if(|group| group.end.is_none());
    }

    /// Advances the closed timestamp to `through`. Afterwards no record with an HLC timestamp at or before it is
    /// logged, except as the invariant of [`MutationIds::closed_through`] allows. Returns the HLC timestamp up to which
    /// the current sets are complete.
    pub(in crate::store) fn close(&mut self, through: Stamp) -> Stamp {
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

    /// The closed timestamp. No mutation at or before it is accepted, unless this or another replica already has the
    /// mutation.
    pub(in crate::store) fn closed_through(&self) -> Stamp {
        self.closed_through
    }

    /// Whether this replica has the mutation ID and may report it.
    pub(in crate::store) fn has(&mut self, slice: (KeyspaceId, Vnode), name: MutationId) -> bool {
        self.sets().get(&slice).is_some_and(|set| set.contains(name))
    }

    /// The IDs that may be reported for one keyspace vnode.
    pub(in crate::store) fn of(&mut self, slice: Slice) -> ReceivedSet {
        self.sets().get(&slice).cloned().unwrap_or_default()
    }

    /// Adds IDs that came without their records. The manifest must already have them, and the data that they stand for.
    /// `floor` is a lower bound on their write timestamps.
    pub(in crate::store) fn adopted(&mut self, slice: Slice, ids: &ReceivedSet, floor: Timestamp) {
        self.sets();
        self.sets.entry(slice).or_default().union(ids);
        self.grown.insert(slice);
        self.note_adoption(slice, floor);
    }

    fn note_adoption(&mut self, slice: Slice, floor: Timestamp) {
        let floor = self.adoptions.get(&slice).map_or(floor, |(_, earlier)| floor.min(*earlier));
        self.adoptions.insert(slice, (self.closed_through, floor));
        self.arrivals.on_adopted(slice);
    }

    /// Drops the IDs of incarnations below the incarnation watermarks in `settled`, which need not be reported any
    /// more.
    pub(in crate::store) fn forget(&mut self, slice: Slice, settled: &IncarnationWatermarks) {
        self.sets();
        let Some(set) = self.sets.get_mut(&slice) else { return };
        *set = ReportedState::new(std::mem::take(set), settled.clone()).set().clone();
    }

    /// Returns the sets that have grown since the previous call.
    pub(in crate::store) fn take_grown(&mut self) -> Vec<((KeyspaceId, Vnode), ReceivedSet)> {
        self.sets();
        let grown = std::mem::take(&mut self.grown);
        grown.into_iter().filter_map(|slice| Some((slice, self.sets.get(&slice)?.clone()))).collect()
    }

    /// Notes that the record that ends at `end` is inserted.
    pub(in crate::store) fn on_inserted(&mut self, end: Position, name: Option<((KeyspaceId, Vnode), MutationId)>) {
        self.inserted = end.max(self.inserted);
        let Some((place, name)) = name else { return };
        if self.is_ignored(place, end) {
            return;
        }
        self.stage(end).add(place, name);
    }

    /// Prefetches the entries for the IDs of records that end at or just before `end`. See [`Gathered::prefetch`].
    pub(in crate::store) fn prefetch(&mut self, end: Position, slices: impl Iterator<Item = Slice>) {
        self.stage(end).prefetch(slices);
    }

    /// The stage (`fresh`, `syncing` or `pending`) for the ID of an inserted record that ends at `end`.
    fn stage(&mut self, end: Position) -> &mut Gathered {
        let syncing = self.syncing.iter_mut().find(|(to, _)| end <= *to).map(|(_, ids)| ids);
        if end <= self.synced { &mut self.fresh } else { syncing.unwrap_or(&mut self.pending) }
    }

    /// Whether the ID of a record that ends at `end` is ignored.
    fn is_ignored(&self, slice: Slice, end: Position) -> bool {
        self.withdrawn.contains(&slice)
            || self.foreign.contains(slice)
            || self.named_from.get(&slice).is_some_and(|from| end <= *from)
    }

    /// Remembers the IDs of keyspace vnodes that are about to be taken out of service after a loss.
    pub(super) fn note_loss(&mut self, slices: impl Iterator<Item = Slice>) {
        for slice in slices {
            if !self.withdrawn.contains(&slice) {
                let ids = self.of(slice);
                self.before_loss.insert(slice, ids);
            }
        }
    }

    /// Drops the IDs of these keyspace vnodes, and ignores further ones until they are rebuilt.
    pub(in crate::store) fn withdraw(&mut self, slices: impl Iterator<Item = Slice>) {
        for slice in slices {
            if self.withdrawn.insert(slice) {
                *self.withdrawals.entry(slice).or_default() += 1;
                for group in &mut self.unsettled {
                    group.precedes_withdrawal = true;
                }
            }

            self.sets.remove(&slice);
            self.fresh.remove(slice);
            self.pending.remove(slice);
            for (_, ids) in &mut self.syncing {
                ids.remove(slice);
            }
            self.unsaved.remove(&slice);
            self.grown.remove(&slice);
        }
    }

    /// Whether a record that was admitted before a withdrawal may still be inserted.
    pub(super) fn awaits_earlier_records(&self) -> bool {
        self.unsettled.iter().any(|group| group.precedes_withdrawal && group.end.is_none_or(|end| end > self.inserted))
    }

    /// Replaces the foreign vnodes, and forgets their IDs.
    pub(in crate::store) fn set_foreign(&mut self, foreign: Foreign) {
        self.sets();
        let known = self.sets.keys().chain(&self.withdrawn).chain(self.named_from.keys());
        let mut released: BTreeSet<Slice> = known.copied().collect();
        released.extend(self.pending.slices().chain(self.syncing.iter().flat_map(|(_, ids)| ids.slices())).copied());
        released.retain(|slice| foreign.contains(*slice));

        self.withdraw(released.iter().copied());
        self.withdrawn.retain(|slice| !released.contains(slice));
        self.named_from.retain(|slice, _| !released.contains(slice));
        self.before_loss.retain(|slice, _| !released.contains(slice));
        self.add_unflushed_foreign(released.into_iter().map(|(keyspace, _)| keyspace));
        self.foreign = foreign;
    }

    /// Notes records that were inserted although their vnodes are foreign.
    pub(in crate::store) fn note_foreign(&mut self, inserted: impl Iterator<Item = Slice>) {
        if !self.foreign.0.is_empty() {
            self.unflushed_foreign.extend(inserted.filter(|slice| self.foreign.contains(*slice)).map(|slice| slice.0));
        }
    }

    pub(in crate::store) fn add_unflushed_foreign(&mut self, keyspaces: impl Iterator<Item = KeyspaceId>) {
        self.unflushed_foreign.extend(keyspaces);
    }

    pub(in crate::store) fn take_unflushed_foreign(&mut self) -> BTreeSet<KeyspaceId> {
        std::mem::take(&mut self.unflushed_foreign)
    }

    /// The keyspaces that have a received set.
    pub(in crate::store) fn keyspaces(&mut self) -> BTreeSet<KeyspaceId> {
        self.sets().keys().map(|(keyspace, _)| *keyspace).collect()
    }

    /// Drops the IDs and all related state of keyspaces that have been removed.
    pub(in crate::store) fn forget_keyspaces(&mut self, gone: &BTreeSet<KeyspaceId>) {
        self.sets.retain(|(keyspace, _), _| !gone.contains(keyspace));
        self.named_from.retain(|(keyspace, _), _| !gone.contains(keyspace));
        self.adoptions.retain(|(keyspace, _), _| !gone.contains(keyspace));
        for slices in [&mut self.unsaved, &mut self.grown, &mut self.withdrawn] {
            slices.retain(|(keyspace, _)| !gone.contains(keyspace));
        }
    }

    /// Returns a rebuilt keyspace vnode to service, once the manifest records that it has all that its sources had
    /// reported. `ids` replaces its set, and the IDs of records logged up to `from` are ignored.
    pub(in crate::store) fn rebuilt(&mut self, slice: Slice, ids: &ReceivedSet, from: Position) {
        self.sets();
        self.withdrawn.remove(&slice);
        self.named_from.insert(slice, from);
        self.sets.insert(slice, ids.clone());
        self.grown.insert(slice);
        self.note_adoption(slice, NO_FLOOR);
    }

    /// Notes the start of a sync that makes all logged records durable. They end at `end`.
    pub(in crate::store) fn on_sync_begun(&mut self, end: Position) {
        if self.syncing.back().is_none_or(|(to, _)| *to < end) {
            self.syncing.push_back((end, std::mem::take(&mut self.pending)));
        }
    }

    /// Notes that the sync that was begun at `end` has finished.
    pub(in crate::store) fn on_synced(&mut self, end: Position) {
        self.synced = end.max(self.synced);
        while let Some((_, mut ids)) = self.syncing.pop_front_if(|(to, _)| *to <= end) {
            for (place, ids) in ids.drain() {
                self.fresh.add_all(place, ids);
            }
        }
    }

    /// All IDs that may be reported.
    pub(in crate::store) fn sets(&mut self) -> &ReceivedSets {
        self.merge_fresh(usize::MAX);
        &self.sets
    }

    /// Merges the `fresh` IDs of at most `slices_max` keyspace vnodes into the sets. Returns whether that limit was
    /// reached.
    pub(in crate::store) fn merge_fresh(&mut self, slices_max: usize) -> bool {
        let mut slices = 0;
        for (place, ids) in self.fresh.take(slices_max) {
            slices += 1;
            let set = self.sets.entry(place).or_default();
            if !ids.difference(set).is_empty() {
                set.union(&ids);
                self.unsaved.insert(place);
                self.grown.insert(place);
            }
        }
        slices == slices_max
    }

    /// Returns the sets with unsaved IDs as changes for the next manifest edit, and marks them as saved.
    pub(in crate::store) fn take_unsaved(&mut self) -> Vec<Change> {
        self.sets();
        let unsaved = std::mem::take(&mut self.unsaved);
        let sets = unsaved.into_iter().filter_map(|place| Some((place, self.sets.get(&place)?.clone())));
        sets.map(|((keyspace, vnode), set)| Change::Received(keyspace, vnode, set)).collect()
    }

    /// Marks the sets from [`MutationIds::take_unsaved`] as unsaved again, after their edit has failed.
    pub(in crate::store) fn not_saved(&mut self, changes: &[Change]) {
        for change in changes {
            if let Change::Received(keyspace, vnode, _) = change {
                self.unsaved.insert((*keyspace, *vnode));
            }
        }
    }
}
