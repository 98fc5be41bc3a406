//! What other replicas are told, what is promised to them, and what they get from the log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, Record, RecordKind};
use trefoil_model::{KeyspaceId, Mutation, MutationId, NodeId, Stamp, Timestamp, Vnode};

use super::{KEYSPACE, Node, OTHER, identity, options, spec};
use crate::commitlog::Since;
use crate::naive::{TABLE, rows, value};
use crate::received::reported_state::{IncarnationWatermarks, Reconciled};
use crate::received::{ReceivedSet, ReceivedSets, Slice};
use crate::store::{Store, StoreOptions};
use crate::vfs::faulty::{Fault, FaultyVfs, Operation};
use crate::vfs::memory::MemoryVfs;

/// A node that keeps so much of its log for others.
fn keeping(bytes: u64) -> Node {
    let options = StoreOptions { log_kept_bytes_max: bytes, ..options() };
    let (vfs, tables) = (Arc::new(MemoryVfs::new()), vec![spec(TABLE), spec(OTHER)]);
    let store = Store::open(vfs.clone(), options, identity(), &tables).unwrap();
    Node { vfs, tables, store, sequence: 0 }
}

/// Several segments of records, all in files.
fn filled(node: &mut Node) {
    let text = "x".repeat(900);
    for timestamp in 0..80 {
        node.write(&rows(1, [(0, value(&text, timestamp))]));
    }
    node.flush();
}

fn slice_of(node: &Node) -> Slice {
    *node.store.received().keys().next().unwrap()
}

fn names(sequences: impl IntoIterator<Item = u64>) -> ReceivedSet {
    let mut set = ReceivedSet::default();
    for sequence in sequences {
        set.add(MutationId { origin: NodeId(5), incarnation: 1, sequence });
    }
    set
}

fn sequences(records: &[Bytes]) -> Vec<u64> {
    let sequence = |record: &Bytes| match Record::decode(record.clone()).unwrap().kind {
        RecordKind::Named(name) => name.sequence,
        RecordKind::Nameless { .. } => 0,
    };
    records.iter().map(sequence).collect()
}

#[test]
fn log_that_is_in_files_is_kept_until_every_replica_holds_it() {
    let mut node = keeping(1 << 20);
    filled(&mut node);
    let slice = slice_of(&node);
    let kept = node.store.status().log_kept_bytes;
    assert!(kept > 60_000, "{kept}");
    // One replica lacks the last third.
    node.store.replication_log().held_everywhere(BTreeMap::from([(slice, Stamp(50))])).unwrap();
    let some = node.store.status().log_kept_bytes;
    assert!(0 < some && some < kept, "{some}");
    let wanted = ReceivedSets::from([(slice, names(51..=80))]);
    assert_eq!(
        sequences(&node.store.replication_log().records_named(&wanted, 1 << 20).unwrap()),
        (51..=80).collect::<Vec<_>>()
    );
    node.store.replication_log().held_everywhere(BTreeMap::from([(slice, Stamp(80))])).unwrap();
    assert_eq!(node.store.status().log_kept_bytes, 0);
}

#[test]
fn log_of_a_slice_that_is_nobody_elses_is_not_kept() {
    let mut node = keeping(1 << 20);
    filled(&mut node);
    node.store.replication_log().held_everywhere(BTreeMap::new()).unwrap();
    assert_eq!(node.store.status().log_kept_bytes, 0);
}

/// A node that is away must not fill the disks of the others.
#[test]
fn log_beyond_its_bound_goes_though_a_replica_lacks_names_in_it() {
    let mut node = keeping(40_000);
    filled(&mut node);
    let kept = node.store.status().log_kept_bytes;
    assert!(0 < kept && kept <= 40_000, "{kept}");
    let wanted = ReceivedSets::from([(slice_of(&node), names(1..=80))]);
    let found = sequences(&node.store.replication_log().records_named(&wanted, 1 << 20).unwrap());
    assert!(found.len() < 80 && found.ends_with(&[79, 80]), "{found:?}");
}

#[test]
fn on_a_full_disk_kept_log_goes_first() {
    let mut node = keeping(1 << 20);
    filled(&mut node);
    assert!(node.store.status().log_kept_bytes > 0);
    node.store.give_up_kept_log().unwrap();
    assert_eq!(node.store.status().log_kept_bytes, 0);
    assert!(!node.checked().scan(TABLE).is_empty());
}

#[test]
fn kept_log_asks_for_no_flush() {
    let mut node = keeping(1 << 30);
    for _ in 0..60 {
        filled(&mut node);
    }
    assert!(node.store.status().log_kept_bytes > 4 << 20);
    node.write(&Mutation { table: OTHER, ..rows(1, [(0, value("v", 1))]) });
    assert!(!node.store.flusher().wants_flush());
}

#[test]
fn records_are_found_by_their_names_wherever_they_are_in_the_log() {
    let mut node = keeping(1 << 20);
    filled(&mut node);
    // Not in a file, and one that was logged twice.
    let again = node.append(&rows(1, [(0, value("w", 99))]));
    node.store.append(std::slice::from_ref(&again.0), &mut Vec::new()).unwrap();
    node.store.sync().unwrap();
    let slice = slice_of(&node);
    let mut wanted = ReceivedSets::from([(slice, names([3, 17, 81, 999]))]);
    assert_eq!(sequences(&node.store.replication_log().records_named(&wanted, 1 << 20).unwrap()), [3, 17, 81]);
    // Those of another slice are not meant.
    wanted = ReceivedSets::from([((KeyspaceId(99), slice.1), names([3]))]);
    assert_eq!(node.store.replication_log().records_named(&wanted, 1 << 20).unwrap(), Vec::<Bytes>::new());
    // A bound of bytes, which at least one record passes.
    wanted = ReceivedSets::from([(slice, names(1..=80))]);
    assert_eq!(sequences(&node.store.replication_log().records_named(&wanted, 1).unwrap()), [1]);
    assert_eq!(sequences(&node.store.replication_log().records_named(&wanted, 2_000).unwrap()), [1, 2, 3]);
}

#[test]
fn what_is_not_durable_is_given_to_nobody() {
    let mut node = keeping(1 << 20);
    node.write(&rows(1, [(0, value("v", 1))]));
    node.append(&rows(1, [(0, value("v", 2))]));
    let wanted = ReceivedSets::from([(slice_of(&node), names([1, 2]))]);
    assert_eq!(sequences(&node.store.replication_log().records_named(&wanted, 1 << 20).unwrap()), [1]);
}

#[test]
fn kept_log_outlives_restarts_and_is_known_once_it_was_read() {
    let mut node = keeping(1 << 20);
    filled(&mut node);
    let (slice, kept) = (slice_of(&node), node.store.status().log_kept_bytes);
    let Node { vfs, tables, store, sequence } = node;
    drop(store);
    let options = StoreOptions { log_kept_bytes_max: 1 << 20, ..options() };
    let store = Store::open(vfs.clone(), options, identity(), &tables).unwrap();
    let node = Node { vfs, tables, store, sequence };
    assert!(node.store.status().log_kept_bytes >= kept);
    let wanted = ReceivedSets::from([(slice, names([1, 80]))]);
    assert_eq!(sequences(&node.store.replication_log().records_named(&wanted, 1 << 20).unwrap()), [1, 80]);
    node.store.replication_log().held_everywhere(BTreeMap::from([(slice, Stamp(80))])).unwrap();
    while node.store.replication_log().read_kept_log().unwrap() {}
    node.store.replication_log().held_everywhere(BTreeMap::from([(slice, Stamp(80))])).unwrap();
    assert_eq!(node.store.status().log_kept_bytes, 0);
}

/// It was read first for every question, so that none was answered, and the log was never let go.
#[test]
fn a_damaged_segment_of_kept_log_holds_up_nobody() {
    let mut node = keeping(1 << 20);
    filled(&mut node);
    let slice = slice_of(&node);
    let oldest = Path::new("/node/log").join(format!("{:020}.log", node.store.log_first().segment));
    node.vfs.open(&oldest).unwrap().write_at(&[0xff; 8], 8_000).unwrap();
    let wanted = ReceivedSets::from([(slice, names(1..=80))]);
    let found = sequences(&node.store.replication_log().records_named(&wanted, 1 << 20).unwrap());
    assert!(found.starts_with(&[1, 2]) && found.ends_with(&[79, 80]) && found.len() < 80, "{found:?}");
    node.vfs.open(&oldest).unwrap().write_at(&[0xff; 8], 0).unwrap();
    let Node { vfs, tables, store, .. } = node;
    drop(store);
    let options = StoreOptions { log_kept_bytes_max: 1 << 20, ..options() };
    let store = Store::open(vfs, options, identity(), &tables).unwrap();
    let found = sequences(&store.replication_log().records_named(&wanted, 1 << 20).unwrap());
    assert!(!found.contains(&1) && found.ends_with(&[79, 80]), "{found:?}");
    while store.replication_log().read_kept_log().unwrap() {}
    store.replication_log().held_everywhere(BTreeMap::from([(slice, Stamp(80))])).unwrap();
    assert_eq!(store.status().log_kept_bytes, 0);
}

#[test]
fn grown_sets_are_told_once() {
    let mut node = keeping(0);
    assert_eq!(node.store.replication_state().take_grown(), []);
    node.write(&rows(1, [(0, value("v", 1))]));
    let slice = slice_of(&node);
    assert_eq!(node.store.replication_state().take_grown(), [(slice, names([1]))]);
    assert_eq!(node.store.replication_state().take_grown(), []);
    // The same name again is no growth.
    node.sequence = 0;
    node.write(&rows(1, [(0, value("v", 1))]));
    assert_eq!(node.store.replication_state().take_grown(), []);
    let node = node.restart();
    assert_eq!(node.store.replication_state().take_grown(), [(slice, names([1]))], "after a start all there is");
}

/// Whoever promises must see what is about to be logged, and whoever logs must see what was promised.
#[test]
fn nothing_is_promised_beyond_what_is_on_its_way_into_the_sets() {
    let mut node = keeping(0);
    assert_eq!(node.store.close_through(Stamp(100)), Stamp(100));
    let record = node.record(&rows(1, [(0, value("v", 1))]));
    assert_eq!(node.store.begin_append(Stamp(150)), Stamp(100));
    // About to be logged, logged, and durable, but not inserted.
    assert_eq!(node.store.close_through(Stamp(200)), Stamp(149));
    let mut ends = Vec::new();
    node.store.append(std::slice::from_ref(&record), &mut ends).unwrap();
    assert_eq!(node.store.close_through(Stamp(200)), Stamp(149));
    node.store.sync().unwrap();
    assert_eq!(node.store.close_through(Stamp(200)), Stamp(149));
    node.store.insert(&record, ends[0]).unwrap();
    assert_eq!(node.store.close_through(Stamp(200)), Stamp(200));
    assert_eq!(node.store.replication_state().take_grown().len(), 1);
    // What was told is what the next group is held against, and it never sinks.
    assert_eq!(node.store.close_through(Stamp(120)), Stamp(200));
    assert_eq!(node.store.begin_append(Stamp(250)), Stamp(200));
}

/// A record that is inserted before it is durable (`periodic`) is not told, so the promise stays below it.
#[test]
fn a_periodic_write_holds_the_promise_until_its_sync() {
    let mut node = keeping(0);
    let record = node.record(&rows(1, [(0, value("v", 1))]));
    node.store.begin_append(Stamp(1));
    let mut ends = Vec::new();
    node.store.append(std::slice::from_ref(&record), &mut ends).unwrap();
    node.store.insert(&record, ends[0]).unwrap();
    assert_eq!((node.store.close_through(Stamp(9)), node.store.replication_state().take_grown().len()), (Stamp(0), 0));
    node.store.sync().unwrap();
    assert_eq!((node.store.close_through(Stamp(9)), node.store.replication_state().take_grown().len()), (Stamp(9), 1));
}

#[test]
fn a_drained_time_is_claimed_only_up_to_what_is_synced_and_closes_nothing() {
    let mut node = keeping(0);
    let record = node.record(&rows(1, [(0, value("v", 1))]));
    node.store.begin_append(Stamp(5));
    let mut ends = Vec::new();
    node.store.append(std::slice::from_ref(&record), &mut ends).unwrap();
    assert!(!node.store.replication_log().has_inserted(ends[0]));
    assert_eq!(node.store.replication_log().sync_through(Stamp(9)).unwrap(), Stamp(4));
    node.store.insert(&record, ends[0]).unwrap();
    assert!(node.store.replication_log().has_inserted(ends[0]));

    // A read repair in a `periodic` table: acknowledged, not synced, and announced without a timestamp.
    let kind = RecordKind::Nameless { composer: NodeId(1), known_through: Stamp(0) };
    let repair = CheckedRecord::encode(kind, KEYSPACE, Stamp(6), &rows(2, [(0, value("v", 1))]));
    node.store.begin_append(Stamp(i64::MAX));
    let mut ends = Vec::new();
    node.store.append(std::slice::from_ref(&repair), &mut ends).unwrap();
    node.store.insert(&repair, ends[0]).unwrap();
    assert_eq!(
        (node.store.replication_log().sync_through(Stamp(9)).unwrap(), node.store.closed_through()),
        (Stamp(9), Stamp(0))
    );
    let since = node.store.replication_log().log_since(node.store.log_first(), 1 << 20).unwrap();
    assert!(matches!(since, Since::Records(range) if range.records.len() == 2));
}

/// A group that the log refused may be read back after a crash, until another one was logged behind it.
#[test]
fn a_refused_group_holds_the_promise_until_the_next_one_is_settled() {
    let mut node = keeping(0);
    node.store.begin_append(Stamp(5));
    assert_eq!(node.store.begin_append(Stamp(7)), Stamp(0));
    assert_eq!(node.store.close_through(Stamp(9)), Stamp(4));
    // What was never given to the log does not count.
    node.store.begin_append(Stamp(2));
    node.store.cancel_append();
    assert_eq!(node.store.close_through(Stamp(9)), Stamp(4));
    node.write(&rows(1, [(0, value("v", 1))]));
    assert_eq!(node.store.close_through(Stamp(9)), Stamp(9));
}

#[test]
fn an_idle_node_closes_past_a_refused_group_once_that_is_void() {
    let faulty = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let mut node = Node::on(Arc::new(faulty.clone()));
    node.write(&rows(1, [(0, value("v", 1))]));
    let refused = node.record(&rows(2, [(0, value("v", 1))]));
    node.store.begin_append(Stamp(5));
    faulty.fail(Operation::Write, 1, Fault::ShortWrite);
    node.store.append(&[refused], &mut Vec::new()).unwrap_err();
    faulty.fail(Operation::Write, 1, Fault::Full);
    node.store.log_writer().void_refused_appends().unwrap_err();
    assert_eq!(node.store.close_through(Stamp(9)), Stamp(4));
    // A group that has not reached the log yet still counts.
    node.store.begin_append(Stamp(8));
    node.store.log_writer().void_refused_appends().unwrap();
    assert_eq!(node.store.close_through(Stamp(9)), Stamp(7));
    node.write(&rows(1, [(1, value("v", 1))]));
    assert_eq!(node.store.close_through(Stamp(9)), Stamp(9));
    assert_eq!(node.restart().scan(TABLE), "p1 0 1");
}

#[test]
fn what_is_reconciled_is_saved_and_only_rises() {
    let node = keeping(0);
    let slice = (KEYSPACE, Vnode(2));
    let reconciled =
        |through: i64| Reconciled { through: Stamp(through), watermarks: IncarnationWatermarks::default() };
    node.store.replication_state().save_reconciled(&[(slice, reconciled(70))]).unwrap();
    node.store.replication_state().save_reconciled(&[(slice, reconciled(60))]).unwrap();
    let node = node.restart();
    assert_eq!(node.store.saved_reconciled(), BTreeMap::from([(slice, reconciled(70))]));
    assert_eq!(node.store.closed_through(), Stamp(0), "the caller begins with its clock's ceiling");
}

#[test]
fn runs_that_are_settled_are_forgotten() {
    let mut node = keeping(0);
    node.write(&rows(1, [(0, value("v", 1))]));
    let slice = slice_of(&node);
    let mut watermarks = IncarnationWatermarks::default();
    watermarks.raise(NodeId(5), 2);
    node.store.replication_state().save_reconciled(&[(slice, Reconciled { through: Stamp(9), watermarks })]).unwrap();
    assert!(!node.store.has_name(slice, MutationId { origin: NodeId(5), incarnation: 1, sequence: 1 }));
}

/// Every keyspace that was made and dropped left its sets behind, in memory and in the manifest.
#[test]
fn nothing_is_known_of_a_keyspace_once_the_data_of_its_last_table_is_gone() {
    let mut node = keeping(0);
    node.write(&rows(1, [(0, value("v", 1))]));
    let slice = slice_of(&node);
    let reconciled = Reconciled { through: Stamp(9), watermarks: IncarnationWatermarks::default() };
    node.store.replication_state().save_reconciled(&[(slice, reconciled)]).unwrap();
    node.store.ownership().withdraw(&BTreeMap::from([((KEYSPACE, Vnode(slice.1.0 + 1)), 4)])).unwrap();
    node.tables.clear();
    node.store.table_lifecycle().set_tables(&[]).unwrap();
    node.store.table_lifecycle().forget_keyspaces(|_| true).unwrap();
    assert!(node.store.received().contains_key(&slice), "its data is still there");
    node.store.table_lifecycle().let_go(5_000_000).unwrap();
    node.store.table_lifecycle().forget_keyspaces(|id| id != KEYSPACE).unwrap();
    assert!(node.store.received().contains_key(&slice), "the keyspace is");
    node.store.table_lifecycle().forget_keyspaces(|_| true).unwrap();
    let is_forgotten = |node: &Node| {
        assert_eq!(node.store.received(), ReceivedSets::new());
        assert!(node.store.saved_reconciled().is_empty() && node.store.withdrawn().is_empty());
    };
    is_forgotten(&node);
    let node = node.checked();
    node.store.table_lifecycle().forget_keyspaces(|_| true).unwrap();
    is_forgotten(&node);
}

#[test]
fn a_fill_includes_a_file_in_which_compaction_has_mixed_missed_rows_with_older_ones() {
    let mut node = keeping(0);
    for (row, timestamp) in [(1, 10), (2, 20)] {
        node.write(&rows(1, [(row, value("v", timestamp))]));
        node.flush();
    }
    let watermarks =
        |watermark| node.store.stream_sender().missed_floors(slice_of(&node), watermark, Stamp(0)).unwrap();
    assert_eq!(watermarks(Stamp(1)), BTreeMap::from([(TABLE, Timestamp(20))]));

    node.compact();
    assert_eq!(watermarks(Stamp(1)), BTreeMap::from([(TABLE, Timestamp(10))]));
    assert_eq!(watermarks(Stamp(2)), BTreeMap::new());
}
