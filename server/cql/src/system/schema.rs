//! The tables of `system_schema` and `system_virtual_schema`.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_meta::cql::spelling;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{
    ColumnKind, Index, IndexKind, InertValue, Order, Table, TableOptions, Type, UserType, Value, View,
};

use super::fields::{Fields, Group, text, text_map, texts};
use super::options::{self, is_true, scalar, type_text};
use super::tokens::routing_factors;
use super::view::{self, KeyspaceView, Kind};
use super::{Facts, catalog};

// Options without effect, each with the value that Cassandra shows if it is not set.
const TEXTS: [(&str, Option<&str>); 4] = [
    ("additional_write_policy", Some("99p")),
    ("memtable", None),
    ("read_repair", Some("BLOCKING")),
    ("speculative_retry", Some("99p")),
];
const FRACTIONS: [(&str, f64); 4] = [
    ("bloom_filter_fp_chance", 0.01),
    ("crc_check_chance", 1.0),
    ("dclocal_read_repair_chance", 0.0),
    ("read_repair_chance", 0.0),
];
const COUNTS: [(&str, u32); 3] =
    [("max_index_interval", 2_048), ("memtable_flush_period_in_ms", 0), ("min_index_interval", 128)];
const FLAGS: [&str; 3] = ["allow_auto_snapshot", "cdc", "incremental_backups"];
const MAPS: [(&str, [(&str, &str); 2]); 2] = [
    ("caching", [("keys", "ALL"), ("rows_per_partition", "NONE")]),
    ("compression", [("chunk_length_in_kb", "16"), ("class", "org.apache.cassandra.io.compress.LZ4Compressor")]),
];

/// The rows of a table of `system_schema`.
pub(super) fn groups<'a>(name: &str, facts: &Facts<'a>) -> Vec<Group<'a>> {
    let state = facts.state;
    let of_keyspace = |view: KeyspaceView<'a>| match name {
        "keyspaces" => vec![Group::new(vec![name_of(&view)], move || vec![keyspace(state, &view)])],
        "types" => of_types(&view),
        "tables" => of_tables(&view, |table| vec![table_options(table)]),
        "views" => of_views(&view, "view_name", |table, own| vec![view_options(table, own)]),
        "columns" => {
            let own = of_views(&view, "table_name", |table, own| columns(&own.as_table(table)));
            of_tables(&view, columns).into_iter().chain(own).collect()
        }
        "dropped_columns" => {
            let key = |name: &str| vec![name_of(&view), ("table_name", text(name))];
            view.tables.iter().map(|&table| Group::new(key(&table.name), move || dropped(state, table))).collect()
        }
        "indexes" => of_tables(&view, indexes),
        _ => Vec::new(),
    };

    let views = view::keyspaces(state, facts.viewer).into_iter();
    views.filter(|view| view.kind != Kind::Virtual).flat_map(of_keyspace).collect()
}

/// The rows of a table of `system_virtual_schema`, which describes only itself.
pub(super) fn virtual_groups<'a>(name: &str) -> Vec<Group<'a>> {
    let view = view::system_keyspace(catalog::VIRTUAL_SCHEMA);
    match name {
        "keyspaces" => vec![Group::of_row(vec![name_of(&view)])],
        "tables" => of_tables(&view, |table| vec![vec![("comment", text(&table.options.comment))]]),
        _ => of_tables(&view, columns),
    }
}

fn name_of(view: &KeyspaceView<'_>) -> (&'static str, Value) {
    ("keyspace_name", text(view.name))
}

fn of_types<'a>(view: &KeyspaceView<'a>) -> Vec<Group<'a>> {
    let key = |name: &str| vec![name_of(view), ("type_name", text(name))];
    view.types.iter().map(|&ty| Group::new(key(&ty.name), move || vec![user_type(ty)])).collect()
}

fn of_tables<'a>(view: &KeyspaceView<'a>, rows_of: fn(&Table) -> Vec<Fields>) -> Vec<Group<'a>> {
    let key = |name: &str| vec![name_of(view), ("table_name", text(name))];
    view.tables.iter().map(|&table| Group::new(key(&table.name), move || rows_of(table))).collect()
}

/// The rows of each materialized view in a keyspace. `named` is the column that holds the view's name.
fn of_views<'a>(
    view: &KeyspaceView<'a>,
    named: &'static str,
    rows_of: fn(&Table, &View) -> Vec<Fields>,
) -> Vec<Group<'a>> {
    let key = |name: &str| vec![name_of(view), (named, text(name))];
    view.views().map(|(table, own)| Group::new(key(&own.name), move || rows_of(table, own))).collect()
}

fn view_options(base: &Table, view: &View) -> Fields {
    let mut row = table_options(&view.as_table(base));
    row.retain(|(name, _)| *name != "flags");
    row.extend([
        ("base_table_id", Value::Uuid(base.id.0)),
        ("base_table_name", text(&base.name)),
        ("include_all_columns", Value::Boolean(view.columns.is_empty())),
        ("where_clause", text(spelling::where_clause(&view.conditions))),
    ]);
    row
}

fn keyspace(state: &ClusterState, view: &KeyspaceView<'_>) -> Fields {
    let keyspace = view.kind.user();
    let factors = keyspace.map(|keyspace| routing_factors(state.ring(), keyspace)).unwrap_or_default();
    let (strategy, factors) = options::strategy(state, keyspace, factors);

    let mut replication: Vec<_> = factors.into_iter().map(|(region, factor)| (region, factor.to_string())).collect();
    replication.push(("class".to_owned(), format!("org.apache.cassandra.locator.{strategy}")));
    let durable_writes = Value::Boolean(options::durable_writes(state, keyspace));
    vec![("durable_writes", durable_writes), ("replication", text_map(replication))]
}

fn user_type(definition: &UserType) -> Fields {
    vec![
        ("field_names", Value::List(texts(definition.fields.iter().map(|field| &field.name)))),
        ("field_types", Value::List(texts(definition.fields.iter().map(|field| type_text(&field.ty))))),
    ]
}

fn table_options(table: &Table) -> Fields {
    let own = &table.options;
    let stored = |name: &str| scalar(&own.inert, name);
    let count = |name: &str, default: u32| int(stored(name).and_then(|text| text.parse().ok()).unwrap_or(default));
    let is_counter = table.columns.iter().any(|column| column.ty == Type::Counter);

    let mut row = vec![
        ("id", Value::Uuid(table.id.0)),
        ("comment", text(&own.comment)),
        ("compaction", text_map(compaction(own))),
        ("default_time_to_live", int(own.default_ttl_s)),
        ("extensions", Value::Map(Vec::new())),
        ("flags", Value::Set(texts(["compound"].into_iter().chain(is_counter.then_some("counter"))))),
        ("gc_grace_seconds", count("gc_grace_seconds", own.lateness_s)),
    ];

    row.extend(TEXTS.into_iter().filter_map(|(name, default)| Some((name, text(stored(name).or(default)?)))));
    row.extend(FLAGS.into_iter().filter_map(|name| Some((name, Value::Boolean(is_true(stored(name)?))))));
    row.extend(COUNTS.map(|(name, default)| (name, count(name, default))));
    for (name, default) in FRACTIONS {
        row.push((name, Value::Double(stored(name).and_then(|text| text.parse().ok()).unwrap_or(default))));
    }
    row.extend(MAPS.map(|(name, default)| match own.inert.get(name) {
        Some(InertValue::Map(map)) => (name, text_map(completed(map, default))),
        _ => (name, text_map(default)),
    }));

    row
}

/// The option `compaction` as Cassandra shows it, which adds both thresholds to every class.
fn compaction(own: &TableOptions) -> BTreeMap<String, String> {
    match spelling::declared_compaction(own) {
        Some(declared) => completed(&declared, [("max_threshold", "32"), ("min_threshold", "4")]),
        None => options::compaction(own),
    }
}

/// A map option as Cassandra shows it: with the keys that were left out, and the package of a compressor.
fn completed(given: &BTreeMap<String, String>, defaults: [(&str, &str); 2]) -> BTreeMap<String, String> {
    let mut map = given.clone();
    let is_off = map.get("enabled").is_some_and(|text| !is_true(text)) && !map.contains_key("class");
    if is_off || map.is_empty() || map.contains_key("sstable_compression") {
        return map;
    }

    for (key, value) in defaults {
        map.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }

    if let Some(class) = map.get_mut("class").filter(|class| !class.contains('.')) {
        class.insert_str(0, "org.apache.cassandra.io.compress.");
    }
    map
}

fn int(number: u32) -> Value {
    Value::Integer(i32::try_from(number).unwrap_or(i32::MAX).into())
}

fn columns(table: &Table) -> Vec<Fields> {
    let partition_columns = table.partition_key().count() as i64;
    let rows = table.columns.iter().zip(0..).map(|(column, at)| {
        let (kind, position, order) = match column.kind {
            ColumnKind::PartitionKey => ("partition_key", at, "none"),
            ColumnKind::Clustering(Order::Ascending) => ("clustering", at - partition_columns, "asc"),
            ColumnKind::Clustering(Order::Descending) => ("clustering", at - partition_columns, "desc"),
            ColumnKind::Static => ("static", -1, "none"),
            ColumnKind::Regular => ("regular", -1, "none"),
        };
        vec![
            ("column_name", text(&column.name)),
            ("column_name_bytes", Value::Blob(Bytes::copy_from_slice(column.name.as_bytes()))),
            ("clustering_order", text(order)),
            ("kind", text(kind)),
            ("position", Value::Integer(position)),
            ("type", text(type_text(&column.ty))),
        ]
    });
    rows.collect()
}

fn dropped(state: &ClusterState, table: &Table) -> Vec<Fields> {
    let rows = state.schema().dropped_columns(table).iter().map(|column| {
        vec![
            ("column_name", text(&column.name)),
            ("dropped_time", Value::Integer(column.at_us.div_euclid(1_000))),
            ("kind", text(if column.is_static { "static" } else { "regular" })),
            ("type", text(type_text(&column.ty))),
        ]
    });
    rows.collect()
}

fn indexes(table: &Table) -> Vec<Fields> {
    let rows = table.options.indexes.iter().map(|index| {
        let mut map = index.options.clone();
        let mut kind = "COMPOSITES";
        map.insert("target".to_owned(), options::index_target(table, index));
        if index.kind == IndexKind::StorageAttached {
            let class = map.remove(Index::SPELLING).or(map.remove("class_name"));
            map.insert("class_name".to_owned(), class.unwrap_or_else(|| options::SAI.to_owned()));
            kind = "CUSTOM";
        }
        vec![("index_name", text(&index.name)), ("kind", text(kind)), ("options", text_map(map))]
    });
    rows.collect()
}
