//! The tables, random writes of every kind, and the live values of a store in a form that tests can compare.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::read_repair;
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnDefinition, ColumnId, ColumnKind, Complex, Counter, CreateKeyspace,
    CreateTable, Deletion, Direction, Fragment, KeyspaceId, Liveness, LivenessKind, Mutation, NodeId, Order, PageEnd,
    PartitionKey, RangeDeletion, ReadCommand, Row, Shard, Stamp, TableId, TableOptions, Target, Timestamp, Timestamps,
    TokenRange, Type,
};
use trefoil_storage::store::{Access, Store};
use uuid::Uuid;

use crate::metadata::applied;
use crate::random::Random;

pub const KEYSPACE: KeyspaceId = KeyspaceId(1);

/// Table `rows` has a static column, two values and a set. Table `counters` has a counter.
pub const ROWS: TableId = TableId(Uuid::from_u128(1));
pub const COUNTERS: TableId = TableId(Uuid::from_u128(2));
pub const TABLES: [TableId; 2] = [ROWS, COUNTERS];

const FIRST: ColumnId = ColumnId(3);
const SECOND: ColumnId = ColumnId(4);
const STATIC: ColumnId = ColumnId(5);
const SET: ColumnId = ColumnId(6);

pub fn create_tables(mut state: ClusterState) -> ClusterState {
    let keyspace = CreateKeyspace { name: "ks".to_owned(), replication: BTreeMap::new(), if_not_exists: false };
    state = applied(&state, &Entry::from(keyspace)).0;
    let column = |name: &str, ty, kind| ColumnDefinition { name: name.to_owned(), ty, kind };
    let values = vec![
        column("a", Type::Blob, ColumnKind::Regular),
        column("b", Type::Blob, ColumnKind::Regular),
        column("s", Type::Blob, ColumnKind::Static),
        column("m", Type::Set { element: Arc::new(Type::Blob), frozen: false }, ColumnKind::Regular),
    ];
    let counter = vec![column("n", Type::Counter, ColumnKind::Regular)];
    for (id, name, values) in [(ROWS, "rows", values), (COUNTERS, "counters", counter)] {
        let mut columns = vec![
            column("k", Type::Blob, ColumnKind::PartitionKey),
            column("c", Type::Blob, ColumnKind::Clustering(Order::Ascending)),
        ];
        columns.extend(values);
        let options = TableOptions { lateness_s: 1, timestamps: Timestamps::Any, ..TableOptions::default() };
        let table = CreateTable { keyspace: "ks".into(), name: name.into(), columns, options, if_not_exists: false };
        state = applied(&state, &Entry::CreateTable { id, table }).0;
    }
    assert!(state.schema().keyspace(KEYSPACE).is_some());
    state
}

pub fn partition(number: u16) -> PartitionKey {
    PartitionKey::from_bytes(number.to_be_bytes().to_vec().into())
}

fn clustering(number: u16) -> ClusteringKey {
    ClusteringKey::encode(&[number.to_be_bytes().to_vec().into()], &[(Type::Blob, Order::Ascending)]).unwrap()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Put,
    Update,
    Static,
    Element,
    Increment,
    Expiring,
    ReplaceSet,
    DeleteCell,
    DeleteRow,
    DeleteRange,
    DeletePartition,
}

impl Kind {
    pub fn draw(random: &mut Random) -> Kind {
        use Kind as K;
        let often = [K::Put, K::Put, K::Put, K::Put, K::Update, K::Element, K::Increment, K::Expiring];
        let seldom = [K::Static, K::ReplaceSet, K::DeleteCell, K::DeleteRow, K::DeleteRow, K::DeleteRange];
        match random.below(100) {
            0 => K::DeletePartition,
            1..30 => *random.pick(&seldom),
            _ => *random.pick(&often),
        }
    }

    /// Whether it only adds data, and never becomes a tombstone.
    pub fn only_adds(self) -> bool {
        matches!(self, Kind::Put | Kind::Update | Kind::Static | Kind::Element | Kind::Increment)
    }

    /// The write at this row. Its timestamp identifies it, and decides its details.
    pub fn at(self, key: u16, row: u16, stamp: Stamp) -> Mutation {
        let (timestamp, variant) = (stamp.timestamp(), (stamp.0 % 251) as u16);
        let (deletion, value) = (Deletion { timestamp, ldt_s: stamp.seconds() }, Bytes::from(vec![variant as u8; 100]));
        let cell = |column, kind| Row { cells: vec![(column, Cell { timestamp, kind })], ..Row::default() };
        let set = |deletion| {
            let element =
                (Bytes::from(vec![variant as u8 % 3]), Cell { timestamp, kind: CellKind::Live(Bytes::new()) });
            Row { complex: vec![(SET, Complex { deletion, cells: vec![element] })], ..Row::default() }
        };
        let mutation = Mutation::new(if self == Kind::Increment { COUNTERS } else { ROWS }, partition(key));
        let content = match self {
            Kind::Put => {
                let marker = Some(Liveness { timestamp, kind: LivenessKind::Live });
                Row { marker, ..cell(FIRST, CellKind::Live(value)) }
            }
            Kind::Update => cell(SECOND, CellKind::Live(value)),
            Kind::Element => set(None),
            Kind::ReplaceSet => set(Some(Deletion { timestamp: Timestamp(stamp.0 - 1), ..deletion })),
            Kind::Increment => {
                let node = NodeId(u32::from(variant % 3) + 1);
                let shard =
                    Shard { node, incarnation: 1, born: None, clock: stamp.0 as u64, value: i64::from(variant) };
                cell(FIRST, CellKind::Counter(Counter::new(shard)))
            }
            Kind::Expiring => {
                let ttl_s = u32::from(variant % 20) + 1;
                cell(FIRST, CellKind::Expiring { value, ttl_s, expiry_s: stamp.seconds() + i64::from(ttl_s) })
            }
            Kind::DeleteCell => cell(SECOND, CellKind::Tombstone { ldt_s: deletion.ldt_s }),
            Kind::DeleteRow => Row { deletion: Some(deletion), ..Row::default() },
            Kind::Static => return Mutation { static_row: Some(cell(STATIC, CellKind::Live(value))), ..mutation },
            Kind::DeletePartition => return Mutation { deletion: Some(deletion), ..mutation },
            Kind::DeleteRange => {
                let (start, end) = (clustering(row).before(), clustering(row + 1 + variant % 8).after());
                return Mutation { ranges: vec![RangeDeletion { start, end, deletion }], ..mutation };
            }
        };
        Mutation { rows: vec![(clustering(row), content)], ..mutation }
    }
}

/// The same write, with its value changed by `change`.
pub fn damaged(mut mutation: Mutation, change: i8) -> Mutation {
    let row = mutation.static_row.as_mut().or(mutation.rows.first_mut().map(|(_, row)| row)).unwrap();
    let element = row.complex.first_mut().map(|(_, column)| &mut column.cells[0].1);
    match &mut row.cells.first_mut().map(|(_, cell)| cell).or(element).unwrap().kind {
        CellKind::Live(value) => *value = vec![if change > 0 { 0xff } else { 0 }].into(),
        CellKind::Counter(counter) => {
            let shard = counter.shards()[0];
            *counter = Counter::new(Shard { value: shard.value + i64::from(change), ..shard });
        }
        other => panic!("{other:?}"),
    }
    mutation
}

/// One live value: a row marker, a cell, an element or a counter shard.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fact {
    pub table: TableId,
    pub partition: PartitionKey,
    /// The timestamp of the write that it comes from.
    pub write: i64,
    /// One write has at most one marker and one other value.
    is_marker: bool,
}

/// The values that have not been overwritten or deleted, each with its expiry. Those that have expired by `now_s` are
/// left out.
pub type Facts = BTreeMap<Fact, i64>;

pub fn facts(store: &Store, now_s: i64) -> Facts {
    let mut facts = Facts::new();
    for table in TABLES {
        let mut command = ReadCommand {
            table,
            target: Target::Scan(TokenRange::ALL),
            slices: Vec::new(),
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: u32::MAX,
            limit_bytes: u32::MAX,
        };
        loop {
            let (page, mut key) = (store.read(&command, Access::Disk).unwrap(), partition(0));
            for fragment in read_repair::decode(&page, &command).unwrap() {
                let row = match fragment {
                    Fragment::Partition(header) => {
                        key = header.key;
                        header.static_row
                    }
                    Fragment::Row(_, row) => Some(row),
                    Fragment::Change(..) => None,
                };
                for (write, is_marker, expiry_s) in row.map(|row| values(&row.decode().unwrap())).unwrap_or_default() {
                    facts.insert(Fact { table, partition: key.clone(), write, is_marker }, expiry_s);
                }
            }
            let PageEnd::At(position) = page.end else { break };
            command.after = Some(position);
        }
    }
    facts.retain(|_, expiry_s| *expiry_s > now_s);
    facts
}

/// The write, whether it is the marker, and the expiry of each value.
fn values(row: &Row) -> Vec<(i64, bool, i64)> {
    let mut values = Vec::from_iter(row.marker.map(|marker| (marker.timestamp.0, true, i64::MAX)));
    for (_, cell) in row.all_cells() {
        match &cell.kind {
            CellKind::Live(_) => values.push((cell.timestamp.0, false, i64::MAX)),
            CellKind::Expiring { expiry_s, .. } => values.push((cell.timestamp.0, false, *expiry_s)),
            CellKind::Counter(counter) => {
                values.extend(counter.shards().iter().map(|shard| (shard.clock as i64, false, i64::MAX)));
            }
            CellKind::Expired { .. } | CellKind::Tombstone { .. } => {}
        }
    }
    values
}
