//! Prints schema objects in the layout of Cassandra's DESCRIBE.
//!
//! Run on the CQL port, the statements create the same schema again. Trefoil's own options appear only where they
//! differ from that port's defaults, so that Cassandra accepts the rest. Options without effect appear only if set.

use std::collections::BTreeMap;

use trefoil_meta::cql::spelling::{index_class, inert_option, map, name, quoted, type_name, without_classes};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{
    Column, ColumnId, ColumnKind, Durability, Index, IndexKind, Order, PurgeBy, Table, TableOptions, Timestamps,
    UserType,
};

use crate::system::options::{self, type_text};
use crate::system::view::{KeyspaceView, Kind};

/// Cassandra's default for `gc_grace_seconds`: ten days.
const GC_GRACE_DEFAULT_S: u32 = 864_000;

pub(super) fn keyspace(state: &ClusterState, view: &KeyspaceView<'_>) -> String {
    let keyspace = view.kind.user();
    let title = name(view.name);
    if view.kind == Kind::Virtual {
        return for_reference(&format!("KEYSPACE {title};"));
    }

    let mut factors = options::factors(state.ring(), keyspace);
    factors.extend(keyspace.map(|keyspace| state.unmet_factors(keyspace)).unwrap_or_default());

    let (strategy, factors) = options::strategy(state, keyspace, factors);
    let factors: String = factors.iter().map(|(region, factor)| format!(", {}: '{factor}'", quoted(region))).collect();
    let mut text = format!("CREATE KEYSPACE {title} WITH replication = {{'class': '{strategy}'{factors}}}");
    text += &format!("  AND durable_writes = {}", options::durable_writes(state, keyspace));

    let inert = keyspace.and_then(|keyspace| state.schema().keyspace_options(keyspace.id)).map(without_classes);
    for option in inert.iter().flatten().filter(|(option, _)| *option != "durable_writes") {
        text += &format!(" AND {}", inert_option(option));
    }
    text + ";"
}

pub(super) fn user_type(definition: &UserType) -> String {
    let fields = definition.fields.iter().map(|field| format!("    {} {}", name(&field.name), type_text(&field.ty)));
    let fields = fields.collect::<Vec<_>>().join(",\n");
    format!("CREATE TYPE {}.{} (\n{fields}\n);", name(&definition.keyspace), type_name(&definition.name))
}

/// As in Cassandra, the table is created with its dropped columns, and further statements drop them.
pub(super) fn table_with_internals(state: &ClusterState, view: &KeyspaceView<'_>, present: &Table) -> String {
    let mut whole = present.clone();
    let mut alters = String::new();
    let head = format!("\nALTER TABLE {}.{}", name(view.name), name(&present.name));

    for dropped in state.schema().dropped_columns(present) {
        let drop = format!("{head} DROP {} USING TIMESTAMP {};", name(&dropped.name), dropped.at_us);
        match present.column(&dropped.name) {
            None => {
                let kind = if dropped.is_static { ColumnKind::Static } else { ColumnKind::Regular };
                whole.columns.push(Column {
                    id: ColumnId(0),
                    name: dropped.name.clone(),
                    ty: dropped.ty.clone(),
                    kind,
                });
                alters += &drop;
            }
            Some(Column { ty, kind: kind @ (ColumnKind::Static | ColumnKind::Regular), .. }) => {
                let suffix = if *kind == ColumnKind::Static { " static" } else { "" };
                alters += &format!("{drop}{head} ADD {} {}{suffix};", name(&dropped.name), type_text(ty));
            }
            // A key column has been renamed to it.
            Some(_) => {}
        }
    }
    table(view, &whole, true) + &alters
}

pub(super) fn table(view: &KeyspaceView<'_>, table: &Table, internals: bool) -> String {
    let mut options = Vec::from_iter(internals.then(|| format!("ID = {}", table.id)));
    let orders = table.clustering().map(|(column, order)| match order {
        Order::Ascending => format!("{} ASC", name(&column.name)),
        Order::Descending => format!("{} DESC", name(&column.name)),
    });
    let orders = orders.collect::<Vec<_>>().join(", ");
    options.extend((!orders.is_empty()).then(|| format!("CLUSTERING ORDER BY ({orders})")));
    options.extend(table_options(&table.options, view.kind.user().is_some()));

    let title = format!("{}.{}", name(view.name), name(&table.name));
    let columns = columns(table).join(",\n    ");
    let body = format!("TABLE {title} (\n    {columns}\n) WITH {};", options.join("\n    AND "));
    if view.kind == Kind::Virtual { for_reference(&body) } else { format!("CREATE {body}") }
}

pub(super) fn index(keyspace: &str, table: &Table, index: &Index) -> String {
    let head = format!("INDEX {} ON {}.{}", name(&index.name), name(keyspace), name(&table.name));
    let target = options::index_target(table, index);
    match index.kind {
        IndexKind::Plain => format!("CREATE {head} ({target});"),
        IndexKind::Local => format!("CREATE {head} (({}), {target});", names(table.partition_key()).join(", ")),
        IndexKind::StorageAttached => format!("CREATE CUSTOM {head} ({target}) {};", index_class(index)),
    }
}

fn for_reference(definition: &str) -> String {
    format!("/*\nThis object is virtual and cannot be created with CQL.\nVIRTUAL {definition}\n*/")
}

fn names<'a>(columns: impl Iterator<Item = &'a Column>) -> Vec<String> {
    columns.map(|column| name(&column.name)).collect()
}

/// The lines between the parentheses. After the key come the static and then the regular columns, each group by name
/// with its unfrozen collections last.
fn columns(table: &Table) -> Vec<String> {
    let partition = names(table.partition_key());
    let clustering = names(table.clustering().map(|(column, _)| column));
    let mut columns: Vec<&Column> = table.columns.iter().collect();
    columns[partition.len() + clustering.len()..]
        .cold_sort_by_key(|column| (column.kind == ColumnKind::Regular, column.ty.is_complex(), column.name.as_str()));

    let is_inline = partition.len() + clustering.len() == 1;
    let line = |column: &Column| {
        let suffix = match column.kind {
            ColumnKind::PartitionKey if is_inline => " PRIMARY KEY",
            ColumnKind::Static => " static",
            _ => "",
        };
        format!("{} {}{suffix}", name(&column.name), type_text(&column.ty))
    };

    let mut lines: Vec<String> = columns.into_iter().map(line).collect();
    if !is_inline {
        let first = if partition.len() == 1 { partition } else { vec![format!("({})", partition.join(", "))] };
        lines.push(format!("PRIMARY KEY ({})", [first, clustering].concat().join(", ")));
    }
    lines
}

/// The options of a table, in order of name. A table that stores no data has only a comment.
fn table_options(own: &TableOptions, stores_data: bool) -> Vec<String> {
    let mut values = vec![("comment", quoted(&own.comment))];
    if stores_data {
        values.push(("compaction", map(&options::compaction(own))));
        values.push(("default_time_to_live", own.default_ttl_s.to_string()));
        values.extend((own.durability == Durability::Periodic).then(|| ("durability", quoted("periodic"))));
        values.extend((own.timestamps == Timestamps::Bounded).then(|| ("timestamps", quoted("bounded"))));
        values.extend((own.lateness_s != implied_lateness_s(own)).then(|| ("lateness", own.lateness_s.to_string())));
        values.extend((own.purge_by != PurgeBy::default()).then(|| ("purge_by", quoted(own.purge_by.word()))));
    }

    let mut options: BTreeMap<&str, String> =
        own.inert.iter().map(|option| (option.0.as_str(), inert_option(option))).collect_map();
    options.extend(values.into_iter().map(|(option, value)| (option, format!("{option} = {value}"))));
    options.into_values().collect()
}

/// The lateness that the other options give a new table.
fn implied_lateness_s(own: &TableOptions) -> u32 {
    let least = TableOptions::default().lateness_s;
    let grace = options::scalar(&own.inert, "gc_grace_seconds").and_then(|text| text.parse().ok());
    match own.timestamps {
        Timestamps::Bounded => least,
        Timestamps::Any => least.max(grace.unwrap_or(GC_GRACE_DEFAULT_S)),
    }
}
