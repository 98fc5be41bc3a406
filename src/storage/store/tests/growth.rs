//! Costs at one and at ten times the number of files or tables, counted in visits to them (`steps.rs`).

use std::num::NonZeroU32;
use std::sync::Arc;

use trefoil_model::{
    CompactionOptions, Direction, Fragment, Mutation, PageEnd, PartitionKey, ReadCommand, ReadCost, Scaling, Slice,
    TableId, Target, Vnode,
};
use uuid::Uuid;

use super::{KEYSPACE, Node, OTHER, decode, identity, read_partition, scan, spec};
use crate::compaction::Unpaced;
use crate::naive::{TABLE, delete_rows, partition_key, row_key, rows, static_value, value};
use crate::store::{Access, Backpressure, SnapshotScope, steps};
use crate::vfs::memory::MemoryVfs;

const COUNTS: [i32; 2] = [50, 500];
const ROWS_PER_WINDOW: i32 = 4;

/// Steps by what took them.
type Costs = Vec<(&'static str, usize)>;

/// Allows for a deeper search tree, but not for a visit to every file or table.
fn assert_flat([small, large]: [Costs; 2]) {
    for ((what, small), (_, large)) in small.into_iter().zip(large) {
        assert!(large <= 2 * small + 100, "{what}: {small} steps, and {large} at ten times the count");
    }
}

fn cost(node: &Node, command: &ReadCommand) -> ReadCost {
    node.store.read_with_cost(command, Access::Disk).unwrap().1
}

fn with_static(partition: u8) -> Mutation {
    Mutation { static_row: Some(static_value("s", 1)), ..rows(partition, []) }
}

/// Flushes one window of three partitions. Row keys are `sign` times the rows' numbers.
fn add_window(node: &mut Node, window: i32, sign: i32) {
    let mut keys: Vec<i32> = (0..ROWS_PER_WINDOW).map(|row| sign * (window * ROWS_PER_WINDOW + row)).collect();
    keys.sort_unstable();
    for partition in 0..3 {
        node.write(&rows(partition, keys.iter().map(|key| (*key, value("v", i64::from(window) * 1_000_000)))));
    }
    node.flush();
}

fn time_series(windows: i32, sign: i32) -> Node {
    let mut table = spec(TABLE);
    table.compaction = CompactionOptions::new(vec![Scaling::Tiered(4)], 64, NonZeroU32::new(1)).unwrap();
    let mut node = Node::opened(Arc::new(MemoryVfs::new()), vec![table], identity());
    (0..windows).for_each(|window| add_window(&mut node, window, sign));
    node
}

/// Reads the newest 18 rows of partition 0 in three pages, none of which may open more than three files.
fn read_newest(node: &Node, windows: i32, sign: i32) -> usize {
    let direction = if sign > 0 { Direction::Reverse } else { Direction::Forward };
    let mut command = ReadCommand { limit_rows: 6, ..read_partition(0, Vec::new(), direction) };
    let mut found = Vec::new();
    let taken = steps::taken_by(|| {
        for _ in 0..3 {
            let (page, cost) = node.store.read_with_cost(&command, Access::Disk).unwrap();
            assert!(cost.sstables_read <= 3, "{cost:?}");
            assert_eq!(cost.sstables_read + cost.sstables_skipped, windows as u64);
            let PageEnd::At(position) = page.end else { panic!("the partition has more rows") };
            command.after = Some(position);
            for fragment in decode(page.entries) {
                if let Fragment::Row(key, _) = fragment {
                    found.push(key);
                }
            }
        }
    });
    let newest = (0..windows * ROWS_PER_WINDOW).rev().take(18).map(|number| row_key(sign * number));
    assert_eq!(found, newest.collect::<Vec<_>>());
    taken / 3
}

#[test]
fn reads_visit_only_the_files_that_can_hold_the_key() {
    let key = |number: i32| PartitionKey::from_bytes(number.to_be_bytes().to_vec().into());
    assert_flat(COUNTS.map(|files| {
        let mut node = Node::new();
        for number in 0..files {
            node.write(&Mutation { key: key(number), ..rows(0, [(1, value("v", 1))]) });
            node.flush();
        }
        let commands = |direction: Direction| -> Vec<ReadCommand> {
            let (target, slices) = (|number| Target::Partition(key(number)), vec![Slice::one(&row_key(1))]);
            let of = |number| ReadCommand { target: target(number), slices: slices.clone(), direction, ..scan() };
            (0..10).map(of).collect()
        };
        let read = |commands: Vec<ReadCommand>| {
            for command in &commands {
                let cost = cost(&node, command);
                assert_eq!((cost.rows, cost.sstables_read, cost.sstables_skipped), (1, 1, files as u64 - 1));
            }
        };
        let scan_page = || assert_eq!(cost(&node, &ReadCommand { limit_rows: 3, ..scan() }).sstables_read, 3);
        vec![
            ("point lookup", steps::taken_by(|| read(commands(Direction::Forward))) / 10),
            ("partition read", steps::taken_by(|| read(commands(Direction::Reverse))) / 10),
            ("prefetch", steps::taken_by(|| node.store.prefetch(commands(Direction::Forward).iter())) / 10),
            ("scan page", steps::taken_by(scan_page)),
        ]
    }));
}

#[test]
fn a_time_series_costs_the_same_with_ten_times_the_windows() {
    for sign in [1, -1] {
        assert_flat(COUNTS.map(|windows| {
            let mut node = time_series(windows, sign);
            let lookups = steps::taken_by(|| {
                for number in (0..10).map(|tenth| windows * ROWS_PER_WINDOW / 10 * tenth) {
                    let command = read_partition(0, vec![Slice::one(&row_key(sign * number))], Direction::Forward);
                    let cost = cost(&node, &command);
                    assert_eq!((cost.rows, cost.sstables_read), (1, 1));
                }
            });
            let row_scan = read_newest(&node, windows, sign);
            // A static row makes reads take the general path.
            node.write(&with_static(0));
            let merge = read_newest(&node, windows, sign);
            let flush = steps::taken_by(|| add_window(&mut node, windows, sign));
            vec![("point lookup", lookups / 10), ("row-only scan", row_scan), ("merge", merge), ("flush", flush)]
        }));
    }
}

#[test]
fn static_rows_of_other_partitions_open_no_old_window() {
    let mut node = time_series(0, 1);
    for window in 0..20 {
        node.write(&with_static(1));
        add_window(&mut node, window, 1);
    }
    read_newest(&node, 20, 1);
}

#[test]
fn windows_that_are_opened_under_a_range_tombstone_are_not_read_row_by_row() {
    let mut node = time_series(20, 1);
    node.write(&delete_rows(0, 0, 18 * ROWS_PER_WINDOW - 1, 1 << 40));
    let command = ReadCommand { limit_rows: 5, ..read_partition(0, Vec::new(), Direction::Forward) };
    assert_eq!(cost(&node, &command).rows, 5);
}

#[test]
fn polls_of_an_idle_store_visit_no_file() {
    assert_flat(COUNTS.map(|windows| {
        let mut node = time_series(windows, 1);
        let used: Vec<Vnode> =
            (0..3).map(|number| identity().vnode_bits.vnode(partition_key(number).token())).collect();
        let unused = (0..4).map(Vnode).find(|vnode| !used.contains(vnode)).unwrap();
        node.store.ownership().release(&[(KEYSPACE, unused)].into()).unwrap();
        node.store.snapshotter().create_snapshot("kept", SnapshotScope::All, 0).unwrap();
        let backpressure = Backpressure::default();
        let poll = |node: &Node, files: u64| -> Costs {
            let store = &node.store;
            let partitions = || store.vnode_estimates(TABLE).values().map(|vnode| vnode.partitions).sum::<u64>();
            vec![
                ("planning", steps::taken_by(|| assert!(!store.compactor().compact_next(0, &Unpaced).unwrap()))),
                ("backlog", steps::taken_by(|| assert_eq!(store.compaction_monitor().compaction_backlog_bytes(0), 0))),
                ("backpressure", steps::taken_by(|| backpressure.update(store, 0))),
                (
                    "compaction status",
                    steps::taken_by(|| {
                        assert_eq!(store.compaction_monitor().compaction_status(0).tables[0].files, files)
                    }),
                ),
                ("status", steps::taken_by(|| assert_eq!(store.status().sstables, files))),
                ("estimates", steps::taken_by(|| assert_eq!(partitions(), 3 * files))),
                ("quarantines", steps::taken_by(|| store.quarantines().save_quarantines().unwrap())),
            ]
        };
        poll(&node, windows as u64);
        // Remembered figures follow a change of the files.
        add_window(&mut node, windows, 1);
        poll(&node, windows as u64 + 1);
        poll(&node, windows as u64 + 1)
    }));
}

#[test]
fn writes_and_flushes_cost_the_same_with_ten_times_the_tables() {
    assert_flat(COUNTS.map(|count| {
        let ids: Vec<TableId> = (0..count as u128).map(|number| TableId(Uuid::from_u128(100 + number))).collect();
        let mut node = Node::opened(Arc::new(MemoryVfs::new()), ids.iter().copied().map(spec).collect(), identity());
        let put = |table: TableId, text: &str| Mutation { table, ..rows(0, [(0, value(text, text.len() as i64))]) };
        ids.iter().for_each(|id| node.write(&put(*id, "v")));
        let write = steps::taken_by(|| {
            node.write(&put(ids[7], &"x".repeat(4_000)));
            node.store.flusher().wants_flush()
        });
        let flush = steps::taken_by(|| assert!(node.store.flusher().flush_next().unwrap()));
        assert_eq!(node.store.live_files()[0].0.table, ids[7], "the largest memtable is flushed first");
        assert_eq!(node.store.memory.memtable_bytes(), node.store.status().memtable_bytes);
        vec![("write", write), ("flush", flush)]
    }));
}

#[test]
fn a_table_dropped_without_a_snapshot_frees_its_memory_and_its_log() {
    let mut node = Node::new();
    node.store.options.snapshots.before_drop = crate::store::BeforeDrop::Nothing;
    (0..50).for_each(|row| node.write(&rows(1, [(row, value(&"x".repeat(1_000), 1))])));
    let (held, table) = (node.store.memory.memtable_bytes(), node.store.memory.tables.load()[&TABLE].clone());
    node.store.table_lifecycle().set_tables(&[spec(OTHER)]).unwrap();
    assert!(!node.store.flusher().flush_next().unwrap());
    assert!(held > 50_000 && node.store.memory.memtable_bytes() == held);
    node.store.table_lifecycle().let_go(0).unwrap();
    // A reader or a flush may still hold the table.
    table.freeze();
    assert_eq!(node.store.memory.memtable_bytes(), 0);
    assert!(node.store.status().log_bytes <= node.store.options.segment_bytes);
}

#[test]
fn a_flush_that_frees_no_segment_leaves_the_received_sets_to_the_log() {
    let are_saved = |node: &Node| !node.store.manifest.lock().state().received.is_empty();
    let mut node = Node::new();
    for table in [TABLE, OTHER] {
        node.write(&Mutation { table, ..rows(1, [(1, value("v", 1))]) });
    }
    let names = node.names();
    node.store.flush(Some(TABLE)).unwrap();
    assert!(!are_saved(&node));
    let node = node.checked();
    assert_eq!(node.names(), names);
    node.flush();
    assert!(are_saved(&node));
    assert_eq!(node.checked().names(), names);
}
