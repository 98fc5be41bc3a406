//! Plain pages: the same digest, rows and paging as on the general path.

use std::sync::Arc;

use proptest::prelude::*;
use trefoil_model::{
    Cell, CellKind, ColumnId, Counter, LiveColumns, Mutation, NodeId, Page, ReadCommand, Row, Shard, Timestamp,
};

use super::cluster::whole_table;
use super::replica::{PARTITIONS, Replica};
use crate::coordinator::{
    Assembler, Extent, PageLimits, PlainRows, ReadAnswer, ReadGuards, Unseen, digest, read_repair,
};
use crate::naive::{any_mutation, rows, value};

fn page_of(history: &[Mutation], command: &ReadCommand) -> Page {
    let mut replica = Replica::default();
    history.iter().for_each(|mutation| replica.apply(mutation));
    replica.read(command)
}

/// Often the INSERT or UPDATE of one value.
fn any_write() -> impl Strategy<Value = Mutation> {
    let plain = (0..PARTITIONS, 0..6i32, 1..9i64, any::<bool>()).prop_map(|(partition, key, timestamp, is_insert)| {
        let row = value("v", timestamp);
        rows(partition, [(key, Row { marker: row.marker.filter(|_| is_insert), ..row })])
    });
    prop_oneof![1 => plain, 1 => any_mutation(PARTITIONS, 6)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn a_plain_page_is_what_the_general_path_makes_of_it(
        history in proptest::collection::vec(any_write(), 1..8),
        limit_rows in 1u32..8,
        bytes in prop_oneof![1u64..200, Just(1 << 20)],
        first_column in 1u32..3,
        tombstones_max in prop_oneof![0u64..4, Just(u64::MAX)],
        extent in prop_oneof![Just(Extent::Slices), Just(Extent::WholePartitions)],
    ) {
        let command = ReadCommand { limit_rows, ..whole_table() };
        let page = page_of(&history, &command);
        let Some(plain) = PlainRows::check(&page, &command) else { return Ok(()) };
        let unseen = Unseen { now_s: command.now_s, below: Some(Timestamp(100)) };
        prop_assert_eq!(plain.digest(&page, unseen).unwrap(), digest(&page, unseen).unwrap());

        let limits = PageLimits { rows: limit_rows, bytes, rows_per_partition: None };
        let live: LiveColumns = (first_column..100).map(ColumnId).collect();
        let mut assembler = Assembler::new(limits, command.now_s, live.clone(), None)
            .guarded(ReadGuards { tombstones_max, row_bytes_warn: u64::MAX });
        assembler.begin_target(extent);
        let Some(next) = assembler.end_with(&plain, &page.end) else { return Ok(()) };
        let fragments = read_repair::decode(&page, &command).unwrap();
        prop_assert_eq!(assembler.take(ReadAnswer { fragments, end: page.end, repaired: false }).unwrap(), next);
        prop_assert_eq!((assembler.bytes(), assembler.tombstones()), (plain.bytes(), plain.totals.tombstones));
        prop_assert_eq!((assembler.skipped_tombstones(), assembler.omitted_column()), (plain.totals.skipped, None));
        let mut decoded = plain.to_rows().unwrap();
        for result in &mut decoded {
            result.row.retain_columns(&live);
            if let Some(row) = &mut result.static_row {
                Arc::make_mut(row).retain_columns(&live);
            }
        }
        prop_assert_eq!(assembler.into_rows(), decoded);
    }
}

#[test]
fn the_digest_ignores_an_old_deletion_of_a_counter_that_counts_again() {
    let write = |cell| rows(0, [(1, Row { cells: [(ColumnId(5), cell)].into_iter().collect(), ..Row::default() })]);
    let shard = Shard { node: NodeId(1), incarnation: 0, born: Some(Timestamp(14)), clock: 1, value: 7 };
    let increment = write(Counter::new(shard).into_cell(Timestamp(15)));
    let deletion = write(Cell { timestamp: Timestamp(3), kind: CellKind::Tombstone { ldt_s: 90 } });

    let command = whole_table();
    let purged = page_of(std::slice::from_ref(&increment), &command);
    let page = page_of(&[deletion, increment], &command);
    let unseen = Unseen { now_s: command.now_s, below: Some(Timestamp(100)) };
    let plain = PlainRows::check(&page, &command).unwrap();
    assert_ne!(page.entries, purged.entries);
    assert_eq!(plain.digest(&page, unseen).unwrap(), digest(&purged, unseen).unwrap());
}

#[test]
fn a_damaged_page_is_plain_only_if_it_is_valid() {
    let command = whole_table();
    let page = page_of(&[rows(0, [(1, value("a", 1)), (2, value("b", 2))]), rows(1, [(0, value("c", 3))])], &command);
    assert_eq!(PlainRows::check(&page, &command).unwrap().count(), 3);
    for (at, bit) in (0..page.entries.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut entries = page.entries.to_vec();
        entries[at] ^= 1 << bit;
        let damaged = Page { entries: entries.into(), end: page.end.clone() };
        let is_plain = PlainRows::check(&damaged, &command).is_some();
        assert!(!is_plain || read_repair::decode(&damaged, &command).is_ok(), "bit {bit} of byte {at}");
    }
}
