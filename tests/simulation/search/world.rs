//! A scripted cluster with an indexed table, whose replicas a test writes to one by one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::{Consistency, PagingState, ReadGuards, ResultRow};
use trefoil_cluster::requests::{Filter, ReadRequest, ReadTarget, ResultPage, TableView};
use trefoil_cluster::topology::{Driver, Goal, Limits, Observations, plan};
use trefoil_meta::metadata::{ClusterState, Entry, Level, Plan};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnDefinition, ColumnId, ColumnKind, Complex, CreateIndex, CreateTable, Deletion,
    Direction, Durability, IndexKind, IndexTarget, Instant, Mutation, Order, PartitionKey, RangeDeletion, Row, Slice,
    Stamp, Table, TableId, TableOptions, Target, Timestamp, TokenRange, Type,
};
use trefoil_storage::index::{Analyzer, Predicate, Test};
use uuid::Uuid;

use super::PROBE;
use crate::host::Reader;
use crate::log::{Job, Ticket};
use crate::metadata::applied;
use crate::requests::TIMEOUT_US;
use crate::scheduler::EPOCH_US;
use crate::serial::script::{SECOND_US, Script};
use crate::shape::{node_id, place_of};

pub const TABLE: TableId = TableId(Uuid::from_u128(200));
const CLUSTERING: [(Type, Order); 1] = [(Type::BigInt, Order::Ascending)];

/// `k`, `c`, and the static column `s`, the columns `x` and `y`, the set `tags`, and the bits of the vector `e`.
#[derive(Debug, Clone, PartialEq)]
pub struct Shown {
    pub key: (i64, Option<i64>),
    values: BTreeMap<&'static str, Vec<i64>>,
}

/// A scan for rows whose columns equal or contain these values.
#[derive(Debug, Clone, Copy)]
pub struct Query<'a> {
    pub conditions: &'a [(&'static str, i64)],
    pub is_indexed: bool,
    pub level: Consistency,
    pub page_rows: u32,
}

/// Node 0 coordinates.
pub struct World {
    pub script: Script,
    table: Arc<Table>,
    clock_us: i64,
    /// The pages and commands of the last query.
    pub pages: u32,
    pub commands: u32,
}

pub fn number(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn row_key(c: i64) -> ClusteringKey {
    ClusteringKey::encode(&[number(c)], &CLUSTERING).unwrap()
}

fn create(state: &mut ClusterState) {
    let column = |name: &str, ty, kind| ColumnDefinition { name: name.to_owned(), ty, kind };
    let table = CreateTable {
        keyspace: "whole".to_owned(),
        name: "found".to_owned(),
        columns: vec![
            column("k", Type::BigInt, ColumnKind::PartitionKey),
            column("c", Type::BigInt, ColumnKind::Clustering(Order::Ascending)),
            column("s", Type::BigInt, ColumnKind::Static),
            column("x", Type::BigInt, ColumnKind::Regular),
            column("y", Type::BigInt, ColumnKind::Regular),
            column("tags", Type::Set { element: Type::BigInt.into(), frozen: false }, ColumnKind::Regular),
            column("e", Type::Vector { element: Type::Float.into(), dimension: 2 }, ColumnKind::Regular),
        ],
        options: TableOptions { lateness_s: 36_000, ..TableOptions::default() },
        if_not_exists: false,
    };
    let entries = [Entry::CreateTable { id: TABLE, table }];
    for entry in entries.into_iter().chain(["c", "s", "x", "tags"].map(index)).chain(super::views::entries()) {
        *state = applied(state, &entry).0;
    }
}

fn index(column: &str) -> Entry {
    Entry::CreateIndex(CreateIndex {
        keyspace: "whole".to_owned(),
        table: "found".to_owned(),
        name: None,
        column: column.to_owned(),
        target: IndexTarget::Column,
        kind: IndexKind::StorageAttached,
        options: BTreeMap::new(),
        if_not_exists: false,
    })
}

impl World {
    pub fn new(seed: u64, has_spares: bool) -> World {
        World::at(Level::NEWEST, seed, has_spares)
    }

    pub fn at(level: Level, seed: u64, has_spares: bool) -> World {
        let mut script = Script::start_at(level, seed, has_spares, create);
        script.cluster.sim.shape.page_bytes_max = 100_000;
        script.cluster.sim.has_planted_differences = true;
        let table = script.cluster.sim.metadata.latest().schema().table(TABLE).unwrap().clone();
        World { script, table, clock_us: EPOCH_US, pages: 0, commands: 0 }
    }

    pub fn count(&self, event: &str) -> u64 {
        self.script.cluster.sim.tally.get(event).copied().unwrap_or(0)
    }

    pub fn column(&self, name: &str) -> ColumnId {
        self.table.column(name).unwrap().id
    }

    pub fn replicas(&self, k: i64) -> Vec<usize> {
        let state = self.script.cluster.sim.metadata.latest();
        let token = PartitionKey::from_bytes(number(k)).token();
        let replicas = state.ring().replicas(state.schema().keyspace(self.table.keyspace).unwrap(), token);
        replicas.nodes.iter().map(|replica| place_of(replica.node)).collect()
    }

    /// Sets a column of some rows, which get no marker, or adds an element to their sets.
    pub fn set(&mut self, nodes: &[usize], (k, rows): (i64, Range<i64>), column: &str, value: i64) {
        let (id, timestamp) = (self.table.column(column).unwrap().id, self.tick());
        let cell = |value: Bytes| Cell { timestamp, kind: CellKind::Live(value) };
        let mut row = Row::default();
        match column {
            "tags" => {
                row.complex.push((id, Complex { deletion: None, cells: vec![(number(value), cell(Bytes::new()))] }))
            }
            _ => row.cells.push((id, cell(number(value)))),
        }
        self.write(nodes, k, |mutation| match column {
            "s" => mutation.static_row = Some(row),
            _ => mutation.rows.extend(rows.map(|c| (row_key(c), row.clone()))),
        });
    }

    /// Deletes the column `y` of a row.
    pub fn unset(&mut self, nodes: &[usize], (k, c): (i64, i64)) {
        let cell = Cell { timestamp: self.tick(), kind: CellKind::Tombstone { ldt_s: EPOCH_US / 1_000_000 } };
        let row = Row { cells: vec![(self.column("y"), cell)], ..Row::default() };
        self.write(nodes, k, |mutation| mutation.rows.push((row_key(c), row)));
    }

    /// Deletes rows by a range tombstone, or each by its own.
    pub fn delete(&mut self, nodes: &[usize], (k, rows): (i64, Range<i64>), is_range: bool) {
        let deletion = Deletion { timestamp: self.tick(), ldt_s: EPOCH_US / 1_000_000 };
        let (start, end) = (row_key(rows.start).before(), row_key(rows.end - 1).after());
        self.write(nodes, k, |mutation| match is_range {
            true => mutation.ranges.push(RangeDeletion { start, end, deletion }),
            false => {
                mutation.rows.extend(rows.map(|c| (row_key(c), Row { deletion: Some(deletion), ..Row::default() })))
            }
        });
    }

    fn tick(&mut self) -> Timestamp {
        self.clock_us += 1;
        Timestamp(self.clock_us)
    }

    /// The record has no mutation ID, so the other replicas do not learn that they lack it.
    fn write(&mut self, nodes: &[usize], k: i64, fill: impl FnOnce(&mut Mutation)) {
        let mut mutation = Mutation::new(TABLE, PartitionKey::from_bytes(number(k)));
        fill(&mut mutation);
        let cluster = &mut self.script.cluster;
        let now = Stamp(EPOCH_US + cluster.sim.now_us as i64);
        let kind = RecordKind::Nameless { composer: node_id(0), known_through: now };
        for node in nodes {
            let record = CheckedRecord::encode(kind, self.table.keyspace, now, &mutation);
            let job =
                Job { record, durability: Durability::Commit, deadline_us: u64::MAX, ticket: Ticket::Request(PROBE) };
            cluster.nodes[*node].submit(&mut cluster.sim, job);
        }
        self.script.run_until(|it| nodes.iter().all(|node| it.nodes[*node].process.as_ref().unwrap().log.is_idle()));
    }

    pub fn flush(&mut self, node: usize) {
        self.script.run_until(|cluster| cluster.nodes[node].process.as_ref().unwrap().log.is_idle());
        let cluster = &mut self.script.cluster;
        cluster.nodes[node].running().store.flush(Some(TABLE)).unwrap();
        cluster.sim.synced(node);
    }

    /// Declares an index, and waits until all nodes know it.
    pub fn create_index(&mut self, column: &str) {
        self.announce(&index(column));
    }

    pub fn announce(&mut self, entry: &Entry) {
        self.script.cluster.sim.propose(entry);
        let epoch = self.script.cluster.sim.metadata.latest().epoch();
        self.script.run_until(|cluster| cluster.nodes.iter().all(|node| node.state.epoch() >= epoch));
    }

    /// Starts a plan that gives the three spares a share of the data.
    pub fn grow(&mut self) {
        let sim = &mut self.script.cluster.sim;
        let goal = Goal { add: (3..6).map(node_id).collect(), ..Goal::default() };
        let proposal = plan(sim.metadata.latest(), &goal, &Observations::new(), &Limits::default()).unwrap();
        sim.propose(&proposal.start(Plan { id: Uuid::from_u128(1), ..Plan::default() }));
    }

    pub fn is_moving(&self) -> bool {
        Driver::has_work(self.script.cluster.sim.metadata.latest())
    }

    pub fn filter(&self, query: Query<'_>) -> Filter {
        let predicate = |(column, value): &(&str, i64)| Predicate {
            column: self.table.column(column).unwrap().id,
            test: if *column == "tags" { Test::Contains(number(*value)) } else { Test::OneOf(vec![number(*value)]) },
            analyzer: Analyzer::default(),
        };
        Filter {
            predicates: query.conditions.iter().map(predicate).collect(),
            is_indexed: query.is_indexed,
            ..Filter::default()
        }
    }

    /// One page, by a search or else by a plain scan. A failure is retried.
    pub fn page(&mut self, query: Query<'_>, filter: Option<&Filter>, paging: Option<&PagingState>) -> ResultPage {
        for _ in 0..60 {
            let (node, sim) = (&mut self.script.cluster.nodes[0], &mut self.script.cluster.sim);
            let request = ReadRequest {
                table: TableView::of(&node.state, TABLE).unwrap(),
                targets: vec![ReadTarget { target: Target::Scan(TokenRange::ALL), slices: vec![Slice::all()] }],
                direction: Direction::Forward,
                limit: None,
                per_partition_limit: None,
                page_rows: query.page_rows,
                page_bytes: 100_000,
                paging: paging.cloned().map(Box::new),
                guards: ReadGuards { tombstones_max: 100, row_bytes_warn: u64::MAX },
                level: query.level,
                deadline: Instant(sim.now_us + TIMEOUT_US),
                observed: Stamp(0),
            };
            let demand = sim.shape.demand(query.level, 0);
            let reader = Reader { call: PROBE, demand, began_us: sim.now_us, suspension: None };
            node.coordinate(sim, |coordinator| match filter {
                Some(filter) => coordinator.searches().search(request, Arc::new(filter.clone()), reader),
                None => coordinator.reads().read([(request, reader)]),
            });
            self.script.run_until(|cluster| cluster.sim.probed.is_some());
            if let Some(Ok(page)) = self.script.cluster.sim.probed.take() {
                assert!(page.next.is_none() || page.next.as_ref() != paging, "a page does not advance: {query:?}");
                assert!(page.rows.len() <= query.page_rows as usize);
                return page;
            }
            self.script.run_for(SECOND_US);
        }
        panic!("{query:?} keeps failing");
    }

    /// All pages from `paging` on.
    pub fn rows(&mut self, query: Query<'_>, filter: Option<&Filter>, mut paging: Option<PagingState>) -> Vec<Shown> {
        let mut rows = Vec::new();
        (self.pages, self.commands) = (0, 0);
        loop {
            let page = self.page(query, filter, paging.as_ref());
            rows.extend(page.rows.iter().map(|row| self.show(row)));
            (self.pages, self.commands, paging) = (self.pages + 1, self.commands + page.commands, page.next);
            if paging.is_none() {
                return rows;
            }
        }
    }

    /// The matching rows of a plain scan.
    pub fn scan(&mut self, query: Query<'_>) -> Vec<Shown> {
        let mut rows = self.rows(Query { page_rows: 1_000, ..query }, None, None);
        rows.retain(|row| query.conditions.iter().all(|(column, value)| row.has(column, *value)));
        rows
    }

    /// Searches, checks the result against a plain scan, and returns its keys in ascending order. The search comes
    /// first, because the scan repairs the replicas.
    pub fn search(&mut self, query: Query<'_>) -> Vec<(i64, Option<i64>)> {
        let filter = self.filter(query);
        let found = self.rows(query, Some(&filter), None);
        let work = (self.pages, self.commands);
        assert_eq!(found, self.scan(query), "{query:?}");
        (self.pages, self.commands) = work;
        let mut keys: Vec<_> = found.iter().map(|row| row.key).collect();
        keys.sort_unstable();
        keys
    }

    pub fn show(&self, row: &ResultRow) -> Shown {
        let parse = |bytes: &Bytes| i64::from_be_bytes(bytes[..].try_into().unwrap());
        let k = parse(row.partition.bytes());
        let c = row.clustering.as_ref().map(|key| parse(&key.decode(&CLUSTERING).unwrap()[0]));
        let mut values = BTreeMap::from([("k", vec![k]), ("c", Vec::from_iter(c))]);
        for name in ["s", "x", "y", "tags", "e"] {
            let id = self.table.column(name).unwrap().id;
            let cells = row.static_row.iter().flat_map(|row| row.all_cells()).chain(row.row.all_cells());
            let cells = cells.filter(|(place, cell)| place.column == id && cell.is_live_at(0));
            values.insert(name, cells.map(|(place, cell)| parse(place.path.or(cell.value_at(0)).unwrap())).collect());
        }
        Shown { key: (k, c), values }
    }
}

impl Shown {
    pub fn value(&self, column: &str) -> Option<i64> {
        self.values[column].first().copied()
    }

    pub fn has(&self, column: &str, value: i64) -> bool {
        self.values[column].contains(&value)
    }
}
