//! The queries of a [`ClusterState`] about join tokens and voters.

use trefoil_model::{NodeId, Result};

use crate::metadata::membership::voters::is_expelled;
use crate::metadata::{ClusterState, Joins, Refusal};

impl ClusterState {
    /// The join tokens, and the nodes that have joined.
    pub fn joins(&self) -> &Joins {
        &self.joins
    }

    /// Whether `node` was declared lost or has retired. Other nodes refuse it.
    pub fn is_expelled(&self, node: NodeId) -> bool {
        is_expelled(&self.ring, node)
    }

    /// Refuses to declare `node` down if the other voters would then be too few to replace it.
    pub fn require_majority_without(&self, node: NodeId) -> Result<(), Refusal> {
        self.voters.require_majority_without(&self.ring, node)
    }
}
