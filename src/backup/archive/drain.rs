//! Decides the *drained watermark*: every coordinator has finished all writes up to it.
//!
//! ```text
//!   the lowest node ─► every node: the last watermark, and a candidate ─► all drained? ─► next watermark
//! ```
//!
//! A node is drained once it has finished every write that it stamped up to the candidate, and will stamp no other.
//!
//! **Invariant:** no write at or below the watermark is acknowledged any more.

use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::{NodeId, Stamp};

/// The state of the node that runs the rounds.
#[derive(Debug, Default)]
pub struct DrainRounds {
    drained: Stamp,
    /// A candidate that some node had not drained. It is kept, or slow writes would outlast every candidate.
    pending: Option<Stamp>,
}

/// One question to all coordinators.
#[derive(Debug)]
pub struct DrainRound {
    /// The nodes that may have writes in flight.
    pub nodes: Vec<NodeId>,
    /// The time that they are asked about.
    pub candidate: Stamp,
    /// The watermark so far, which their next chunks may claim.
    pub drained: Stamp,
    epoch: Epoch,
}

impl DrainRounds {
    /// How far a candidate lies in the past, in microseconds. It exceeds the skew of clocks, so a node that joins later
    /// has passed it too.
    pub const CANDIDATE_BEHIND_US: i64 = 1_000_000;

    /// Begins a round, if `own` runs them and all nodes to be asked are alive.
    pub fn begin(
        &mut self,
        state: &ClusterState,
        own: NodeId,
        is_alive: impl Fn(NodeId) -> bool,
        now: Stamp,
    ) -> Option<DrainRound> {
        let ring = state.ring();
        let nodes: Vec<NodeId> = match state.topology().plan() {
            // A node that has just given up its last vnode may still await acknowledgements.
            Some(_) => ring.members().map(|node| node.id).filter(|id| !state.sizing().parked().contains(id)).collect(),
            None => ring.data_nodes().map(|node| node.id).collect(),
        };
        let is_due = ring.data_nodes().next().is_some_and(|first| first.id == own);
        if !is_due || !nodes.iter().copied().all(is_alive) {
            self.pending = None;
            return None;
        }

        let fresh = Stamp(now.0.saturating_sub(DrainRounds::CANDIDATE_BEHIND_US));
        let candidate = self.pending.map_or(fresh, |pending| pending.min(fresh));
        Some(DrainRound { nodes, candidate, drained: self.drained, epoch: state.epoch() })
    }

    /// Ends a round. `answers` has one item for each of its nodes: that node's metadata version, if it is drained.
    pub fn finish(&mut self, round: &DrainRound, answers: &[Option<Epoch>]) {
        // Under other metadata, further nodes might coordinate writes.
        let drained = answers.iter().filter(|answer| **answer == Some(round.epoch)).count();
        if drained == round.nodes.len() {
            (self.drained, self.pending) = (self.drained.max(round.candidate), None);
        } else {
            self.pending = Some(round.candidate);
        }
    }
}
