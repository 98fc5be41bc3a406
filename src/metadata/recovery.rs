//! Forced recovery: a new generation of the metadata log, after a majority of its voters was lost (level 2).

use std::collections::{BTreeMap, BTreeSet};

use crate::codec::wire::wire_struct;
use crate::model::NodeId;

/// The forced recoveries of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct History {
    /// For each earlier generation, the index of its last entry that was kept.
    ends: BTreeMap<u32, u64>,
    /// The survivors of the last recovery.
    survivors: BTreeSet<NodeId>,
}

wire_struct!(History { ends, survivors });
