//! Row-only scans (`row_scan.rs`, `kway_merge.rs`), and the rows that scans of token ranges copy from blocks.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use trefoil_model::{Cell, CellKind, ClusteringKey, Liveness, LivenessKind, Order, Timestamp};

use super::*;
use crate::naive::{any_direction, partition_key};
use crate::store::read::lazy_files::ScanFiles;

/// Keys that differ in their first bytes, or not before the ninth, or in length alone.
const WORDS: [&str; 12] =
    ["", "a", "ab", "abcde", "abcdef", "abcdefg", "abcdefgh", "abcdefgh\0", "abcdefghi", "abcdefghij", "b", "\u{7ff}"];

fn key(word: usize) -> ClusteringKey {
    ClusteringKey::encode(&[Bytes::from_static(WORDS[word].as_bytes())], &[(Type::Text, Order::Ascending)]).unwrap()
}

fn row(timestamp: i64) -> Row {
    let timestamp = Timestamp(timestamp);
    let value = vec![timestamp.0 as u8; 3_000 * (timestamp.0 as usize % 3)];
    let cell = Cell { timestamp, kind: CellKind::Live(value.into()) };
    let marker = Some(Liveness { timestamp, kind: LivenessKind::Live });
    Row { marker, cells: vec![(ColumnId(1), cell)], ..Row::default() }
}

proptest! {
    #[test]
    fn rows_of_many_files_come_in_order_and_each_once(
        sources in vec(vec(0..WORDS.len(), 1..20), 1..6),
        is_last_flushed: bool,
        direction in any_direction(),
        limit_rows in prop_oneof![1u32..5, Just(1_000)],
        limit_bytes in prop_oneof![Just(1u32), 1u32..3_000, Just(1 << 20)],
    ) {
        let mut tables = vec![spec(TABLE)];
        tables[0].clustering = vec![(Type::Text, Order::Ascending)];
        let mut node = Node::opened(Arc::new(MemoryVfs::new()), tables, identity());
        let mut expected = BTreeMap::new();
        let mut timestamp = 0;
        for (at, words) in sources.iter().enumerate() {
            for word in words {
                timestamp += 1;
                let mut mutation = Mutation::new(TABLE, partition_key(0));
                mutation.rows.push((key(*word), row(timestamp)));
                node.write(&mutation);
                expected.insert(key(*word), row(timestamp));
            }
            if is_last_flushed || at + 1 < sources.len() {
                node.flush();
            }
        }
        let target = Target::Partition(partition_key(0));
        let read = ReadCommand { target, direction, limit_rows, limit_bytes, slices: vec![Slice::all()], ..scan() };
        let pages = node.pages(read.clone());
        // A scan may need one more page to find that no partition follows.
        let mut scanned = node.pages(ReadCommand { target: Target::Scan(TokenRange::ALL), ..read });
        prop_assert!(scanned.drain(pages.len()..).all(|page| page.is_empty()));
        prop_assert_eq!(&scanned, &pages);
        for page in &pages {
            prop_assert!(page.iter().filter(|fragment| matches!(fragment, Fragment::Row(..))).count() <= limit_rows as usize);
        }
        let found = joined(pages).into_iter().filter_map(|fragment| match fragment {
            Fragment::Row(key, row) => Some((key, row)),
            _ => None,
        });
        let mut expected: Vec<_> = expected.into_iter().collect();
        if direction == Direction::Reverse {
            expected.reverse();
        }
        prop_assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}

/// Only the first and the last row of the block become fragments.
#[test]
fn a_scan_offers_the_rows_of_a_block_as_they_are() {
    let mut tables = vec![spec(TABLE)];
    tables[0].clustering = vec![(Type::Text, Order::Ascending)];
    let mut node = Node::opened(Arc::new(MemoryVfs::new()), tables, identity());
    let mut mutation = Mutation::new(TABLE, partition_key(0));
    mutation.rows.extend((0..WORDS.len()).map(|word| (key(word), row(3))));
    node.write(&mutation);
    node.flush();
    let view = node.store.memory.tables.load()[&TABLE].view();
    let range = trefoil_model::ScanRange::default();
    let slices = [Slice::all()];
    let mut files = ScanFiles::new(&view.files, &range, &slices, Direction::Forward, Access::Disk);
    let mut merge = trefoil_model::Merge::new(Vec::<crate::sstable::FragmentStream>::new(), Direction::Forward);
    let (mut fragments, mut offered) = (0, 0);
    loop {
        match merge.step_with(&mut files).unwrap() {
            trefoil_model::Step::End => break,
            trefoil_model::Step::Fragment(Fragment::Row(..)) => fragments += 1,
            _ => continue,
        }
        let mut take = |_: &[u8], _: &[u8]| -> trefoil_model::Result<bool> {
            offered += 1;
            Ok(true)
        };
        merge.offer_next_rows(&files, &mut take).unwrap();
    }
    assert_eq!((fragments, offered), (2, WORDS.len() - 2));
}
