//! Records that were logged together are inserted together, whatever tables they are for.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use trefoil_model::{Mutation, TableId};
use uuid::Uuid;

use super::{Node, OTHER};
use crate::memtable::PREFETCHED;
use crate::naive::{TABLE, rows, value};

const UNKNOWN: TableId = TableId(Uuid::from_u128(99));

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// One table is flushed and the other replayed: each must know where in the log its own records stand.
    #[test]
    fn a_group_of_several_tables_is_its_records_one_by_one(
        runs in vec((select(vec![TABLE, OTHER, UNKNOWN]), 1..2 * PREFETCHED + 2), 1..6),
    ) {
        let tables = runs.into_iter().flat_map(|(table, count)| std::iter::repeat_n(table, count));
        let mutation = |(table, number)| Mutation { table, ..rows(number as u8 % 7, [(number, value("v", 5))]) };
        let mutations: Vec<_> = tables.zip(0..).map(mutation).collect();
        let (mut together, mut singly) = (Node::new(), Node::new());
        singly.write_all(&mutations);

        let records: Vec<_> = mutations.iter().map(|mutation| together.record(mutation)).collect();
        let mut ends = Vec::new();
        together.store.append(&records, &mut ends).unwrap();
        prop_assert!(together.store.insert_all(&records, &ends).is_empty());
        together.store.sync().unwrap();

        let held = |node: &Node| (node.scan(TABLE), node.scan(OTHER), node.names());
        prop_assert_eq!(held(&together), held(&singly));
        together.store.flush(Some(TABLE)).unwrap();
        prop_assert_eq!(held(&together.checked()), held(&singly));
    }
}
