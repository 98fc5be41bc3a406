//! Chooses which replicas' copies of a vnode a restore reads.
//!
//! A replica's part and log together list its mutation IDs. If one replica has every ID that any replica has, its copy
//! is sufficient and the others are not read. IDs that all replicas had are eventually forgotten, so one replica may
//! list them while another does not; in that case all copies are read.

use trefoil_model::NodeId;
use trefoil_storage::received::ReceivedSet;

/// Which copies of a vnode to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Covered {
    /// This replica's copy has every mutation.
    ByOne(NodeId),
    /// No single copy is known to have every mutation.
    ByAll,
}

/// Chooses the first replica of a keyspace vnode whose received set covers all others. A caller that always passes the
/// replicas in the same order reads a few files in full instead of many in parts, and only the logs of their nodes.
pub fn covering(sets: &[(NodeId, ReceivedSet)]) -> Covered {
    let mut union = ReceivedSet::default();
    for (_, set) in sets {
        union.union(set);
    }
    match sets.iter().find(|(_, set)| set.covers(&union)) {
        Some((node, _)) => Covered::ByOne(*node),
        None => Covered::ByAll,
    }
}
