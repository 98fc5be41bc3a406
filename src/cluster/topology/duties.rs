//! A node's duties when ownership changes: which vnodes it must copy first, and which it no longer holds.
//!
//! ```text
//!   a new state ─► Duties::of ─► take_up ─► requests use the state ─► let_go ─► compaction drops foreign data
//! ```
//!
//! The duties follow from the state and the store's [`Marks`] alone, never from the previous state. They are therefore
//! the same after a restart, after skipped states, and after an interrupted attempt.
//!
//! **Invariant:** before a node serves a state, each keyspace vnode that it holds in that state has either been here
//! without interruption, or was durably marked as awaiting a rebuild after it arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::DerefMut;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::NodeState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, KeyspaceId, NodeId, Result, Stamp};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::{Exchange, HandshakeReply};
use trefoil_storage::store::{Marks, Store};

#[cfg(test)]
mod tests;

/// How far a retired node's last timestamp may lie after the time at which this node learns of the retirement.
const RETIREMENT_MARGIN_US: i64 = 2 * trefoil_model::catch_up::AHEAD_MAX_US;

/// The changes that one node must make to follow one cluster state.
#[derive(Debug, Clone)]
pub struct Duties<'a> {
    state: &'a ClusterState,
    /// The holders of each keyspace vnode that the node holds.
    held: BTreeMap<Slice, Vec<NodeId>>,
    /// The keyspace vnodes that the node holds as a learner.
    learning: BTreeSet<Slice>,
    /// The keyspace vnodes that the node has not begun to copy as a learner or an heir, each with the placement version
    /// from which it holds them.
    acquired: BTreeMap<Slice, u64>,
    /// The keyspace vnodes that the cluster regards as copied although they are foreign here, because the disk was
    /// rolled back.
    lost: BTreeMap<Slice, u64>,
    /// The keyspace vnodes that the node does not hold, and that are not marked as foreign yet.
    released: BTreeSet<Slice>,
}

impl<'a> Duties<'a> {
    /// The duties of `node`, whose store has these marks.
    pub fn of(state: &'a ClusterState, node: NodeId, marks: &Marks) -> Duties<'a> {
        let ring = state.ring();
        // A node that was declared dead by mistake may have the only copy of some writes.
        let keeps_all = ring.node(node).is_none_or(|own| own.state == NodeState::Down);
        let (held, learning, acquired, lost, released) = Default::default();
        let mut duties = Duties { state, held, learning, acquired, lost, released };

        for (keyspace, vnode) in
            state.schema().keyspaces().flat_map(|keyspace| ring.vnodes().map(move |at| (keyspace, at)))
        {
            let slice = (keyspace.id, vnode);
            let holders = ring.holders_of(keyspace, vnode);
            let placement = holders.replicas.placement;
            if !holders.contains(node) {
                let is_outdated = marks.acquired(slice) > Some(placement);
                if !(keeps_all || is_outdated || marks.is_foreign(slice)) {
                    duties.released.insert(slice);
                }
                continue;
            }

            duties.held.insert(slice, holders.replicas.nodes.iter().map(|replica| replica.node).collect());
            duties.learning.extend(state.is_learner(node, slice).then_some(slice));
            match state.unfilled_since(node, slice) {
                Some(since) if marks.acquired(slice) < Some(since) => {
                    duties.acquired.insert(slice, since);
                }
                _ if marks.is_foreign(slice) => {
                    duties.lost.insert(slice, placement);
                }
                _ => {}
            }
        }
        duties
    }

    /// The keyspace vnodes that the node holds as a learner, filled or not.
    pub fn learning(&self) -> &BTreeSet<Slice> {
        &self.learning
    }

    /// How many keyspace vnodes the node must begin to copy.
    pub fn acquired(&self) -> usize {
        self.acquired.len()
    }

    /// How many keyspace vnodes the node should have, but lacks entirely.
    pub fn lost(&self) -> usize {
        self.lost.len()
    }

    /// Durably marks the new vnodes as awaiting a rebuild, then passes all holders to the exchange. It must succeed
    /// before the node serves the state. `exchange` is called after the disk was written, so it may take a lock. `time`
    /// is the time of day.
    pub fn take_up<E: DerefMut<Target = Exchange>>(
        &self,
        store: &Store,
        exchange: impl FnOnce() -> E,
        now: Instant,
        time: Stamp,
    ) -> Result<()> {
        store.ownership().acquire(&self.acquired, &self.lost)?;

        let ring = self.state.ring();
        let mut exchange = exchange();
        for slice in self.acquired.keys().chain(self.lost.keys()) {
            exchange.withdraw(*slice, now);
        }

        let logged_through = store.close_through(Stamp::default());
        let merging = self.merging_keyspaces();
        for (slice, holders) in &self.held {
            let placement = ring.placement(slice.1);
            if exchange.is_intact(*slice) && exchange.placement(*slice) < Some(placement) {
                exchange.drain(*slice, logged_through, &store.received_of(*slice), now);
            }
            exchange.place(*slice, placement, holders, now);
            // A tombstone whose mutation ID is lost may be on some replicas only, although all have the same IDs.
            let is_in_doubt = !self.state.ids_imply_data(*slice);
            exchange.await_comparison(*slice, is_in_doubt && !merging.contains(&slice.0));
        }

        let others: Vec<Slice> = exchange.slices().filter(|slice| !self.held.contains_key(slice)).collect();
        // Reports about a keyspace that this node does not know yet are kept.
        for slice in others {
            if self.state.schema().keyspace(slice.0).is_some() {
                exchange.release(slice, ring.placement(slice.1));
            } else if self.state.schema().is_keyspace_dropped(slice.0) {
                exchange.remove(slice);
            }
        }

        for node in ring.nodes().filter(|node| node.state == NodeState::Gone) {
            exchange.retire(node.id, Stamp(time.0.saturating_add(RETIREMENT_MARGIN_US)));
        }

        let mut kept_s: BTreeMap<KeyspaceId, u32> = BTreeMap::new();
        for (_, stream) in self.state.change_streams().iter() {
            let longest_s = kept_s.entry(stream.keyspace()).or_default();
            *longest_s = stream.kept_s().max(*longest_s);
        }
        exchange.keep_incarnations(kept_s);
        Ok(())
    }

    /// The keyspaces with a table whose purging is suspended. Their purge watermarks cannot wait for a comparison,
    /// because the replicas may differ until a merge, and the merge waits for these watermarks.
    fn merging_keyspaces(&self) -> BTreeSet<KeyspaceId> {
        let tables = self
            .state
            .suspensions()
            .suspended_tables()
            .filter_map(|suspended| self.state.schema().table(suspended.table));
        tables.map(|table| table.keyspace).collect()
    }

    /// Marks the vnodes that the node does not hold as foreign. Call it once requests use the state, because requests
    /// under the previous state still read them, and not after [`Duties::take_up`] of a later state.
    pub fn let_go(&self, store: &Store) -> Result<()> {
        store.ownership().release(&self.released)?;
        store.set_moving(self.state.topology().plan().is_some());
        Ok(())
    }
}

/// The keyspace vnodes that await a rebuild on disk, but that this node may have filled and reported after its disk was
/// copied, according to the startup handshake. They count as lost under the returned placement versions, which voids
/// those reports. `ceiling` is the persisted clock bound.
pub fn lost_while_withdrawn(
    state: &ClusterState,
    withdrawn: &BTreeMap<Slice, u64>,
    replied: &[(NodeId, HandshakeReply)],
    clock_bound: Stamp,
) -> BTreeMap<Slice, u64> {
    let current = |slice: &Slice| (*slice, state.ring().placement(slice.1));
    let is_rolled_back = replied.iter().any(|(_, replied)| replied.clock > clock_bound);
    let mut lost: BTreeMap<Slice, u64> = withdrawn.keys().filter(|_| is_rolled_back).map(current).collect_map();

    let remembered = replied.iter().filter_map(|(_, replied)| replied.remembered.as_ref());
    for (slice, report) in remembered.flat_map(|report| &report.slices) {
        if report.reported.is_some() && withdrawn.get(slice).is_some_and(|mark| *mark < report.placement) {
            let highest = lost.entry(*slice).or_insert(current(slice).1);
            *highest = report.placement.max(*highest);
        }
    }
    lost
}
