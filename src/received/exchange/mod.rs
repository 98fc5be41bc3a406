//! One node's view of which replica has which mutations. It reports its own received sets, processes those of its
//! peers, and computes each keyspace vnode's reconciled watermark: the time up to which all replicas have everything.
//!
//! ```text
//!  own sets ──own_changed──►┌──────────┐──report_for──► a peer, once a second
//!  ring ──────────place────►│ Exchange │◄──on_report─── a peer
//!  clock ─publish, close───►└──────────┘
//!      a record ──arrival──► apply or reject         raised ──► manifest ──saved──► purgeable, ten minutes later
//!                                                    holes ───► missing mutations, fetched from other replicas
//! ```
//!
//! **The closed timestamp.** After a node publishes `closed_through`, it assigns no more mutation IDs at or below that
//! timestamp, and accepts a mutation that old only if some replica has already reported it. Every record is checked
//! before it is logged, so all later records respect the closed timestamp. An earlier record that is not yet in a
//! received set delays *reporting* it ([`Exchange::close`]).
//!
//! **Invariant:** the reconciled watermark only rises, and is based on reports from every replica under this node's
//! placement version.
//!
//! Cost: a vnode whose replicas are equal costs nothing, because its watermark follows from the nodes' closed
//! timestamps. A vnode that changed costs a comparison of a few intervals per report. Memory: one set per vnode and
//! replica.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::report::{Report, ReportNumber, SliceReport};
use super::told::{Reconciled, Told};
use super::{ReceivedSet, Slice};
use crate::codec::RecordKind;
use crate::model::{Instant, KeyspaceId, MutationName, NodeId, Stamp, Vnode};
use draining::Draining;
pub use handshake::Greeted;
use ownership::Separation;
use pace::Pace;
pub use region_lag::{NodeRegions, RegionLag};
use slice::SliceState;
pub use slice::Standing;
pub(crate) use stable::ROLLBACK_MARGIN_US;
pub use whereabouts::Whereabouts;

mod confirm;
mod draining;
mod handshake;
mod ownership;
mod pace;
mod purging;
mod region_lag;
mod slice;
mod stable;
#[cfg(test)]
mod tests;
mod whereabouts;

/// How long what is reconciled stands in the manifest before deletions up to it may go, in microseconds.
pub const PURGE_AFTER_US: u64 = 600_000_000;

/// What one node knows.
#[derive(Debug, Clone)]
pub struct Exchange {
    own: NodeId,
    incarnation: u64,
    /// The number of the last report that was made.
    number: u64,
    /// Promised: nothing else that is stamped so or before is logged.
    published: Stamp,
    /// Told: what is stamped so or before is in the sets, if it is here.
    closed: Stamp,
    /// Boxed, because a tree that is filled in order leaves half of each node unused.
    slices: BTreeMap<Slice, Box<SliceState>>,
    /// The slices by the first report that lists their present state.
    changes: BTreeSet<Change>,
    /// Includes every slice that lacks mutations or awaits a rebuild, so that frequent checks need not visit the others.
    incomplete: BTreeSet<Slice>,
    peers: BTreeMap<NodeId, Peer>,
    /// Who shares a slice with this node, or has in this run: few, however large the cluster. No change concerns the others.
    partners: BTreeSet<NodeId>,
    /// So many bytes of slices a report may have; one slice it has in any case.
    part_bytes: usize,
    /// The latest run known of each origin.
    latest: BTreeMap<NodeId, u64>,
    /// Nodes that have left the cluster for good.
    retired: BTreeSet<NodeId>,
    /// Whether incarnation watermarks may list them as ranges.
    has_retired_ranges: bool,
    /// By peer: the keyspace vnodes that it no longer shares with this node, until it has acknowledged that.
    separations: BTreeMap<NodeId, BTreeMap<Slice, Separation>>,
    draining: Draining,
    purge_after_us: u64,
    /// See [`Exchange::awaiting_stable`].
    awaits_stable: bool,
    /// What the manifest saved, and when; oldest first.
    aging: VecDeque<(Instant, Vec<(Slice, Stamp)>)>,
    /// Old enough, and pinned.
    pinned: BTreeMap<Slice, Stamp>,
}

#[derive(Debug, Clone, Default)]
struct Peer {
    /// The newest report seen.
    newest: Option<ReportNumber>,
    /// The newest report taken in.
    taken: Option<ReportNumber>,
    /// The last report of mine that it has; 0 for none.
    acked: u64,
    /// By number, those of my reports from `acked` on that did not list all, each with the last change that it lists.
    parts: BTreeMap<u64, Change>,
    closed: Option<Stamp>,
    pace: Pace,
}

/// The number of the first report that lists a state of a slice, and the slice.
type Change = (u64, Slice);

/// Behind every slice.
const LAST: Slice = (KeyspaceId(u32::MAX), Vnode(u32::MAX));

/// What became of a report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Taken {
    /// It was taken in, and told something new of these slices.
    In(Vec<Slice>),
    /// A newer one came before it.
    Old,
    /// It builds on one that is not here. The next report to its sender says so.
    Gap,
}

/// What to do with a named record that comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// Log it and apply it.
    Apply,
    /// It is here already, and too old to be applied again: acknowledge it.
    Received,
    /// It is not here, and deletions that are younger may be gone already. Its origin may name it anew.
    Purged,
    /// This node has promised to take nothing so old that nobody told. Its origin may name it anew.
    Closed,
}

/// How one slice stands, for people and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceStatus {
    /// Which slice.
    pub slice: Slice,
    /// The placement in force.
    pub placement: u64,
    /// Whether this replica may be counted.
    pub standing: Standing,
    /// Whether reads are answered: not before everything is here that others held when this node started.
    pub may_answer: bool,
    /// Everything stamped so or before is in all replicas.
    pub reconciled: Stamp,
    /// Deletions so old may be gone.
    pub purged: Stamp,
    /// How many names others have told that this replica lacks.
    pub holes: u64,
    /// How many names each other replica lacks of those that this one has; none if it has told nothing that counts.
    pub lacking: Vec<(NodeId, Option<u64>)>,
}

impl Exchange {
    /// What node `own` knows at the start of the run `incarnation`: nothing. `closed`: what the promises of former runs
    /// cannot have exceeded ([`HybridClock::closed_at_start`](super::namer::HybridClock::closed_at_start)).
    /// `purge_after_us`: see [`PURGE_AFTER_US`].
    pub fn new(own: NodeId, incarnation: u64, closed: Stamp, purge_after_us: u64) -> Exchange {
        Exchange {
            own,
            incarnation,
            number: 0,
            published: closed,
            closed,
            slices: BTreeMap::new(),
            changes: BTreeSet::new(),
            incomplete: BTreeSet::new(),
            peers: BTreeMap::new(),
            partners: BTreeSet::new(),
            part_bytes: usize::MAX,
            latest: BTreeMap::from([(own, incarnation)]),
            retired: BTreeSet::new(),
            has_retired_ranges: false,
            separations: BTreeMap::new(),
            draining: Draining::default(),
            purge_after_us,
            awaits_stable: false,
            aging: VecDeque::new(),
            pinned: BTreeMap::new(),
        }
    }

    /// Lists at most so many bytes of slices in one report; what is left comes with the next. Otherwise each lists everything.
    pub fn in_parts_of(self, part_bytes: usize) -> Exchange {
        Exchange { part_bytes, ..self }
    }

    /// What the manifest and the replayed log say of a slice, before it is placed. What was reconciled counts as saved
    /// now.
    pub fn restore(&mut self, slice: Slice, set: ReceivedSet, reconciled: Reconciled, purged: Stamp, now: Instant) {
        learn(&mut self.latest, &set);
        self.published = self.published.max(reconciled.through).max(purged);
        self.age(vec![(slice, reconciled.through)], now);
        self.slices.insert(slice, Box::new(SliceState::restored(set, reconciled, purged)));
    }

    /// The owners of a slice, and their number: serving, pending, and old ones until they are dropped. A number that is
    /// not higher than before changes nothing. Where this node is no owner, the slice is forgotten.
    pub fn place(&mut self, slice: Slice, placement: u64, replicas: &[NodeId], now: Instant) {
        if !replicas.contains(&self.own) {
            self.release(slice, placement);
            return;
        }
        if self.slices.get(&slice).is_some_and(|state| state.placement >= placement) {
            return;
        }
        self.partners.extend(replicas);
        self.separate(slice, placement, replicas);
        let others = replicas.iter().copied().filter(|node| *node != self.own).collect();
        self.change(slice, now, |state| state.place(placement, others));
    }

    /// This node is no replica of the slice any more, or there is no such keyspace.
    pub fn remove(&mut self, slice: Slice) {
        if let Some(state) = self.slices.remove(&slice) {
            self.changes.remove(&(state.changed, slice));
        }
        self.incomplete.remove(&slice);
        self.pinned.remove(&slice);
    }

    /// This replica has this: durable and inserted. What it had before it still has, also if the store let go of settled
    /// runs before [`Exchange::saved`] said so here.
    pub fn own_changed(&mut self, slice: Slice, set: &ReceivedSet, now: Instant) {
        learn(&mut self.latest, set);
        let mut own = self.slices.get(&slice).map(|state| state.own.clone()).unwrap_or_default();
        let told = Told::new(set.clone(), own.floors().clone());
        if own.set().covers(told.set()) {
            return;
        }
        own.join(&told);
        self.change(slice, now, |state| state.own = own);
    }

    /// Promises: from now on nothing stamped `through` or before is logged that [`Exchange::arrival`] does not let pass.
    /// The answer is what is promised, never less than before.
    ///
    /// The caller has raised its own clock to it ([`HybridClock::closable`](super::namer::HybridClock::closable)). A node
    /// whose clock is known to be ahead of its peers' had better not promise anything: nobody can take it back.
    pub fn publish(&mut self, through: Stamp) -> Stamp {
        self.published = self.published.max(through);
        self.published
    }

    /// What is promised.
    pub fn published(&self) -> Stamp {
        self.published
    }

    /// Tells: whatever this node has that is stamped `through` or before is in its sets, as [`Exchange::own_changed`]
    /// gave them. So the order is: publish; find the lowest stamp that is logged and in no set yet; give the sets;
    /// close below that stamp. Not more than what is promised is told.
    pub fn close(&mut self, through: Stamp) {
        self.end_draining(through);
        self.closed = self.closed.max(through.min(self.published));
    }

    /// The next report to a peer.
    pub fn report_for(&mut self, peer: NodeId) -> Report {
        self.report_after(peer, None)
    }

    /// The report that builds on `part`, the previous one to this peer, or else on the last acknowledged one.
    fn report_after(&mut self, peer: NodeId, part: Option<u64>) -> Report {
        self.number += 1;
        let known = self.peers.get(&peer);
        let base = known.map_or(0, |known| known.acked);
        let mut slices = Separation::unacknowledged(self.separations.get_mut(&peer), base);
        let base = part.unwrap_or(base);
        let listed = known.and_then(|known| known.parts.get(&base)).copied().unwrap_or((base, LAST));
        let mut bytes: usize = slices.iter().map(|(slice, told)| told.size(*slice)).sum();
        let (mut is_whole, mut last) = (true, None);
        let is_partner = self.partners.contains(&peer);
        for change in self.changes.range((Bound::Excluded(listed), Bound::Unbounded)).take_while(|_| is_partner) {
            let Some((slice, told)) = self.told(change.1, peer) else { continue };
            bytes = bytes.saturating_add(told.size(slice));
            is_whole = bytes <= self.part_bytes || last.is_none();
            if !is_whole {
                break;
            }
            slices.push((slice, told));
            last = Some(*change);
        }
        slices.sort_unstable_by_key(|(slice, _)| *slice);
        let report = Report {
            number: ReportNumber { incarnation: self.incarnation, number: self.number },
            base,
            acked: known.and_then(|known| known.taken),
            closed_through: if is_whole { self.closed } else { Stamp::default() },
            slices,
        };
        if let Some(last) = last.filter(|_| !is_whole) {
            self.peers.entry(peer).or_default().parts.insert(self.number, last);
        }
        report
    }

    /// What a peer is told of a slice: nothing if it is no replica.
    fn told(&self, slice: Slice, peer: NodeId) -> Option<(Slice, SliceReport)> {
        let state = self.slices.get(&slice).filter(|state| state.placement > 0 && state.others.contains(&peer))?;
        let told = (state.standing == Standing::Whole).then(|| state.own.clone());
        Some((slice, SliceReport { placement: state.draining.unwrap_or(state.placement), told }))
    }

    /// A report came from a peer, which the connection has proved to be `from`.
    pub fn on_report(&mut self, from: NodeId, report: Report, now: Instant) -> Taken {
        let peer = self.peers.entry(from).or_default();
        if peer.newest >= Some(report.number) {
            return Taken::Old;
        }
        peer.newest = Some(report.number);
        let mine = report.acked.filter(|acked| acked.incarnation == self.incarnation && acked.number <= self.number);
        peer.acked = mine.map_or(0, |acked| acked.number);
        peer.parts = peer.parts.split_off(&peer.acked);
        let same_run = peer.taken.filter(|taken| taken.incarnation == report.number.incarnation);
        if report.base > same_run.map_or(0, |taken| taken.number) {
            return Taken::Gap;
        }
        raise(&mut self.latest, from, report.number.incarnation);
        Taken::In(self.take_in(from, report, now))
    }

    /// What was reconciled before is held fast first: the new closed_through counts for the new sets only. What an earlier run told
    /// holds no more; what this one told does, also where it begins again, as it may go on from there once it hears that it was taken in.
    fn take_in(&mut self, from: NodeId, report: Report, now: Instant) -> Vec<Slice> {
        let taken = self.peers.get(&from).and_then(|peer| peer.taken);
        let is_new_run = taken.is_none_or(|taken| taken.incarnation != report.number.incarnation);
        let listed: BTreeSet<Slice> = report.slices.iter().map(|(slice, _)| *slice).collect();
        let mut touched = listed.clone();
        if report.base == 0 {
            touched
                .extend(self.slices.iter().filter(|(_, state)| state.heard(from).is_some()).map(|(slice, _)| *slice));
        }
        for slice in &touched {
            let low = self.low(*slice);
            let state = self.slices.entry(*slice).or_default();
            state.freeze(low);
            if report.base == 0 && (is_new_run || listed.contains(slice)) {
                state.unhear(from);
            }
        }
        let peer = self.peers.entry(from).or_default();
        peer.taken = Some(report.number);
        peer.closed = peer.closed.max(Some(report.closed_through));
        for (slice, told) in report.slices {
            told.told.iter().for_each(|told| learn(&mut self.latest, told.set()));
            self.slices.entry(slice).or_default().hear(from, told);
        }
        touched.iter().for_each(|slice| self.evaluate(*slice, now));
        touched.into_iter().collect()
    }

    /// What to do with a named record, asked by whoever logs it, in the order of the log. The caller has looked at its
    /// placement and its clock before. One stamped above [`Exchange::published`] is always to be applied.
    pub fn arrival(&self, slice: Slice, name: MutationName, stamp: Stamp) -> Arrival {
        let state = self.slices.get(&slice);
        let here = state.is_some_and(|state| state.own.lists(name));
        if state.is_some_and(|state| stamp <= state.purged) {
            return if here { Arrival::Received } else { Arrival::Purged };
        }
        if stamp > self.published || here || state.is_some_and(|state| state.admits(name)) {
            return Arrival::Apply;
        }
        Arrival::Closed
    }

    /// The same for any record. Data without a name may be older than deletions that are gone here.
    pub fn judge(&self, slice: Slice, kind: RecordKind, stamp: Stamp) -> Arrival {
        match kind {
            RecordKind::Named(name) => self.arrival(slice, name, stamp),
            RecordKind::Nameless { known_through, .. } if known_through < self.purged(slice) => Arrival::Purged,
            RecordKind::Nameless { .. } => Arrival::Apply,
        }
    }

    /// Everything stamped so or before is in all replicas of the slice, or void.
    pub fn reconciled(&self, slice: Slice) -> Stamp {
        self.slices.get(&slice).map_or_else(Stamp::default, |state| state.through(self.low(slice)))
    }

    /// What stamped so or before arrives is not applied; deletions so old may go.
    pub fn purged(&self, slice: Slice) -> Stamp {
        self.slices.get(&slice).map_or_else(Stamp::default, |state| state.purged)
    }

    /// This node's incarnation.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The latest known incarnation of a node; 0 if none is known.
    pub(crate) fn incarnation_of(&self, node: NodeId) -> u64 {
        self.latest.get(&node).copied().unwrap_or(0)
    }

    /// What the manifest does not know yet, of all slices. Worth asking once a minute; it looks at every slice.
    pub fn raised(&self) -> Vec<(Slice, Reconciled)> {
        let (latest, retired) = (|origin: NodeId| self.incarnation_of(origin), self.retired_ranges());
        let placed = self.slices.iter().filter(|(_, state)| state.placement > 0);
        placed
            .map(|(slice, state)| {
                (*slice, state.reconciled(self.low(*slice), self.awaits_stable, latest, &retired), &state.saved)
            })
            .filter(|(_, reconciled, saved)| reconciled != *saved)
            .map(|(slice, reconciled, _)| (slice, reconciled))
            .collect()
    }

    /// The manifest has saved this. The floors among it are told from now on, and the runs below them may leave the
    /// sets.
    pub fn saved(&mut self, saved: &[(Slice, Reconciled)], now: Instant) {
        for (slice, reconciled) in saved {
            let Some(state) = self.slices.get_mut(slice) else { continue };
            state.saved = reconciled.clone();
            if state.own.floors() != &reconciled.floors {
                let own = Told::new(state.own.set().clone(), reconciled.floors.clone());
                self.change(*slice, now, |state| state.own = own);
            }
        }
        self.age(saved.iter().map(|(slice, reconciled)| (*slice, reconciled.through)).collect(), now);
    }

    /// Keeps [`Exchange::purgeable`] from raising this slice, until as many [`Exchange::unpin`]: data without names is
    /// on its way here that may be older than what others purge by then.
    pub fn pin(&mut self, slice: Slice) {
        self.slices.entry(slice).or_default().pins += 1;
    }

    /// Undoes one [`Exchange::pin`].
    pub fn unpin(&mut self, slice: Slice) {
        if let Some(state) = self.slices.get_mut(&slice) {
            state.pins = state.pins.saturating_sub(1);
        }
    }

    /// The names that others have told of a slice and this replica lacks, by who has them. Most are on their way.
    pub fn holes(&self, slice: Slice) -> Vec<(NodeId, ReceivedSet)> {
        self.slices.get(&slice).map(|state| state.holes()).unwrap_or_default()
    }

    /// The placed slices in which this replica has lacked names for longer than `age_us`: these are not on their way any more.
    /// Those at once that are not answered for before the names are here.
    pub fn behind(&self, age_us: u64, now: Instant) -> Vec<Slice> {
        let old = |state: &SliceState| {
            let lacks = state.behind_since().is_some_and(|since| now.since_us(since) >= age_us);
            state.placement > 0 && state.standing == Standing::Whole && (lacks || !state.has_what_it_wanted())
        };
        self.incomplete_slices().filter(|(_, state)| old(state)).map(|(slice, _)| slice).collect()
    }

    fn incomplete_slices(&self) -> impl Iterator<Item = (Slice, &SliceState)> {
        self.incomplete.iter().filter_map(|slice| Some((*slice, &**self.slices.get(slice)?)))
    }

    /// Every slice of which anything is known, also those that are not placed: others have told of them, and their keyspace is yet to
    /// be heard of here, or is gone.
    pub fn slices(&self) -> impl Iterator<Item = Slice> {
        self.slices.keys().copied()
    }

    /// The number of keyspace vnodes that this node replicates.
    pub fn placed(&self) -> usize {
        self.slices.values().filter(|state| state.placement > 0).count()
    }

    /// How many of them await a rebuild.
    pub fn awaiting_rebuild(&self) -> usize {
        self.withdrawn().count()
    }

    /// How every placed slice stands.
    pub fn status(&self) -> impl Iterator<Item = SliceStatus> {
        self.status_after(None)
    }

    /// The same for the slices after this one, in ascending order.
    #[doc(hidden)]
    pub fn status_after(&self, after: Option<Slice>) -> impl Iterator<Item = SliceStatus> {
        let slices = self.slices.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        slices.filter(|(_, state)| state.placement > 0).map(|(slice, state)| SliceStatus {
            slice: *slice,
            placement: state.placement,
            standing: state.standing,
            may_answer: self.may_answer(*slice),
            reconciled: self.reconciled(*slice),
            purged: state.purged,
            holes: if state.standing == Standing::Whole { state.all_holes().count() } else { 0 },
            lacking: state.lacking(),
        })
    }

    /// This replica lost something of the slice, or is about to get it: it tells nothing of it, and nothing is
    /// reconciled.
    pub fn withdraw(&mut self, slice: Slice, now: Instant) {
        self.aging.iter_mut().for_each(|(_, batch)| batch.retain(|(aging, _)| *aging != slice));
        self.pinned.remove(&slice);
        self.change(slice, now, SliceState::withdraw);
    }

    /// The slice is whole again: it has what its sources had told, and takes nothing that is older than what any of them may
    /// have purged.
    pub fn rebuilt(&mut self, slice: Slice, told: Told, purged: Stamp, now: Instant) {
        learn(&mut self.latest, told.set());
        self.published = self.published.max(purged);
        self.change(slice, now, |state| {
            state.saved.floors = told.floors().clone();
            state.own = told;
            state.purged = state.purged.max(purged);
            state.stand(Standing::Whole);
        });
    }

    /// Changes what is told of a slice: holds fast what was reconciled, and decides anew.
    fn change(&mut self, slice: Slice, now: Instant, change: impl FnOnce(&mut SliceState)) {
        let low = self.low(slice);
        let next = self.number + 1;
        let state = self.slices.entry(slice).or_default();
        state.freeze(low);
        change(state);
        self.changes.remove(&(state.changed, slice));
        state.changed = next;
        self.changes.insert((next, slice));
        self.evaluate(slice, now);
    }

    fn evaluate(&mut self, slice: Slice, now: Instant) {
        let low = self.low(slice);
        if let Some(state) = self.slices.get_mut(&slice) {
            state.evaluate(low, now);
            if state.is_incomplete() {
                self.incomplete.insert(slice);
            } else {
                self.incomplete.remove(&slice);
            }
        }
    }

    /// The lowest closed_through of all replicas of a slice, as last told. Meaningless where one has told nothing.
    fn low(&self, slice: Slice) -> Stamp {
        let others = self.slices.get(&slice).map_or(&[][..], |state| &state.others);
        let closed = |other: &NodeId| self.peers.get(other).and_then(|peer| peer.closed).unwrap_or(Stamp(i64::MIN));
        others.iter().map(closed).fold(self.closed, Stamp::min)
    }

    fn age(&mut self, batch: Vec<(Slice, Stamp)>, now: Instant) {
        match self.aging.back_mut() {
            Some((at, last)) if *at == now => last.extend(batch),
            _ if batch.is_empty() => {}
            _ => self.aging.push_back((now, batch)),
        }
    }
}

/// A run is known once anybody has told of it.
fn learn(latest: &mut BTreeMap<NodeId, u64>, set: &ReceivedSet) {
    set.runs().for_each(|(origin, incarnation, _)| raise(latest, origin, incarnation));
}

fn raise(latest: &mut BTreeMap<NodeId, u64>, origin: NodeId, incarnation: u64) {
    let known = latest.entry(origin).or_insert(incarnation);
    *known = incarnation.max(*known);
}
