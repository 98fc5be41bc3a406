//! Node IDs and mutation IDs.

use std::fmt;

use uuid::Uuid;

use super::token::VnodeBits;

/// A node's ID. It is assigned by the metadata log, kept in the node's data directory, and never reused. 0 is not a
/// node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// A mutation ID, which identifies a mutation within one (keyspace, vnode). No two mutations ever share one.
///
/// IDs only track which replica has which mutation. They are never used to drop one: a mutation that arrives twice is
/// merged twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MutationId {
    /// The replica that coordinated the mutation.
    pub origin: NodeId,
    /// The HLC timestamp at which that run of the origin started. It is fsynced before the run assigns its first ID,
    /// and is later than that of any earlier run.
    pub incarnation: u64,
    /// 1, 2, 3, ... within (keyspace, vnode, origin, incarnation).
    pub sequence: u64,
}

/// The cluster and node that a data directory belongs to. It is stored in the directory and in every log segment, and
/// sent in the handshake of peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's ID, assigned at bootstrap.
    pub cluster: Uuid,
    /// The node's ID in the cluster.
    pub node: NodeId,
    /// The number of vnodes of the cluster.
    pub vnode_bits: VnodeBits,
}
