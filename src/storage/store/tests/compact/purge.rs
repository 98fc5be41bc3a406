//! What a compaction lets go for good, and when.

use super::*;

#[test]
fn g28_a_tombstone_goes_below_the_limit_and_only_there() {
    for (deleted_at, reconciled, left) in
        [(999, Some(1_000 + LATENESS), 0), (1_000, Some(1_000 + LATENESS), 1), (999, Some(999), 1), (999, None, 1)]
    {
        let mut node = late_node();
        node.flushed(&put(1, 1, 500));
        node.flushed(&delete_row(1, 1, deleted_at));
        reconciled.iter().for_each(|stamp| reconcile(&node, *stamp));
        node.compact_at(1 << 40);
        assert_eq!(tombstones(&node), left, "{deleted_at} {reconciled:?}");
        // Nothing is left, not even a file.
        assert_eq!(node.files().len() as u64, left);
        assert_eq!(node.scan(TABLE), if left == 0 { "" } else { "p1 -1" });
        let node = node.checked();
        assert_eq!(tombstones(&node), left);
    }
}

#[test]
fn what_is_purged_through_never_falls_and_survives_a_restart() {
    let mut node = late_node();
    reconcile(&node, 1_000 + LATENESS);
    reconcile(&node, 5);
    let mut node = {
        node.flushed(&delete_row(1, 1, 999));
        node.restart()
    };
    node.compact_at(0);
    assert_eq!(tombstones(&node), 0);
    node.flushed(&delete_row(1, 1, 1_000));
    node.compact_at(0);
    assert_eq!(tombstones(&node), 1);
}

/// B002, with purge: the older row is in the active memtable, in a frozen one, in another file, or logged and not yet
/// inserted. As long as it is anywhere outside, the tombstone stays.
#[test]
fn b002_a_tombstone_stays_while_anything_outside_is_as_old() {
    for older in [10, 20] {
        // In memory.
        let mut node = late_node();
        node.flushed(&delete_row(1, 1, 20));
        node.write(&put(1, 1, older));
        reconcile(&node, 50 + LATENESS);
        node.compact_at(0);
        assert_eq!((tombstones(&node), node.scan(TABLE).as_str()), (1, "p1 -1"));
        // Frozen.
        node.store.memory.tables.load().get(&TABLE).unwrap().freeze();
        node.compact_at(0);
        assert_eq!((tombstones(&node), node.scan(TABLE).as_str()), (1, "p1 -1"));
        // In a file that is not compacted.
        node.flush();
        let claimed = node.files().iter().find(|file| file.sstable.stats().tombstones == 0).unwrap().meta.id;
        node.store.compacting.set_aside([claimed], 0);
        node.compact_at(0);
        assert_eq!((tombstones(&node), node.files().len(), node.scan(TABLE).as_str()), (1, 2, "p1 -1"));
        // Together they go.
        node.compact_at(100);
        assert_eq!((node.files().len(), node.scan(TABLE).as_str()), (0, ""));
    }
    // Another partition, or something newer, holds up nothing.
    let mut node = late_node();
    node.flushed(&delete_row(1, 1, 20));
    node.write_all(&[put(2, 1, 10), put(1, 2, 21)]);
    reconcile(&node, 50 + LATENESS);
    node.compact_at(0);
    assert_eq!(tombstones(&node), 0);
}

/// B002, the last place where the older row can be: it is in the log and not inserted.
#[test]
fn b002_a_record_that_is_logged_and_not_inserted_counts() {
    let mut node = late_node();
    node.flushed(&delete_row(1, 1, 20));
    reconcile(&node, 50 + LATENESS);
    let (record, end) = node.append(&put(1, 1, 10));
    node.compact_at(0);
    assert_eq!(tombstones(&node), 1);
    node.store.insert(&record, end).unwrap();
    assert_eq!(node.scan(TABLE), "p1 -1");
    node.flush();
    node.compact_at(0);
    assert_eq!(node.scan(TABLE), "");
}

/// B041: a deletion of the greatest timestamp was never purged, and whatever was inserted later died. Once a deletion
/// has gone, whatever its timestamp was, a new row is read, though it be older than what was deleted.
#[test]
fn b041_a_new_row_is_read_once_the_deletion_has_been_purged() {
    for timestamp in [i64::MAX - 1, 1, 0, -1, Timestamp::MIN.0 + 1] {
        let deletion = Some(Deletion { timestamp: Timestamp(timestamp), ldt_s: 0 });
        let mut node = node_with(|spec| spec.lateness_s = 0);
        node.write_all(&[put(1, 1, timestamp - 1), rows(1, [(1, Row { deletion, ..Row::default() })])]);
        node.flush();
        node.compact_at(0);
        assert_eq!(node.scan(TABLE), "p1 -1", "{timestamp}: nothing is known to be everywhere");
        reconcile(&node, i64::MAX);
        node.compact_at(0);
        assert_eq!((tombstones(&node), node.scan(TABLE).as_str()), (0, ""), "{timestamp}");
        node.write(&put(1, 1, timestamp - 1));
        assert_eq!(node.scan(TABLE), "p1 1", "{timestamp}");
        node.flush();
        assert_eq!(node.checked().scan(TABLE), "p1 1", "{timestamp}");
    }
}

/// A late row is deleted by what stands in a file, and was overwritten in memory by a write that no sync has covered
/// yet, as happens in a `periodic` table. The deletion in the file may go, since nothing as old is left but in the log.
fn overwritten_but_not_durable(vfs: Arc<dyn Vfs>) -> Node {
    let mut node = Node::opened(vfs, tables(|spec| spec.lateness_s = LATENESS_S), identity());
    node.flushed(&delete_row(1, 1, 5));
    node.write(&put(1, 1, 3));
    reconcile(&node, 50 + LATENESS);
    let (record, end) = node.append(&delete_row(1, 1, 20));
    node.store.insert(&record, end).unwrap();
    node
}

/// Merges the one file there is, or lets it go unread.
const WAYS_TO_PURGE: [fn(&Node) -> trefoil_model::Result<()>; 2] = [
    |node| node.store.merger().compact_table(TABLE, 60, &Unpaced),
    |node| node.store.compactor().compact_next(60, &Unpaced).map(|has_done| assert!(has_done)),
];

/// The power went behind such a purge: replay brought the row back without what had overwritten it, and its deletion
/// was gone.
#[test]
fn a_purge_relies_on_nothing_that_the_power_can_take() {
    for (purge, seed) in WAYS_TO_PURGE.into_iter().flat_map(|purge| (0..20).map(move |seed| (purge, seed))) {
        let vfs = MemoryVfs::new();
        let node = overwritten_but_not_durable(Arc::new(vfs.clone()));
        purge(&node).unwrap();
        assert_eq!((node.files().len(), node.scan(TABLE).as_str()), (0, "p1 -1"));
        let Node { store, tables, .. } = node;
        drop(store);
        vfs.crash(seed);
        assert_eq!(Node::opened(Arc::new(vfs), tables, identity()).scan(TABLE), "p1 -1", "seed {seed}");
    }
}

#[test]
fn nothing_is_purged_where_the_log_cannot_be_synced() {
    for (purge, seed) in WAYS_TO_PURGE.into_iter().flat_map(|purge| (0..20).map(move |seed| (purge, seed))) {
        let memory = MemoryVfs::new();
        let faulty = FaultyVfs::new(Arc::new(memory.clone()));
        let node = overwritten_but_not_durable(Arc::new(faulty.clone()));
        faulty.fail(Operation::Sync, 1, Fault::Device);
        assert_eq!(purge(&node).unwrap_err().class(), Class::Unavailable);
        assert!(node.store.log_failure().is_some());
        assert_eq!((tombstones(&node), node.scan(TABLE).as_str()), (1, "p1 -1"));
        let Node { store, tables, .. } = node;
        drop(store);
        memory.crash(seed);
        assert_eq!(Node::opened(Arc::new(memory), tables, identity()).scan(TABLE), "p1 -1", "seed {seed}");
    }
}

#[test]
fn a_table_that_counts_forgets_no_deletion() {
    let mut node = node_with(|spec| {
        spec.lateness_s = 0;
        spec.columns = vec![(ColumnId(1), Type::Counter)];
    });
    node.flushed(&delete_row(1, 1, 20));
    reconcile(&node, 1_000);
    node.compact_at(0);
    assert_eq!(tombstones(&node), 1);
}

#[test]
fn what_was_written_to_a_dropped_column_goes_for_good() {
    let mut node = Node::new();
    node.flushed(&put(1, 1, 5));
    let mut both = value("kept", 6);
    both.cells.push((ColumnId(2), both.cells[0].1.clone()));
    node.flushed(&rows(1, [(2, both.clone())]));
    node.tables[0].live = Some([ColumnId(2)].into_iter().collect());
    node.store.table_lifecycle().set_tables(&node.tables).unwrap();
    node.compact_at(0);
    // As if the column had come back, which it never does.
    node.tables[0].live = None;
    node.store.table_lifecycle().set_tables(&node.tables).unwrap();
    both.cells.remove(0);
    let marker = Row { cells: Vec::new(), ..value("", 5) };
    let mut naive = Naive::default();
    naive.apply(&rows(1, [(1, marker), (2, both)]));
    assert_eq!(node.read(scan()), naive.scan(&[Slice::all()], Direction::Forward));
}

/// B008, with purge: the log is held by another table, the row and its tombstone are flushed and purged; replay must not
/// bring the row back.
#[test]
fn b008_replay_does_not_bring_back_what_was_purged() {
    let mut node = late_node();
    node.write(&Mutation { table: OTHER, ..put(1, 2, 10) });
    node.flushed(&put(1, 1, 10));
    node.flushed(&delete_row(1, 1, 20));
    reconcile(&node, 50 + LATENESS);
    node.compact_at(0);
    assert_eq!(node.scan(TABLE), "");
    let node = node.checked();
    assert_eq!((node.scan(TABLE), node.scan(OTHER)), (String::new(), "p1 2".to_owned()));
}

/// B010: a compaction that left out its largest input for want of space purged as if all had taken part. Here inputs are
/// never left out once tombstones were judged; what a compaction does not read counts as outside, whatever the reason.
#[test]
fn b010_tombstones_stay_when_the_largest_file_takes_no_part() {
    let mut node = late_node();
    node.flushed(&rows(1, (0..10).map(|row| (row, value(&"x".repeat(500), 1)))));
    let largest = node.files()[0].meta.id;
    for row in 0..10 {
        node.flushed(&delete_row(1, row, 2));
    }
    reconcile(&node, 50 + LATENESS);
    let deleted = "p1 -0 -1 -2 -3 -4 -5 -6 -7 -8 -9";
    assert_eq!(node.scan(TABLE), deleted);
    node.store.compacting.set_aside([largest], 0);
    node.compact_at(0);
    assert_eq!((node.files().len(), tombstones(&node), node.scan(TABLE).as_str()), (2, 10, deleted));
    node.compact_at(1_000);
    assert_eq!((node.files().len(), node.scan(TABLE).as_str()), (0, ""));
}

/// B010, B028: a disk that is full leaves the inputs as they were, and nothing of the output. With room it is done.
#[test]
fn b010_a_full_disk_leaves_the_inputs() {
    let memory = MemoryVfs::new();
    let faulty = FaultyVfs::new(Arc::new(memory.clone()));
    let mut node = Node::on(Arc::new(faulty.clone()));
    for row in 0..5 {
        node.flushed(&put(1, row, 1));
    }
    let before = memory.list(&PathBuf::from("/node/data")).unwrap();
    faulty.fail(Operation::Write, 1, Fault::Full);
    let error = node.store.compactor().compact_next(0, &Unpaced).unwrap_err();
    assert_eq!(error.class(), Class::Unavailable);
    assert_eq!(memory.list(&PathBuf::from("/node/data")).unwrap(), before);
    // Set aside for a while, so that others are tried before it.
    assert!(!node.store.compactor().compact_next(0, &Unpaced).unwrap());
    assert!(node.store.compactor().compact_next(1_000, &Unpaced).unwrap());
    assert_eq!((node.files().len(), node.scan(TABLE).as_str()), (1, "p1 0 1 2 3 4"));
}

#[test]
fn a_tombstone_stays_until_the_purge_watermark_has_passed_the_gate() {
    let through = 1_000 + LATENESS;
    for (gate, left) in [(i64::MAX, 1), (through, 1), (through - 1, 0)] {
        let mut node = late_node();
        node.flushed(&delete_row(1, 1, 999));
        reconcile(&node, through);
        node.store.purge_rules().set_purge_gates(|_| Stamp(gate));
        while node.store.compactor().compact_next(1 << 40, &Unpaced).unwrap() {}
        node.compact_at(1 << 40);
        assert_eq!(tombstones(&node), left, "gate {gate}");
    }
}

/// A backdated write that arrives meanwhile must not lose the tombstones that reads have seen hiding it.
#[test]
fn a_compaction_that_has_purged_starts_over_if_purging_is_suspended_meanwhile() {
    struct Suspends<'a>(&'a Store);
    impl Pace for Suspends<'_> {
        fn spend(&self, _: u64) -> Proceed {
            self.0.purge_rules().set_purge_gates(|_| Stamp(i64::MAX));
            Proceed::On
        }
    }
    let mut node = late_node();
    node.flushed(&rows(1, (0..200).map(|row| (row, Row { deletion: Some(deletion(999)), ..Row::default() }))));
    reconcile(&node, 1_000 + LATENESS);
    node.store.merger().compact_table(TABLE, 1 << 40, &Suspends(&node.store)).unwrap();
    assert_eq!(node.store.status().compactions, 1);
    assert_eq!(tombstones(&node.checked()), 200);
}
