//! Small updates of large rows, and partitions that exceed a window.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{
    Cell, CellKind, ColumnId, Complex, Direction, Fragment, Mutation, PointLookup, Row, SingleRow, Slice, Timestamp,
};

use super::{drained, insert, table};
use crate::memtable::Memtable;
use crate::memtable::window::{Window, WindowedRows};
use crate::naive::{Naive, any_mutation, delete_rows, deletion, partition_key, rows, static_value, value};

const TEXT_BYTES: usize = 100_000;

fn cell(bytes: &[u8], timestamp: i64) -> Cell {
    Cell { timestamp: Timestamp(timestamp), kind: CellKind::Live(Bytes::copy_from_slice(bytes)) }
}

fn number(timestamp: i64) -> Row {
    Row { cells: vec![(ColumnId(12), cell(&timestamp.to_be_bytes(), timestamp))], ..Row::default() }
}

/// An element of 17 bytes for each timestamp. Their order is unrelated to the timestamps.
fn elements(timestamps: impl Iterator<Item = i64>) -> Row {
    let element = |timestamp: i64| (Bytes::from(format!("{:017}", timestamp * 7_919 % 100_003)), cell(&[], timestamp));
    Row { complex: vec![(ColumnId(20), Complex::of(None, timestamps.map(element)).unwrap())], ..Row::default() }
}

/// Writes `row` as both the only row and the static row.
fn both(row: Row) -> Mutation {
    Mutation { static_row: Some(row.clone()), ..rows(1, [(1, row)]) }
}

/// The row that [`both`] has written.
fn stored(table: &Memtable) -> EncodedRow {
    let PointLookup::SingleRow(SingleRow { static_row, row, .. }) =
        table.point_lookup(&partition_key(1), &Slice::all())
    else {
        panic!("the partition does not have one row");
    };
    let (_, row) = row.unwrap();
    assert!(static_row.as_ref() == Some(&row));
    row
}

#[test]
fn updates_beside_a_large_value_take_no_memory() {
    let mut expected = static_value(&"x".repeat(TEXT_BYTES), 1);
    let table = table(&[both(expected.clone())]);
    let before = table.bytes();
    for timestamp in 1..=10_000 {
        insert(&table, &both(number(timestamp)));
        if timestamp % 1_000 == 0 {
            assert_eq!(stored(&table).newest_timestamp().unwrap(), Timestamp(timestamp));
        }
        assert!(table.bytes() < before + 1_000, "{} bytes after {timestamp} updates", table.bytes());
    }

    expected.cells.extend(number(10_000).cells);
    assert!(stored(&table) == EncodedRow::encode(&expected));
    assert_eq!(stored(&table).bytes().as_ptr(), stored(&table).bytes().as_ptr(), "reads share one merge");
}

#[test]
fn appends_to_a_set_take_the_memory_of_their_elements() {
    let table = table(&[]);
    for timestamp in 1..=30_000 {
        insert(&table, &both(elements(timestamp..=timestamp)));
    }

    let expected = EncodedRow::encode(&elements(1..=30_000));
    assert!(table.bytes() < 2 * expected.bytes().len() as u64 + 10_000, "{} bytes", table.bytes());
    assert!(stored(&table) == expected);
}

#[test]
fn deletions_of_parts_of_a_row_leave_no_copies() {
    let table = table(&[both(elements(1..=1_000))]);
    let before = table.bytes();
    for timestamp in 1..=500 {
        insert(&table, &Mutation { deletion: Some(deletion(timestamp)), ..rows(1, []) });
        assert!(table.bytes() < before + 1_000, "{} bytes after {timestamp} deletions", table.bytes());
    }
    assert!(stored(&table) == EncodedRow::encode(&elements(501..=1_000)));
}

/// Partition 1 of the mutations, and the number of passes over them.
fn read_in_windows(mutations: &[Mutation], bytes_max: u64) -> (Vec<Fragment<Row>>, usize) {
    let mut passes = 0;
    let mut fill = |window: &mut Window| {
        passes += 1;
        mutations.iter().try_for_each(|mutation| {
            let mut bytes = Vec::new();
            encode_mutation(mutation, &mut bytes);
            window.insert(&MutationView::new(&bytes)?)
        })
    };

    let mut first = Window::new(partition_key(1), bytes_max);
    fill(&mut first).unwrap();
    let fragments = drained(WindowedRows::new(Arc::new(first), fill));
    (fragments, passes)
}

fn expected(mutations: &[Mutation]) -> Vec<Fragment<Row>> {
    let mut naive = Naive::default();
    mutations.iter().for_each(|mutation| naive.apply(mutation));
    naive.partition(&partition_key(1), &[Slice::all()], Direction::Forward)
}

#[test]
fn overwrites_need_one_window() {
    let text = "x".repeat(1_000);
    let overwrites = (1..=1_000).map(|timestamp| rows(1, [(timestamp as i32 % 5, value(&text, timestamp))]));
    let mutations: Vec<_> = overwrites.collect();
    assert!(read_in_windows(&mutations, 32 << 10) == (expected(&mutations), 1));
}

#[test]
fn range_deletions_are_divided_among_windows() {
    let narrow = (0..100).map(|key| delete_rows(1, 3 * key, 3 * key, 9));
    let mutations: Vec<_> = narrow.chain([delete_rows(1, 10, 250, 5)]).collect();
    let (fragments, passes) = read_in_windows(&mutations, 0);
    assert_eq!(fragments, expected(&mutations));
    assert!(passes > 5, "{passes} passes");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn windows_add_up_to_their_partition(
        mutations in proptest::collection::vec(any_mutation(2, 100), 50..150),
        bytes_max in 0..12_000u64,
    ) {
        let lasting = (0..50).map(|key| (2 * key, value(&"x".repeat(100), 30)));
        let mutations: Vec<_> = [rows(1, lasting)].into_iter().chain(mutations).collect();
        prop_assert_eq!(read_in_windows(&mutations, bytes_max).0, expected(&mutations));
    }
}
