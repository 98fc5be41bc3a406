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

use trefoil_model::codec::RecordKind;
use trefoil_model::{Instant, KeyspaceId, MutationId, NodeId, Stamp, Vnode};

use super::report::ReportNumber;
use super::reported_state::{Reconciled, ReportedState};
use super::{ReceivedSet, Slice};
use draining::Draining;
pub use handshake::HandshakeReply;
use ownership::Separation;
use pace::Pace;
pub use region_lag::{NodeRegions, RegionLag};
use slice::SliceState;
pub use slice::Standing;
pub use stable::ROLLBACK_MARGIN_US;
pub use whereabouts::Whereabouts;

mod confirm;
mod draining;
mod handshake;
mod ownership;
mod pace;
mod purging;
mod region_lag;
mod reports;
mod slice;
mod stable;
#[cfg(test)]
mod tests;
mod whereabouts;

/// How long a reconciled watermark must have been saved in the manifest before tombstones up to it may be purged, in
/// microseconds.
pub const PURGE_AFTER_US: u64 = 600_000_000;

/// One node's knowledge of which replica has which mutations.
#[derive(Debug, Clone)]
pub struct Exchange {
    own: NodeId,
    incarnation: u64,
    /// The number of the last report produced.
    number: u64,
    /// The closed timestamp that is enforced: a record at or below it is logged only if a replica has reported it.
    published: Stamp,
    /// The closed timestamp that is reported: every local mutation at or below it is in the received sets.
    closed: Stamp,
    /// The state of each keyspace vnode. It is boxed, because a B-tree that is filled in order leaves half of each node
    /// unused.
    slices: BTreeMap<Slice, Box<SliceState>>,
    /// The keyspace vnodes, ordered by the first report that lists their current state.
    changes: BTreeSet<Change>,
    /// A superset of the keyspace vnodes that lack mutations or await a rebuild, so that frequent checks can skip the
    /// others.
    incomplete: BTreeSet<Slice>,
    peers: BTreeMap<NodeId, Peer>,
    /// The nodes that share a keyspace vnode with this node, or did earlier in this run. They are few, however large
    /// the cluster is, and no change concerns any other node.
    partners: BTreeSet<NodeId>,
    /// The maximum bytes of vnode entries in one report. A report may always hold one entry.
    part_bytes: usize,
    /// The latest known incarnation of each origin.
    latest: BTreeMap<NodeId, u64>,
    /// Nodes that have left the cluster permanently.
    retired: BTreeSet<NodeId>,
    /// See [`Exchange::keep_incarnations`].
    incarnations_kept_s: BTreeMap<KeyspaceId, u32>,
    /// By peer: the keyspace vnodes that it no longer shares with this node, until it has acknowledged that.
    separations: BTreeMap<NodeId, BTreeMap<Slice, Separation>>,
    draining: Draining,
    purge_after_us: u64,
    /// See [`Exchange::awaiting_stable`].
    awaits_stable: bool,
    /// The reconciled watermarks that the manifest has saved, with the time of each save, oldest first.
    aging: VecDeque<(Instant, Vec<(Slice, Stamp)>)>,
    /// Saved watermarks that are old enough to become purge watermarks, but are still held back, for example by a pin.
    pinned: BTreeMap<Slice, Stamp>,
}

#[derive(Debug, Clone, Default)]
struct Peer {
    /// The newest report received from this peer.
    newest: Option<ReportNumber>,
    /// The newest report from this peer that was applied.
    taken: Option<ReportNumber>,
    /// The last of this node's reports that the peer has acknowledged, or 0.
    acked: u64,
    /// This node's partial reports from `acked` on, by number, each with the last change that it lists.
    parts: BTreeMap<u64, Change>,
    closed: Option<Stamp>,
    pace: Pace,
}

/// The number of the first report that lists a keyspace vnode's state, and that keyspace vnode.
type Change = (u64, Slice);

/// Sorts after every real keyspace vnode.
const LAST: Slice = (KeyspaceId(u32::MAX), Vnode(u32::MAX));

/// The result of processing a peer's report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Taken {
    /// The report was applied, and updated these keyspace vnodes.
    In(Vec<Slice>),
    /// The report was ignored, because it is not newer than one already received.
    Old,
    /// The report builds on one that this node lacks. The next report to the sender makes that known.
    Gap,
}

/// The decision on an incoming record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// Log and apply the record.
    Apply,
    /// The replica already has the record, which is too old to be applied again. Acknowledge it.
    Received,
    /// The replica lacks the record, and newer tombstones may have been purged already. Its origin may give it a new
    /// mutation ID.
    Purged,
    /// The record is at or below the closed timestamp, and no replica has reported it. Its origin may give it a new
    /// mutation ID.
    Closed,
}

/// The replication state of one keyspace vnode, for status output and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceStatus {
    /// The keyspace vnode.
    pub slice: Slice,
    /// The current placement version.
    pub placement: u64,
    /// Whether this replica is intact or awaits a rebuild.
    pub standing: Standing,
    /// Whether reads are served. They are not until this replica has everything that its peers held when it started.
    pub may_answer: bool,
    /// The reconciled watermark: every mutation at or below it is on all replicas.
    pub reconciled: Stamp,
    /// The purge watermark: tombstones at or below it may have been purged.
    pub purged: Stamp,
    /// The number of missing mutations: those that peers have reported and this replica lacks.
    pub holes: u64,
    /// For each other replica, how many of this replica's mutations it lacks, or `None` if it has no valid report.
    pub lacking: Vec<(NodeId, Option<u64>)>,
}

impl Exchange {
    /// Creates the empty state of node `own` at the start of `incarnation`.
    ///
    /// `closed` is an upper bound on the closed timestamps of earlier incarnations
    /// ([`HybridClock::closed_at_start`](super::id_allocator::HybridClock::closed_at_start)). For `purge_after_us`, see
    /// [`PURGE_AFTER_US`].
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
            incarnations_kept_s: BTreeMap::new(),
            separations: BTreeMap::new(),
            draining: Draining::default(),
            purge_after_us,
            awaits_stable: false,
            aging: VecDeque::new(),
            pinned: BTreeMap::new(),
        }
    }

    /// Limits a report to `part_bytes` bytes of vnode entries; the rest follows in later reports. By default there is
    /// no limit.
    pub fn in_parts_of(self, part_bytes: usize) -> Exchange {
        Exchange { part_bytes, ..self }
    }

    /// Loads the state of a keyspace vnode from the manifest and the replayed log, before it is placed. Its reconciled
    /// watermark counts as saved at `now`.
    pub fn restore(&mut self, slice: Slice, set: ReceivedSet, reconciled: Reconciled, purged: Stamp, now: Instant) {
        learn(&mut self.latest, &set);
        self.published = self.published.max(reconciled.through).max(purged);
        self.age(vec![(slice, reconciled.through)], now);
        self.slices.insert(slice, Box::new(SliceState::restored(set, reconciled, purged)));
    }

    /// Sets the owners of a keyspace vnode and their placement version. `replicas` includes serving and pending owners,
    /// and old ones until they are dropped.
    ///
    /// A version that is not higher than the current one is ignored. If this node is not an owner, it forgets the
    /// vnode.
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

    /// Forgets a keyspace vnode, because this node has stopped replicating it or the keyspace does not exist.
    pub fn remove(&mut self, slice: Slice) {
        if let Some(state) = self.slices.remove(&slice) {
            self.changes.remove(&(state.changed, slice));
        }
        self.incomplete.remove(&slice);
        self.pinned.remove(&slice);
    }

    /// Records that this replica has the mutations in `set`, both durable and inserted. The IDs are added to those
    /// known before, because the store may drop settled incarnations before [`Exchange::saved`] is called.
    pub fn own_changed(&mut self, slice: Slice, set: &ReceivedSet, now: Instant) {
        learn(&mut self.latest, set);

        let mut own = self.slices.get(&slice).map(|state| state.own.clone()).unwrap_or_default();
        let reported = ReportedState::new(set.clone(), own.watermarks().clone());
        if own.set().covers(reported.set()) {
            return;
        }

        own.join(&reported);
        self.change(slice, now, |state| state.own = own);
    }

    /// Publishes a closed timestamp: from now on, a record at or below `through` is logged only if
    /// [`Exchange::arrival`] admits it. Returns the published value, which never decreases.
    ///
    /// The caller must have advanced its own clock to it
    /// ([`HybridClock::closable`](super::id_allocator::HybridClock::closable)). A node whose clock is known to be ahead of its
    /// peers should not publish, because a closed timestamp cannot be retracted.
    pub fn publish(&mut self, through: Stamp) -> Stamp {
        self.published = self.published.max(through);
        self.published
    }

    /// The published closed timestamp.
    pub fn published(&self) -> Stamp {
        self.published
    }

    /// Advances the closed timestamp that is reported to peers, at most to the published one. Every local mutation at
    /// or below `through` must be in the sets passed to [`Exchange::own_changed`].
    ///
    /// The caller therefore works in this order: publish; find the lowest timestamp that is logged but not yet in a
    /// set; pass in the sets; close below that timestamp.
    pub fn close(&mut self, through: Stamp) {
        self.end_draining(through);
        self.closed = self.closed.max(through.min(self.published));
    }

    /// Decides what to do with a record that has a mutation ID. The log writer calls this in log order, after the
    /// record's placement version and clock have been checked. A record above [`Exchange::published`] is always
    /// applied.
    pub fn arrival(&self, slice: Slice, name: MutationId, stamp: Stamp) -> Arrival {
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

    /// Like `arrival`, but for any kind of record. Data without a mutation ID is rejected if it may be older than
    /// tombstones that were purged here.
    pub fn judge(&self, slice: Slice, kind: RecordKind, stamp: Stamp) -> Arrival {
        match kind {
            RecordKind::Named(name) => self.arrival(slice, name, stamp),
            RecordKind::Nameless { known_through, .. } if known_through < self.purged(slice) => Arrival::Purged,
            RecordKind::Nameless { .. } => Arrival::Apply,
        }
    }

    /// The reconciled watermark of a keyspace vnode: every mutation at or below it is on all replicas, or void.
    pub fn reconciled(&self, slice: Slice) -> Stamp {
        self.slices.get(&slice).map_or_else(Stamp::default, |state| state.through(self.lowest_closed(slice)))
    }

    /// The purge watermark of a keyspace vnode. Mutations at or below it are not applied, and tombstones that old may
    /// be purged.
    pub fn purged(&self, slice: Slice) -> Stamp {
        self.slices.get(&slice).map_or_else(Stamp::default, |state| state.purged)
    }

    /// This node's incarnation.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The latest known incarnation of a node; 0 if none is known.
    pub fn incarnation_of(&self, node: NodeId) -> u64 {
        self.latest.get(&node).copied().unwrap_or(0)
    }

    /// The reconciled watermarks that differ from those saved in the manifest. This visits every keyspace vnode, so
    /// call it about once a minute.
    pub fn raised(&self) -> Vec<(Slice, Reconciled)> {
        let latest = |origin: NodeId| self.incarnation_of(origin);
        let retired = self.retired_ranges();
        let placed = self.slices.iter().filter(|(_, state)| state.placement > 0);
        placed
            .map(|(slice, state)| {
                (
                    *slice,
                    state.reconciled(
                        self.lowest_closed(*slice),
                        self.awaits_stable,
                        self.incarnations_kept_s.get(&slice.0).copied().unwrap_or(0),
                        latest,
                        &retired,
                    ),
                    &state.saved,
                )
            })
            .filter(|(_, reconciled, saved)| reconciled != *saved)
            .map(|(slice, reconciled, _)| (slice, reconciled))
            .collect()
    }

    /// Records that the manifest has saved these watermarks. Their incarnation watermarks are reported from now on, and
    /// the incarnations below them may be dropped from the sets.
    pub fn saved(&mut self, saved: &[(Slice, Reconciled)], now: Instant) {
        for (slice, reconciled) in saved {
            let Some(state) = self.slices.get_mut(slice) else { continue };
            state.saved = reconciled.clone();
            if state.own.watermarks() != &reconciled.watermarks {
                let own = ReportedState::new(state.own.set().clone(), reconciled.watermarks.clone());
                self.change(*slice, now, |state| state.own = own);
            }
        }

        self.age(saved.iter().map(|(slice, reconciled)| (*slice, reconciled.through)).collect(), now);
    }

    /// Stops [`Exchange::purgeable`] from raising the purge watermark of a keyspace vnode, until a matching
    /// [`Exchange::unpin`]. This protects data without mutation IDs on its way here, which may be older than what other
    /// replicas have purged when it arrives.
    pub fn pin(&mut self, slice: Slice) {
        self.slices.entry(slice).or_default().pins += 1;
    }

    /// Undoes one [`Exchange::pin`].
    pub fn unpin(&mut self, slice: Slice) {
        if let Some(state) = self.slices.get_mut(&slice) {
            state.pins = state.pins.saturating_sub(1);
        }
    }

    /// The missing mutations of a keyspace vnode, grouped by the peer that has reported them. Most are merely in
    /// flight.
    pub fn missing_mutations(&self, slice: Slice) -> Vec<(NodeId, ReceivedSet)> {
        self.slices.get(&slice).map(|state| state.missing_mutations()).unwrap_or_default()
    }

    /// The placed keyspace vnodes in which this replica has lacked mutations for at least `age_us`, too long for them
    /// to be in flight. Vnodes that serve no reads until their missing mutations arrive are listed at once.
    pub fn behind(&self, age_us: u64, now: Instant) -> Vec<Slice> {
        let old = |state: &SliceState| {
            let lacks = state.behind_since().is_some_and(|since| now.since_us(since) >= age_us);
            state.placement > 0 && state.standing == Standing::Whole && (lacks || !state.has_wanted_mutations())
        };
        self.incomplete_slices().filter(|(_, state)| old(state)).map(|(slice, _)| slice).collect()
    }

    fn incomplete_slices(&self) -> impl Iterator<Item = (Slice, &SliceState)> {
        self.incomplete.iter().filter_map(|slice| Some((*slice, &**self.slices.get(slice)?)))
    }

    /// Every known keyspace vnode, including unplaced ones. Those were reported by peers, but their keyspace is not yet
    /// known here or has been dropped.
    pub fn slices(&self) -> impl Iterator<Item = Slice> {
        self.slices.keys().copied()
    }

    /// The number of keyspace vnodes that this node replicates.
    pub fn placed(&self) -> usize {
        self.slices.values().filter(|state| state.placement > 0).count()
    }

    /// The status of every placed keyspace vnode.
    pub fn status(&self) -> impl Iterator<Item = SliceStatus> {
        self.status_after(None)
    }

    /// The status of the placed keyspace vnodes after `after`, in ascending order.
    pub fn status_after(&self, after: Option<Slice>) -> impl Iterator<Item = SliceStatus> {
        let slices = self.slices.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        slices.filter(|(_, state)| state.placement > 0).map(|(slice, state)| SliceStatus {
            slice: *slice,
            placement: state.placement,
            standing: state.standing,
            may_answer: self.may_answer(*slice),
            reconciled: self.reconciled(*slice),
            purged: state.purged,
            holes: if state.standing == Standing::Whole { state.all_missing_mutations().count() } else { 0 },
            lacking: state.lacking(),
        })
    }

    /// Marks a keyspace vnode as awaiting a rebuild, because this replica has lost data or is about to receive the
    /// vnode. Its set is not reported, and its reconciled watermark stops advancing.
    pub fn withdraw(&mut self, slice: Slice, now: Instant) {
        for (_, batch) in &mut self.aging {
            batch.retain(|(aging, _)| *aging != slice);
        }
        self.pinned.remove(&slice);
        self.change(slice, now, SliceState::withdraw);
    }

    /// Marks a keyspace vnode as intact again. It has the mutations `told` that its sources had reported, and rejects
    /// anything at or below `purged`, up to which any of them may have purged.
    pub fn rebuilt(&mut self, slice: Slice, reported: ReportedState, purged: Stamp, now: Instant) {
        learn(&mut self.latest, reported.set());
        self.published = self.published.max(purged);
        self.change(slice, now, |state| {
            state.saved.watermarks = reported.watermarks().clone();
            state.own = reported;
            state.purged = state.purged.max(purged);
            state.stand(Standing::Whole);
        });
    }

    /// Changes the reported state of a keyspace vnode. Freezes its reconciled watermark before the change, and
    /// re-evaluates it afterwards.
    fn change(&mut self, slice: Slice, now: Instant, change: impl FnOnce(&mut SliceState)) {
        let low = self.lowest_closed(slice);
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
        let low = self.lowest_closed(slice);
        if let Some(state) = self.slices.get_mut(&slice) {
            state.evaluate(low, now);
            if state.is_incomplete() {
                self.incomplete.insert(slice);
            } else {
                self.incomplete.remove(&slice);
            }
        }
    }

    /// The lowest closed timestamp that the replicas of a keyspace vnode last reported. It is meaningless if one has
    /// not reported.
    fn lowest_closed(&self, slice: Slice) -> Stamp {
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

/// Raises each origin's latest known incarnation to those that occur in `set`.
fn learn(latest: &mut BTreeMap<NodeId, u64>, set: &ReceivedSet) {
    for (origin, incarnation, _) in set.runs() {
        raise(latest, origin, incarnation);
    }
}

fn raise(latest: &mut BTreeMap<NodeId, u64>, origin: NodeId, incarnation: u64) {
    let known = latest.entry(origin).or_insert(incarnation);
    *known = incarnation.max(*known);
}
