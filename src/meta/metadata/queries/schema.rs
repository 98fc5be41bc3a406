//! The queries of a [`ClusterState`] about keyspaces, tables and types.

use std::sync::Arc;

use trefoil_model::inert::asked_factors;
use trefoil_model::{ColumnId, InertOptions, Keyspace, KeyspaceId, LiveColumns, Table, TableId, UserType, View};

use crate::metadata::{ClusterState, DroppedColumn, Refusal};
use crate::ring::Factors;

impl ClusterState {
    /// All keyspaces, by ascending ID.
    pub fn keyspaces(&self) -> impl Iterator<Item = &Arc<Keyspace>> {
        self.schema.keyspaces()
    }

    /// The keyspace with this ID.
    pub fn keyspace(&self, id: KeyspaceId) -> Option<&Arc<Keyspace>> {
        self.schema.keyspace(id)
    }

    /// Whether the keyspace with this ID was dropped. If an ID is neither live nor dropped, this node has not yet
    /// applied the entry that creates it.
    pub fn is_keyspace_dropped(&self, id: KeyspaceId) -> bool {
        self.schema.is_keyspace_dropped(id)
    }

    /// How many keyspaces were ever dropped.
    pub fn dropped_keyspaces(&self) -> usize {
        self.schema.dropped_keyspaces()
    }

    /// The keyspace called `name`.
    pub fn keyspace_named(&self, name: &str) -> Option<&Arc<Keyspace>> {
        self.schema.keyspace_named(name)
    }

    /// All tables, by ascending ID. They include the tables that a rewind is loading, which no name resolves to.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.schema.tables()
    }

    /// The tables of a keyspace, by ascending name.
    pub fn tables_in(&self, keyspace: &Keyspace) -> impl Iterator<Item = &Arc<Table>> {
        self.schema.tables_in(keyspace)
    }

    /// All user-defined types, by ascending keyspace and name.
    pub fn types(&self) -> impl Iterator<Item = &Arc<UserType>> {
        self.schema.types()
    }

    /// The table with this ID, which may be an internal table.
    pub fn table(&self, id: TableId) -> Option<&Arc<Table>> {
        self.schema.table(id)
    }

    /// The table called `name` in the keyspace called `keyspace`.
    pub fn table_named(&self, keyspace: &str, name: &str) -> Option<&Arc<Table>> {
        self.schema.table_named(keyspace, name)
    }

    /// The ID of a table's next column. A lower ID that no column has belongs to a dropped column, and writes to it
    /// have no effect. This ID or a higher one belongs to a column that this node does not know yet.
    pub fn next_column(&self, id: TableId) -> Option<ColumnId> {
        self.schema.next_column(id)
    }

    /// The table's columns that have not been dropped. Returns `None` if the table is unknown or no column was ever
    /// dropped.
    pub fn live_columns(&self, id: TableId) -> Option<LiveColumns> {
        self.schema.live_columns(id)
    }

    /// The IDs of all user tables that were ever dropped, truncated or replaced.
    pub(crate) fn dropped_table_ids(&self) -> impl Iterator<Item = TableId> {
        self.schema.dropped_table_ids()
    }

    /// The table that has the index `name` of a keyspace.
    pub fn table_with_index(&self, keyspace: &str, name: &str) -> Option<&Arc<Table>> {
        self.schema.table_with_index(keyspace, name)
    }

    /// The columns that were last dropped from a table, oldest first.
    pub fn dropped_columns(&self, table: &Table) -> &[DroppedColumn] {
        self.schema.dropped_columns(table)
    }

    /// The inert options of a keyspace, if it has any.
    pub fn keyspace_options(&self, id: KeyspaceId) -> Option<&InertOptions> {
        self.schema.keyspace_options(id)
    }

    /// The replication factors that a keyspace has asked for, in the regions that still have too few zones for them.
    pub fn unmet_factors(&self, keyspace: &Keyspace) -> Factors {
        let mut asked = self.keyspace_options(keyspace.id).map(asked_factors).unwrap_or_default();
        asked.retain(|region, factor| {
            let zones = self.ring().zones_in(region);
            *factor > zones && keyspace.replication.get(region) == Some(&zones)
        });
        asked
    }

    /// The tables that a replica stores: the internal tables, then the user tables by ascending ID.
    ///
    /// Never audit the internal ones: healing drops the values of expired cells, and so of proposals.
    pub fn stored_tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.schema.stored_tables()
    }

    /// The view called `name` in the keyspace called `keyspace`, and its table.
    pub fn view_named(&self, keyspace: &str, name: &str) -> Option<(&Arc<Table>, &View)> {
        self.schema.view_named(keyspace, name)
    }

    /// Compares the types of a backup, nested ones included, with the cluster's types of the same names. Returns a
    /// warning for each field that has another name now.
    ///
    /// # Errors
    /// A field has moved, is missing or has another type.
    pub fn check_restored_types(&self, types: &[UserType]) -> Result<Vec<String>, Refusal> {
        self.schema.check_restored_types(types)
    }
}
