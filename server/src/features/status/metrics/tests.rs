//! Generates the tables of `docs/metrics.md` from the help of the metrics.

use std::cell::RefCell;
use std::collections::BTreeMap;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use super::{describe, process};
use crate::metrics::tables::TABLE_REQUEST_SECONDS;
use crate::metrics::{READ_COSTS, REQUEST_SECONDS};

/// The page's tables. A metric belongs to the first one with a prefix of its name.
const TABLES: [(&str, &[&str]); 7] = [
    ("requests", &["batch_", "paxos_", "request", "read", "guardrail_", "auth_", "cql_"]),
    ("compaction", &["compaction", "scrub_", "secondary_index_", "table_"]),
    ("storage", &["cache_", "flushes", "large_", "log_", "memtable", "snapshot", "sstable", "storage_", "tables_"]),
    ("replication", &["changes_", "repair_", "replication_", "keyspace_replication_"]),
    ("hints", &["hint"]),
    ("backup", &["backup_"]),
    (
        "node",
        &[
            "alarms",
            "background_",
            "build_",
            "clock_",
            "connections",
            "join_token_",
            "metadata_",
            "nodes",
            "peer_",
            "ring_",
            "tls_",
            "uptime_",
            "wan_",
        ],
    ),
];

/// The type and help of each described metric, by name.
#[derive(Default)]
struct Descriptions(RefCell<BTreeMap<String, (&'static str, String)>>);

impl Descriptions {
    fn add(&self, name: &str, kind: &'static str, help: &str) {
        let earlier = self.0.borrow_mut().insert(name.to_owned(), (kind, help.to_owned()));
        assert!(earlier.is_none(), "{name} is described twice");
    }
}

impl Recorder for Descriptions {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.add(name.as_str(), "counter", &help);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.add(name.as_str(), "gauge", &help);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.add(name.as_str(), "histogram", &help);
    }

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[test]
fn the_metrics_page_is_up_to_date() {
    let descriptions = Descriptions::default();
    metrics::with_local_recorder(&descriptions, || {
        describe();
        process::describe();
    });
    for about in READ_COSTS.iter().chain([&REQUEST_SECONDS, &TABLE_REQUEST_SECONDS]) {
        descriptions.add(about.name, "histogram", about.help);
    }
    let mut tables = TABLES.map(|(table, _)| (table.to_owned(), "| metric | meaning |\n|---|---|\n".to_owned()));
    for (name, (kind, help)) in descriptions.0.into_inner() {
        let name = name.strip_prefix("trefoil_").unwrap_or_else(|| panic!("{name} lacks the prefix trefoil_"));
        // The page has no column for the type, and relies on this.
        assert_eq!(kind == "counter", name.ends_with("_total"), "{name} is a {kind}");
        let table = TABLES.iter().position(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        let table = table.unwrap_or_else(|| panic!("add a prefix of {name} to TABLES"));
        let note = if kind == "histogram" { " (histogram)" } else { "" };
        tables[table].1 += &format!("| `{name}` | {help}{note} |\n");
    }
    crate::generated_page::check("metrics.md", tables.into_iter());
}
