//! The queries of a [`ClusterState`] about restores, rewinds and undos.

use std::collections::BTreeSet;

use trefoil_model::{NodeId, Result, TableId};
use uuid::Uuid;

use crate::metadata::loads::catch_up::needed_for_quorum;
use crate::metadata::{ClusterState, Entry, Refusal, Rewinds};

impl ClusterState {
    /// The tables of restores and undos that no quorum has loaded yet.
    pub fn loading_tables(&self) -> BTreeSet<TableId> {
        self.loads.loading_tables(&self.ring, &self.schema)
    }

    /// Refuses a table that a restore or an undo is loading, or that a rewind is about to replace.
    pub fn not_loading(&self, id: TableId) -> Result<(), Refusal> {
        self.loads.not_loading(&self.ring, &self.schema, &self.rewinds, id)
    }

    /// The running and the recent rewinds.
    pub fn rewinds(&self) -> &Rewinds {
        &self.rewinds
    }

    /// The entry that records that `node` has loaded a catch-up.
    pub fn task_finished(&self, restore: Uuid, node: NodeId) -> Entry {
        self.loads.task_finished(&self.ring, restore, node)
    }

    /// The `absent` nodes that are replicas of a vnode of `tables` in a region where the other replicas do not form a
    /// quorum.
    pub fn needed_for_quorum(&self, tables: &BTreeSet<TableId>, absent: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        needed_for_quorum(&self.ring, &self.schema, tables, absent)
    }
}
