//! Merges for space: when they run, and when they would be futile.

use std::ops::Range;

use trefoil_model::{ColumnId, CompactionOptions, Row, Scaling};

use super::compression::{set_class, set_space};
use super::node_with;
use crate::compaction::Unpaced;
use crate::naive::{TABLE, deletion, rows, value};
use crate::store::tests::space::noise;
use crate::store::tests::{Node, scan};
use crate::store::{SnapshotScope, SpaceOptions};

/// A table that is merged for nothing but space. Its files have so few rows that their samples are complete.
fn patient_node(target_size_mib: u32) -> Node {
    let options = CompactionOptions::new(vec![Scaling::Tiered(64)], target_size_mib, None).unwrap();
    node_with(|spec| spec.compaction = options.clone())
}

/// The same, where merged files are compressed like flushed ones, so that sizes follow the numbers of rows.
fn uniformly_compressed_node() -> Node {
    let node = patient_node(1);
    set_class(&node, Some("lz4"));
    node
}

/// Flushes a value of `len` bytes into one column of each row.
fn flush_values(node: &mut Node, numbers: Range<i32>, column: ColumnId, len: usize) {
    for number in numbers {
        let mut row = value(&noise(node.sequence as i32, len), node.sequence as i64 + 1);
        row.cells[0].0 = column;
        node.write(&rows(1, [(number, row)]));
    }
    node.flush();
}

fn merges(node: &Node) -> bool {
    node.store.compactor().compact_next(0, &Unpaced).unwrap()
}

#[test]
fn overwrites_are_merged_each_time_they_pass_the_goal() {
    let mut node = uniformly_compressed_node();
    flush_values(&mut node, 0..50, ColumnId(1), 800);
    for _ in 0..3 {
        flush_values(&mut node, 0..20, ColumnId(1), 800);
        assert!(!merges(&node));

        flush_values(&mut node, 20..30, ColumnId(1), 800);
        let before = node.read(scan());
        assert!(merges(&node) && !merges(&node));
        assert_eq!((node.files().len(), node.read(scan())), (1, before));
    }
}

#[test]
fn a_changed_goal_applies_at_once() {
    let mut node = patient_node(1);
    (0..2).for_each(|_| flush_values(&mut node, 0..50, ColumnId(1), 800));
    for (goal_percent, is_due) in [(None, false), (Some(210), false), (Some(190), true)] {
        set_space(&node, SpaceOptions { compression: None, goal_percent });
        assert_eq!(merges(&node), is_due, "{goal_percent:?}");
    }
}

/// As if the old file were compressed better.
#[test]
fn the_goal_is_relative_to_the_size_of_old_rows() {
    let mut node = patient_node(1);
    flush_values(&mut node, 0..50, ColumnId(1), 480);
    flush_values(&mut node, 0..20, ColumnId(1), 800);
    assert!(merges(&node));
}

#[test]
fn with_zstd_the_reported_amplification_is_what_the_goal_is_compared_with() {
    let mut node = patient_node(1);
    flush_values(&mut node, 0..50, ColumnId(1), 800);
    node.store.merger().compact_table(TABLE, 0, &Unpaced).unwrap();
    flush_values(&mut node, 0..50, ColumnId(1), 800);

    let percent = (node.store.compaction_monitor().compaction_status(0).tables[0].space_amplification * 100.0) as u32;
    assert!(percent > 220, "{percent}");
    for (goal_percent, is_due) in [(percent + 2, false), (percent - 2, true)] {
        set_space(&node, SpaceOptions { compression: None, goal_percent: Some(goal_percent) });
        assert_eq!(merges(&node), is_due, "{goal_percent}");
    }
}

#[test]
fn inserts_and_tiny_tables_are_not_merged_for_space() {
    for (target_size_mib, stride) in [(1, 50), (256, 0)] {
        let mut node = patient_node(target_size_mib);
        for flush in 0..4 {
            flush_values(&mut node, flush * stride..flush * stride + 50, ColumnId(1), 800);
            assert!(!merges(&node));
        }
    }
}

#[test]
fn a_queue_is_not_merged_for_space() {
    let mut node = patient_node(1);
    for first in (100..300).step_by(25) {
        let consumed = Row { deletion: Some(deletion(1_000)), ..Row::default() };
        node.write(&rows(1, (first - 25..first).map(|number| (number, consumed.clone()))));
        flush_values(&mut node, first..first + 25, ColumnId(1), 800);
        assert!(!merges(&node));
    }
}

#[test]
fn files_are_not_merged_for_space_while_a_snapshot_holds_them() {
    let mut node = patient_node(1);
    (0..2).for_each(|_| flush_values(&mut node, 0..50, ColumnId(1), 800));
    node.store.snapshotter().create_snapshot("kept", SnapshotScope::Table(TABLE), 0).unwrap();
    assert!(!merges(&node));

    (0..2).for_each(|_| flush_values(&mut node, 0..50, ColumnId(1), 800));
    assert!(merges(&node) && !merges(&node));
    assert_eq!(node.files().len(), 3);

    node.store.snapshotter().remove_snapshot("kept").unwrap();
    assert!(merges(&node));
    assert_eq!(node.files().len(), 1);
}

#[test]
fn a_futile_merge_pauses_merges_for_space_until_as_much_was_flushed() {
    let mut node = uniformly_compressed_node();
    flush_values(&mut node, 0..50, ColumnId(1), 800);
    flush_values(&mut node, 0..50, ColumnId(2), 800);
    assert!(merges(&node));

    flush_values(&mut node, 0..50, ColumnId(3), 1_200);
    assert!(!merges(&node));

    flush_values(&mut node, 0..50, ColumnId(3), 1_200);
    assert!(merges(&node));
}
