//! The steps by which the leader changes the voters.
//!
//! ```text
//!  record the next set ─► add its new nodes as learners ─► they catch up ─► switch (joint consensus) ─► record the set
//!  (they start Raft)                                                                     (the others stop Raft)
//! ```
//!
//! Each step follows from the cluster state and Raft's membership alone, so a new leader continues where the last one
//! stopped. The goal can change until the switch begins.

use std::collections::BTreeSet;

use trefoil_model::NodeId;

use super::Voters;

/// Raft's membership, as the leader sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembers {
    /// The voters; during joint consensus, the new ones.
    pub voters: BTreeSet<NodeId>,
    /// Whether a decision also needs a majority of the previous voters.
    pub is_joint: bool,
    /// The nodes that receive the log and do not vote.
    pub learners: BTreeSet<NodeId>,
    /// The voters and learners that follow the leader at present and have caught up.
    pub ready: BTreeSet<NodeId>,
}

/// One action of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VoterStep {
    /// Propose [`crate::metadata::Entry::Voters`].
    Record(Voters),
    /// Start sending the log to these nodes.
    AddLearners(BTreeSet<NodeId>),
    /// Make these nodes the voters. The previous ones stay learners, so that they see the change recorded.
    Switch(BTreeSet<NodeId>),
    /// Stop sending the log to these nodes.
    RemoveLearners(BTreeSet<NodeId>),
    /// Nothing can be done until these nodes are ready.
    WaitFor(BTreeSet<NodeId>),
}

impl Voters {
    /// The next step towards `wanted`; `None` once it has been reached.
    pub fn next_step(&self, wanted: &BTreeSet<NodeId>, raft: &RaftMembers) -> Option<VoterStep> {
        if raft.is_joint {
            return Some(VoterStep::Switch(raft.voters.clone()));
        }
        if raft.voters != self.current {
            return Some(VoterStep::Record(Voters::settled(raft.voters.clone())));
        }

        let next = (*wanted != self.current).then(|| wanted.clone());
        if next != self.next {
            return Some(VoterStep::Record(Voters { current: self.current.clone(), next }));
        }

        let unwanted = &raft.learners - wanted;
        if !unwanted.is_empty() {
            return Some(VoterStep::RemoveLearners(unwanted));
        }

        let incoming = &next? - &self.current;
        let missing = &incoming - &raft.learners;
        if !missing.is_empty() {
            return Some(VoterStep::AddLearners(missing));
        }

        // Without a live majority of the new set, the joint configuration could never commit.
        let unready = wanted - &raft.ready;
        let can_switch = unready.is_disjoint(&incoming) && 2 * unready.len() < wanted.len();
        Some(if can_switch { VoterStep::Switch(wanted.clone()) } else { VoterStep::WaitFor(unready) })
    }
}
