//! The type configuration of the Raft library for the metadata log.

use std::fmt;

use bytes::Bytes;
use trefoil_meta::metadata::Verdict;
use trefoil_model::NodeId;

use super::machine::Machine;

openraft::declare_raft_types!(
    /// Entries are opaque bytes, and their results are verdicts. Nodes are plain IDs.
    pub Types:
        D = Proposal,
        R = Answer,
        NodeId = VoterId,
        Node = openraft::EmptyNode,
);

/// A node ID in Raft. The default value stands for no node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct VoterId(pub u32);

impl From<NodeId> for VoterId {
    fn from(id: NodeId) -> Self {
        VoterId(id.0)
    }
}

impl From<VoterId> for NodeId {
    fn from(id: VoterId) -> Self {
        NodeId(id.0)
    }
}

impl fmt::Display for VoterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        NodeId::from(*self).fmt(f)
    }
}

/// An encoded metadata entry. The log does not look inside.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal(pub Bytes);

/// Omits the contents, because Raft logs entries, and an entry may contain a password hash.
impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The verdict of applying a log entry. It is `None` for the entries that Raft writes itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Answer(pub Option<Verdict>);

/// A term and the candidate in it, totally ordered.
pub(super) type Ballot = openraft::impls::leader_id_adv::LeaderId<u64, VoterId>;

/// The lowest ballot, which names no candidate.
pub(super) const NO_BALLOT: Ballot = Ballot { term: 0, node_id: VoterId(0) };

/// The vote of a voter that has never voted.
pub(super) const NO_VOTE: Vote = Vote { leader_id: NO_BALLOT, committed: false };

pub(super) type LogId = openraft::LogId<Ballot>;
pub(super) type Vote = openraft::Vote<Ballot>;
pub(super) type Membership = openraft::Membership<VoterId, openraft::EmptyNode>;
pub(super) type StoredMembership = openraft::StoredMembership<Ballot, Membership>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<Ballot, Membership>;
/// Its data is an encoded cluster state.
pub(super) type Snapshot = openraft::Snapshot<Ballot, Membership, Bytes>;
pub(super) type Entry = openraft::Entry<Ballot, openraft::EntryPayload<Proposal, Membership>>;
pub(super) type Raft = openraft::Raft<Types, Machine>;
