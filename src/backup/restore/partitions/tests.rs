//! Rewrites and comparisons against the naive model, and the tables that are refused.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use proptest::prelude::*;
use trefoil_model::codec::mutation::decode_mutation;
use trefoil_model::codec::{CheckedRecord, EncodedRow, RecordKind};
use trefoil_model::{
    Cell, CellKind, Column, ColumnId, ColumnKind, Direction, Fragment, KeyspaceId, LiveColumns, Mutation, MutationId,
    NodeId, PartitionHeader, PurgeBy, Row, Slice, Stamp, Stream, Table, TableId, TableOptions, Timestamp, Type,
};
use uuid::Uuid;

use super::rewrite::newest_timestamp;
use super::*;
use crate::naive::{self, Naive, TABLE, any_mutation_without_counters, partition_key, row_key};

/// Some generated cells have expired by then, and others have not.
const NOW_S: i64 = 100;

pub(crate) struct Fragments(pub(crate) std::vec::IntoIter<Fragment<EncodedRow>>);

impl Stream<EncodedRow> for Fragments {
    fn next(&mut self) -> trefoil_model::Result<Option<Fragment<EncodedRow>>> {
        Ok(self.0.next())
    }
}

pub(crate) fn encoded(fragment: Fragment<Row>) -> Fragment<EncodedRow> {
    match fragment {
        Fragment::Partition(PartitionHeader { key, deletion, static_row }) => {
            let static_row = static_row.as_ref().map(EncodedRow::encode);
            Fragment::Partition(PartitionHeader { key, deletion, static_row })
        }
        Fragment::Row(key, row) => Fragment::Row(key, EncodedRow::encode(&row)),
        Fragment::Change(bound, deletion) => Fragment::Change(bound, deletion),
    }
}

pub(crate) fn fragments(model: &Naive) -> Vec<Fragment<EncodedRow>> {
    model.partition(&partition_key(0), &[Slice::all()], Direction::Forward).into_iter().map(encoded).collect()
}

fn rows(model: &Naive, now_s: i64) -> Vec<KeyedRow> {
    let columns: LiveColumns = (1..40).map(ColumnId).collect();
    VisibleRows::new(Fragments(fragments(model).into_iter()), &columns, now_s).map(Result::unwrap).collect()
}

fn newest(model: &Naive) -> Option<Timestamp> {
    fragments(model).iter().filter_map(|fragment| newest_timestamp(fragment).unwrap()).max()
}

fn model_of(history: &[Mutation]) -> Naive {
    let mut model = Naive::default();
    history.iter().for_each(|mutation| model.apply(mutation));
    model
}

fn decoded(bytes: Bytes) -> Mutation {
    let parts = decode_mutation(bytes).unwrap();
    Mutation {
        deletion: parts.deletion,
        static_row: parts.static_row.map(|row| row.decode().unwrap()),
        rows: parts.rows.into_iter().map(|(key, row)| (key, row.decode().unwrap())).collect(),
        ..Mutation::new(parts.table, parts.key)
    }
}

fn rewrite(old: &[KeyedRow], timestamp: i64, bytes_max: usize) -> (Vec<Mutation>, RewriteSize) {
    let mut size = RewriteSize::new(&partition_key(0), bytes_max);
    old.iter().for_each(|row| size.add(row));
    let mut rewrite = Rewrite::new(TABLE, partition_key(0), naive::deletion(timestamp), bytes_max);
    let mut encoded: Vec<Bytes> = old.iter().filter_map(|row| rewrite.push(row.clone())).collect();
    encoded.push(rewrite.finish());
    (encoded.into_iter().map(decoded).collect(), size)
}

fn any_history() -> impl Strategy<Value = Vec<Mutation>> {
    proptest::collection::vec(any_mutation_without_counters(1, 8), 0..6)
}

proptest! {
    #[test]
    fn a_rewrite_leaves_exactly_the_old_rows_also_after_an_interrupted_one(
        earlier in any_history(),
        later in any_history(),
        bytes_max in 300..900_usize,
        interrupted_after in 0..3_usize,
    ) {
        let (then, mut now) = (model_of(&earlier), model_of(&[earlier.clone(), later].concat()));
        let old = rows(&then, NOW_S);
        let (first, _) = rewrite(&old, newest(&now).map_or(0, |newest| newest.0), bytes_max);
        first.iter().take(interrupted_after).for_each(|mutation| now.apply(mutation));
        let (second, size) = rewrite(&old, newest(&now).map_or(0, |newest| newest.0) + 2, bytes_max);
        // The rest of the first attempt arrives late.
        second.iter().rev().chain(&first).for_each(|mutation| now.apply(mutation));
        for now_s in [NOW_S, NOW_S + 5, NOW_S + 50] {
            prop_assert_eq!(rows(&now, now_s), rows(&then, now_s));
        }
        let deletes: Vec<bool> = second.iter().map(|mutation| mutation.deletion.is_some()).collect();
        prop_assert_eq!(deletes.iter().position(|deletes| *deletes), Some(second.len() - 1));
        if size.is_writable() {
            prop_assert_eq!(second.len() == 1, size.is_atomic());
            let name = MutationId { origin: NodeId(u32::MAX), incarnation: u64::MAX, sequence: u64::MAX };
            for mutation in &second {
                let record = CheckedRecord::encode(RecordKind::Named(name), KeyspaceId(1), Stamp(1 << 51), mutation);
                prop_assert!(record.bytes().len() <= bytes_max);
            }
        }
    }

    #[test]
    fn the_changes_turn_one_version_into_the_other(one in any_history(), other in any_history()) {
        let (before, after) = (rows(&model_of(&one), NOW_S), rows(&model_of(&other), NOW_S));
        let mut patched = BTreeMap::from_iter(before.clone());
        let apply = |RowChange { clustering, before, after }: RowChange| {
            assert_ne!(before, after);
            assert_eq!(patched.remove(&clustering), before);
            patched.extend(after.map(|row| (clustering, row)));
            Ok::<(), Infallible>(())
        };
        prop_assert!(compare(before.into_iter().map(Ok), after.clone().into_iter().map(Ok), apply).is_ok());
        prop_assert_eq!(Vec::from_iter(patched), after);
    }
}

#[test]
fn a_rewritten_cell_keeps_its_expiry_and_an_expired_one_stays_away() {
    let expiring = |expiry_s: i64, timestamp: i64| {
        let kind = CellKind::Expiring { value: Bytes::from_static(b"v"), ttl_s: 60, expiry_s };
        Row { cells: vec![(ColumnId(1), Cell { timestamp: Timestamp(timestamp), kind })], ..Row::default() }
    };
    let then = model_of(&[naive::rows(0, [(1, expiring(NOW_S, 5)), (2, expiring(NOW_S + 1, 5))])]);
    let (mutations, _) = rewrite(&rows(&then, NOW_S), 70, 1_000);
    assert_eq!(mutations[0].rows, [(row_key(2), expiring(NOW_S + 1, 71))]);
    assert_eq!(mutations[0].deletion, Some(naive::deletion(70)));
}

#[test]
fn deletions_count_for_the_newest_timestamp() {
    let partition = Mutation { deletion: Some(naive::deletion(9)), ..Mutation::new(TABLE, partition_key(0)) };
    let row = naive::rows(0, [(1, Row { deletion: Some(naive::deletion(9)), ..Row::default() })]);
    for deletion in [partition, row, naive::delete_rows(0, 1, 2, 9)] {
        let model = model_of(&[naive::rows(0, [(5, naive::value("v", 3))]), deletion]);
        assert_eq!(newest(&model), Some(Timestamp(9)));
    }
}

/// A table with the key `k`, and these other columns.
fn table(id: u128, others: &[(u32, &str, Type)]) -> Table {
    let key = Column { id: ColumnId(1), name: "k".to_owned(), ty: Type::Int, kind: ColumnKind::PartitionKey };
    let regular = |(id, name, ty): &(u32, &str, Type)| Column {
        id: ColumnId(*id),
        name: (*name).to_owned(),
        ty: ty.clone(),
        kind: ColumnKind::Regular,
    };
    Table {
        id: TableId(Uuid::from_u128(id)),
        keyspace: KeyspaceId(1),
        name: "t".to_owned(),
        version: 1,
        columns: [key].into_iter().chain(others.iter().map(regular)).collect(),
        options: TableOptions::default(),
    }
}

#[test]
fn another_table_id_needs_the_same_names_and_types() {
    // Column 2 was dropped earlier, and its cells may still be in old files.
    let old = table(1, &[(3, "a", Type::Int), (4, "b", Type::Int)]);
    let matched = ColumnMatch::of(&old, &table(2, &[(2, "new", Type::Text), (3, "a", Type::Int)])).unwrap();
    assert_eq!(matched.shared, LiveColumns::from_iter([ColumnId(1), ColumnId(3)]));
    assert_eq!((matched.added, matched.dropped), (vec!["new".to_owned()], vec!["b".to_owned()]));
    for other in [(3, "b", Type::Int), (3, "a", Type::Text)] {
        assert!(ColumnMatch::of(&old, &table(2, &[other])).unwrap_err().contains("column a"));
    }
    let swapped = ColumnMatch::of(&old, &table(2, &[(2, "b", Type::Int), (3, "a", Type::Int)])).unwrap();
    assert_eq!((swapped.ids[&ColumnId(4)], swapped.keeps_ids(5)), (ColumnId(2), false));
    let truncated = ColumnMatch::of(&old, &table(2, &[(4, "b", Type::Int), (5, "a", Type::Int)])).unwrap();
    assert!(truncated.keeps_ids(5) && truncated.dropped == ["a"], "it was dropped and added again");
    let mut rekeyed = table(2, &[]);
    rekeyed.columns[0].ty = Type::Text;
    assert!(ColumnMatch::of(&old, &rekeyed).unwrap_err().contains("primary key"));
    // Within one table, a column that was dropped and added again is another column.
    let readded = ColumnMatch::of(&old, &table(1, &[(4, "b", Type::Int), (5, "a", Type::Text)])).unwrap();
    assert_eq!((readded.added, readded.dropped), (vec!["a".to_owned()], vec!["a".to_owned()]));
}

#[test]
fn counters_and_timestamps_in_other_units_are_refused() {
    let mut plain = table(1, &[(2, "a", Type::Int)]);
    assert_eq!(check_rewindable(&plain), Ok(()));
    assert!(check_rewindable(&table(1, &[(2, "n", Type::Counter)])).unwrap_err().contains("counters"));
    plain.options.purge_by = PurgeBy::DeletionTime;
    assert!(check_rewindable(&plain).unwrap_err().contains("purge_by"));
}
