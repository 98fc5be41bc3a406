//! The space amplification that a store reports.

use std::num::NonZeroU32;
use std::ops::Range;

use trefoil_model::{PartitionKey, Scaling, Token};

use super::*;
use crate::naive::{rows, value};

/// The figure after one flush per range of row numbers, in format 3; `paged.rs` tests the estimate of later formats.
/// `mutation` makes a row from its number and a timestamp.
fn amplification(flushes: &[Range<i32>], mutation: impl Fn(i32, i64) -> Mutation) -> f64 {
    let mut node = Node::new();
    for (timestamp, numbers) in (1..).zip(flushes) {
        numbers.clone().for_each(|number| node.write(&mutation(number, timestamp)));
        node.flush_in_format_3();
    }
    node.store.compaction_monitor().compaction_status(0).tables[0].space_amplification
}

#[test]
fn space_amplification_counts_only_rows_that_are_in_several_files() {
    let text = |number: i32| format!("{number:0200}");
    let narrow = |number: i32, timestamp| Mutation {
        key: PartitionKey::from_bytes(number.to_be_bytes().to_vec().into()),
        ..rows(0, [(0, value(&text(number), timestamp))])
    };
    // Scattered, so that the clustering ranges of the files overlap.
    let wide = |number: i32, timestamp| rows(0, [(number * 7_919 % 2_003, value(&text(number), timestamp))]);
    let cases: [(&[Range<i32>], Range<f64>); 4] = [
        (&[0..2_000, 7..8], 1.0..1.05),
        (&[0..700, 700..1_400, 1_400..2_000], 1.0..1.15),
        (&[0..2_000, 0..1_000], 1.4..1.6),
        (&[0..1_000, 0..1_000, 0..1_000], 2.9..3.01),
    ];
    for (flushes, expected) in cases {
        for (shape, found) in [("narrow", amplification(flushes, narrow)), ("wide", amplification(flushes, wide))] {
            assert!(expected.contains(&found), "{shape} partitions, flushes {flushes:?}: {found}");
        }
    }
}

/// About `len` bytes of text that hardly compresses.
pub(super) fn noise(seed: i32, len: usize) -> String {
    let word = |at: usize| format!("{:016x}", Token::of(format!("{seed} {at}").as_bytes()).0);
    (0..len / 16).map(word).collect()
}

#[test]
fn space_amplification_is_renewed_when_two_large_files_among_many_merge() {
    let mut table = spec(TABLE);
    table.compaction = CompactionOptions::new(vec![Scaling::Tiered(4)], 64, NonZeroU32::new(1)).unwrap();
    let mut node = Node::opened(Arc::new(MemoryVfs::new()), vec![table], identity());
    for timestamp in 1..3 {
        (0..100).for_each(|row| node.write(&rows(0, [(row, value(&noise(row, 2_000), timestamp))])));
        node.flush();
    }
    // With 400 files, the three that the merge changes are too few to renew the figure.
    for window in 1..399 {
        node.write(&rows(1, [(0, value("v", window * 1_000_000))]));
        node.flush();
    }
    let amplification = || node.store.compaction_monitor().compaction_status(0).tables[0].space_amplification;
    assert!(amplification() > 1.1, "{}", amplification());
    assert!(node.store.compactor().compact_next(0, &Unpaced).unwrap());
    assert!(amplification() < 1.01, "{}", amplification());
}
