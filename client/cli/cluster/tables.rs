//! `trefoil tables`: shows the size, contents, latency and largest partitions of each table.

use std::cmp::Reverse;

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1::{LargePartition, TableStatistics, TableStatisticsRequest, TableTraffic};

use super::asked;
use super::history::{UNKNOWN, latency, rate};
use super::top::{shown_key, whole_key};
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::output::Align::{Left, Right};
use crate::values::text::hex;

/// The maximum number of partitions, of all tables together, that are printed as text.
const PARTITIONS_SHOWN_MAX: usize = 20;

/// Arguments of `trefoil tables`.
#[derive(Debug, Args)]
#[command(after_help = "\
Sizes and SSTables are sums over all replicas. Rows and partitions are estimates for one copy. Requests
are those of the last 5 to 10 minutes. Partitions of 64 KiB or more are listed with their size before
compression; their keys need the read right on the table. No rows are read.

Deleted and expired rows count until compaction removes them, and a row that a memtable overwrites
counts twice. If nodes are missing and no zone reports a whole copy, the estimates are extrapolated.

Rates, latency and errors are measured on the coordinators, and percentiles are interpolated in
coarse buckets. A CQL or logged batch counts for its first table. SSTables and tombstones per read
are counted per page, and summed over the replicas that were asked.

A partition's size covers the SSTables and memtables of one replica, and may be 32 KiB too low per
SSTable. In large SSTables, a partition needs a few MiB to be seen. A node samples the SSTables'
indexes for at most about eight seconds. After a warning, run the command again or name a table.

Examples:
  trefoil tables
  trefoil tables demo.flights --partitions 10 --node 1 --json")]
pub struct Tables {
    /// Only this keyspace or table
    #[arg(value_name = "KS[.TABLE]")]
    name: Option<String>,
    /// Find the N largest partitions of each table, at most 20; with 0, no disk is read
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(0..=20))]
    partitions: u32,
    /// Only the data and requests of these nodes, separated by commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    node: Vec<u32>,
}

impl Tables {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let name = self.name.unwrap_or_default();
        let (keyspace, table) = name.split_once('.').unwrap_or((&name, ""));
        let keyspace = keyspace.to_owned();
        let table = table.to_owned();
        let request = TableStatisticsRequest { keyspace, table, partitions: self.partitions, nodes: self.node };
        let found = global.connect_for_status().await?.table_statistics(request).await?;

        let answered = asked::require_any(&found.nodes);
        if global.json {
            let tables: Json = found.tables.iter().map(as_json).collect();
            output::line(&json!({ "tables": tables, "nodes": asked::as_json(&found.nodes) }).to_string())?;
        } else {
            if answered.is_ok() {
                output::line(&as_text(&found.tables))?;
            }
            asked::warn(&found.nodes, "figures");
            let incomplete = found.tables.iter().filter(|table| table.largest_incomplete).count();
            if incomplete > 0 {
                output::note(&format!(
                    "warning: large partitions may be missing for {}; run this again, or name a table",
                    output::count(incomplete, "table")
                ));
            }
        }
        answered
    }
}

fn name(table: &TableStatistics) -> String {
    format!("{}.{}", table.keyspace, table.table)
}

fn as_json(table: &TableStatistics) -> Json {
    let traffic = |traffic: Option<TableTraffic>| {
        let it = traffic.unwrap_or_default();
        json!({ "requests": it.requests, "per_s": it.per_s, "p50_us": it.p50_us, "p99_us": it.p99_us })
    };
    let largest = table.largest.iter().map(|large| {
        let partition = large.partition.as_ref();
        let key = partition.and_then(whole_key).and_then(|key| serde_json::from_str::<Json>(&key).ok());
        let prefix = partition.filter(|_| key.is_none()).map(|it| hex(&it.key_prefix));
        let token = partition.map(|it| it.token);
        json!({ "key": key, "key_prefix": prefix, "token": token, "bytes": large.bytes, "sstables": large.sstables })
    });

    json!({
        "table": name(table), "sstables": table.sstables, "disk_bytes": table.disk_bytes,
        "memtable_bytes": table.memtable_bytes, "rows": table.rows, "partitions": table.partitions,
        "reads": traffic(table.reads), "writes": traffic(table.writes), "errors": table.errors,
        "sstables_per_read": table.sstables_per_read, "tombstones_per_read": table.tombstones_per_read,
        "tombstones_max": table.tombstones_max, "largest": largest.collect::<Json>(),
        "largest_incomplete": table.largest_incomplete,
    })
}

fn as_text(tables: &[TableStatistics]) -> String {
    if tables.is_empty() {
        return "no tables".to_owned();
    }
    let lists = [Some(contents(tables)), requests(tables), largest(tables)];
    lists.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
}

fn contents(tables: &[TableStatistics]) -> String {
    let estimate = |count: Option<u64>| count.map_or_else(|| UNKNOWN.to_owned(), |count| count.to_string());
    let row = |it: &TableStatistics| {
        let disk = output::bytes(it.disk_bytes);
        let memory = output::bytes(it.memtable_bytes);
        vec![name(it), disk, memory, it.sstables.to_string(), estimate(it.rows), estimate(it.partitions)]
    };
    let figures = ["on disk", "in memory", "sstables", "rows", "partitions"].map(|heading| (heading, Right));
    output::table(&[&[("table", Left)][..], &figures[..]].concat(), tables.iter().map(row).collect())
}

/// The tables that had requests, if any.
fn requests(tables: &[TableStatistics]) -> Option<String> {
    let mean = |mean: Option<f64>| mean.map_or_else(|| UNKNOWN.to_owned(), |mean| format!("{mean:.1}"));
    let row = |it: &TableStatistics| {
        let both = [it.reads.unwrap_or_default(), it.writes.unwrap_or_default()];
        let mut row = vec![name(it)];
        for traffic in &both {
            row.extend([rate(traffic.per_s), latency(traffic.p50_us), latency(traffic.p99_us)]);
        }
        row.extend([it.errors.to_string(), mean(it.sstables_per_read), mean(it.tombstones_per_read)]);
        row.push(it.tombstones_max.to_string());
        both.iter().any(|traffic| traffic.requests > 0).then_some(row)
    };

    let rows: Vec<Vec<String>> = tables.iter().filter_map(row).collect();
    let figures =
        ["reads/s", "p50", "p99", "writes/s", "p50", "p99", "errors", "sstables/read", "tombstones/read", "max"];
    let columns = [&[("table", Left)][..], &figures.map(|heading| (heading, Right))[..]].concat();
    (!rows.is_empty()).then(|| output::table(&columns, rows))
}

/// The largest partitions of all tables, if there are any. The key comes last, because it may be wide.
fn largest(tables: &[TableStatistics]) -> Option<String> {
    let mut all: Vec<(&TableStatistics, &LargePartition)> =
        tables.iter().flat_map(|table| table.largest.iter().map(move |large| (table, large))).collect();
    all.cold_sort_by_key(|(_, large)| Reverse(large.bytes));
    let rows = all.iter().take(PARTITIONS_SHOWN_MAX).map(|(table, large)| {
        let key = large.partition.as_ref().map_or_else(|| "(the key needs the read right)".to_owned(), shown_key);
        // The key is escaped even in a pipe, because that often ends in a pager.
        let partition = format!("{} {}", name(table), output::escaped(&key));
        vec![output::bytes(large.bytes), large.sstables.to_string(), partition]
    });
    let columns = [("size", Right), ("sstables", Right), ("large partition", Left)];
    (!all.is_empty()).then(|| output::table(&columns, rows.collect()))
}
