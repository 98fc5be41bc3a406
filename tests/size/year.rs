//! Endless workloads on tables with a driver's defaults must reach a steady disk use, and read like a model.
//!
//! The ordinary suite simulates 90 days, and `.ci/run soak size` a year. Disk use rises and falls with the merges of
//! the top level, so peaks are compared: that of the last third of the run with that of the middle third.

use std::collections::BTreeMap;
use std::path::Path;

use trefoil_model::{Deletion, PageEnd, Row, Table, Target, Timestamp, TokenRange, VnodeBits};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::{Access, Store};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;

use crate::dataset::Counts;
use crate::replica::{DIRECTORY, Node, Replica, read_command, rows_of};
use crate::tables::{
    DAILY_WINDOWS, DAY_US, HOUR_US, SECOND_US, START_US, create_keyspace, create_table, inserted, mutation, named,
    noise,
};

const TABLE: &str = "data";

/// Fewer days do not hold three cycles of the default `gc_grace_seconds` and the merges after it.
const DAYS_MIN: i64 = 90;

/// These three make a flush about 60 KiB. Compaction treats smaller ones alike, so levels would not form.
const ROWS_PER_HOUR: i64 = 20;
const VALUE_BYTES: usize = 480;
const HOURS_PER_FLUSH: i64 = 6;

const ROWS_PER_DAY: i64 = 24 * ROWS_PER_HOUR;

/// The partitions of the time series and of the queue. Every SSTable has rows of each.
const PARTITIONS: i64 = 8;

const DAYS_PER_CHECK: i64 = 10;
const DAYS_PER_MONTH: usize = 30;

/// The last third's peak relative to the middle third's. Keeping everything gives 1.5.
const GROWTH_MAX: f64 = 1.3;

/// Disk use relative to the live values. The default strategy holds up to three copies in its top level and about two
/// in those below; keys, tombstones and the commit log add to that.
const AMPLIFICATION_MAX: f64 = 7.0;

/// The same under overwrites, which the default space goal limits.
const OVERWRITE_AMPLIFICATION_MAX: f64 = 2.0;

#[derive(Debug, Clone, Copy)]
enum Workload {
    /// Rows expire.
    TimeSeries,
    /// The same with daily time windows.
    WindowedTimeSeries,
    /// Rows are deleted one by one, in the order of their insertion.
    Queue,
    /// A fixed set of partitions is written again and again.
    Overwrites,
}

struct Run {
    workload: Workload,
    table: Table,
    replica: Replica,
    /// How long a value lives before it expires, or is deleted or overwritten.
    life_days: i64,
    /// The inserts so far. An insert's number is the seed of its value and, except in overwrites, its `c`.
    inserts: i64,
    /// The number of the insert that each live row should show.
    model: BTreeMap<(i64, i64), i64>,
}

fn time_of(insert: i64) -> i64 {
    START_US + insert * (HOUR_US / ROWS_PER_HOUR)
}

impl Run {
    /// Returns the day's peak disk use.
    fn day(&mut self, vfs: &dyn Vfs) -> u64 {
        let mut peak = 0;
        for hour in 1..=24 {
            (0..ROWS_PER_HOUR).for_each(|_| self.insert());
            let now_us = time_of(self.inserts);
            self.replica.save_watermarks(now_us);
            // Compactions start only right after a flush. Later, the table would count as idle and be merged eagerly,
            // which a table that flushes every few minutes never is.
            if hour % HOURS_PER_FLUSH == 0 {
                assert!(self.replica.store.flusher().flush_next().unwrap());
                while self.replica.store.compactor().compact_next(now_us / SECOND_US, &Unpaced).unwrap() {}
                peak = peak.max(disk_bytes(vfs));
            }
        }
        peak
    }

    fn insert(&mut self) {
        let (number, at_us, live_rows) = (self.inserts, time_of(self.inserts), self.life_days * ROWS_PER_DAY);
        let key = match self.workload {
            Workload::Overwrites => (number % live_rows, 0),
            _ => (number % PARTITIONS, number),
        };
        self.write(key, inserted(&self.table, noise(number, VALUE_BYTES), at_us), at_us);
        self.model.insert(key, number);
        if matches!(self.workload, Workload::Queue) && number >= live_rows {
            let consumed = ((number - live_rows) % PARTITIONS, number - live_rows);
            let deletion = Deletion { timestamp: Timestamp(at_us), ldt_s: at_us / SECOND_US };
            self.write(consumed, Row { deletion: Some(deletion), ..Row::default() }, at_us);
            self.model.remove(&consumed);
        }
        self.inserts += 1;
    }

    fn write(&mut self, (p, c): (i64, i64), row: Row, at_us: i64) {
        self.replica.write(&mutation(&self.table, p, [(c, row)]), at_us);
    }

    /// Removes the expired rows from the model, and returns the size of the remaining values.
    fn expire(&mut self) -> u64 {
        if matches!(self.workload, Workload::TimeSeries | Workload::WindowedTimeSeries) {
            let written_after_us = time_of(self.inserts) - self.life_days * DAY_US;
            self.model.retain(|_, insert| time_of(*insert) > written_after_us);
        }
        (self.model.len() * VALUE_BYTES) as u64
    }
}

/// Compares the whole table with the model. Returns the age in days of the oldest deleted or expired row that is still
/// stored.
fn check(store: &Store, table: &Table, model: &BTreeMap<(i64, i64), i64>, now_us: i64) -> i64 {
    let page = store.read(&read_command(table, Target::Scan(TokenRange::ALL), now_us), Access::Disk).unwrap();
    assert_eq!(page.end, PageEnd::Complete);
    let (day, mut live_rows, mut oldest_dead_us) = ((now_us - START_US) / DAY_US, 0, now_us);
    for (p, c, value) in rows_of(table, &page, now_us) {
        let expected = model.get(&(p, c)).map(|insert| noise(*insert, VALUE_BYTES));
        assert!(value == expected, "row {c} of partition {p} differs from the model on day {day}");
        match value {
            Some(_) => live_rows += 1,
            None => oldest_dead_us = oldest_dead_us.min(time_of(c)),
        }
    }
    assert_eq!(live_rows, model.len(), "rows are missing on day {day}");
    (now_us - oldest_dead_us) / DAY_US
}

/// The size of the SSTables and the commit log, including files that the store has forgotten.
fn disk_bytes(vfs: &dyn Vfs) -> u64 {
    let size_of = |directory: &str| -> u64 {
        let directory = Path::new(DIRECTORY).join(directory);
        let names = vfs.list(&directory).unwrap();
        names.iter().map(|name| vfs.open(&directory.join(name)).unwrap().len().unwrap()).sum()
    };
    size_of("data") + size_of("log")
}

fn reaches_a_steady_disk_use(workload: Workload) {
    let days = DAYS_MIN.max(Counts::full().days as i64);
    // Either puts the live data into the middle of a compaction level, which is merged at least twice in a third.
    let life_days = if days >= 360 { 12 } else { 3 };
    let ttl = format!("WITH default_time_to_live = {}", life_days * DAY_US / SECOND_US);
    let options = match workload {
        Workload::TimeSeries => ttl,
        Workload::WindowedTimeSeries => format!("{ttl} AND {DAILY_WINDOWS}"),
        Workload::Queue | Workload::Overwrites => String::new(),
    };
    let schema = [create_keyspace(), create_table(TABLE, &options)];
    let node = Node::new(MemoryVfs::new(), VnodeBits::new(4).unwrap(), &schema);
    let (table, replica) = (named(&node.tables, TABLE).clone(), Replica::start(&node));
    let mut run = Run { workload, table, replica, life_days, inserts: 0, model: BTreeMap::new() };
    let (mut peaks, mut live, mut dead_days) = (Vec::new(), Vec::new(), 0);
    for day in 1..=days {
        peaks.push(run.day(&*node.vfs));
        live.push(run.expire());
        if day % DAYS_PER_CHECK == 0 {
            dead_days = dead_days.max(check(&run.replica.store, &run.table, &run.model, time_of(run.inserts)));
        }
    }
    let most = |bytes: &[u64]| bytes.iter().copied().max().unwrap() as f64;
    println!("\n{workload:?}, {days} days; dead rows were kept for up to {dead_days} days");
    println!("month  peak KiB on disk  KiB of live values");
    for (month, (peaks, live)) in (1..).zip(peaks.chunks(DAYS_PER_MONTH).zip(live.chunks(DAYS_PER_MONTH))) {
        println!("{month:>5}  {:>16.0}  {:>18.0}", most(peaks) / 1024.0, most(live) / 1024.0);
    }

    let third = peaks.len() / 3;
    let (middle, last) = (most(&peaks[third..2 * third]), most(&peaks[2 * third..]));
    assert!(last <= GROWTH_MAX * middle, "disk use keeps growing: from {middle} to {last} bytes");
    assert!(last <= AMPLIFICATION_MAX * most(&live), "{last} bytes on disk hold {} live bytes", most(&live));
    if matches!(workload, Workload::Overwrites) {
        let amplification = most(&peaks) / most(&live);
        assert!(amplification <= OVERWRITE_AMPLIFICATION_MAX, "disk use reached {amplification} times the live values");
    }
    // Tombstones are too small to show in the sizes.
    assert!(dead_days <= days / 2, "a dead row was still stored {dead_days} days after its insert");

    let Run { table, replica, inserts, model, .. } = run;
    drop(replica);
    check(&node.open(), &table, &model, time_of(inserts));
}

#[test]
fn a_time_series_with_a_ttl_reaches_a_steady_disk_use() {
    reaches_a_steady_disk_use(Workload::TimeSeries);
}

#[test]
fn a_time_series_in_windows_reaches_a_steady_disk_use() {
    reaches_a_steady_disk_use(Workload::WindowedTimeSeries);
}

#[test]
fn a_queue_reaches_a_steady_disk_use() {
    reaches_a_steady_disk_use(Workload::Queue);
}

#[test]
fn overwrites_reach_a_steady_disk_use() {
    reaches_a_steady_disk_use(Workload::Overwrites);
}
