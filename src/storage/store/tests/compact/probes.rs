//! A purge asks the paged filters of the files outside the compaction. One that gives no answer keeps the tombstone.

use super::*;

/// A file with old rows of `partitions`, which is set aside, and a purgeable tombstone in partition 1 in another file.
fn node_over(vfs: Arc<dyn Vfs>, partitions: Range<u8>) -> (Node, PathBuf) {
    let mut node = Node::opened(vfs, tables(|spec| spec.lateness_s = LATENESS_S), identity());
    node.store.use_tiny_blocks();
    partitions.for_each(|number| node.write(&put(number, 1, 10)));
    node.flush();
    let outside = node.files()[0].meta.id;
    node.flushed(&delete_row(1, 1, 20));
    node.store.compacting.set_aside([outside], 0);
    reconcile(&node, 50 + LATENESS);
    let path = node.store.files.path(outside);
    (node, path)
}

#[test]
fn a_tombstone_is_purged_only_if_no_paged_file_holds_its_partition() {
    for (partitions, left) in [(1..40, 1), (2..40, 0)] {
        let (node, _) = node_over(Arc::new(MemoryVfs::new()), partitions);
        node.compact_at(0);
        assert_eq!((tombstones(&node), node.store.index_cache_usage()), (left, (0, 0)));
    }
}

#[test]
fn a_damaged_leaf_outside_keeps_the_tombstone_and_quarantines_its_file() {
    let (node, path) = node_over(Arc::new(MemoryVfs::new()), 1..2);
    paged::damage_before_root(&node, &path, 1);
    node.compact_at(0);
    let quarantined: Vec<PathBuf> = node.store.quarantines().quarantined().into_iter().map(|file| file.path).collect();
    assert_eq!((tombstones(&node), quarantined), (1, vec![path]));
}

#[test]
fn a_leaf_that_cannot_be_read_just_now_fails_the_compaction() {
    // The root and the leaf of the input, then those of the file outside.
    for nth in 1..=4 {
        let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
        let (node, _) = node_over(Arc::new(vfs.clone()), 1..2);
        vfs.fail(Operation::Map, nth, Fault::Handles);
        assert_eq!(node.store.merger().compact_table(TABLE, 0, &Unpaced).unwrap_err().class(), Class::Unavailable);
        assert_eq!((tombstones(&node), node.store.quarantines().quarantined().len()), (1, 0));
    }
}
