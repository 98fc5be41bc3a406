//! The type configuration of the Raft library for the metadata log.

use std::fmt;

use bytes::Bytes;
use trefoil_meta::metadata::Verdict;
use trefoil_model::NodeId;

openraft::declare_raft_types!(
    /// Entries are opaque bytes, and their results are verdicts. Nodes are plain IDs, and a snapshot is an encoded
    /// cluster state.
    pub Types:
        D = Proposal,
        R = Answer,
        NodeId = VoterId,
        Node = openraft::EmptyNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = Bytes,
        AsyncRuntime = openraft::TokioRuntime,
);

/// A node ID in the form that Raft requires: it has a default value, which stands for no node.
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

/// The verdict of applying a log entry. It is `None` for the entries that Raft writes itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Answer(pub Option<Verdict>);

pub(super) type LogId = openraft::LogId<VoterId>;
pub(super) type Vote = openraft::Vote<VoterId>;
pub(super) type Membership = openraft::Membership<VoterId, openraft::EmptyNode>;
pub(super) type StoredMembership = openraft::StoredMembership<VoterId, openraft::EmptyNode>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<VoterId, openraft::EmptyNode>;
pub(super) type Snapshot = openraft::Snapshot<Types>;
pub(super) type Entry = openraft::Entry<Types>;
pub(super) type StorageError = openraft::StorageError<VoterId>;
pub(super) type Raft = openraft::Raft<Types>;
