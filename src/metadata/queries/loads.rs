//! The queries of a [`ClusterState`] about restores, rewinds and undos.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::Result;
use crate::metadata::loads::catch_up::needed_for_quorum;
use crate::metadata::{CatchUp, ClusterState, Entry, Refusal, Rewind, RewindPhase};
use crate::model::{NodeId, TableId};

impl ClusterState {
    /// Whether a catch-up merges old data into tables that all nodes keep serving.
    pub fn is_undo(&self, restore: Uuid) -> bool {
        self.loads.is_undo(restore)
    }

    /// Whether the pending nodes of an undo must stop loading.
    pub fn is_undo_cancelled(&self, restore: Uuid) -> bool {
        self.loads.is_undo_cancelled(restore)
    }

    /// Whether `node` may still load old data into the table.
    pub(crate) fn is_loading_undo(&self, node: NodeId, table: TableId) -> bool {
        self.loads.is_loading_undo(node, table)
    }

    /// The tables of restores and undos that no quorum has loaded yet.
    pub fn loading_tables(&self) -> BTreeSet<TableId> {
        self.loads.loading_tables(&self.ring, &self.schema)
    }

    /// Refuses a table that a restore or an undo is loading, or that a rewind is about to replace.
    pub fn not_loading(&self, id: TableId) -> Result<(), Refusal> {
        self.loads.not_loading(&self.ring, &self.schema, &self.rewinds, id)
    }

    /// The running and the recent rewinds, oldest first.
    pub fn rewinds(&self) -> &[(Rewind, RewindPhase)] {
        self.rewinds.all()
    }

    /// One of [`ClusterState::rewinds`].
    pub fn rewind(&self, id: Uuid) -> Option<&(Rewind, RewindPhase)> {
        self.rewinds.get(id)
    }

    /// The restores whose tables are open although some nodes have not loaded them.
    pub fn catch_ups(&self) -> impl Iterator<Item = (Uuid, &CatchUp)> {
        self.loads.catch_ups()
    }

    /// The restore with this ID, if it is one of [`ClusterState::catch_ups`].
    pub fn catch_up(&self, restore: Uuid) -> Option<&CatchUp> {
        self.loads.catch_up(restore)
    }

    /// The open tables that `node` has not loaded, and so can read only through a base. The tables of an undo stay
    /// readable.
    pub fn tables_to_catch_up(&self, node: NodeId) -> impl Iterator<Item = TableId> {
        self.loads.tables_to_catch_up(node)
    }

    /// Whether `table` is open and `node` has not loaded it.
    pub fn is_catching_up(&self, node: NodeId, table: TableId) -> bool {
        self.loads.is_catching_up(node, table)
    }

    /// Whether an entry has recorded that `node` has loaded a restore that other nodes have not.
    pub fn has_loaded(&self, restore: Uuid, node: NodeId) -> bool {
        self.loads.has_loaded(restore, node)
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

    /// Whether a catch-up belongs to an instant restore.
    pub fn is_instant(&self, restore: Uuid) -> bool {
        self.loads.is_instant(restore)
    }

    /// Whether an instant restore has opened the table, and some node has not loaded it.
    pub fn is_hydrating(&self, table: TableId) -> bool {
        self.loads.is_hydrating(table)
    }

    /// The restore that is loading this table and has not opened it yet.
    pub fn restore_of(&self, table: TableId) -> Option<Uuid> {
        self.loads.restore_of(table)
    }
}
