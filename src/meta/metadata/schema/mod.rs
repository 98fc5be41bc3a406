//! The keyspaces, tables and types of a cluster, and the statements that change them.
//!
//! [`Schema`] holds the definitions, and [`SchemaEditor`] applies statements to it: those of `tables.rs`, `alter.rs`,
//! `types.rs`, `indexes.rs` (with `sasi.rs`) and `views.rs`, and the options of `inert.rs`. `internal.rs` derives the
//! internal tables, and `dropped_columns.rs` remembers the columns that were dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::{
    ColumnId, Error, InertOptions, Keyspace, KeyspaceId, LiveColumns, Result, Table, TableId, UserType, UserTypes,
};

use super::apply::no_keyspace;
use super::loads::RunningLoads;
use super::loads::rewind::Rewinds;
use super::purging::purge_rule::PurgeRules;
use super::{ClusterState, Epoch, Level, Reason, Refusal, level};
use crate::ring::Ring;

pub(super) mod alter;
pub(super) mod dropped_columns;
pub(super) mod indexes;
pub(super) mod inert;
pub(super) mod internal;
mod sasi;
mod tables;
pub(super) mod types;
pub(super) mod views;

/// The definitions of all keyspaces, tables and types.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Schema {
    pub(super) keyspaces: BTreeMap<KeyspaceId, Arc<Keyspace>>,
    /// Keyspaces without options have no entry.
    pub(super) keyspace_options: BTreeMap<KeyspaceId, InertOptions>,
    pub(super) tables: BTreeMap<TableId, KnownTable>,
    /// Nested user-defined types are resolved with all their fields, here and in the types of columns.
    pub(super) types: UserTypes,
    pub(super) dropped: BTreeSet<TableId>,
    pub(super) dropped_columns: Arc<dropped_columns::DroppedColumns>,
    pub(super) next_keyspace: u32,
    /// Derived from `keyspaces` and `tables`.
    pub(super) names: BTreeMap<String, KeyspaceNames>,
    /// Derived from `keyspaces`, the change streams and the cluster's level.
    pub(super) internal: BTreeMap<TableId, KnownTable>,
}

/// A table's current definition, and its counter of column IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KnownTable {
    pub(super) table: Arc<Table>,
    /// The ID of the next column, kept so that the ID of a dropped column is never reused.
    pub(super) next_column: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyspaceNames {
    pub(super) id: KeyspaceId,
    pub(super) tables: BTreeMap<String, TableId>,
}

/// Applies schema statements. Each of its methods changes nothing unless the verdict says so.
pub(super) struct SchemaEditor<'a> {
    schema: &'a mut Schema,
    purge_rules: &'a mut PurgeRules,
    level: Level,
    epoch: Epoch,
    ring: &'a Ring,
    loads: &'a RunningLoads,
    rewinds: &'a Rewinds,
}

impl ClusterState {
    pub(super) fn edit_schema(&mut self) -> SchemaEditor<'_> {
        SchemaEditor {
            schema: &mut self.schema,
            purge_rules: &mut self.purge_rules,
            level: self.level,
            epoch: self.epoch,
            ring: &self.ring,
            loads: &self.loads,
            rewinds: &self.rewinds,
        }
    }
}

impl Schema {
    /// All keyspaces, by ascending ID.
    pub fn keyspaces(&self) -> impl Iterator<Item = &Arc<Keyspace>> {
        self.keyspaces.values()
    }

    /// The keyspace with this ID.
    pub fn keyspace(&self, id: KeyspaceId) -> Option<&Arc<Keyspace>> {
        self.keyspaces.get(&id)
    }

    /// Whether the keyspace with this ID was dropped. If an ID is neither live nor dropped, this node has not yet
    /// applied the entry that creates it.
    pub fn is_keyspace_dropped(&self, id: KeyspaceId) -> bool {
        id.0 < self.next_keyspace && !self.keyspaces.contains_key(&id)
    }

    /// How many keyspaces were ever dropped.
    pub fn dropped_keyspaces(&self) -> usize {
        (self.next_keyspace as usize).saturating_sub(1 + self.keyspaces.len())
    }

    /// The keyspace called `name`.
    pub fn keyspace_named(&self, name: &str) -> Option<&Arc<Keyspace>> {
        self.keyspace(self.names.get(name)?.id)
    }

    /// All tables, by ascending ID. They include the tables that a rewind is loading, which no name resolves to.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.tables.values().map(|known| &known.table)
    }

    /// The tables of a keyspace, by ascending name.
    pub fn tables_in(&self, keyspace: &Keyspace) -> impl Iterator<Item = &Arc<Table>> {
        let names = self.names.get(&keyspace.name).filter(|names| names.id == keyspace.id);
        names.into_iter().flat_map(|names| names.tables.values()).filter_map(|id| self.table(*id))
    }

    /// All user-defined types, by ascending keyspace and name.
    pub fn types(&self) -> impl Iterator<Item = &Arc<UserType>> {
        self.types.values()
    }

    /// The table with this ID, which may be an internal table.
    pub fn table(&self, id: TableId) -> Option<&Arc<Table>> {
        self.known_table(id).map(|known| &known.table)
    }

    /// The table called `name` in the keyspace called `keyspace`.
    pub fn table_named(&self, keyspace: &str, name: &str) -> Option<&Arc<Table>> {
        self.table(*self.names.get(keyspace)?.tables.get(name)?)
    }

    /// The ID of a table's next column. A lower ID that no column has belongs to a dropped column, and writes to it
    /// have no effect. This ID or a higher one belongs to a column that this node does not know yet.
    pub fn next_column(&self, id: TableId) -> Option<ColumnId> {
        self.known_table(id).map(|known| ColumnId(known.next_column))
    }

    /// The table's columns that have not been dropped. Returns `None` if the table is unknown or no column was ever
    /// dropped.
    pub fn live_columns(&self, id: TableId) -> Option<LiveColumns> {
        let KnownTable { table, next_column } = self.tables.get(&id)?;
        let none_dropped = table.columns.len() as u64 + 1 == u64::from(*next_column);
        (!none_dropped).then(|| LiveColumns::of(table))
    }

    /// The IDs of all user tables that were ever dropped, truncated or replaced.
    pub fn dropped_table_ids(&self) -> impl Iterator<Item = TableId> {
        self.dropped.iter().copied()
    }

    /// Checks the names, IDs and options of all keyspaces and tables.
    pub(super) fn check_definitions(&self, level: Level) -> Result<()> {
        let broken = |reason: String| Err(Error::invalid("cluster state", reason));
        for keyspace in self.keyspaces.values() {
            if keyspace.id.0 >= self.next_keyspace {
                return broken(format!(
                    "keyspace {} has ID {}, which has not been allocated",
                    keyspace.name, keyspace.id.0
                ));
            }
            if self.names.get(&keyspace.name).map(|names| names.id) != Some(keyspace.id) {
                return broken(format!("two keyspaces are named {}", keyspace.name));
            }
        }

        for KnownTable { table, next_column } in self.tables.values() {
            let Some(keyspace) = self.keyspace(table.keyspace) else {
                return broken(format!("the keyspace of table {} does not exist", table.name));
            };
            if !table.is_staged() && self.table_named(&keyspace.name, &table.name).map(|it| it.id) != Some(table.id) {
                return broken(format!("two tables in keyspace {} are named {}", keyspace.name, table.name));
            }
            if self.dropped.contains(&table.id) {
                return broken(format!("table {} is listed as both live and dropped", table.name));
            }
            if level::of_options(&table.options) > level {
                return broken(format!("table {} has an option above the cluster's level", table.name));
            }
            let ids: BTreeSet<u32> = table.columns.iter().map(|column| column.id.0).collect();
            if ids.len() != table.columns.len() || ids.last().is_some_and(|last| last >= next_column) {
                return broken(format!("table {} has a duplicate or unallocated column ID", table.name));
            }
        }

        Ok(())
    }

    pub(super) fn rebuild_names(&mut self) {
        let mut names: BTreeMap<String, KeyspaceNames> = BTreeMap::new();
        for (&id, keyspace) in &self.keyspaces {
            names.insert(keyspace.name.clone(), KeyspaceNames { id, tables: BTreeMap::new() });
        }

        for (&id, KnownTable { table, .. }) in &self.tables {
            if let Some(keyspace) = self.keyspaces.get(&table.keyspace)
                && let Some(of) = names.get_mut(&keyspace.name)
                && !table.is_staged()
            {
                of.tables.insert(table.name.clone(), id);
            }
        }

        self.names = names;
    }

    /// The ID of the table with this name, or the refusal that says why there is none.
    pub(super) fn find_table(&self, keyspace: &str, name: &str) -> Result<TableId, Refusal> {
        let names = self.names.get(keyspace).ok_or_else(|| no_keyspace(keyspace))?;
        if let Some(id) = names.tables.get(name) {
            return Ok(*id);
        }
        self.not_a_view(keyspace, name)?;
        Err(Refusal::new(Reason::UnknownTable, format!("table {keyspace}.{name}"), "no such table"))
    }

    /// Refuses a table ID that was used before, so that a late duplicate of a request cannot assign it again.
    pub(super) fn never_used(&self, id: TableId, subject: &str) -> Result<(), Refusal> {
        if self.tables.contains_key(&id) || self.dropped.contains(&id) || id.is_internal() {
            let explanation = format!("table ID {id} has already been used");
            return Err(Refusal::new(Reason::Exists, subject, explanation));
        }
        Ok(())
    }
}
