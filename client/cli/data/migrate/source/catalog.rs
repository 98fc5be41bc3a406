//! The source's schema, as rows of `system_schema`. Cassandra 3 has no DESCRIBE that a client could send.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use trefoil_meta::cql::spelling::name;
use trefoil_model::cold::ColdSort;
use trefoil_model::{ColumnKind, Order, Table, Type, UserType};

use super::{Source, type_text};
use crate::terminal::error::{Error, Result};
use crate::values::text::hex;

/// The keyspaces of Cassandra, ScyllaDB and DSE themselves.
const SYSTEM_KEYSPACES: [&str; 22] = [
    "dse_advrep",
    "dse_analytics",
    "dse_audit",
    "dse_insights",
    "dse_insights_local",
    "dse_leases",
    "dse_perf",
    "dse_security",
    "dse_system",
    "dse_system_local",
    "system",
    "system_auth",
    "system_auth_v2",
    "system_backups",
    "system_distributed",
    "system_distributed_everywhere",
    "system_replicated_keys",
    "system_schema",
    "system_traces",
    "system_views",
    "system_virtual_schema",
    "solr_admin",
];
/// The endings of the tables that ScyllaDB keeps beside a user's.
const INTERNAL_SUFFIXES: [&str; 2] = ["_scylla_cdc_log", "$paxos"];
/// The type of the column without values that DROP COMPACT STORAGE reveals in a table of only key columns.
const EMPTY_TYPES: [&str; 2] = ["empty", "'org.apache.cassandra.db.marshal.EmptyType'"];
/// The tag by which ScyllaDB names the column, or Alternator the attribute, that holds a row's time of expiry.
const ROW_TTL_TAG: &str = "system:ttl_attribute";

/// A map of options.
pub type Words = BTreeMap<String, String>;

/// A row of `system_schema.keyspaces`.
#[derive(Debug, Deserialize)]
pub struct KeyspaceRow {
    pub keyspace_name: String,
    pub replication: Words,
}

/// A row of `system_schema.tables`.
#[derive(Debug, Deserialize)]
pub struct TableRow {
    pub keyspace_name: String,
    pub table_name: String,
    pub id: Option<String>,
    pub flags: Option<Vec<String>>,
    pub comment: Option<String>,
    pub compaction: Option<Words>,
    pub default_time_to_live: Option<u32>,
    pub gc_grace_seconds: Option<u32>,
    pub cdc: Option<serde_json::Value>,
    pub extensions: Option<serde_json::Value>,
}

/// A row of `system_schema.columns`.
#[derive(Debug, Deserialize)]
pub struct ColumnRow {
    pub keyspace_name: String,
    pub table_name: String,
    pub column_name: String,
    pub kind: String,
    pub position: i32,
    pub clustering_order: String,
    #[serde(rename = "type")]
    pub ty: String,
}

/// A row of `system_schema.types`.
#[derive(Debug, Deserialize)]
pub struct TypeRow {
    pub keyspace_name: String,
    pub type_name: String,
    pub field_names: Vec<String>,
    pub field_types: Vec<String>,
}

/// A row of `system_schema.indexes`.
#[derive(Debug, Deserialize)]
pub struct IndexRow {
    pub keyspace_name: String,
    pub table_name: String,
    pub index_name: String,
    pub options: Words,
}

/// A row of `system_schema.views`.
#[derive(Debug, Deserialize)]
pub struct ViewRow {
    pub keyspace_name: String,
    pub view_name: String,
    pub base_table_name: String,
    pub include_all_columns: bool,
    pub where_clause: String,
}

/// A masked column, a trigger, a function or an aggregate.
#[derive(Debug, Deserialize)]
pub struct ObjectRow {
    pub keyspace_name: String,
    pub table_name: Option<String>,
    pub name: String,
}

/// The schema of the source.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Catalog {
    pub keyspaces: Vec<KeyspaceRow>,
    pub tables: Vec<TableRow>,
    pub columns: Vec<ColumnRow>,
    pub types: Vec<TypeRow>,
    pub indexes: Vec<IndexRow>,
    pub views: Vec<ViewRow>,
    pub masks: Vec<ObjectRow>,
    pub triggers: Vec<ObjectRow>,
    /// The functions and the aggregates.
    pub functions: Vec<ObjectRow>,
}

impl TableRow {
    /// `keyspace.table`, for messages.
    pub fn name(&self) -> String {
        format!("{}.{}", self.keyspace_name, self.table_name)
    }

    /// `keyspace.table` with names quoted where necessary, for statements.
    pub fn quoted_name(&self) -> String {
        format!("{}.{}", name(&self.keyspace_name), name(&self.table_name))
    }

    /// Whether this is the table `keyspace.table`.
    pub fn is(&self, keyspace: &str, table: &str) -> bool {
        self.table_name == table && self.keyspace_name == keyspace
    }

    /// Whether it has ScyllaDB's per-row TTL or Alternator's TTL. The tags are a blob of strings with their lengths.
    pub fn has_row_ttl(&self) -> bool {
        let tags = self.extensions.as_ref().and_then(|extensions| extensions["scylla_tags"].as_str());
        tags.is_some_and(|tags| tags.contains(hex(ROW_TTL_TAG.as_bytes()).trim_start_matches("0x")))
    }

    /// Whether a mask or a trigger belongs to this table.
    pub fn owns(&self, object: &ObjectRow) -> bool {
        object.table_name.as_ref().is_some_and(|table| self.is(&object.keyspace_name, table))
    }
}

impl Catalog {
    /// Reads the whole schema.
    pub async fn read(source: &Source) -> Result<Catalog> {
        let mut functions = objects(source, "function_name", "functions").await?;
        functions.extend(objects(source, "aggregate_name", "aggregates").await?);
        Ok(Catalog {
            keyspaces: rows(source, "keyspaces").await?,
            tables: rows(source, "tables").await?,
            columns: rows(source, "columns").await?,
            types: rows(source, "types").await?,
            indexes: rows(source, "indexes").await?,
            views: rows(source, "views").await?,
            masks: objects(source, "table_name, column_name", "column_masks").await?,
            triggers: objects(source, "table_name, trigger_name", "triggers").await?,
            functions,
        })
    }

    /// Keeps the named keyspaces and tables, or all that belong to users.
    pub fn select(&mut self, names: &[String]) -> Result<()> {
        let is_internal = |table: &str| INTERNAL_SUFFIXES.iter().any(|suffix| table.ends_with(suffix));
        self.keyspaces.retain(|it| !is_system(&it.keyspace_name));
        self.tables.retain(|it| !is_system(&it.keyspace_name) && !is_internal(&it.table_name));

        for named in names {
            let is_keyspace = self.keyspaces.iter().any(|it| it.keyspace_name == *named);
            if !is_keyspace && !self.tables.iter().any(|it| it.name() == *named) {
                return Err(Error::Arguments(format!(
                    "the source has no keyspace or table {named} to migrate; names are case-sensitive, and views come \
                     with their tables"
                )));
            }
        }

        let is_whole = |keyspace: &String| names.is_empty() || names.contains(keyspace);
        self.tables.retain(|it| is_whole(&it.keyspace_name) || names.contains(&it.name()));
        self.functions.retain(|it| is_whole(&it.keyspace_name));
        let has_table = |keyspace: &String| self.tables.iter().any(|it| it.keyspace_name == *keyspace);
        self.keyspaces.retain(|it| is_whole(&it.keyspace_name) || has_table(&it.keyspace_name));

        self.keyspaces.cold_sort_by(|one, other| one.keyspace_name.cmp(&other.keyspace_name));
        self.tables.sort_by_cached_key(TableRow::name);
        Ok(())
    }

    /// The columns of a table or a view: the partition key, the clustering key, and the others that can have
    /// a value.
    pub fn columns_of(&self, keyspace: &str, table: &str) -> Vec<&ColumnRow> {
        let of_table = self.columns.iter().filter(|it| it.table_name == table && it.keyspace_name == keyspace);
        let is_empty = |ty: &str| EMPTY_TYPES.contains(&ty) && self.user_type(keyspace, ty).is_none();
        let mut columns: Vec<&ColumnRow> = of_table.filter(|it| !is_empty(&it.ty)).collect();
        columns.cold_sort_by_key(|it| (it.kind != "partition_key", it.kind != "clustering", it.position));
        columns
    }

    /// The indexes of a table.
    pub fn indexes_of(&self, table: &TableRow) -> Vec<&IndexRow> {
        self.indexes.iter().filter(|index| table.is(&index.keyspace_name, &index.table_name)).collect()
    }

    /// The views of a table, without those in which ScyllaDB stores its indexes.
    pub fn views_of(&self, table: &TableRow) -> Vec<&ViewRow> {
        let indexes = self.indexes_of(table);
        let is_index =
            |view: &str| indexes.iter().any(|it| view.strip_suffix("_index") == Some(it.index_name.as_str()));
        let views = self.views.iter().filter(|view| table.is(&view.keyspace_name, &view.base_table_name));
        views.filter(|view| !is_index(&view.view_name)).collect()
    }

    /// Whether a column is a collection or a user-defined type that is not frozen.
    pub fn has_elements(&self, column: &ColumnRow) -> bool {
        let is_collection = ["list<", "set<", "map<"].iter().any(|start| column.ty.starts_with(start));
        is_collection || type_text::is_unfrozen_user_type(&column.ty)
    }

    /// Whether a column's type is or contains `decimal`.
    pub fn has_decimal(&self, column: &ColumnRow) -> bool {
        let mut texts = vec![&column.ty];
        let mut at = 0;
        while let Some(&text) = texts.get(at) {
            let used = type_text::user_types(text);
            let used = used.iter().filter_map(|name| self.user_type(&column.keyspace_name, name));
            for field in used.flat_map(|ty| &ty.field_types) {
                if !texts.contains(&field) {
                    texts.push(field);
                }
            }
            at += 1;
        }

        texts.iter().any(|text| type_text::names_decimal(text))
    }

    fn user_type(&self, keyspace: &str, name: &str) -> Option<&TypeRow> {
        self.types.iter().find(|it| it.type_name == name && it.keyspace_name == keyspace)
    }

    /// Why the target's table cannot take the source's rows, if it cannot.
    pub fn conflict(&self, source: &TableRow, target: &Table) -> Option<String> {
        let columns = self.columns_of(&source.keyspace_name, &source.table_name);
        let conflict = |column: &str| Some(format!("column {column} differs between the clusters; make them equal"));
        if let Some(extra) = target.columns.iter().find(|it| !columns.iter().any(|own| own.column_name == it.name)) {
            return conflict(&extra.name);
        }

        for (at, column) in columns.iter().enumerate() {
            let Some(other) = target.column(&column.column_name) else { return conflict(&column.column_name) };
            let kind = match (column.kind.as_str(), column.clustering_order.eq_ignore_ascii_case("desc")) {
                ("partition_key", _) => ColumnKind::PartitionKey,
                ("clustering", false) => ColumnKind::Clustering(Order::Ascending),
                ("clustering", true) => ColumnKind::Clustering(Order::Descending),
                ("static", _) => ColumnKind::Static,
                _ => ColumnKind::Regular,
            };

            let is_key = !matches!(kind, ColumnKind::Static | ColumnKind::Regular);
            let mut has_other_fields =
                |ty: &Type| matches!(ty, Type::User { definition, .. } if !self.has_type(source, definition));
            if other.kind != kind
                || (is_key && target.columns.get(at) != Some(other))
                || other.ty.is_complex() != self.has_elements(column)
                || !type_text::is_same(&column.ty, &other.ty)
                || other.ty.any(&mut has_other_fields)
            {
                return conflict(&column.column_name);
            }
        }

        None
    }

    /// Whether the source has a user-defined type with the same name and fields in the table's keyspace.
    fn has_type(&self, table: &TableRow, definition: &UserType) -> bool {
        self.user_type(&table.keyspace_name, &definition.name).is_some_and(|own| {
            own.field_names.iter().eq(definition.fields.iter().map(|field| &field.name))
                && own.field_types.iter().zip(&definition.fields).all(|(own, field)| type_text::is_same(own, &field.ty))
        })
    }
}

/// Whether a keyspace belongs to the database itself.
pub fn is_system(keyspace: &str) -> bool {
    SYSTEM_KEYSPACES.contains(&keyspace)
}

async fn rows<T: DeserializeOwned>(source: &Source, table: &str) -> Result<Vec<T>> {
    source.json(&format!("* FROM system_schema.{table}")).await?.ok_or_else(|| {
        Error::Migration(format!(
            "the source has no table system_schema.{table}; upgrade it to Cassandra 3.11 or later"
        ))
    })
}

/// Reads the objects of one `system_schema` table, or none if the source is too old to have it. The last of `columns`
/// is the object's name.
async fn objects(source: &Source, columns: &str, table: &str) -> Result<Vec<ObjectRow>> {
    let selection = format!("keyspace_name, {columns} AS name FROM system_schema.{table}");
    Ok(source.json(&selection).await?.unwrap_or_default())
}
