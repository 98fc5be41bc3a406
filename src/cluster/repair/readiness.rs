//! Decides when a node confirms new change streams, and raised retentions.
//!
//! A replica has no change rows for the writes that it took before it knew the option. Only a snapshot can deliver
//! those, so they must be on every replica before the first one. Each holder therefore copies its received sets once it
//! derives change rows, and confirms when the reports of the others cover that copy. A restart, a loss of data
//! or the end of a move repeats this.
//!
//! Learners are not awaited: reads need a quorum of the old replicas until a move's barrier has passed.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{ClusterState, Entry, Epoch};
use trefoil_meta::ring::Phase;
use trefoil_model::{KeyspaceId, NodeId, Stamp};
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, ReportedState};
use trefoil_storage::received::{ReceivedSet, Slice};

#[cfg(test)]
mod tests;

/// The confirmation that a node owes for the change streams of one state.
#[derive(Debug)]
pub struct Readiness {
    own: NodeId,
    epoch: Epoch,
    at: Stamp,
    /// The keyspaces of the pending streams.
    keyspaces: BTreeSet<KeyspaceId>,
    uncovered: Vec<HeldSet>,
}

/// The copy of one received set.
#[derive(Debug)]
struct HeldSet {
    slice: Slice,
    held: ReportedState,
}

impl Readiness {
    /// Whether any stream waits for node `own`.
    pub fn is_owed(own: NodeId, state: &ClusterState) -> bool {
        state.change_streams().iter().any(|(_, stream)| stream.awaits(own, state.epoch()))
    }

    /// Copies the sets of node `own`, whose store follows `state` by `now`. `received` must include every write that
    /// the store took under earlier metadata.
    pub fn new(own: NodeId, state: &ClusterState, now: Stamp, received: &dyn Fn(Slice) -> ReceivedSet) -> Readiness {
        let keyspaces = pending_keyspaces(own, state, state.epoch());

        let slices = keyspaces.iter().flat_map(|keyspace| state.ring().vnodes().map(move |vnode| (*keyspace, vnode)));
        let copies = slices.map(|slice| HeldSet {
            slice,
            held: ReportedState::new(received(slice), IncarnationWatermarks::default()),
        });
        let uncovered = copies.filter(|copy| !copy.held.set().is_empty()).collect();

        Readiness { own, epoch: state.epoch(), at: now, keyspaces, uncovered }
    }

    /// Whether the confirmation would still count, and needs all that it waits for. If not, start over.
    pub fn is_current(&self, state: &ClusterState) -> bool {
        state.change_streams().iter().any(|(_, stream)| stream.awaits(self.own, self.epoch))
            && pending_keyspaces(self.own, state, self.epoch) == self.keyspaces
    }

    /// The entry to propose, once the latest reports cover the copy. It stops at the first vnode that they do not.
    pub fn due(&mut self, state: &ClusterState, exchange: &Exchange) -> Option<Entry> {
        while self.uncovered.last().is_some_and(|copy| copy.is_covered(self.own, state, exchange)) {
            self.uncovered.pop();
        }

        let entry = Entry::ChangeStreamsConfirmed { node: self.own, epoch: self.epoch, at: self.at };
        self.uncovered.is_empty().then_some(entry)
    }
}

impl HeldSet {
    fn is_covered(&self, own: NodeId, state: &ClusterState, exchange: &Exchange) -> bool {
        let Some(keyspace) = state.schema().keyspace(self.slice.0) else { return true };
        let holders = state.ring().holders_of(keyspace, self.slice.1);
        if !holders.contains(own) {
            return true;
        }

        let others = holders.replicas.nodes.iter().map(|replica| replica.node).filter(|node| *node != own);
        others
            .filter(|node| state.ring().is_member(*node) && (holders.phase != Phase::Learn || holders.is_old(*node)))
            .all(|node| exchange.confirms(self.slice, holders.replicas.placement, node, &self.held))
    }
}

/// The keyspaces of the pending streams that a confirmation of `epoch` would count for.
fn pending_keyspaces(own: NodeId, state: &ClusterState, epoch: Epoch) -> BTreeSet<KeyspaceId> {
    let pending = state.change_streams().iter().filter(|(_, stream)| !stream.is_ready() && stream.awaits(own, epoch));
    pending.map(|(_, stream)| stream.keyspace()).collect()
}
