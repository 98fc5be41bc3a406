//! The definitions of the system tables, read from `tables.cql`.

use std::sync::{Arc, LazyLock};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{
    Column, ColumnDefinition, ColumnId, CreateTable, DdlStatement, KeyspaceId, Table, TableId, fingerprint,
};
use uuid::Builder;

pub(super) const SYSTEM: &str = "system";
pub(super) const AUTH: &str = "system_auth";
pub(super) const SCHEMA: &str = "system_schema";
/// The keyspace of traces. Releases let users create a keyspace of this name, so a stored one takes precedence.
pub const TRACES: &str = "system_traces";
/// The name `system_distributed`. As for `TRACES`, a stored keyspace of this name takes precedence.
pub const DISTRIBUTED: &str = "system_distributed";
pub(super) const VIRTUAL_SCHEMA: &str = "system_virtual_schema";

pub(super) const KEYSPACES: [&str; 6] = [SYSTEM, AUTH, DISTRIBUTED, SCHEMA, TRACES, VIRTUAL_SCHEMA];

/// All system tables, in order of keyspace and name.
static TABLES: LazyLock<Vec<SystemTable>> = LazyLock::new(|| {
    let statements = trefoil_meta::cql::parse(include_str!("tables.cql")).expect("the system tables are valid CQL");
    let tables = statements.into_iter().filter_map(|statement| match statement {
        DdlStatement::CreateTable(create) => Some(SystemTable::new(create)),
        _ => None,
    });
    tables.collect()
});

/// A read-only table whose rows are computed.
#[derive(Debug)]
pub struct SystemTable {
    /// The name of its keyspace.
    pub keyspace: &'static str,
    /// Its definition. The cluster state knows neither its ID nor that of its keyspace.
    pub table: Arc<Table>,
}

impl SystemTable {
    fn new(CreateTable { keyspace, name, columns, options, .. }: CreateTable) -> SystemTable {
        let id = Builder::from_custom_bytes(fingerprint(format!("{keyspace}.{name}").as_bytes()).to_be_bytes());
        let keyspace = KEYSPACES.into_iter().find(|known| *known == keyspace).expect("it is a system keyspace");
        let column = |(ColumnDefinition { name, ty, kind }, id)| Column { id: ColumnId(id), name, ty, kind };
        let columns = columns.into_iter().zip(1..).map(column).collect();
        let id = TableId(id.into_uuid());
        let table = Table { id, keyspace: KeyspaceId(u32::MAX), name, version: 1, columns, options };
        SystemTable { keyspace, table: Arc::new(table) }
    }
}

/// Whether this is the name of a system keyspace that hides a keyspace of that name that was created over gRPC. All but
/// `system_traces` and `system_distributed` do.
pub fn is_keyspace(name: &str) -> bool {
    name != TRACES && name != DISTRIBUTED && KEYSPACES.contains(&name)
}

/// Whether this name stands for a system keyspace in `state`.
pub fn is_computed(state: &ClusterState, name: &str) -> bool {
    is_keyspace(name) || (KEYSPACES.contains(&name) && state.schema().keyspace_named(name).is_none())
}

/// The system table with this name.
pub fn table(keyspace: &str, name: &str) -> Option<&'static SystemTable> {
    if !KEYSPACES.contains(&keyspace) {
        return None;
    }
    TABLES.iter().find(|known| known.keyspace == keyspace && known.table.name == name)
}

/// The tables of a system keyspace, by ascending name.
pub(super) fn tables_in(keyspace: &'static str) -> impl Iterator<Item = &'static Table> {
    TABLES.iter().filter(move |known| known.keyspace == keyspace).map(|known| &*known.table)
}
