//! A table's estimated rows and partitions, its largest partitions, and what finding them reads.

use std::ops::Range;
use std::sync::Arc;

use trefoil_model::{Mutation, PartitionKey};

use super::{Node, identity};
use crate::naive::{TABLE, partition_key, rows, value};
use crate::store::{PartitionSize, TableCensus};
use crate::vfs::faulty::{FaultyVfs, Operation};
use crate::vfs::memory::MemoryVfs;

const ALL: [bool; 4] = [true; 4];

fn census(node: &Node, is_replica: &[bool]) -> TableCensus {
    TableCensus::take(&node.store, TABLE, is_replica, 0).unwrap()
}

fn largest(node: &Node, limit: usize) -> Vec<PartitionSize> {
    let census = census(node, &ALL);
    assert!(census.sample_files(&|| false));
    let (found, is_complete) = census.largest(limit, &|| false);
    assert!(is_complete);
    found
}

/// Writes rows of about 1,000 bytes.
fn write_wide(node: &mut Node, partition: u8, numbers: Range<i32>) {
    let text = "x".repeat(980);
    numbers.for_each(|number| node.write(&rows(partition, [(number, value(&text, 1))])));
}

fn write_narrow(node: &mut Node, keys: Range<i32>, row: i32, bytes: usize) {
    for number in keys {
        let key = PartitionKey::from_bytes(number.to_be_bytes().to_vec().into());
        node.write(&Mutation { key, ..rows(0, [(row, value(&"v".repeat(bytes), 1))]) });
    }
}

#[track_caller]
fn assert_found(found: &PartitionSize, partition: u8, kilobytes: Range<u64>) {
    assert!(found.key == partition_key(partition) && kilobytes.contains(&(found.bytes / 1_000)), "{found:?}");
}

#[test]
fn large_partitions_are_found_in_memtables_and_across_files_of_both_formats() {
    let mut node = Node::new();
    write_wide(&mut node, 1, 0..400);
    write_narrow(&mut node, 0..100, 0, 1_000);
    let found = largest(&node, 5);
    assert_eq!(found.len(), 1);
    assert_found(&found[0], 1, 390..430);
    node.flush_in_format_3();

    // Partition 2 is the smaller one in every file, and the larger one in all.
    for file in 0..4 {
        write_wide(&mut node, 2, file * 150..(file + 1) * 150);
        write_wide(&mut node, 10 + file as u8, 0..250);
        if file < 2 {
            node.flush_in_format_3();
        } else {
            node.flush();
        }
    }
    write_wide(&mut node, 2, 600..700);
    let node = node.restart();
    let found = largest(&node, 2);
    assert_found(&found[0], 2, 560..750);
    assert_found(&found[1], 1, 360..430);
    assert_eq!((found.len(), found[0].sstables, found[1].sstables), (2, 4, 1));

    let mut others = ALL;
    others[identity().vnode_bits.vnode(partition_key(2).token()).0 as usize] = false;
    assert!(census(&node, &others).largest(20, &|| false).0.iter().all(|found| found.key != partition_key(2)));
}

#[test]
fn a_census_does_not_keep_a_flushed_memtable_in_memory() {
    let mut node = Node::new();
    write_wide(&mut node, 1, 0..100);
    let memtable = Arc::downgrade(&node.store.memory.tables.load().get(&TABLE).unwrap().view().active);
    let taken = census(&node, &ALL);
    node.flush();
    assert_eq!(memtable.strong_count(), 0);
    assert_found(&taken.largest(1, &|| false).0[0], 1, 95..110);
}

/// The same keys begin the blocks of every file, so their samples add up to large sizes.
#[test]
fn files_of_equal_layout_have_no_large_partition_and_their_partitions_count_once() {
    for flush in [Node::flush_in_format_3 as fn(&Node), Node::flush] {
        let mut node = Node::new();
        for row in 0..10 {
            write_narrow(&mut node, 0..100, row, 1_000);
            flush(&node);
        }
        assert_eq!(largest(&node, 5), Vec::new());
        let estimate = census(&node, &ALL).estimate();
        assert_eq!((estimate.sstables, estimate.rows, estimate.partitions), (10, 1_000, 100));
    }
}

#[test]
fn overwritten_rows_count_once_and_other_nodes_vnodes_not_at_all() {
    let mut node = Node::new();
    for _ in 0..3 {
        write_narrow(&mut node, 0..400, 0, 10);
        node.flush();
    }
    write_narrow(&mut node, 400..500, 0, 10);
    let all = census(&node, &ALL).estimate();
    assert!((495..=505).contains(&all.rows) && (400..=505).contains(&all.partitions) && all.vnodes == 4, "{all:?}");
    let half = census(&node, &[true, false, true, false]).estimate();
    assert!((190..310).contains(&half.rows) && half.vnodes == 2, "{half:?}");
}

#[test]
fn the_reads_do_not_grow_with_a_file_and_a_sample_is_taken_once() {
    let reads = [300, 3_000].map(|count| {
        let vfs = Arc::new(FaultyVfs::new(Arc::new(MemoryVfs::new())));
        let mut node = Node::on(vfs.clone());
        node.store.use_tiny_blocks();
        (0..count).for_each(|number| node.write(&rows(1, [(number, value(&"v".repeat(100), 1))])));
        node.flush();
        let reads = || vfs.calls(Operation::Read) + vfs.calls(Operation::Map);
        let (before, cached) = (reads(), node.store.index_cache_usage());
        let census = census(&node, &ALL);
        assert!(!census.sample_files(&|| true));
        assert_eq!(reads(), before, "counting reads nothing, and neither does a late sampling");
        assert!(census.sample_files(&|| false) && census.sample_files(&|| true));
        assert_eq!(reads(), before + 1, "only the root is read");
        assert_eq!(census.largest(1, &|| true), (Vec::new(), false));
        assert_eq!(census.largest(1, &|| false).0[0].key, partition_key(1));
        assert_eq!(node.store.index_cache_usage(), cached, "no page enters the cache");
        reads() - before
    });
    assert!(reads[1] <= reads[0] + 2 && reads[0] < 25, "{reads:?}");
}
