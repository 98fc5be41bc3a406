//! Cases that an index attached to single files gets wrong easily, and the work of a lookup.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{
    Cell, CellKind, Complex, Error, IndexTarget, Mutation, PageEnd, PagePosition, PartitionKey, Row, RowPosition,
    Table, Timestamp, Type, Vnode,
};

use super::{
    CLUSTERING, DECIMAL, DOUBLE, Indexed, KEY_TEXT, NUMBER, SET, STATIC, TEXT, between, candidate, decimal, double,
    equals, index, index_with, int, partition, query, row, row_key, schema, sorted, text,
};
use crate::compaction::{Pace, Proceed};
use crate::index::{Candidate, Limit, NominateCommand, Test};
use crate::naive::TABLE;
use crate::store::tests::{KEYSPACE, identity};
use crate::store::{Access, Content, Store};
use crate::vfs::memory::MemoryVfs;

/// Runs a check on the memtable, then on an SSTable.
fn before_and_after_a_flush(indexed: &Indexed, check: impl Fn()) {
    for _ in 0..2 {
        assert_eq!(indexed.unindexed_bytes(), 0);
        check();
        indexed.node.flush();
    }
}

#[test]
fn a_static_or_key_match_nominates_the_partition_also_from_inside_it() {
    for indexes in [Vec::new(), vec![index(STATIC), index(KEY_TEXT), index(CLUSTERING)]] {
        let mut indexed = Indexed::new(indexes);
        indexed.node.write(&Mutation { static_row: Some(row(STATIC, int(7))), ..Mutation::new(TABLE, partition(1)) });
        (0..60).for_each(|number| indexed.put(1, number, NUMBER, int(0)));
        indexed.put(2, 5, NUMBER, int(0));
        let after = |row: RowPosition| Some(PagePosition { partition: partition(1), row });
        before_and_after_a_flush(&indexed, || {
            for command in [equals(STATIC, int(7)), equals(KEY_TEXT, text("odd"))] {
                for after in [None, after(RowPosition::Header), after(RowPosition::After(row_key(3)))] {
                    let found = indexed.find(NominateCommand { after, ..command.clone() });
                    assert_eq!(found, [Candidate { partition: partition(1), row: None }]);
                }
                assert_eq!(indexed.find(NominateCommand { after: after(RowPosition::End), ..command }), []);
            }
            // No row has a marker.
            assert_eq!(indexed.find(equals(CLUSTERING, int(5))), sorted([candidate(1, 5), candidate(2, 5)]));
        });
    }
}

#[test]
fn decimals_floats_empty_values_and_descending_columns_keep_their_order() {
    let mut indexed = Indexed::new(vec![index(DECIMAL), index(DOUBLE), index(CLUSTERING)]);
    // 1 with 1,100 bytes of zeros, which is too long to get an ordered term.
    let long =
        [&2_700_i32.to_be_bytes()[..], &num_bigint::BigInt::from(10).pow(2_700).to_signed_bytes_be()[..]].concat();
    let decimals =
        [Bytes::new(), decimal(-2, 0), decimal(9, 1), decimal(10, 1), decimal(100, 2), long.into(), decimal(1, -1)];
    (0..).zip(decimals).for_each(|(number, value)| indexed.put(1, number, DECIMAL, value));
    let doubles = [Bytes::new(), double(-1.0), double(-0.0), double(0.0), double(f64::INFINITY), double(f64::NAN)];
    (10..).zip(doubles).for_each(|(number, value)| indexed.put(1, number, DOUBLE, value));
    let below = |value: Bytes| Test::Range { lower: None, upper: Some(Limit { value, inclusive: false }) };
    let cases: [(NominateCommand, &[i32]); 10] = [
        (equals(DECIMAL, decimal(1, 0)), &[3, 4, 5]),
        (query(DECIMAL, between(decimal(90, 2), decimal(10, 0), false)), &[3, 4, 5]),
        (query(DECIMAL, between(decimal(-20, 1), decimal(9, 1), true)), &[1, 2]),
        (query(DECIMAL, below(decimal(0, 5))), &[0, 1]),
        (equals(DOUBLE, double(0.0)), &[13]),
        (equals(DOUBLE, double(-f64::NAN)), &[15]),
        (equals(DOUBLE, Bytes::new()), &[10]),
        (query(DOUBLE, below(double(0.0))), &[10, 11, 12]),
        (query(DOUBLE, between(double(-0.0), double(f64::NAN), false)), &[13, 14]),
        (query(CLUSTERING, between(int(4), int(11), false)), &[5, 6, 10]),
    ];
    before_and_after_a_flush(&indexed, || {
        for (command, rows) in &cases {
            assert_eq!(indexed.find(command.clone()), sorted(rows.iter().map(|row| candidate(1, *row))), "{command:?}");
        }
    });
}

/// Changes the schema while the outputs of a compaction are being indexed.
struct Redeclare<'a>(&'a Store, Arc<Table>);

impl Pace for Redeclare<'_> {
    fn spend(&self, bytes: u64) -> Proceed {
        if bytes == 1 {
            self.0.indexer().set_indexes([&self.1]);
        }
        Proceed::On
    }
}

#[test]
fn terms_made_with_other_options_are_never_used() {
    let ignoring_case = vec![index_with(TEXT, IndexTarget::Column, &[("case_sensitive", "false")])];
    let mut indexed = Indexed::new(vec![index(TEXT)]);
    let mut command = equals(TEXT, text("clover"));
    command.predicate.analyzer.ignores_case = true;
    for number in 0..4 {
        indexed.put(number, 0, TEXT, text("CLOVER"));
        match number {
            0 | 1 => indexed.node.flush(),
            2 => indexed.node.store.memory.tables.load()[&TABLE].freeze(),
            _ => {}
        }
    }
    let old = indexed.files("idx");
    let pace = Redeclare(&indexed.node.store, schema(ignoring_case));
    indexed.node.store.merger().compact_table(TABLE, 0, &pace).unwrap();
    assert!(indexed.files("idx").iter().all(|path| !old.contains(path)), "index files are removed with their SSTables");
    // The file, the frozen memtable and the active one all have the old terms.
    indexed.put(4, 0, TEXT, text("Clover"));
    let (all, status) = (sorted((0..5).map(|number| candidate(number, 0))), indexed.node.store.status());
    assert_eq!(indexed.unindexed_bytes(), status.sstable_bytes + status.memtable_bytes);
    assert_eq!(indexed.find(command.clone()), all);
    indexed.run_job();
    assert_eq!((indexed.unindexed_bytes(), indexed.files("idx").len()), (0, indexed.files("sst").len()));
    assert_eq!(indexed.find(command), all);
}

#[test]
fn a_vnode_that_moves_away_between_pages_is_refused_and_never_nominated() {
    let mut indexed = Indexed::new(vec![index(NUMBER)]);
    for number in 0..80 {
        indexed.put(number, 0, NUMBER, int(1));
        if number == 40 {
            indexed.node.flush();
        }
    }
    let (store, bits) = (&indexed.node.store, identity().vnode_bits);
    let mut command = NominateCommand { limit_keys: 2, ..equals(NUMBER, int(1)) };
    let (first, _) = store.nominate(&command, Access::Disk).unwrap();
    let PageEnd::At(end) = first.end else { panic!("80 rows do not fit") };
    command.after = Some(end);
    store.ownership().release(&BTreeSet::from([(KEYSPACE, Vnode(2))])).unwrap();
    assert!(matches!(store.nominate(&command, Access::Disk), Err(Error::Withdrawn { vnode: Vnode(2), .. })));
    command.vnodes = [0, 1, 3].into_iter().map(Vnode).collect();
    let kept = (0..80).map(|number| candidate(number, 0)).filter(|row| bits.vnode(row.partition.token()) != Vnode(2));
    let kept = sorted(kept);
    assert_eq!([first.candidates, indexed.find(command.clone())].concat(), kept);
    // Cleanup copies blocks, and indexes the copies before they replace the files.
    store.set_moving(false);
    while store.compactor().compact_next(0, &crate::compaction::Unpaced).unwrap() {}
    assert_eq!((indexed.unindexed_bytes(), indexed.find(NominateCommand { after: None, ..command })), (0, kept));
}

#[test]
fn a_table_that_is_loading_or_has_a_damaged_sstable_nominates_nothing() {
    let mut indexed = Indexed::new(vec![index(NUMBER)]);
    indexed.fill(0..1);
    indexed.node.flush();
    let (store, command) = (&indexed.node.store, equals(NUMBER, int(0)));
    let mut loading = indexed.node.tables.clone();
    loading[0].content = Content::Loading;
    store.table_lifecycle().set_tables(&loading).unwrap();
    assert!(matches!(store.nominate(&command, Access::Disk), Err(Error::Withdrawn { .. })));
    store.table_lifecycle().set_tables(&indexed.node.tables).unwrap();
    indexed.flip(&indexed.files("sst")[0], 40);
    assert!(matches!(store.nominate(&command, Access::CachedOnly), Err(Error::NotCached)));
    assert!(matches!(store.nominate(&command, Access::Disk), Err(Error::Corrupt(_))));
    assert!(matches!(store.nominate(&command, Access::Disk), Err(Error::Quarantined { .. })));
}

#[test]
fn a_lookup_reads_the_same_at_ten_times_the_rows() {
    for rows in [400, 4_000] {
        let mut indexed = Indexed::with_large_blocks(Arc::new(MemoryVfs::new()), vec![index(NUMBER)]);
        indexed.fill(0..rows);
        indexed.node.flush();
        indexed.node.compact();
        indexed.fill(rows..rows + rows / 10);
        let work = |command: NominateCommand| {
            let (found, cost) = indexed.pages(command);
            (found.len(), cost.rows, cost.sstables_read, cost.blocks_cached + cost.blocks_read)
        };
        assert_eq!(work(equals(NUMBER, int(123))), (1, 1, 1, 2), "one block of the index and one of the data");
        let absent: u64 = (-100..0).map(|number| work(equals(NUMBER, int(number))).3).sum();
        assert!(absent < 10, "the filter let {absent} of 100 absent terms pass");
        let (found, tested, files, _) = work(equals(NUMBER, int(rows + 1)));
        assert_eq!((found, tested, files), (1, 1, 0), "the row is in the memtable");
        let (found, tested, files, blocks) = work(query(NUMBER, between(int(100), int(111), false)));
        assert!((found, tested, files) == (10, 10, 1) && blocks <= 12, "{found} {tested} {files} {blocks}");
        assert_eq!(work(equals(TEXT, text("unindexed"))).1, (rows + rows / 10) as u64);
    }
}

#[test]
fn terms_count_against_the_memtable_budget_and_only_an_index_has_any() {
    let bytes = |indexes| {
        let mut indexed = Indexed::new(indexes);
        (0..2).for_each(|_| indexed.fill(0..100));
        (indexed.node.store.memory.memtable_bytes(), indexed.node.store.status().memtable_bytes)
    };
    let (plain, indexed) = (bytes(Vec::new()), bytes(vec![index(NUMBER)]));
    assert_eq!(indexed.0, indexed.1);
    assert!((100 * 100..100 * 250).contains(&(indexed.0 - plain.0)), "{plain:?} {indexed:?}");
}

/// Each row repeats the partition key in the terms, so a small mutation can ask for much memory.
#[test]
fn a_mutation_with_too_many_terms_leaves_its_memtable_to_be_scanned() {
    let mut indexed = Indexed::new(vec![index_with(SET, IndexTarget::Values, &[])]);
    let key = PartitionKey::encode(&[int(1), text(&"k".repeat(3_500))], &[Type::Int, Type::Text]).unwrap();
    let cell = Cell { timestamp: Timestamp(1), kind: CellKind::Live(Bytes::new()) };
    let set = Complex { deletion: None, cells: vec![(text("a"), cell)] };
    let rows =
        (0..100).rev().map(|number| (row_key(number), Row { complex: vec![(SET, set.clone())], ..Row::default() }));
    indexed.node.write(&Mutation { rows: rows.collect(), ..Mutation::new(TABLE, key) });
    assert!((1..300_000).contains(&indexed.unindexed_bytes()), "{}", indexed.unindexed_bytes());
    for _ in 0..2 {
        assert_eq!(indexed.find(query(SET, Test::Contains(text("a")))).len(), 100);
        indexed.run_job();
        assert_eq!(indexed.unindexed_bytes(), 0);
    }
}

#[test]
fn a_lookup_in_many_sstables_is_left_to_a_thread_that_may_block() {
    for (files, is_answered) in [(4, true), (40, false)] {
        let mut indexed = Indexed::new(vec![index(NUMBER)]);
        for number in 0..files {
            indexed.fill(number..number + 1);
            indexed.node.flush();
        }
        let (store, command) = (&indexed.node.store, equals(NUMBER, int(0)));
        assert_eq!(store.nominate(&command, Access::Disk).unwrap().0.candidates, [candidate(0, 0)]);
        assert_eq!(store.nominate(&command, Access::CachedOnly).is_ok(), is_answered, "{files} SSTables");
    }
}
