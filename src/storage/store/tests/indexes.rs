//! Secondary indexes: a table with a column of every kind, and the means to query it page by page.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, Column, ColumnId, ColumnKind, Direction, Error, Index, IndexKind, IndexTarget,
    Mutation, Order, PageEnd, PartitionKey, ReadCost, Row, Table, TableOptions, Target, Timestamp, TokenRange, Type,
    Vnode,
};

use super::{KEYSPACE, Node, identity, spec};
use crate::compaction::Unpaced;
use crate::index::{Analyzer, Candidate, Limit, NominateCommand, Predicate, Test};
use crate::naive::TABLE;
use crate::store::{Access, IndexJob, TableSpec};
use crate::vfs::Vfs;
use crate::vfs::memory::MemoryVfs;

mod files;
mod history;
mod nearest;
mod remote;
mod traps;
mod views;

const KEY_NUMBER: ColumnId = ColumnId(1);
const KEY_TEXT: ColumnId = ColumnId(2);
const CLUSTERING: ColumnId = ColumnId(3);
const STATIC: ColumnId = ColumnId(4);
const NUMBER: ColumnId = ColumnId(5);
const TEXT: ColumnId = ColumnId(6);
const DECIMAL: ColumnId = ColumnId(7);
const DOUBLE: ColumnId = ColumnId(8);
const SET: ColumnId = ColumnId(9);
const MAP: ColumnId = ColumnId(10);
const LIST: ColumnId = ColumnId(11);
const VECTOR: ColumnId = ColumnId(12);

const CLUSTERING_TYPES: [(Type, Order); 1] = [(Type::Int, Order::Descending)];
const NOW_S: i64 = 100;

fn schema(indexes: Vec<Index>) -> Arc<Table> {
    let columns = [
        (KEY_NUMBER, Type::Int, ColumnKind::PartitionKey),
        (KEY_TEXT, Type::Text, ColumnKind::PartitionKey),
        (CLUSTERING, Type::Int, ColumnKind::Clustering(Order::Descending)),
        (STATIC, Type::Int, ColumnKind::Static),
        (NUMBER, Type::Int, ColumnKind::Regular),
        (TEXT, Type::Text, ColumnKind::Regular),
        (DECIMAL, Type::Decimal, ColumnKind::Regular),
        (DOUBLE, Type::Double, ColumnKind::Regular),
        (SET, Type::Set { element: Arc::new(Type::Text), frozen: false }, ColumnKind::Regular),
        (MAP, Type::Map { key: Arc::new(Type::Text), value: Arc::new(Type::Int), frozen: false }, ColumnKind::Regular),
        (LIST, Type::List { element: Arc::new(Type::Int), frozen: false }, ColumnKind::Regular),
        (VECTOR, Type::Vector { element: Arc::new(Type::Float), dimension: 3 }, ColumnKind::Regular),
    ];
    let columns =
        columns.into_iter().map(|(id, ty, kind)| Column { id, name: format!("c{}", id.0), ty, kind }).collect();
    let options = TableOptions { indexes, ..TableOptions::default() };
    Arc::new(Table { id: TABLE, keyspace: KEYSPACE, name: "t".to_owned(), version: 1, columns, options })
}

fn index_with(column: ColumnId, target: IndexTarget, options: &[(&str, &str)]) -> Index {
    let name = format!("{}_{target:?}_{options:?}", column.0);
    let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Index { name, column, target, kind: IndexKind::StorageAttached, options }
}

fn index(column: ColumnId) -> Index {
    index_with(column, IndexTarget::Column, &[])
}

fn int(number: i32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn decimal(unscaled: i8, scale: i32) -> Bytes {
    scale.to_be_bytes().into_iter().chain(unscaled.to_be_bytes()).collect()
}

fn double(number: f64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn partition(number: i32) -> PartitionKey {
    let parity = if number % 2 == 0 { "even" } else { "odd" };
    PartitionKey::encode(&[int(number), text(parity)], &[Type::Int, Type::Text]).unwrap()
}

fn row_key(number: i32) -> ClusteringKey {
    ClusteringKey::encode(&[int(number)], &CLUSTERING_TYPES).unwrap()
}

/// A row without a marker.
fn row(column: ColumnId, value: Bytes) -> Row {
    Row { cells: vec![(column, Cell { timestamp: Timestamp(1), kind: CellKind::Live(value) })], ..Row::default() }
}

fn candidate(partition_number: i32, row: i32) -> Candidate {
    Candidate { partition: partition(partition_number), row: Some(row_key(row)) }
}

fn sorted(candidates: impl IntoIterator<Item = Candidate>) -> Vec<Candidate> {
    let mut candidates: Vec<Candidate> = candidates.into_iter().collect();
    candidates.sort();
    candidates
}

fn between(lower: Bytes, upper: Bytes, inclusive: bool) -> Test {
    Test::Range { lower: Some(Limit { value: lower, inclusive }), upper: Some(Limit { value: upper, inclusive }) }
}

/// A query of the whole table in one page.
fn query(column: ColumnId, test: Test) -> NominateCommand {
    NominateCommand {
        table: TABLE,
        target: Target::Scan(TokenRange::ALL),
        vnodes: (0..identity().vnode_bits.count()).map(Vnode).collect(),
        vnode_bits: identity().vnode_bits,
        slices: Vec::new(),
        predicate: Predicate { column, test, analyzer: Analyzer::default() },
        after: None,
        now_s: NOW_S,
        limit_keys: u32::MAX,
        limit_work: u32::MAX,
    }
}

fn equals(column: ColumnId, value: Bytes) -> NominateCommand {
    query(column, Test::OneOf(vec![value]))
}

/// A store with tiny blocks and segments, and its index job.
struct Indexed {
    node: Node,
    schema: Arc<Table>,
    job: IndexJob,
}

impl Indexed {
    fn new(indexes: Vec<Index>) -> Indexed {
        Indexed::on(Arc::new(MemoryVfs::new()), indexes)
    }

    fn on(vfs: Arc<dyn Vfs>, indexes: Vec<Index>) -> Indexed {
        let indexed = Indexed::with_large_blocks(vfs, indexes);
        indexed.node.store.use_tiny_blocks();
        indexed
    }

    fn with_large_blocks(vfs: Arc<dyn Vfs>, indexes: Vec<Index>) -> Indexed {
        let schema = schema(indexes);
        let columns = schema.columns.iter().map(|column| (column.id, column.ty.clone())).collect();
        let spec = TableSpec { columns, clustering: CLUSTERING_TYPES.to_vec(), ..spec(TABLE) };
        let node = Node::opened(vfs, vec![spec], identity());
        node.store.indexer().set_indexes([&schema]);
        Indexed { node, schema, job: IndexJob::default() }
    }

    /// Stops as a killed process does, checks the files, and starts again.
    fn restart(self) -> Indexed {
        let node = self.node.checked();
        node.store.use_tiny_blocks();
        node.store.indexer().set_indexes([&self.schema]);
        Indexed { node, schema: self.schema, job: IndexJob::default() }
    }

    fn declare(&mut self, indexes: Vec<Index>) {
        self.schema = schema(indexes);
        self.node.store.indexer().set_indexes([&self.schema]);
    }

    fn put(&mut self, partition_number: i32, row_number: i32, column: ColumnId, value: Bytes) {
        let rows = vec![(row_key(row_number), row(column, value))];
        self.node.write(&Mutation { rows, ..Mutation::new(TABLE, partition(partition_number)) });
    }

    /// Gives row 0 of each of these partitions the partition's number.
    fn fill(&mut self, partitions: std::ops::Range<i32>) {
        for number in partitions {
            self.put(number, 0, NUMBER, int(number));
            if self.node.store.flusher().wants_flush() {
                self.node.flush();
            }
        }
    }

    fn run_job(&mut self) {
        while self.job.step(&self.node.store, &Unpaced).unwrap() {}
    }

    fn unindexed_bytes(&self) -> u64 {
        self.node.store.indexer().index_status().iter().map(|index| index.unindexed_bytes).sum()
    }

    /// The files in the data directory with this extension.
    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let data = Path::new("/node/data");
        let paths = self.node.vfs.list(data).unwrap().into_iter().map(|name| data.join(name));
        paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
    }

    fn flip(&self, path: &Path, at: u64) {
        let (file, mut byte) = (self.node.vfs.open(path).unwrap(), [0_u8]);
        let at = at % file.len().unwrap();
        file.read_at(&mut byte, at).unwrap();
        file.write_at(&[byte[0] ^ 0x10], at).unwrap();
        file.sync().unwrap();
    }

    /// All pages, each from the cache if it can be, and their cost. Checks that pages advance and keep their limits.
    fn pages(&self, mut command: NominateCommand) -> (Vec<Candidate>, ReadCost) {
        let (mut all, mut total) = (Vec::<Candidate>::new(), ReadCost::default());
        loop {
            let (page, cost) = match self.node.store.nominate(&command, Access::CachedOnly) {
                Err(Error::NotCached) => self.node.store.nominate(&command, Access::Disk).unwrap(),
                answer => answer.unwrap(),
            };
            assert!(page.candidates.len() <= command.limit_keys as usize);
            all.extend(page.candidates);
            total += cost;
            if let Some(after) = command.after.take() {
                assert!(PageEnd::At(after).compare(&page.end, Direction::Forward).is_lt(), "a page does not advance");
            }
            let PageEnd::At(end) = page.end else { break };
            command.after = Some(end);
        }
        assert!(all.is_sorted_by(|left, right| left < right), "{all:?}");
        (all, total)
    }

    fn find(&self, command: NominateCommand) -> Vec<Candidate> {
        self.pages(command).0
    }
}
