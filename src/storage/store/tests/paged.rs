//! A store with SSTables of format 4: when it writes them, their damage, and opening many at the start.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::{Class, Direction, Error, Vnode};

use super::{KEYSPACE, Node, identity, options, read_partition, scan};
use crate::compaction::Unpaced;
use crate::naive::{TABLE, delete_rows, partition_key, rows, value};
use crate::store::{Access, Cleared, Store, StoreOptions};
use crate::vfs::faulty::{FaultyVfs, Operation};
use crate::vfs::memory::MemoryVfs;

const FOOTER_BYTES: u64 = 112;
const PARTITIONS: u8 = 20;

fn write_partitions(node: &mut Node) {
    (0..PARTITIONS).for_each(|number| node.write(&rows(number, (0..5).map(|row| (row, value("v", 1))))));
}

fn flush_partitions(node: &mut Node) {
    write_partitions(node);
    node.flush();
}

/// The format versions of the live files, ascending.
fn versions(node: &Node) -> Vec<u8> {
    let version = |path: &Path| node.vfs.open(path).unwrap().map(8, 1).unwrap()[0];
    let mut versions: Vec<u8> = node.store.live_files().iter().map(|(_, path)| version(path)).collect();
    versions.sort_unstable();
    versions
}

/// Flips the byte so far before the root of a file: at 0 one of the root, at 1 one of the last leaf.
pub(super) fn damage_before_root(node: &Node, path: &Path, before: u64) {
    let (file, mut root) = (node.vfs.open(path).unwrap(), [0; 8]);
    file.read_at(&mut root, file.len().unwrap() - FOOTER_BYTES).unwrap();
    let at = u64::from_le_bytes(root) - before;
    file.write_at(&[file.map(at, 1).unwrap()[0] ^ 1], at).unwrap();
}

/// A node that has started with one file, whose root or last leaf is damaged.
fn damaged(before_root: u64) -> (Node, PathBuf) {
    let mut node = Node::new();
    node.store.use_tiny_blocks();
    flush_partitions(&mut node);
    let (_, path) = node.store.live_files().remove(0);
    damage_before_root(&node, &path, before_root);
    let node = node.restart();
    assert!(node.store.quarantines().quarantined().is_empty(), "a start reads neither");
    (node, path)
}

fn quarantined(node: &Node) -> Vec<PathBuf> {
    node.store.quarantines().quarantined().into_iter().map(|file| file.path).collect()
}

#[test]
fn a_flush_writes_format_4_and_a_compaction_rewrites_older_ones() {
    let mut node = Node::new();
    write_partitions(&mut node);
    node.flush_in_format_3();
    let expected = node.scan(TABLE);
    let mut node = node.checked();
    flush_partitions(&mut node);
    assert_eq!(versions(&node), [3, 4]);

    let node = node.checked();
    assert_eq!(node.scan(TABLE), expected);
    node.compact();
    assert_eq!((versions(&node).len(), node.store.has_newest_sstable()), (1, true));
    assert_eq!(node.store.index_cache_usage().0, 0);
    assert_eq!(node.scan(TABLE), expected);
    assert!(node.store.index_cache_usage().0 > 0);
    let view = node.store.memory.tables.load().get(&TABLE).unwrap().view();
    assert!(view.files.iter().all(|file| file.sstable.stats().columns.is_empty()), "each file holds the schema");
}

#[test]
fn a_read_a_scrub_and_a_transfer_quarantine_a_file_with_a_damaged_root_or_leaf() {
    let meetings: [fn(&Node) -> bool; 3] = [
        |node| {
            assert!(matches!(node.store.read(&scan(), Access::CachedOnly), Err(Error::NotCached)));
            node.store.read(&scan(), Access::Disk).is_err_and(|error| error.class() == Class::Corrupt)
        },
        |node| node.store.scrubber().scrub_file(node.store.live_files()[0].0.id).unwrap() == Some(false),
        |node| node.store.stream_sender().pin(KEYSPACE, &(0..4).map(Vnode).collect(), 1 << 20).is_err(),
    ];
    for before_root in [0, 1] {
        for meet in meetings {
            let (node, path) = damaged(before_root);
            assert!(meet(&node));
            assert_eq!(quarantined(&node), [path]);
        }
    }
}

#[test]
fn a_rebuild_gets_past_a_file_with_a_damaged_root_or_leaf() {
    let first = (0..PARTITIONS).map(|number| identity().vnode_bits.vnode(partition_key(number).token())).min().unwrap();
    for before_root in [0, 1] {
        let (node, path) = damaged(before_root);
        let clear = |vnodes: BTreeSet<Vnode>| {
            let slices: BTreeMap<_, _> = vnodes.iter().map(|vnode| ((KEYSPACE, *vnode), vnodes.len() as u64)).collect();
            node.store.ownership().withdraw(&slices).unwrap();
            let looked_at = node.store.quarantines().quarantined().iter().map(|file| file.id).collect();
            node.store.clear_withdrawn(KEYSPACE, &vnodes, &looked_at, 5_000_000, &Unpaced)
        };
        // The copy without the lost vnode meets the damage, so the other vnodes of the file are lost too.
        assert_eq!(clear([first].into()).unwrap_err().class(), Class::Corrupt);
        assert_eq!(quarantined(&node), [path]);
        assert_eq!(clear((0..4).map(Vnode).collect()).unwrap(), Cleared::Whole);
        assert!(quarantined(&node).is_empty() && node.store.live_files().is_empty());
    }
}

/// The filter of the leaf in which the scan starts does not know of the tombstone.
#[test]
fn a_scan_of_rows_sees_a_range_tombstone_in_a_later_leaf() {
    let mut node = Node::new();
    node.store.use_tiny_blocks();
    node.write(&rows(0, (0..90).map(|row| (row, value("old", 1)))));
    node.flush();
    node.write(&rows(0, (0..40).chain(50..90).map(|row| (row, value("new", 3)))));
    node.write(&delete_rows(0, 40, 49, 2));
    node.flush();
    for direction in [Direction::Forward, Direction::Reverse] {
        // The header, 80 rows and both ends of the tombstone.
        assert_eq!(node.read(read_partition(0, Vec::new(), direction)).len(), 83, "{direction:?}");
    }
}

#[test]
fn space_amplification_is_estimated_without_reading_a_leaf() {
    let cases: [(&[Range<i32>], Range<f64>); 3] =
        [(&[0..100, 100..200], 1.0..1.001), (&[0..200, 0..100], 1.2..1.8), (&[0..200, 0..200, 0..200], 2.7..3.1)];
    for (flushes, expected) in cases {
        let mut node = Node::new();
        for (timestamp, numbers) in (1..).zip(flushes) {
            node.write(&rows(0, numbers.clone().map(|row| (row, value("v", timestamp)))));
            node.flush();
        }
        let found = node.store.compaction_monitor().compaction_status(0).tables[0].space_amplification;
        assert!(expected.contains(&found), "{flushes:?}: {found}");
        assert_eq!(node.store.index_cache_usage(), (0, 0));
    }
}

thread_local! {
    /// The disk whose calls [`open_on_three_threads`] counts.
    static DISK: RefCell<Option<FaultyVfs>> = const { RefCell::new(None) };
    /// The number of files that it was given, and how many its threads have opened.
    static HELPED: Cell<(usize, u64)> = const { Cell::new((0, 0)) };
}

fn open_on_three_threads(count: usize, open: &(dyn Fn() + Sync)) {
    let faulty = DISK.take().unwrap();
    let opens = faulty.calls(Operation::Open);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(open);
        }
    });
    HELPED.set((count, faulty.calls(Operation::Open) - opens));
}

/// Restarts a store of so many files with three helper threads. Returns how often it asked whether a file exists.
fn stats_of_a_start(files: u8) -> u64 {
    let faulty = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let mut node = Node::on(Arc::new(faulty.clone()));
    for number in 0..files {
        node.write(&rows(number, [(1, value("v", 1))]));
        node.flush();
    }
    let expected = node.scan(TABLE);
    let Node { vfs, tables, store, sequence } = node;
    drop(store);

    let before = faulty.calls(Operation::Exists);
    DISK.set(Some(faulty.clone()));
    let options = StoreOptions { opening_threads: Some(open_on_three_threads), ..options() };
    let opened = Store::open(vfs.clone(), options, identity(), &tables);
    assert_eq!(HELPED.get(), (usize::from(files), u64::from(files)));

    let stats = faulty.calls(Operation::Exists) - before;
    assert_eq!(Node { vfs, tables, store: opened.unwrap(), sequence }.scan(TABLE), expected);
    stats
}

#[test]
fn a_start_opens_its_files_on_other_threads_and_does_not_stat_each() {
    let (few, many) = (stats_of_a_start(4), stats_of_a_start(40));
    assert!(many < few + 10, "{few} calls for 4 files, {many} for 40");
}
