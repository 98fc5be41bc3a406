//! Nominations against a naive model, on random histories.
//!
//! Every row that matches after merging all writes must be nominated, and no row that no single write made match. An
//! index, paged in any way, must give exactly what a scan of the same sources gives.

use std::collections::BTreeSet;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_model::collection::put_together;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, ColumnKind, Complex, Deletion, Direction, Fragment, Index, IndexTarget,
    Mutation, MutationBuilder, PartitionKey, Row, Slice, Table, Target, Timestamp, Token, TokenRange, Vnode,
};

use super::{
    CLUSTERING, CLUSTERING_TYPES, DECIMAL, DOUBLE, Indexed, KEY_NUMBER, KEY_TEXT, LIST, MAP, NOW_S, NUMBER, SET,
    STATIC, TEXT, decimal, double, index, index_with, int, partition, query, row_key, text,
};
use crate::index::{Analyzer, Candidate, Like, Limit, NominateCommand, Test};
use crate::naive::{Naive, TABLE};

const SEEDS: u64 = 10;
const STEPS: usize = 160;
const PARTITIONS: i32 = 10;
const ROWS: i32 = 12;

fn all_indexes() -> Vec<Index> {
    let mut all = Vec::from([KEY_NUMBER, KEY_TEXT, CLUSTERING, STATIC, NUMBER, TEXT, DECIMAL, DOUBLE].map(index));
    all.extend([
        index_with(TEXT, IndexTarget::Column, &[("case_sensitive", "false")]),
        index_with(TEXT, IndexTarget::Column, &[("analyzer_class", "DelimiterAnalyzer")]),
        index_with(SET, IndexTarget::Values, &[("case_sensitive", "false")]),
        index_with(LIST, IndexTarget::Values, &[]),
    ]);
    all.extend(
        [IndexTarget::Keys, IndexTarget::Values, IndexTarget::Entries].map(|target| index_with(MAP, target, &[])),
    );
    all
}

struct Dice(StdRng);

impl Dice {
    fn below(&mut self, bound: i32) -> i32 {
        self.0.random_range(0..bound)
    }

    fn one_in(&mut self, count: i32) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as i32) as usize].clone()
    }

    fn text(&mut self) -> Bytes {
        let word = self.pick(&["", "a", "ab", "Ab,c", "c,,a", "b\0c", "b"]);
        if self.one_in(5) { text(&format!("{}{word}", "x".repeat(130))) } else { text(word) }
    }

    fn value(&mut self, column: ColumnId) -> Bytes {
        match column {
            KEY_NUMBER | CLUSTERING => int(self.below(ROWS)),
            KEY_TEXT => text(self.pick(&["even", "odd", "o"])),
            TEXT => self.text(),
            _ if self.one_in(12) => Bytes::new(),
            DECIMAL => decimal(self.pick(&[-100, -10, -1, 0, 1, 10, 12, 100]), self.below(4) - 1),
            DOUBLE => double(self.pick(&[f64::NEG_INFINITY, -1.5, -0.0, 0.0, 2.0, f64::NAN])),
            _ => int(self.below(5) - 2),
        }
    }

    fn cell(&mut self, value: Bytes) -> Cell {
        let kind = match self.below(8) {
            0 => CellKind::Tombstone { ldt_s: 1 },
            1 => CellKind::Expiring { value, ttl_s: 10, expiry_s: NOW_S + i64::from(self.below(2)) },
            _ => CellKind::Live(value),
        };
        Cell { timestamp: Timestamp(i64::from(1 + self.below(50))), kind }
    }

    fn row(&mut self, columns: &[ColumnId]) -> Row {
        let mut row = Row::default();
        for &column in columns {
            if self.one_in(3) {
                continue;
            }
            let (path, value) = match column {
                SET => (Some(self.text()), Bytes::new()),
                MAP => (Some(self.text()), int(self.below(3))),
                LIST => (Some(Bytes::from(vec![self.below(4) as u8; 16])), int(self.below(3))),
                _ => (None, self.value(column)),
            };
            let cell = self.cell(value);
            match path {
                Some(path) => row.complex.push((column, Complex { deletion: None, cells: vec![(path, cell)] })),
                None => row.cells.push((column, cell)),
            }
        }
        row
    }

    /// Clustering keys descend.
    fn slice(&mut self, lowest: i32, highest: i32) -> Slice {
        let low = lowest + self.below(highest - lowest);
        Slice { start: row_key(low + self.below(highest - low)).before(), end: row_key(low).after() }
    }

    fn mutation(&mut self) -> Mutation {
        let mut builder = MutationBuilder::new(TABLE, partition(self.below(PARTITIONS)));
        let deletion = Deletion { timestamp: Timestamp(i64::from(1 + self.below(25))), ldt_s: 1 };
        match self.below(12) {
            0 => builder.delete_partition(deletion),
            1 | 2 => {
                let Slice { start, end } = self.slice(0, ROWS);
                builder.delete_range(start, end, deletion);
            }
            3..=5 => builder.add_static(self.row(&[STATIC])),
            _ => {}
        }
        for _ in 0..self.below(7) {
            builder.add_row(row_key(self.below(ROWS)), self.row(&[NUMBER, TEXT, DECIMAL, DOUBLE, SET, MAP, LIST]));
        }
        builder.finish()
    }

    fn limit(&mut self, column: ColumnId) -> Option<Limit> {
        let limit = Limit { value: self.value(column), inclusive: self.one_in(2) };
        (!self.one_in(4)).then_some(limit)
    }

    fn test(&mut self, index: &Index) -> Test {
        let column = index.column;
        match index.target {
            IndexTarget::Keys => Test::ContainsKey(self.text()),
            IndexTarget::Entries => Test::Entry(self.text(), int(self.below(3))),
            IndexTarget::Values if column == SET => Test::Contains(self.text()),
            IndexTarget::Values => Test::Contains(int(self.below(3))),
            _ if column == TEXT && self.one_in(2) => {
                Test::Like(self.pick(&[Like::Prefix, Like::Suffix, Like::Substring, Like::Whole]), self.text())
            }
            _ if self.one_in(2) => Test::Range { lower: self.limit(column), upper: self.limit(column) },
            _ if column == NUMBER => Test::OneOf(vec![int(-self.below(2) - 1), int(self.below(3))]),
            _ => Test::OneOf(vec![self.value(column)]),
        }
    }

    fn query(&mut self) -> NominateCommand {
        let index = self.pick(&all_indexes());
        let mut command = query(index.column, self.test(&index));
        command.predicate.analyzer = Analyzer::of(&index);
        if self.one_in(3) {
            command.vnodes = (0..4).map(Vnode).filter(|_| !self.one_in(3)).collect();
        }
        if self.one_in(3) {
            command.slices = vec![self.slice(ROWS / 2, ROWS), self.slice(0, ROWS / 2)];
        }
        let key = partition(self.below(PARTITIONS));
        command.target = match self.below(8) {
            0 | 1 => Target::Partition(key),
            2 => Target::Scan(TokenRange { after: Some(key.token()), up_to: None }),
            3 => Target::Scan(TokenRange { after: Some(Token(i64::MIN / 2)), up_to: Some(key.token()) }),
            _ => command.target,
        };
        command
    }
}

/// The candidate that a row, or without a key a static row, stands for if it matches.
fn matching(
    table: &Table,
    command: &NominateCommand,
    partition: &PartitionKey,
    key: Option<&ClusteringKey>,
    row: &Row,
) -> Option<Candidate> {
    let column = table.column_by_id(command.predicate.column).unwrap();
    let value = match (column.kind, key) {
        (ColumnKind::PartitionKey, _) => {
            partition.decode(table.partition_types()).unwrap().get(column.id.0 as usize - 1).cloned()
        }
        (ColumnKind::Clustering(_), Some(key)) => key.decode(&CLUSTERING_TYPES).unwrap().pop(),
        _ => match row.complex(column.id) {
            Some(complex) => put_together(&column.ty, complex, NOW_S).unwrap(),
            None => row.cell(column.id).and_then(|cell| cell.bytes_at(NOW_S)),
        },
    };
    let is_whole = matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Static);
    let holds = |slice: &Slice| key.is_some_and(|key| slice.start <= key.before() && key.after() <= slice.end);
    let is_in_slices = is_whole || command.slices.is_empty() || command.slices.iter().any(holds);
    let is_wanted = command.covers(partition.token()) && is_in_slices;
    (is_wanted && command.predicate.accepts(&column.ty, value.as_ref()).unwrap())
        .then(|| Candidate { partition: partition.clone(), row: key.filter(|_| !is_whole).cloned() })
}

/// What must be nominated, and what may be.
fn bounds(table: &Table, command: &NominateCommand, writes: &[Mutation]) -> [BTreeSet<Candidate>; 2] {
    let (mut merged, mut must, mut may) = (Naive::default(), BTreeSet::new(), BTreeSet::new());
    for write in writes {
        merged.apply(write);
        may.extend(matching(table, command, &write.key, None, &write.static_row.clone().unwrap_or_default()));
        may.extend(write.rows.iter().filter_map(|(key, row)| matching(table, command, &write.key, Some(key), row)));
    }
    let mut present = partition(0);
    for fragment in merged.scan(&[Slice::all()], Direction::Forward) {
        let (key, row) = match fragment {
            Fragment::Partition(header) => {
                present = header.key;
                (None, header.static_row.unwrap_or_default())
            }
            Fragment::Row(key, row) => (Some(key), row),
            Fragment::Change(..) => continue,
        };
        if row.is_visible_at(NOW_S) {
            must.extend(matching(table, command, &present, key.as_ref(), &row));
        }
    }
    [must, may]
}

/// Returns the number of rows that had to be nominated.
fn compare(indexed: &Indexed, dice: &mut Dice, writes: &[Mutation], seed: u64) -> usize {
    let command = dice.query();
    // No index has this option, which changes none of the values.
    let mut scan = command.clone();
    scan.predicate.analyzer.normalizes = true;
    let scanned = indexed.find(scan.clone());
    let [must, may] = bounds(&indexed.schema, &command, writes);
    assert!(must.iter().all(|row| scanned.contains(row)), "seed {seed}: {command:?} misses some of {must:?}");
    assert!(scanned.iter().all(|row| may.contains(row)), "seed {seed}: {command:?} invents some of {scanned:?}");
    assert_eq!(indexed.find(command.clone()), scanned, "seed {seed}: {command:?}");
    let (limit_keys, limit_work) = (dice.pick(&[1, 3, 100]), dice.pick(&[1, 9, 9, 1_000]));
    let paged = NominateCommand { limit_keys, limit_work, ..dice.pick(&[command, scan]) };
    assert_eq!(indexed.find(paged.clone()), scanned, "seed {seed}: {paged:?}");
    must.len()
}

#[test]
fn nominations_agree_with_a_naive_model_on_random_histories() {
    let mut matches = 0;
    for seed in 0..SEEDS {
        let (mut dice, mut writes) = (Dice(StdRng::seed_from_u64(seed)), Vec::new());
        let mut indexed = Indexed::new(all_indexes());
        for _ in 0..STEPS {
            match dice.below(60) {
                0 | 1 => indexed.node.flush(),
                2 => indexed.node.compact(),
                3 => indexed = indexed.restart(),
                4 => indexed.declare(all_indexes().into_iter().filter(|_| !dice.one_in(4)).collect()),
                5 | 6 => indexed.run_job(),
                7 => {
                    for path in indexed.files("idx") {
                        if dice.one_in(4) {
                            indexed.flip(&path, dice.below(100_000) as u64);
                        }
                    }
                }
                8..=22 => matches += compare(&indexed, &mut dice, &writes, seed),
                _ => {
                    let write = dice.mutation();
                    indexed.node.write(&write);
                    writes.push(write);
                }
            }
            if indexed.node.store.flusher().wants_flush() {
                indexed.node.flush();
            }
        }
        indexed.run_job();
        let sstables = indexed.files("sst").len();
        assert_eq!(indexed.files("idx").len(), sstables * indexed.schema.options.indexes.len(), "seed {seed}");
        assert_eq!(
            (indexed.unindexed_bytes(), indexed.node.store.quarantines().quarantined()),
            (0, Vec::new()),
            "seed {seed}"
        );
    }
    assert!(matches > 300, "only {matches} rows matched, so little was compared");
}
