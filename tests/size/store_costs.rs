//! Each cost of a store, at a tenth of the counts and at the full counts.

use std::time::Instant;

use trefoil_model::{Page, ReadCommand, Slice, Table, Target, VnodeBits};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::{Access, Backpressure, SnapshotScope, Store};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::dataset::{Counts, KV, NEWEST_ROWS, SENSORS, SERIES, SMALL, begin_loading, insert, load, plant, value_of};
use crate::meter::{self, MeteredVfs};
use crate::replica::{Node, Replica, read_command, rows_of};
use crate::report::Growth::{self, Flat, Linear, Logarithmic, Unchecked};
use crate::report::{Readings, Report};
use crate::tables::{DAY_US, SECOND_US, START_US, clustering_key, create_keyspace, create_table, named, partition_key};

const NOW_S: i64 = START_US / SECOND_US;

/// The writes that are measured together, and the rows of a flush.
const WRITES: i64 = 128;

/// The rows of the large file. Its indexes and filter must stay on the disk.
const LARGE_FILE_ROWS: i64 = 100_000;
const LARGE_FILE_PARTITION_ROWS: i64 = 100;

const SCRUB_PERIOD_S: i64 = 30 * 86_400;

/// How a cost may grow in file system calls and bytes, and in allocations.
#[derive(Clone, Copy)]
struct Limits {
    disk: Growth,
    heap: Growth,
}

const FLAT: Limits = Limits { disk: Flat, heap: Flat };
const LINEAR: Limits = Limits { disk: Linear, heap: Linear };

/// For a job that goes through a list of files in memory, but reads and writes none of them.
const LISTS_FILES: Limits = Limits { disk: Flat, heap: Linear };

/// Runs `job`, which consists of `operations` alike, and records the work of one.
fn count<T>(
    readings: &mut Readings,
    cost: &'static str,
    limits: Limits,
    operations: usize,
    job: impl FnOnce() -> T,
) -> T {
    let began = Instant::now();
    let (result, work) = meter::measure(job);
    for (unit, growth, total) in [
        ("µs", Unchecked, began.elapsed().as_micros() as u64),
        ("file system calls", limits.disk, work.vfs_calls),
        ("bytes read", limits.disk, work.read_bytes),
        ("bytes written", limits.disk, work.written_bytes),
        ("allocations", limits.heap, work.allocations),
        ("bytes allocated", limits.heap, work.allocated_bytes),
    ] {
        readings.push(cost, unit, growth, total as f64 / operations as f64);
    }
    result
}

fn with_many_files(counts: Counts) -> Readings {
    let node = Node::new(MeteredVfs(MemoryVfs::new()), VnodeBits::DEFAULT, &counts.schema());
    plant(node.open(), &node.tables, counts, START_US);
    let mut readings = Readings::default();
    start_up(&mut readings, &node, LINEAR);
    let mut replica = Replica::start(&node);
    point_reads(&mut readings, &replica.store, named(&node.tables, KV), counts);
    newest_rows(&mut readings, &replica.store, named(&node.tables, SERIES), counts);
    periodic_jobs(&mut readings, &mut replica, counts);
    writes(&mut readings, &mut replica, &node.tables);
    let snapshot = count(&mut readings, "backup snapshot", LINEAR, 1, || {
        replica
            .store
            .snapshotter()
            .create_backup_snapshot(Uuid::from_u128(1), SnapshotScope::All, START_US, None)
            .unwrap()
    });
    assert!(snapshot.files.len() as u64 >= counts.files);
    readings
}

fn with_a_large_file(rows: i64) -> Readings {
    let node =
        Node::new(MeteredVfs(MemoryVfs::new()), VnodeBits::new(0).unwrap(), &[create_keyspace(), create_table(KV, "")]);
    let (store, table, at_us) = (node.open(), named(&node.tables, KV), START_US - DAY_US);
    begin_loading(&store, &node.tables);
    let partition = |p: i64| insert(table, p, 0..LARGE_FILE_PARTITION_ROWS, at_us);
    load(&store, table, [(at_us, (0..rows / LARGE_FILE_PARTITION_ROWS).map(partition).collect::<Vec<_>>())]);
    drop(store);
    let mut readings = Readings::default();
    start_up(&mut readings, &node, FLAT);
    readings
}

/// The memory of a store is what dropping it frees.
fn start_up(readings: &mut Readings, node: &Node, limits: Limits) {
    let store = count(readings, "start-up", limits, 1, || node.open());
    let ((), work) = meter::measure(|| drop(store));
    readings.push("memory", "bytes held", limits.heap, (work.freed_bytes - work.allocated_bytes) as f64);
}

fn reads(readings: &mut Readings, cost: &'static str, store: &Store, commands: &[ReadCommand]) -> Vec<Page> {
    let answers: Vec<_> = count(readings, cost, FLAT, commands.len(), || {
        commands.iter().map(|command| store.read_with_cost(command, Access::Disk).unwrap()).collect()
    });
    let sstables: u64 = answers.iter().map(|(_, read)| read.sstables_read).sum();
    readings.push(cost, "SSTables read", Flat, sstables as f64 / commands.len() as f64);
    answers.into_iter().map(|(page, _)| page).collect()
}

fn point_reads(readings: &mut Readings, store: &Store, table: &Table, counts: Counts) {
    let keys = counts.sampled_keys();
    let command = |p: &i64| ReadCommand {
        slices: vec![Slice::one(&clustering_key(table, 0))],
        ..read_command(table, Target::Partition(partition_key(*p)), START_US)
    };
    let commands: Vec<ReadCommand> = keys.iter().map(command).collect();
    for cost in ["point read, first", "point read, cached"] {
        for (p, page) in keys.iter().zip(reads(readings, cost, store, &commands)) {
            assert_eq!(rows_of(table, &page, START_US), [(*p, 0, Some(value_of(*p, 0)))]);
        }
    }
}

fn newest_rows(readings: &mut Readings, store: &Store, table: &Table, counts: Counts) {
    let command = |sensor: i64| ReadCommand {
        limit_rows: NEWEST_ROWS,
        ..read_command(table, Target::Partition(partition_key(sensor)), START_US)
    };
    let commands: Vec<ReadCommand> = SENSORS.map(command).collect();
    for cost in ["newest rows, first", "newest rows, cached"] {
        for (sensor, page) in SENSORS.zip(reads(readings, cost, store, &commands)) {
            let expected: Vec<_> = counts.newest_rows(sensor).into_iter().map(|(c, v)| (sensor, c, Some(v))).collect();
            assert_eq!(rows_of(table, &page, START_US), expected);
        }
    }
}

/// What the server's threads do on an idle node, and for a status request or a scrape of the metrics.
fn periodic_jobs(readings: &mut Readings, replica: &mut Replica, counts: Counts) {
    let store = &replica.store;
    let has_compacted = count(readings, "compaction planning", LISTS_FILES, 1, || {
        Backpressure::default().update(store, NOW_S);
        store.compaction_monitor().compaction_backlog_bytes(NOW_S) > 0
            || store.compactor().compact_next(NOW_S, &Unpaced).unwrap()
    });
    assert!(!has_compacted, "compaction must leave the planted files alone");
    let (status, compaction, _) = count(readings, "status", LISTS_FILES, 1, || {
        (
            store.recent_status(),
            store.compaction_monitor().compaction_status(NOW_S),
            store.scrubber().scrub_status(NOW_S, SCRUB_PERIOD_S),
        )
    });
    assert_eq!((status.sstables, compaction.tables.len() as u64), (counts.files, counts.tables));
    count(readings, "watermark save", FLAT, 1, || replica.save_watermarks(START_US));
}

fn writes(readings: &mut Readings, replica: &mut Replica, tables: &[Table]) {
    let (small, kv) = (named(tables, SMALL), named(tables, KV));
    let mutations = |table: &Table| (0..WRITES).map(|p| insert(table, p, 1..2, START_US)).collect::<Vec<_>>();
    let to_small = mutations(small);
    count(readings, "write", FLAT, to_small.len(), || {
        for mutation in &to_small {
            replica.write(mutation, START_US);
            assert!(!replica.store.flusher().wants_flush());
        }
    });
    assert!(count(readings, "flush of a small table", FLAT, 1, || replica.store.flusher().flush_next().unwrap()));
    count(readings, "compaction of a small table", FLAT, 1, || {
        replica.store.merger().compact_table(small.id, NOW_S, &Unpaced).unwrap();
    });
    mutations(kv).iter().for_each(|mutation| replica.write(mutation, START_US));
    let limits = Limits { disk: Flat, heap: Logarithmic };
    assert!(count(readings, "flush of the largest table", limits, 1, || replica.store.flusher().flush_next().unwrap()));
}

#[test]
fn no_cost_grows_faster_than_its_job() {
    let full = Counts::full();
    let caption = format!("one store in memory: {full}");
    let report = Report::print(&caption, with_many_files(full.tenth()), with_many_files(full));

    let flat = ["point read", "newest rows", "write", "flush", "compaction of", "watermark save"];
    let linear = ["compaction planning", "status", "backup snapshot", "start-up", "memory"];
    for cost in flat.into_iter().chain(linear) {
        report.assert_within_limits(cost);
    }
}

#[test]
fn start_up_and_memory_do_not_depend_on_the_rows() {
    let caption = format!("one store in memory: one SSTable of {LARGE_FILE_ROWS} rows");
    let report = Report::print(&caption, with_a_large_file(LARGE_FILE_ROWS / 10), with_a_large_file(LARGE_FILE_ROWS));

    report.assert_within_limits("start-up");
    report.assert_within_limits("memory");
}
