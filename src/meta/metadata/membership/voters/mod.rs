//! The voters of the metadata log, as recorded in the cluster state.
//!
//! ```text
//!  entry 28    voters
//!  section 12  voters | history of forced recoveries (membership/recovery.rs)
//!  voters      current: set of nodes | next: optional set of nodes
//! ```
//!
//! A state without the section has the [`founding_voters`] of its ring. `choice.rs` decides who should vote, and
//! `change.rs` how the leader gets there.

use std::collections::BTreeSet;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result, wire_struct};

use super::recovery::History;
use crate::metadata::{Applied, ClusterState, Reason, Refusal, Verdict};
use crate::ring::{NodeState, Ring};

mod change;
mod choice;
#[cfg(test)]
mod tests;

pub use change::{RaftMembers, VoterStep};
pub use choice::founding_voters;

pub(in crate::metadata) const KIND: u8 = 28;

/// The nodes that run Raft.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voters {
    /// The voters after the last completed change.
    pub current: BTreeSet<NodeId>,
    /// The goal of the change in progress. Raft may have reached it already.
    pub next: Option<BTreeSet<NodeId>>,
}

wire_struct!(Voters { current, next });

impl Voters {
    /// These voters, with no change in progress.
    pub fn settled(current: BTreeSet<NodeId>) -> Voters {
        Voters { current, next: None }
    }

    pub(in crate::metadata) fn founding(ring: &Ring) -> Voters {
        Voters::settled(founding_voters(ring))
    }

    /// The current set, and the next one if there is one.
    pub fn sets(&self) -> impl Iterator<Item = &BTreeSet<NodeId>> {
        std::iter::once(&self.current).chain(&self.next)
    }

    /// The nodes of both sets.
    pub fn all(&self) -> BTreeSet<NodeId> {
        self.sets().flatten().copied().collect()
    }

    fn check(&self, ring: &Ring) -> Result<(), Refusal> {
        if self.sets().any(BTreeSet::is_empty) {
            return Err(Refusal::new(Reason::BadMembers, "the metadata log", "it needs at least one voter"));
        }
        match self.sets().flatten().find(|node| ring.node(**node).is_none()) {
            Some(node) => Err(Refusal::new(Reason::UnknownNode, format!("voter {}", node.0), "no such node")),
            None => Ok(()),
        }
    }
}

impl Voters {
    /// Whether `node` must run Raft. Such a node cannot retire.
    pub fn includes(&self, node: NodeId) -> bool {
        self.sets().any(|set| set.contains(&node))
    }

    /// Refuses to declare `node` down if the other voters would then be too few to replace it.
    pub(in crate::metadata) fn require_majority_without(&self, ring: &Ring, node: NodeId) -> Result<(), Refusal> {
        let keeps_majority = |set: &BTreeSet<NodeId>| {
            let left = set.iter().filter(|voter| **voter != node && !is_expelled(ring, **voter));
            !set.contains(&node) || 2 * left.count() > set.len()
        };
        if self.sets().all(keeps_majority) {
            return Ok(());
        }
        let explanation = "the voters of the metadata log would have no majority without it; decommission it, or wait \
                           until the voters that are already down have been replaced";
        Err(Refusal::new(Reason::InUse, format!("node {}", node.0), explanation))
    }

    pub(in crate::metadata) fn apply(&mut self, ring: &Ring, voters: &Voters) -> Verdict {
        voters.check(ring)?;
        if self == voters {
            return Ok(Applied::AlreadySo);
        }
        *self = voters.clone();
        Ok(Applied::Changed)
    }
}

impl ClusterState {
    /// The voters of the metadata log. During a change, those from before it.
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters.current
    }

    /// The voters, with the change in progress.
    pub fn voter_sets(&self) -> &Voters {
        &self.voters
    }
}

/// Whether `node` was declared lost or has retired.
pub(in crate::metadata) fn is_expelled(ring: &Ring, node: NodeId) -> bool {
    ring.node(node).is_some_and(|node| matches!(node.state, NodeState::Down | NodeState::Gone))
}

pub(in crate::metadata) fn put_entry(out: &mut Vec<u8>, voters: &Voters) {
    out.push(KIND);
    voters.put(out);
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if state.voters != Voters::founding(&state.ring) || state.recoveries != History::default() {
        state.voters.put(out);
        state.recoveries.put(out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    (state.voters, state.recoveries) = Wire::read(reader)?;
    Ok(state.voters.check(&state.ring).map_err(|refusal| reader.corrupt(refusal.to_string()))?)
}
