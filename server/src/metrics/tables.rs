//! Counts client requests by table, on their coordinator.
//!
//! Each thread counts in a shard of its own. Every five minutes the shards are emptied into the previous period, so the
//! recent counts cover five to ten minutes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tonic::Code;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, ReadCost, TableId};
use trefoil_proto::v1::TableCounters;

use super::buckets::{self, About, Buckets};
use super::labels::Kind;
use super::{MICROSECONDS, latency};

pub(crate) const TABLE_REQUEST_SECONDS: About = About {
    name: "trefoil_table_request_seconds",
    help: "Latency of client requests, by `table` and `kind` (read or write), for the 50 busiest tables",
    unit: 1e6,
};

/// The maximum number of tables that one scrape shows. Each has up to 42 series.
const SHOWN_TABLES_MAX: usize = 50;

/// A table replaces one of the last scrape only if its load is higher by more than this factor. Otherwise tables of
/// similar load would alternate, and Prometheus would hold series with gaps for all of them.
const REPLACING_FACTOR: u64 = 4;

const PERIOD_US: u64 = 300_000_000;

/// Threads share a shard only if more than this many answer requests.
const SHARDS: usize = 64;

/// The requests of this process.
pub(crate) static TABLES: TableMeter = TableMeter::new();

type ByTable = BTreeMap<TableId, TableCounters>;

/// The request counters of each table, for the current period and for earlier ones.
pub(crate) struct TableMeter {
    /// The current period.
    shards: [Shard; SHARDS],
    /// Locked before any shard.
    past: Mutex<Past>,
    /// The tables of the last scrape.
    shown: Mutex<BTreeSet<TableId>>,
}

#[repr(align(128))]
struct Shard(Mutex<ByTable>);

struct Past {
    previous: ByTable,
    /// All periods before the previous one.
    older: ByTable,
    previous_began: Instant,
    current_began: Instant,
}

impl TableMeter {
    const fn new() -> TableMeter {
        TableMeter {
            shards: [const { Shard(Mutex::new(BTreeMap::new())) }; SHARDS],
            past: Mutex::new(Past {
                previous: BTreeMap::new(),
                older: BTreeMap::new(),
                previous_began: Instant(0),
                current_began: Instant(0),
            }),
            shown: Mutex::new(BTreeSet::new()),
        }
    }

    /// Counts an answered request.
    pub(crate) fn record(&self, table: TableId, kind: Kind, code: Code, elapsed_us: u64, cost: &ReadCost) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);

        let mut shard = self.shards[SHARD.with(|shard| *shard)].0.lock();
        let counters = shard.entry(table).or_default();
        counters.errors += u64::from(code != Code::Ok);

        if matches!(kind, Kind::Read | Kind::SerialRead) {
            latency::record(&mut counters.read_latencies, elapsed_us);
            counters.read_us += elapsed_us;
            counters.read_max_us = counters.read_max_us.max(elapsed_us);
            // These numbers come from other nodes, so the sums saturate.
            counters.sstables = counters.sstables.saturating_add(cost.sstables_read);
            counters.tombstones = counters.tombstones.saturating_add(cost.tombstones);
            counters.tombstones_max = counters.tombstones_max.max(cost.tombstones);
        } else {
            latency::record(&mut counters.write_latencies, elapsed_us);
            counters.write_us += elapsed_us;
            counters.write_max_us = counters.write_max_us.max(elapsed_us);
        }
    }

    /// Begins a new period if one is due, and then forgets the tables that no longer exist.
    pub(crate) fn rotate(&self, now: Instant, exists: impl Fn(TableId) -> bool) {
        let mut past = self.past.lock();
        if now.since_us(past.current_began) < PERIOD_US {
            return;
        }

        let previous = std::mem::take(&mut past.previous);
        add_all(&mut past.older, &previous);
        for shard in &self.shards {
            let current = std::mem::take(&mut *shard.0.lock());
            add_all(&mut past.previous, &current);
        }

        past.older.retain(|table, _| exists(*table));
        past.previous.retain(|table, _| exists(*table));
        past.previous_began = past.current_began;
        past.current_began = now;
    }

    /// The recent counts, and since when they were counted.
    pub(crate) fn recent(&self) -> (BTreeMap<TableId, TableCounters>, Instant) {
        let past = self.past.lock();
        (self.recent_after(&past), past.previous_began)
    }

    fn recent_after(&self, past: &Past) -> ByTable {
        let mut recent = past.previous.clone();
        for shard in &self.shards {
            add_all(&mut recent, &shard.0.lock());
        }
        recent
    }

    /// Appends the histograms, since the start, of the tables whose requests took the most time recently.
    pub(crate) fn show(&self, name_of: impl Fn(TableId) -> Option<String>, text: &mut String) {
        let past = self.past.lock();
        let mut all = self.recent_after(&past);
        let load: BTreeMap<TableId, u64> = all.iter().map(|(id, it)| (*id, it.read_us + it.write_us)).collect_map();
        add_all(&mut all, &past.older);
        drop(past);

        let mut ranked: Vec<(TableId, TableCounters)> = all.into_iter().collect();
        let mut shown = self.shown.lock();
        ranked.sort_by_cached_key(|(id, _)| {
            let load = load.get(id).copied().unwrap_or(0);
            let is_shown = shown.contains(id);
            Reverse((if is_shown { load.saturating_mul(REPLACING_FACTOR) } else { load }, is_shown))
        });

        shown.clear();
        let mut series: Vec<(String, Buckets)> = Vec::new();
        let named = ranked.into_iter().filter_map(|(id, it)| Some((id, name_of(id)?, it)));
        for (id, name, it) in named.take(SHOWN_TABLES_MAX) {
            shown.insert(id);
            for (kind, counts, sum) in
                [("read", it.read_latencies, it.read_us), ("write", it.write_latencies, it.write_us)]
            {
                if !counts.is_empty() {
                    series.push((format!("table=\"{name}\",kind=\"{kind}\""), Buckets::of(&MICROSECONDS, counts, sum)));
                }
            }
        }

        buckets::show(&TABLE_REQUEST_SECONDS, series.iter().map(|(labels, it)| (labels.clone(), it)), text);
    }
}

fn add_all(sums: &mut ByTable, other: &ByTable) {
    for (table, counters) in other {
        add(sums.entry(*table).or_default(), counters);
    }
}

/// Adds the counts of another thread, period or node.
pub(crate) fn add(sum: &mut TableCounters, other: &TableCounters) {
    latency::add(&mut sum.read_latencies, &other.read_latencies);
    latency::add(&mut sum.write_latencies, &other.write_latencies);
    sum.read_us = sum.read_us.saturating_add(other.read_us);
    sum.write_us = sum.write_us.saturating_add(other.write_us);
    sum.read_max_us = sum.read_max_us.max(other.read_max_us);
    sum.write_max_us = sum.write_max_us.max(other.write_max_us);
    sum.errors = sum.errors.saturating_add(other.errors);
    sum.sstables = sum.sstables.saturating_add(other.sstables);
    sum.tombstones = sum.tombstones.saturating_add(other.tombstones);
    sum.tombstones_max = sum.tombstones_max.max(other.tombstones_max);
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn table(number: u128) -> TableId {
        TableId(Uuid::from_u128(number))
    }

    fn shown(meter: &TableMeter) -> String {
        let mut text = String::new();
        meter.show(|id| Some(format!("t{}", id.0.as_u128())), &mut text);
        text
    }

    #[test]
    fn recent_counts_expire_while_the_histograms_keep_growing() {
        let (meter, cost) = (TableMeter::new(), ReadCost { tombstones: 7, ..ReadCost::default() });
        meter.record(table(1), Kind::Read, Code::Ok, 10, &cost);
        meter.record(table(2), Kind::Mutate, Code::Unavailable, 10, &cost);
        meter.rotate(Instant(PERIOD_US - 1), |_| false);
        assert_eq!(meter.recent().0[&table(2)].errors, 1);
        assert_eq!((meter.recent().0[&table(1)].read_max_us, meter.recent().0[&table(2)].write_max_us), (10, 10));
        meter.rotate(Instant(PERIOD_US), |id| id == table(1));
        assert_eq!(meter.recent().0[&table(1)].tombstones_max, 7);
        meter.rotate(Instant(2 * PERIOD_US), |_| true);
        assert_eq!(meter.recent(), (BTreeMap::new(), Instant(PERIOD_US)));
        meter.record(table(1), Kind::SerialRead, Code::Ok, 10, &cost);
        let text = shown(&meter);
        assert!(text.contains("_count{table=\"t1\",kind=\"read\"} 2\n") && !text.contains("t2"), "{text}");
    }

    #[test]
    fn a_scrape_shows_only_the_busiest_tables() {
        let meter = TableMeter::new();
        for number in 1..=1_000 {
            meter.record(table(number), Kind::Read, Code::Ok, number as u64, &ReadCost::default());
        }
        let text = shown(&meter);
        assert_eq!(text.matches("_count{").count(), SHOWN_TABLES_MAX);
        assert!(text.contains("\"t951\"") && !text.contains("\"t950\""));

        // Only a far busier table takes the place of another.
        meter.record(table(1), Kind::Read, Code::Ok, 2_000, &ReadCost::default());
        meter.record(table(2), Kind::Read, Code::Ok, 5_000, &ReadCost::default());
        let text = shown(&meter);
        let are_shown = ["t1", "t2", "t951", "t952"].map(|name| text.contains(&format!("\"{name}\"")));
        assert_eq!(are_shown, [false, true, false, true]);
    }
}
