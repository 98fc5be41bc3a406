//! Builds the statements that create the parts of the source's schema that the target lacks.
//!
//! Of a table's options, only those that have an effect in Trefoil are kept.

use serde::Deserialize;
use trefoil_driver::Schema;
use trefoil_meta::cql::spelling::{name, quoted, type_name};
use trefoil_meta::cql::{Script, Settings};
use trefoil_model::Table;

use super::report::{Finding, Level};
use super::source::catalog::{Catalog, ColumnRow, IndexRow, KeyspaceRow, TableRow, TypeRow, ViewRow, Words};
use super::source::type_text::user_types;

/// One statement.
#[derive(Debug)]
pub struct Definition {
    /// The name of the object that it creates.
    pub subject: String,
    /// The statement, without the semicolon.
    pub text: String,
    /// The level of the finding if the target refuses it. Rows can be copied without an index, but not without their
    /// table.
    pub if_refused: Level,
}

/// The statements for one keyspace, and what they leave out.
#[derive(Debug, Default)]
pub struct Plan {
    /// The statements, in the order in which they must run.
    pub definitions: Vec<Definition>,
    /// The features that do not carry over.
    pub findings: Vec<Finding>,
}

/// ScyllaDB's target of a local index.
#[derive(Deserialize)]
struct LocalTarget {
    pk: Vec<String>,
    ck: Vec<String>,
}

impl Plan {
    /// Plans one keyspace, given the target's present schema.
    pub fn new(catalog: &Catalog, keyspace: &KeyspaceRow, present: &Schema, drops_masks: bool) -> Plan {
        let mut plan = Plan::default();
        let own = &keyspace.keyspace_name;
        let tables: Vec<&TableRow> = catalog.tables.iter().filter(|table| table.keyspace_name == *own).collect();
        let is_new = !present.keyspaces.iter().any(|other| other.name == *own);

        if is_new {
            let text = format!("CREATE KEYSPACE IF NOT EXISTS {} WITH replication = ", name(own));
            plan.define(own.clone(), text + &map(&keyspace.replication), Level::Problem);
        }

        if is_new || tables.iter().any(|table| find(present, table).is_none()) {
            for ty in in_order_of_use(catalog.types.iter().filter(|ty| ty.keyspace_name == *own).collect()) {
                plan.define(format!("{own}.{}", ty.type_name), create_type(ty), Level::Omitted);
            }
        }

        for table in tables {
            let existing = find(present, table);
            if existing.is_some() || plan.add_table(catalog, table, drops_masks) {
                plan.add_dependents(catalog, table, existing);
                plan.add_decimal_keys(catalog, table);
            }
        }

        for function in catalog.functions.iter().filter(|function| function.keyspace_name == *own) {
            let text = "user-defined functions and aggregates are not supported; compute it in the application";
            plan.findings.push(Finding::new(Level::Omitted, format!("{own}.{}", function.name), text));
        }

        plan
    }

    fn define(&mut self, subject: String, text: String, if_refused: Level) {
        self.definitions.push(Definition { subject, text, if_refused });
    }

    /// Plans CREATE TABLE, and returns whether the table can be created.
    fn add_table(&mut self, catalog: &Catalog, table: &TableRow, drops_masks: bool) -> bool {
        let has_flag = |flag: &str| table.flags.iter().flatten().any(|own| own == flag);
        if has_flag("dense") || has_flag("super") || !has_flag("compound") {
            let text = "COMPACT STORAGE is not supported; run ALTER TABLE ... DROP COMPACT STORAGE in the source";
            self.findings.push(Finding::new(Level::Problem, table.name(), text));
            return false;
        }

        for mask in catalog.masks.iter().filter(|mask| table.owns(mask)) {
            let (level, advice) = match drops_masks {
                true => (Level::Warning, "limit who may read the table"),
                false => (Level::Problem, "pass --drop-masks to accept that"),
            };
            let text = format!("column {} loses its mask, so every reader sees its values; {advice}", mask.name);
            self.findings.push(Finding::new(level, table.name(), text));
        }

        let columns = catalog.columns_of(&table.keyspace_name, &table.table_name);
        if columns.iter().any(|column| column.column_name.is_empty()) {
            let text = "its column without a name holds the values of super columns; move them to another table";
            self.findings.push(Finding::new(Level::Problem, table.name(), text));
            return false;
        }

        let mut text = format!("CREATE TABLE IF NOT EXISTS {} (", table.quoted_name());
        for column in &columns {
            let suffix = if column.kind == "static" { " STATIC" } else { "" };
            text += &format!("{} {}{suffix}, ", name(&column.column_name), column.ty);
        }

        let mut options = Vec::from_iter(clustering_order(&columns));
        options.push(format!("default_time_to_live = {}", table.default_time_to_live.unwrap_or(0)));
        options.extend(table.gc_grace_seconds.map(|seconds| format!("gc_grace_seconds = {seconds}")));
        options.extend(table.comment.as_deref().map(|comment| format!("comment = {}", quoted(comment))));

        if let Some(compaction) = table.compaction.as_ref().map(|words| format!("compaction = {}", map(words))) {
            let probe = format!("CREATE TABLE k.t (p int PRIMARY KEY) WITH {compaction}");
            match Script::parse(&probe, &Settings::default()).problems.first() {
                None => options.push(compaction),
                Some(problem) => {
                    let text = format!("gets the default compaction: {}", problem.message);
                    self.findings.push(Finding::new(Level::Warning, table.name(), text));
                }
            }
        }

        text += &format!("{}) WITH {}", primary_key(&columns), options.join(" AND "));
        self.define(table.name(), text, Level::Problem);
        true
    }

    /// Warns about decimals in clustering columns, which lose their scale. A view keeps the scale of its table's
    /// partition key.
    fn add_decimal_keys(&mut self, catalog: &Catalog, table: &TableRow) {
        let keyspace = &table.keyspace_name;
        let own = catalog.columns_of(keyspace, &table.table_name);
        let keeps_scale = |column: &str| own.iter().any(|it| it.kind == "partition_key" && it.column_name == column);
        let views = catalog.views.iter().filter(|view| table.is(&view.keyspace_name, &view.base_table_name));

        for owner in std::iter::once(&table.table_name).chain(views.map(|view| &view.view_name)) {
            for column in catalog.columns_of(keyspace, owner) {
                if column.kind == "clustering" && !keeps_scale(&column.column_name) && catalog.has_decimal(column) {
                    let key = &column.column_name;
                    let text = format!("decimals in the clustering column {key} lose their scale: 12.50 reads as 12.5");
                    self.findings.push(Finding::new(Level::Warning, format!("{keyspace}.{owner}"), text));
                }
            }
        }
    }

    fn add_dependents(&mut self, catalog: &Catalog, table: &TableRow, existing: Option<&Table>) {
        let keyspace = &table.keyspace_name;
        for index in catalog.indexes_of(table) {
            if !existing.is_some_and(|it| it.options.indexes.iter().any(|own| own.name == index.index_name)) {
                self.define(format!("{keyspace}.{}", index.index_name), create_index(table, index), Level::Omitted);
            }
        }

        for view in catalog.views_of(table) {
            if !existing.is_some_and(|it| it.options.views.iter().any(|own| own.name == view.view_name)) {
                let text = create_view(catalog, table, view);
                self.define(format!("{keyspace}.{}", view.view_name), text, Level::Omitted);
            }
        }

        for trigger in catalog.triggers.iter().filter(|trigger| table.owns(trigger)) {
            let text = format!("the trigger {} is not supported; make its writes in the application", trigger.name);
            self.findings.push(Finding::new(Level::Omitted, table.name(), text));
        }

        if table.has_row_ttl() {
            let text = "ScyllaDB's per-row TTL is not supported, so its rows would never expire; write them USING \
                        TTL, or delete them in the application";
            self.findings.push(Finding::new(Level::Omitted, table.name(), text));
        }

        let has_log = catalog.columns.iter().any(|column| {
            column.table_name.strip_suffix("_scylla_cdc_log").is_some_and(|base| table.is(&column.keyspace_name, base))
        });
        if has_log || table.cdc.as_ref().and_then(serde_json::Value::as_bool) == Some(true) {
            let text = "the option cdc has no effect; set changes_kept_s, and move its consumers to the change stream";
            self.findings.push(Finding::new(Level::Omitted, table.name(), text));
        }
    }
}

/// The target's table of the same name.
pub fn find<'a>(present: &'a Schema, table: &TableRow) -> Option<&'a Table> {
    present.tables.iter().find(|(keyspace, other)| table.is(keyspace, &other.name)).map(|(_, table)| table)
}

fn map(words: &Words) -> String {
    let entries: Vec<String> = words.iter().map(|(key, value)| format!("{}: {}", quoted(key), quoted(value))).collect();
    format!("{{{}}}", entries.join(", "))
}

fn names<'a>(all: impl IntoIterator<Item = &'a String>) -> String {
    all.into_iter().map(|one| name(one)).collect::<Vec<_>>().join(", ")
}

/// Sorts the types so that each comes after the types that its fields use.
fn in_order_of_use(mut waiting: Vec<&TypeRow>) -> Vec<&TypeRow> {
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        let is_waiting = |word: String| waiting.iter().any(|other| other.type_name == word);
        let ready =
            waiting.iter().position(|ty| !ty.field_types.iter().flat_map(|field| user_types(field)).any(is_waiting));
        ordered.push(waiting.remove(ready.unwrap_or(0)));
    }
    ordered
}

fn create_type(ty: &TypeRow) -> String {
    let fields = ty.field_names.iter().zip(&ty.field_types).map(|(field, ty)| format!("{} {ty}", name(field)));
    let fields = fields.collect::<Vec<_>>().join(", ");
    format!("CREATE TYPE IF NOT EXISTS {}.{} ({fields})", name(&ty.keyspace_name), type_name(&ty.type_name))
}

fn primary_key(columns: &[&ColumnRow]) -> String {
    let of_kind = |kind: &str| names(columns.iter().filter(|it| it.kind == kind).map(|it| &it.column_name));
    let clustering = of_kind("clustering");
    let separator = if clustering.is_empty() { "" } else { ", " };
    format!("PRIMARY KEY (({}){separator}{clustering})", of_kind("partition_key"))
}

fn clustering_order(columns: &[&ColumnRow]) -> Option<String> {
    let clustering = columns.iter().filter(|it| it.kind == "clustering");
    let orders: Vec<String> =
        clustering.map(|it| format!("{} {}", name(&it.column_name), it.clustering_order)).collect();
    (!orders.is_empty()).then(|| format!("CLUSTERING ORDER BY ({})", orders.join(", ")))
}

/// The statement that creates an index.
pub fn create_index(table: &TableRow, index: &IndexRow) -> String {
    let mut options = index.options.clone();
    let class = options.remove("class_name");
    let target = options.remove("target").unwrap_or_default();
    let local = serde_json::from_str::<LocalTarget>(&target).ok();
    let target = local.map_or(target, |local| format!("({}), {}", names(&local.pk), names(&local.ck)));

    let rest = format!("INDEX IF NOT EXISTS {} ON {} ({target})", name(&index.index_name), table.quoted_name());
    match class {
        None => format!("CREATE {rest}"),
        Some(class) if options.is_empty() => format!("CREATE CUSTOM {rest} USING {}", quoted(&class)),
        Some(class) => format!("CREATE CUSTOM {rest} USING {} WITH OPTIONS = {}", quoted(&class), map(&options)),
    }
}

/// The statement that creates a view.
pub fn create_view(catalog: &Catalog, table: &TableRow, view: &ViewRow) -> String {
    let columns = catalog.columns_of(&view.keyspace_name, &view.view_name);
    let selected =
        if view.include_all_columns { "*".to_owned() } else { names(columns.iter().map(|it| &it.column_name)) };
    format!(
        "CREATE MATERIALIZED VIEW IF NOT EXISTS {}.{} AS SELECT {selected} FROM {} WHERE {} {}{}",
        name(&view.keyspace_name),
        name(&view.view_name),
        table.quoted_name(),
        view.where_clause,
        primary_key(&columns),
        clustering_order(&columns).map(|order| format!(" WITH {order}")).unwrap_or_default(),
    )
}
