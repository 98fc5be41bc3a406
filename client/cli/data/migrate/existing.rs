//! Compares the options, indexes and views of a table that both clusters have, as far as they change results.
//!
//! None of these differences stops a copy, because the rows arrive unchanged.

use std::collections::BTreeSet;

use trefoil_meta::cql::spelling::name;
use trefoil_meta::cql::{Script, Settings, Statement, lexer};
use trefoil_model::{CreateIndex, Index, IndexTarget, Table, View, ViewAction, ViewCondition};

use super::ddl::{create_index, create_view};
use super::report::{Finding, Level};
use super::source::catalog::{Catalog, TableRow, Words};

/// The options of an index that affect its results, with their defaults.
const INDEX_OPTIONS: [(&str, &str); 11] = [
    ("analyzed", "true"),
    ("analyzer_class", ""),
    ("ascii", "false"),
    ("case_sensitive", "true"),
    ("class_name", ""),
    ("delimiter", ","),
    ("mode", "prefix"),
    ("normalize", "false"),
    ("normalize_lowercase", "false"),
    ("normalize_uppercase", "false"),
    ("similarity_function", "cosine"),
];
/// The index options that also change the result of a filter which needs no index.
const FOLDING_OPTIONS: [&str; 5] =
    ["ascii", "case_sensitive", "normalize", "normalize_lowercase", "normalize_uppercase"];

/// How the target's table differs from the source's.
#[derive(Debug, Default)]
pub struct Differences {
    /// The differences that the operator must resolve.
    pub findings: Vec<Finding>,
    /// The indexes and views that a copy would create.
    pub missing: Vec<Finding>,
}

impl Differences {
    /// Compares one table.
    pub fn new(catalog: &Catalog, source: &TableRow, target: &Table) -> Differences {
        let mut differences = Differences::default();
        differences.compare_options(source, target);
        differences.compare_indexes(catalog, source, target);
        differences.compare_views(catalog, source, target);
        differences
    }

    fn compare_options(&mut self, source: &TableRow, target: &Table) {
        self.findings.extend(default_ttl(source, target).map(|text| Finding::new(Level::Omitted, source.name(), text)));

        let lateness_s = target.options.lateness_s;
        if let Some(grace_s) = source.gc_grace_seconds.filter(|grace_s| *grace_s > lateness_s) {
            let text = format!(
                "tombstones stay for {grace_s} seconds in the source and {lateness_s} here, so a late write can undo a \
                 deletion sooner; run ALTER TABLE {} WITH gc_grace_seconds = {grace_s}",
                source.quoted_name()
            );
            self.findings.push(Finding::new(Level::Warning, source.name(), text));
        }
    }

    /// Compares the indexes. An equal index under another name counts as present.
    fn compare_indexes(&mut self, catalog: &Catalog, source: &TableRow, target: &Table) {
        let present = &target.options.indexes;
        let mut surplus: Vec<&Index> = present.iter().collect();
        for row in catalog.indexes_of(source) {
            let create = create_index(source, row);
            let parsed = parse(&create);
            let is_equal = |other: &Index| match &parsed {
                Some(Statement::CreateIndex { index, .. }) => is_same_index(index, other, target),
                _ => false,
            };

            surplus.retain(|other| other.name != row.index_name && !is_equal(other));
            match present.iter().find(|other| other.name == row.index_name) {
                Some(other) if !is_equal(other) => self.add_different(source, "INDEX", &row.index_name, &create),
                None if !present.iter().any(is_equal) => self.add_missing(source, &row.index_name, &create),
                _ => {}
            }
        }

        for index in surplus {
            if changed_options(&index.options).iter().any(|(option, _)| FOLDING_OPTIONS.contains(option)) {
                let index = format!("{}.{}", name(&source.keyspace_name), name(&index.name));
                let text =
                    format!("an index that the source lacks changes how text is compared; run DROP INDEX {index}");
                self.findings.push(Finding::new(Level::Omitted, source.name(), text));
            }
        }
    }

    fn compare_views(&mut self, catalog: &Catalog, source: &TableRow, target: &Table) {
        for row in catalog.views_of(source) {
            let create = create_view(catalog, source, row);
            let Some(other) = target.options.views.iter().find(|other| other.name == row.view_name) else {
                self.add_missing(source, &row.view_name, &create);
                continue;
            };

            if let Some(Statement::View(change)) = parse(&create)
                && let ViewAction::Create { view, .. } = &change.action
                && is_same_view(view, other, target)
            {
                continue;
            }
            self.add_different(source, "MATERIALIZED VIEW", &row.view_name, &create);
        }
    }

    fn add_missing(&mut self, table: &TableRow, object: &str, create: &str) {
        let text = format!("only in the source; use `trefoil migrate copy --schema-only`, or {create}");
        self.missing.push(Finding::new(Level::Omitted, format!("{}.{object}", table.keyspace_name), text));
    }

    fn add_different(&mut self, table: &TableRow, kind: &str, object: &str, create: &str) {
        let keyspace = &table.keyspace_name;
        let text =
            format!("differs between the clusters; run DROP {kind} {}.{}; {create}", name(keyspace), name(object));
        self.findings.push(Finding::new(Level::Omitted, format!("{keyspace}.{object}"), text));
    }
}

/// Returns advice if the tables have different default TTLs.
pub fn default_ttl(source: &TableRow, target: &Table) -> Option<String> {
    let source_s = source.default_time_to_live.unwrap_or(0);
    let target_s = target.options.default_ttl_s;
    (source_s != target_s).then(|| {
        format!(
            "its default TTL is {source_s} in the source and {target_s} here, so new rows expire differently; run \
             ALTER TABLE {} WITH default_time_to_live = {source_s}",
            source.quoted_name()
        )
    })
}

fn parse(text: &str) -> Option<Statement> {
    let mut script = Script::parse(text, &Settings::default());
    script.items.pop().filter(|_| script.problems.is_empty()).map(|item| item.statement)
}

fn is_same_index(index: &CreateIndex, other: &Index, table: &Table) -> bool {
    table.column(&index.column).is_some_and(|column| column.id == other.column)
        && (index.target == other.target || (index.target, other.target) == (IndexTarget::Column, IndexTarget::Values))
        && index.kind == other.kind
        && changed_options(&index.options) == changed_options(&other.options)
}

/// The options among [`INDEX_OPTIONS`] that are not at their defaults.
fn changed_options(options: &Words) -> Vec<(&'static str, String)> {
    let mut changed = Vec::new();
    for (option, default) in INDEX_OPTIONS {
        if let Some(value) = options.get(option).filter(|value| !value.eq_ignore_ascii_case(default)) {
            changed.push((option, if option == "delimiter" { value.clone() } else { value.to_ascii_lowercase() }));
        }
    }
    changed
}

fn is_same_view(view: &View, other: &View, table: &Table) -> bool {
    view.partition_key == other.partition_key
        && view.clustering == other.clustering
        && table.columns.iter().all(|column| selects(view, &column.name) == selects(other, &column.name))
        && filters(view) == filters(other)
}

fn selects(view: &View, column: &str) -> bool {
    let key = view.partition_key.iter().chain(view.clustering.iter().map(|(name, _)| name));
    view.columns.is_empty() || key.chain(&view.columns).any(|own| own == column)
}

/// The words of each condition on a value.
fn filters(view: &View) -> BTreeSet<Vec<String>> {
    let mut filters = BTreeSet::new();
    for condition in view.conditions.iter().filter(|it| it.test != ViewCondition::NOT_NULL) {
        let mut words = condition.columns.clone();
        words.extend(lexer::words(&condition.test).map(|word| word.content()));
        filters.insert(words);
    }
    filters
}
