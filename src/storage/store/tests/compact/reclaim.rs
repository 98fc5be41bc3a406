//! Space comes back without a manual compaction: from memtables, from files that no merge touches, and during and after a
//! suspension of purging.

use std::num::NonZeroU32;

use trefoil_model::{InternalTable, PurgeBy};

use super::*;
use crate::naive::row_key;

const SECOND: i64 = 1_000_000;

/// Enough tombstones to count as a crowd, and to fill a memtable that is flushed for them.
const QUEUED: i32 = 10_000;

impl Node {
    /// Writes at a given second, unlike [`Node::write`], whose HLC timestamps lie in the first one.
    fn write_at(&mut self, at_s: i64, mutation: &Mutation) {
        self.sequence += 1;
        let name = MutationId { origin: NodeId(5), incarnation: 1, sequence: self.sequence };
        let record = CheckedRecord::encode(RecordKind::Named(name), KEYSPACE, Stamp(at_s * SECOND), mutation);
        let mut ends = Vec::new();
        self.store.append(std::slice::from_ref(&record), &mut ends).unwrap();
        self.store.sync().unwrap();
        self.store.insert(&record, ends[0]).unwrap();
    }

    /// Does all background work that is due. Returns the number of steps, and how many of them replaced files.
    fn settle(&self, now_s: i64) -> (usize, u64) {
        let before = self.store.status().compactions;
        let steps = (0..100).take_while(|_| self.store.compactor().compact_next(now_s, &Unpaced).unwrap()).count();
        assert!(steps < 100, "compaction does not come to rest");
        (steps, self.store.status().compactions - before)
    }

    /// The stored rows, deleted and expired ones included.
    fn stored_rows(&self) -> Vec<Row> {
        let row = |fragment: Fragment<Row>| if let Fragment::Row(_, row) = fragment { Some(row) } else { None };
        self.read(scan()).into_iter().filter_map(row).collect()
    }

    /// How many stored rows have the value of an expiring cell.
    fn expiring_values(&self) -> usize {
        let has_value = |row: &&Row| row.cells.iter().any(|(_, cell)| matches!(cell.kind, CellKind::Expiring { .. }));
        self.stored_rows().iter().filter(has_value).count()
    }
}

fn deleted(timestamp: i64, ldt_s: i64) -> Row {
    Row { deletion: Some(Deletion { timestamp: Timestamp(timestamp), ldt_s }), ..Row::default() }
}

/// A row with a value that is written at `at_s`.
fn reading(timestamp: i64, at_s: i64, ttl_s: u32) -> Row {
    let kind = CellKind::Expiring { value: Bytes::from_static(&[7; 40]), ttl_s, expiry_s: at_s + i64::from(ttl_s) };
    Row { cells: vec![(ColumnId(1), Cell { timestamp: Timestamp(timestamp), kind })], ..Row::default() }
}

/// Writes rows in pieces that fit the log's small segments.
fn write_rows(node: &mut Node, at_s: i64, partition: u8, numbers: Range<i32>, row: &Row) {
    for piece in numbers.collect::<Vec<_>>().chunks(100) {
        node.write_at(at_s, &rows(partition, piece.iter().map(|number| (*number, row.clone()))));
    }
}

#[test]
fn a_queue_loses_its_tombstones_once_the_lateness_is_lowered() {
    let mut node = node_with(|spec| spec.lateness_s = 864_000);
    write_rows(&mut node, 1, 1, 0..QUEUED + 1, &value("v", SECOND));
    node.flush();
    // The tombstones stay in the memtable, and nothing else is ever written.
    write_rows(&mut node, 2, 1, 0..QUEUED, &deleted(2 * SECOND, 2));
    reconcile(&node, 100 * SECOND);
    assert_eq!(node.settle(100), (0, 0));
    node.tables[0].lateness_s = 60;
    node.store.table_lifecycle().set_tables(&node.tables).unwrap();
    assert_eq!(node.settle(200), (2, 1), "one flush and one merge");
    assert_eq!(node.checked().stored_rows(), [value("v", SECOND)]);
}

/// Records that a node has missed are old when they arrive, and other vnodes may be purged far beyond them.
#[test]
fn a_stream_of_old_records_is_not_flushed_in_small_pieces() {
    let mut node = late_node();
    for (now_s, flushes) in [(1_000, 1), (1_020, 1), (1_060, 2)] {
        write_rows(&mut node, 1, 1, 0..QUEUED, &value("v", now_s));
        node.store.purge_rules().raise_purged_through(&[(KEYSPACE, Vnode(0), Stamp(900 * SECOND))]).unwrap();
        node.settle(now_s);
        assert_eq!(node.store.status().flushes, flushes, "at {now_s}");
    }
}

#[test]
fn a_large_file_is_not_rewritten_for_a_few_tombstones() {
    let mut node = late_node();
    write_rows(&mut node, 1, 1, 0..200, &value("v", SECOND));
    node.flush();
    write_rows(&mut node, 2, 1, 0..10, &deleted(2 * SECOND, 2));
    node.flush();
    reconcile(&node, 200 * SECOND);
    // The table is not at rest yet, so only an inspection can choose files. It is repeated ever more rarely.
    let settled: Vec<(usize, u64)> = (200..600).step_by(10).map(|now_s| node.settle(now_s)).collect();
    assert_eq!(settled.iter().fold((0, 0), |sum, (steps, merges)| (sum.0 + steps, sum.1 + merges)), (3, 0));
    assert_eq!(tombstones(&node), 10);
}

/// Five windows of one partition. Each also has a backdated row that never expires.
fn backdated_series() -> Node {
    let mut node = node_with(|spec| {
        spec.lateness_s = 1;
        spec.compaction = CompactionOptions::new(vec![Scaling::Tiered(4)], 256, NonZeroU32::new(100)).unwrap();
    });
    for window in 0..5 {
        let at_s = 1_000 + 100 * i64::from(window);
        write_rows(&mut node, at_s, 1, 100 + 20 * window..120 + 20 * window, &reading(at_s * SECOND, at_s, 1_000));
        node.write_at(at_s, &put(1, window, 5));
        node.flush();
    }
    node
}

#[test]
fn expired_values_go_during_a_suspension_and_expired_windows_after_it() {
    let node = backdated_series();
    node.store.purge_rules().set_purge_gates(|_| Stamp(i64::MAX));
    reconcile(&node, 2_250 * SECOND);
    assert_eq!(node.settle(2_250), (3, 3));
    assert_eq!((node.stored_rows().len(), node.expiring_values()), (105, 40));
    assert_eq!(node.settle(2_270), (0, 0));
    let node = node.restart();
    node.store.purge_rules().set_purge_gates(|_| Stamp(i64::MAX));
    assert_eq!(node.settle(2_280), (3, 0), "a restart repeats the inspections, but no rewrite");

    node.store.purge_rules().set_purge_gates(|_| Stamp(2_000 * SECOND));
    node.settle(2_290);
    assert_eq!((node.stored_rows().len(), node.expiring_values()), (45, 40));
    node.settle(2_400);
    assert_eq!(node.checked().scan(TABLE), "p1 0 1 2 3 4");
}

#[test]
fn an_expired_row_stays_while_another_window_has_an_older_version_of_it() {
    for is_flushed in [false, true] {
        let mut node = backdated_series();
        node.write_at(1_500, &rows(1, [(105, reading(5, 1_500, 5_000))]));
        node.write_at(1_500, &put(1, 199, 1_500 * SECOND));
        if is_flushed {
            node.flush();
        }
        reconcile(&node, 2_050 * SECOND);
        node.settle(2_050);
        assert!(node.scan(TABLE).starts_with("p1 0 1 2 3 4 -105 120 "), "{}", node.scan(TABLE));
    }
}

#[test]
fn a_file_that_expires_gradually_is_rewritten_a_few_times() {
    let mut node = node_with(|spec| spec.lateness_s = 1);
    for number in 0..100 {
        let at_s = 100 * i64::from(number);
        node.write_at(at_s, &rows(1, [(number, reading(at_s * SECOND, at_s, 20_000))]));
    }
    node.flush();
    let mut compactions = 0;
    for now_s in (20_000..30_000).step_by(100) {
        reconcile(&node, now_s * SECOND);
        compactions += node.settle(now_s).1;
        let expired = node.stored_rows().len() as i64 - (29_900 - now_s) / 100;
        assert!(expired <= 55, "{expired} expired rows at {now_s}");
    }
    assert!(node.files().is_empty() && (2..=4).contains(&compactions), "{compactions}");
}

#[test]
fn timestamps_of_any_unit_are_purged_by_deletion_time() {
    const WRITTEN_S: i64 = 1_800_000_000;
    for per_second in [1_000, 1_000_000_000] {
        let mut node = late_node();
        node.store.purge_rules().set_purge_rules(|_| (Stamp::default(), PurgeBy::DeletionTime));
        let timestamp = WRITTEN_S * per_second;
        write_rows(&mut node, WRITTEN_S, 1, 0..3, &reading(timestamp, WRITTEN_S, 100_000));
        node.flush();
        write_rows(&mut node, WRITTEN_S, 1, 0..1, &deleted(timestamp + 1, WRITTEN_S));
        write_rows(&mut node, WRITTEN_S, 1, 1..2, &reading(timestamp + 1, WRITTEN_S, 10));
        node.flush();
        for (now_s, left) in [(WRITTEN_S + 100, 3), (WRITTEN_S + 120, 1)] {
            reconcile(&node, now_s * SECOND);
            node.settle(now_s);
            assert_eq!(node.stored_rows().len(), left, "{per_second} per second, at {now_s}");
        }
        assert!(matches!(&node.read(scan())[1], Fragment::Row(key, _) if *key == row_key(2)));
    }
}

/// Its deletion time may come from a slow clock, or from before the write got a new mutation ID.
#[test]
fn by_deletion_time_a_tombstone_stays_until_every_replica_has_it() {
    let mut node = late_node();
    node.store.purge_rules().set_purge_rules(|_| (Stamp::default(), PurgeBy::DeletionTime));
    write_rows(&mut node, 1_000, 1, 0..1, &deleted(1, 1));
    node.flush();
    for (through_s, left) in [(999, 1), (1_000, 0)] {
        reconcile(&node, through_s * SECOND);
        node.compact_at(2_000);
        assert_eq!(tombstones(&node), left);
    }
}

/// Every ten seconds from 1,010 on, flushes a row of partition 2 and merges all files, with the watermark 30 s behind.
/// Returns the second at which nothing is left of partition 1.
fn purged_under_writes_at(node: &mut Node, row_at: &dyn Fn(i64) -> Row) -> Option<i64> {
    (1_010..1_300).step_by(10).find(|now_s: &i64| {
        write_rows(node, *now_s, 2, 0..1, &row_at(*now_s));
        node.flush();
        reconcile(node, (*now_s - 30) * SECOND);
        node.compact_at(*now_s);
        node.stored_rows().len() == 1
    })
}

#[test]
fn frequent_merges_with_new_writes_do_not_hold_back_purging_by_deletion_time() {
    let others: [fn(i64) -> Row; 3] =
        [|at_s| value("v", at_s), |at_s| deleted(at_s, at_s), |at_s| reading(at_s, at_s, 1)];
    for per_second in [1_000, 1_000_000_000] {
        for other in others {
            let mut node = late_node();
            node.store.purge_rules().set_purge_rules(|_| (Stamp::default(), PurgeBy::DeletionTime));
            write_rows(&mut node, 1_000, 1, 0..3, &deleted(1_000 * per_second, 1_000));
            write_rows(&mut node, 1_000, 1, 3..6, &reading(1_000 * per_second, 1_000, 5));

            assert_eq!(purged_under_writes_at(&mut node, &other), Some(1_140), "{:?}", other(0));
        }
    }
}

#[test]
fn frequent_merges_keep_a_late_tombstone_until_every_replica_has_it() {
    for late in [deleted(1, 1), reading(1, 1, 5)] {
        let mut node = late_node();
        node.store.purge_rules().set_purge_rules(|_| (Stamp::default(), PurgeBy::DeletionTime));
        // An older file with the same times must not vouch for the later record.
        write_rows(&mut node, 500, 1, 0..1, &late);
        node.flush();
        write_rows(&mut node, 1_000, 1, 1..2, &late);
        node.flush();

        assert_eq!(purged_under_writes_at(&mut node, &|at_s| value("v", at_s)), Some(1_030));
    }
}

#[test]
fn with_proposals_only_new_records_under_a_tombstone_hold_it_back() {
    let proposals = TableId::internal(KEYSPACE, InternalTable::Proposals);
    for rule in [PurgeBy::Timestamp, PurgeBy::DeletionTime] {
        for (per_second, purged_at_s) in [(SECOND, Some(1_140)), (1, None)] {
            let mut node = late_node();
            node.tables.push(spec(proposals));
            node.store.table_lifecycle().set_tables(&node.tables).unwrap();
            node.store.purge_rules().set_purge_rules(|_| (Stamp::default(), rule));
            node.write_at(1_000, &Mutation { table: proposals, ..put(1, 1, 1) });
            write_rows(&mut node, 1_000, 1, 0..3, &deleted(1_000 * SECOND, 1_000));

            let found = purged_under_writes_at(&mut node, &|at_s| value("v", at_s * per_second));
            assert_eq!(found, purged_at_s, "{rule:?}");
        }
    }
}

#[test]
fn overdue_tombstones_with_future_timestamps_are_reported() {
    let mut node = late_node();
    write_rows(&mut node, 1_000, 1, 0..10, &deleted(1_000 * 1_000_000_000, 1_000));
    node.flush();
    for (now_s, is_reported) in [(1_050, false), (1_200, true)] {
        reconcile(&node, now_s * SECOND);
        node.settle(now_s);
        assert_eq!(node.store.tables_with_future_tombstones().contains(&TABLE), is_reported);
    }
    node.store.purge_rules().set_purge_rules(|_| (Stamp(1), PurgeBy::DeletionTime));
    node.settle(1_300);
    assert!(node.files().is_empty() && node.store.tables_with_future_tombstones().is_empty());
}
