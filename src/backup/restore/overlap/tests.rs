//! Random old and live histories with unrelated timestamps, against a model that applies one after the other.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{any, proptest};
use trefoil_model::codec::EncodedRow;
use trefoil_model::list::removal_mark;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, Complex, Direction, Fragment, LiveColumns, Merge, Mutation,
    MutationBuilder, Row, Timestamp,
};
use trefoil_storage::sstable::FragmentStream;

use super::{LiveBatch, Overlap, PartitionOverlap, Verdict};
use crate::naive::{Naive, TABLE, any_mutation_without_counters, partition_key};
use crate::restore::adapter::{Adaptation, Adapter};
use crate::restore::partitions::tests::{Fragments, fragments};
use crate::restore::partitions::{VisibleRows, with_timestamp};

/// Some generated cells have expired by then, and others have not.
const NOW_S: i64 = 100;

fn columns() -> LiveColumns {
    (1..40).map(ColumnId).collect()
}

fn merged(mutations: &[Mutation]) -> Vec<Fragment<EncodedRow>> {
    let mut model = Naive::default();
    mutations.iter().for_each(|mutation| model.apply(mutation));
    fragments(&model)
}

fn stream(mutations: &[Mutation]) -> FragmentStream {
    Box::new(Fragments(merged(mutations).into_iter()))
}

fn shown(sources: Vec<FragmentStream>) -> BTreeMap<Option<ClusteringKey>, Row> {
    VisibleRows::new(Merge::new(sources, Direction::Forward), &columns(), NOW_S).map(Result::unwrap).collect()
}

proptest! {
    #[test]
    fn a_row_stays_and_is_listed_or_shows_the_live_writes_over_the_old_row(
        old in vec(any_mutation_without_counters(1, 6), 1..5),
        live in vec(any_mutation_without_counters(1, 6), 1..4),
        are_claims in any::<bool>(),
    ) {
        let (key, mut batch, mut overlap) = (partition_key(0), LiveBatch::default(), Overlap::default());
        batch.add(merged(&live));
        let partition = batch.partitions.remove(&key).unwrap_or_default();
        let found = PartitionOverlap::of(&partition, stream(&old), &columns(), NOW_S).unwrap();
        let listed = overlap.add(&key, found, |_| if are_claims { Verdict::Claimed } else { Verdict::Merged }).unwrap();

        let mut earlier = MutationBuilder::new(TABLE, key);
        for (key, row) in shown(vec![stream(&old)]) {
            let is_kept = listed.iter().any(|it| it.clustering == key && it.verdict != Verdict::Merged);
            match (key, with_timestamp(row, Timestamp(-1_000))) {
                _ if is_kept => {}
                (Some(key), row) => earlier.add_row(key, row),
                (None, row) => earlier.add_static(row),
            }
        }
        let expected = shown(vec![stream(&[earlier.finish()]), stream(&live)]);

        // Each old mutation stands for a file, which is adapted without the others.
        let field = Adaptation::encode_all(BTreeMap::from([(TABLE, overlap.adaptation)]));
        let adapter = Adapter::all_in(&field).unwrap().remove(&TABLE).unwrap_or_default();
        let files = old.chunks(1).map(|file| adapter.apply(stream(file)));
        assert_eq!(shown(files.chain([stream(&live)]).collect()), expected);
    }
}

#[test]
fn only_a_later_removal_mark_withholds_the_elements_of_its_value() {
    let list = |elements: Vec<(Bytes, Cell)>| {
        let mut builder = MutationBuilder::new(TABLE, partition_key(0));
        builder
            .add_static(Row { complex: vec![(ColumnId(5), Complex::of(None, elements).unwrap())], ..Row::default() });
        [builder.finish()]
    };
    let cell = |timestamp, kind| Cell { timestamp: Timestamp(timestamp), kind };
    let element = |path: &'static str, value: &'static str| (path.into(), cell(20, CellKind::Live(value.into())));
    let mark = |timestamp| (removal_mark(b"v"), cell(timestamp, CellKind::Tombstone { ldt_s: 0 }));
    let old = list(vec![mark(10), element("a", "v"), element("b", "w"), element("c", "v")]);

    for (marked_at, left) in [(10, 3), (30, 1)] {
        let (key, mut batch, mut overlap) = (partition_key(0), LiveBatch::default(), Overlap::default());
        batch.add(merged(&list(vec![mark(marked_at)])));
        let found = PartitionOverlap::of(&batch.partitions[&key], stream(&old), &columns(), NOW_S).unwrap();
        overlap.add(&key, found, |_| Verdict::Merged).unwrap();

        let rows = shown(vec![Adapter::from(overlap.adaptation).apply(stream(&old))]);
        assert_eq!(rows[&None].complex[0].1.cells.len(), left);
    }
}
