//! Chooses which replicas' copies of a vnode a restore reads.
//!
//! A replica's part and log together list its mutation IDs. If one replica has every ID that any replica has, its copy
//! is sufficient and the others are not read. IDs that all replicas had are eventually forgotten, so one replica may
//! list them while another does not; in that case all copies are read.

use crate::model::NodeId;
use crate::received::ReceivedSet;

/// Which copies of a vnode are to be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Covered {
    /// This one has everything.
    ByOne(NodeId),
    /// No single one is known to have everything.
    ByAll,
}

/// Chooses among the replicas of a slice, each with what it has: the first that has everything. Whoever always asks in the
/// same order reads few files whole instead of many in parts, and no more than their nodes' logs.
pub fn covering(sets: &[(NodeId, ReceivedSet)]) -> Covered {
    let mut union = ReceivedSet::default();
    sets.iter().for_each(|(_, set)| union.union(set));
    match sets.iter().find(|(_, set)| set.covers(&union)) {
        Some((node, _)) => Covered::ByOne(*node),
        None => Covered::ByAll,
    }
}
