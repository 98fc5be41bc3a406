//! `trefoil schema`: applies and prints CQL schema statements.

pub(crate) mod apply;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::{Value as Json, json};
use trefoil_driver::Schema;
use trefoil_meta::cql;
use trefoil_model::{
    ColumnKind, Durability, Index, IndexKind, InertOptions, InertValue, Keyspace, Order, Table, Timestamps, UserType,
};

use self::apply::Apply;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// Subcommands of `trefoil schema`.
#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// Check the CQL schema statements in a file, then apply them in order
    Apply(Apply),
    /// Print the schema as CQL statements
    Show(Show),
}

/// Arguments of `trefoil schema show`.
#[derive(Debug, Args)]
#[command(after_help = "\
`trefoil schema apply` accepts the output.

Examples:
  trefoil schema show
  trefoil schema show demo.flights")]
pub struct Show {
    /// Only this keyspace or table
    #[arg(value_name = "KS[.TABLE]")]
    name: Option<String>,
}

impl SchemaCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self {
            SchemaCommand::Apply(apply) => apply.run(global).await,
            SchemaCommand::Show(show) => show.run(global).await,
        }
    }
}

impl Show {
    async fn run(self, global: &Global) -> Result<()> {
        let (schema, options) = global.connect().await?.schema_with_options().await?;
        let selected = select(&schema, self.name.as_deref())?;
        if global.json {
            return output::line(&as_json(&schema, &options, &selected).to_string());
        }

        // Print the keyspace's types even if only one table is selected, because the table may use them.
        let types_of = |keyspace: &Keyspace| {
            let of = schema.types.values().filter(|definition| definition.keyspace == keyspace.name);
            of.map(|definition| &**definition).collect::<Vec<_>>()
        };
        let texts = selected.into_iter().map(|(keyspace, tables)| {
            let inert = options.get(&keyspace.name).cloned().unwrap_or_default();
            cql::describe(keyspace, &inert, types_of(keyspace), tables)
        });
        let text = texts.collect::<Vec<_>>().join("\n");
        if text.is_empty() { Ok(()) } else { output::line(text.trim_end()) }
    }
}

/// The keyspaces with their tables: all of them, or only the keyspace or table that `name` names.
fn select<'a>(schema: &'a Schema, name: Option<&str>) -> Result<Vec<(&'a Keyspace, Vec<&'a Table>)>> {
    let (keyspace_name, table_name) = match name.map(|name| name.split_once('.').ok_or(name)) {
        None => (None, None),
        Some(Err(keyspace)) => (Some(keyspace), None),
        Some(Ok((keyspace, table))) => (Some(keyspace), Some(table)),
    };

    let keyspaces = schema.keyspaces.iter().filter(|keyspace| keyspace_name.is_none_or(|name| name == keyspace.name));
    let selected: Vec<(&Keyspace, Vec<&Table>)> = keyspaces
        .map(|keyspace| {
            let own = schema.tables.iter().filter(|(of, _)| *of == keyspace.name).map(|(_, table)| table);
            (keyspace, own.filter(|table| table_name.is_none_or(|name| name == table.name)).collect())
        })
        .collect();

    match (keyspace_name, table_name) {
        (Some(name), _) if selected.is_empty() => Err(Error::Missing { what: "keyspace", name: name.to_owned() }),
        (Some(keyspace), Some(table)) if selected.iter().all(|(_, tables)| tables.is_empty()) => {
            Err(Error::Missing { what: "table", name: format!("{keyspace}.{table}") })
        }
        _ => Ok(selected),
    }
}

fn as_json(schema: &Schema, options: &BTreeMap<String, InertOptions>, selected: &[(&Keyspace, Vec<&Table>)]) -> Json {
    let keyspaces = selected.iter().map(|(keyspace, tables)| {
        let tables: Vec<Json> = tables.iter().map(|table| table_json(table)).collect();
        let types = schema.types.values().filter(|definition| definition.keyspace == keyspace.name);
        let types: Vec<Json> = types.map(|definition| type_json(definition)).collect();
        json!({
            "name": keyspace.name,
            "replication": keyspace.replication,
            "inert_options": inert_json(options.get(&keyspace.name).unwrap_or(&InertOptions::new())),
            "types": types,
            "tables": tables,
        })
    });
    json!({ "keyspaces": keyspaces.collect::<Vec<_>>() })
}

fn type_json(definition: &UserType) -> Json {
    let fields = definition.fields.iter().map(|field| json!({ "name": field.name, "type": field.ty.to_string() }));
    json!({ "name": definition.name, "fields": fields.collect::<Vec<_>>() })
}

fn table_json(table: &Table) -> Json {
    let columns = table.columns.iter().map(|column| {
        let (kind, descending) = match column.kind {
            ColumnKind::PartitionKey => ("partition_key", false),
            ColumnKind::Clustering(order) => ("clustering", order == Order::Descending),
            ColumnKind::Static => ("static", false),
            ColumnKind::Regular => ("regular", false),
        };
        json!({ "name": column.name, "type": column.ty.to_string(), "kind": kind, "descending": descending })
    });
    let durability = match table.options.durability {
        Durability::Commit => "commit",
        Durability::Periodic => "periodic",
    };

    json!({
        "name": table.name,
        "id": table.id.to_string(),
        "version": table.version,
        "columns": columns.collect::<Vec<_>>(),
        "default_ttl_s": table.options.default_ttl_s,
        "lateness_s": table.options.lateness_s,
        "timestamps": if table.options.timestamps == Timestamps::Any { "any" } else { "bounded" },
        "purge_by": table.options.purge_by.word(),
        "durability": durability,
        "comment": table.options.comment,
        "compaction": table.options.compaction.to_map(),
        "views": table.options.views.iter().map(|view| &view.name).collect::<Vec<_>>(),
        "inert_options": inert_json(&table.options.inert),
        "indexes": table.options.indexes.iter().map(|index| index_json(table, index)).collect::<Vec<_>>(),
    })
}

fn inert_json(inert: &InertOptions) -> Json {
    let option = |(name, value): (&String, &InertValue)| match value {
        InertValue::Scalar(text) => (name.clone(), json!(text)),
        InertValue::Map(entries) => (name.clone(), json!(entries)),
    };
    inert.iter().map(option).collect()
}

fn index_json(table: &Table, index: &Index) -> Json {
    let kind = match index.kind {
        IndexKind::Plain => "plain",
        IndexKind::Local => "local",
        IndexKind::StorageAttached if index.is_sasi() => "sasi",
        IndexKind::StorageAttached => "sai",
    };
    json!({
        "name": index.name,
        "column": table.column_by_id(index.column).map(|column| &column.name),
        "target": index.target.word().unwrap_or("column"),
        "kind": kind,
        "options": index.options,
    })
}
