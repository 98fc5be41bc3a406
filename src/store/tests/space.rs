//! The space amplification that a store reports.

use std::ops::Range;

use super::*;
use crate::model::PartitionKey;
use crate::model::naive::{rows, value};

/// The figure after one flush per range of row numbers. `mutation` makes a row from its number and a timestamp.
fn amplification(flushes: &[Range<i32>], mutation: impl Fn(i32, i64) -> Mutation) -> f64 {
    let mut node = Node::new();
    for (timestamp, numbers) in (1..).zip(flushes) {
        numbers.clone().for_each(|number| node.write(&mutation(number, timestamp)));
        node.store.flush(Some(TABLE)).unwrap();
    }
    node.store.compaction_status(0).tables[0].space_amplification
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
