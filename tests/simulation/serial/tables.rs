//! The tables of conditional writes and logged batches, and the translation between their rows and the model's.

use bytes::Bytes;
use trefoil_cluster::coordinator::{Consistency, ReadGuards};
use trefoil_cluster::requests::changes::{self, CellOp, ChangeOp, RowWrite};
use trefoil_cluster::requests::{ReadRequest, ReadTarget, ResultPage, TableView};
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::{
    ColumnDefinition, ColumnId, ColumnKind, CreateTable, Direction, Durability, Instant, Order, PartitionKey, Slice,
    Stamp, TableId, TableOptions, Target, Type,
};
use uuid::Uuid;

use crate::linearizability::{COLUMNS, Change, Row};
use crate::metadata::applied;
use crate::node::Node;
use crate::requests::TIMEOUT_US;
use crate::scheduler::Sim;

/// The tables before this index take conditional writes, and the others take logged batches.
pub const BATCHES: usize = 3;

/// Keyspace, name, durability and lateness in seconds. A batch is not replayed after its tables' lateness.
pub const TABLES: [(&str, &str, Durability, u32); 5] = [
    ("whole", "s1", Durability::Commit, 3),
    ("whole", "s2", Durability::Periodic, 20),
    ("two", "s3", Durability::Commit, 20),
    ("whole", "b1", Durability::Commit, 3_600),
    ("two", "b2", Durability::Commit, 3_600),
];

const LIST: ColumnId = column(COLUMNS);

/// The id of one of the model's columns. They follow the two key columns.
const fn column(at: usize) -> ColumnId {
    ColumnId(3 + at as u32)
}

pub fn create(state: &mut ClusterState) {
    for table in 0..TABLES.len() {
        let id = TableId(Uuid::from_u128(100 + table as u128));
        *state = applied(state, &Entry::CreateTable { id, table: definition(table) }).0;
    }
}

pub fn definition(table: usize) -> CreateTable {
    let (keyspace, name, durability, lateness_s) = TABLES[table];
    let column = |name: &str, ty, kind| ColumnDefinition { name: name.to_owned(), ty, kind };
    let mut columns = vec![
        column("k", Type::Blob, ColumnKind::PartitionKey),
        column("c", Type::BigInt, ColumnKind::Clustering(Order::Ascending)),
    ];
    columns.extend((0..COLUMNS).map(|at| column(&format!("v{at}"), Type::BigInt, ColumnKind::Regular)));
    columns.push(column("vs", Type::List { element: Type::BigInt.into(), frozen: false }, ColumnKind::Regular));
    CreateTable {
        keyspace: keyspace.to_owned(),
        name: name.to_owned(),
        columns,
        options: TableOptions { durability, lateness_s, ..TableOptions::default() },
        if_not_exists: false,
    }
}

/// A table's id changes when it is truncated.
pub fn id(state: &ClusterState, table: usize) -> TableId {
    state.schema().tables().find(|it| it.name == TABLES[table].1).unwrap().id
}

pub fn view(node: &Node, table: usize) -> TableView {
    TableView::of(&node.state, id(&node.state, table)).unwrap()
}

pub fn key(partition: u8) -> PartitionKey {
    PartitionKey::from_bytes(vec![partition].into())
}

/// The read of a whole partition.
pub fn read(sim: &Sim, table: TableView, partition: u8, level: Consistency) -> ReadRequest {
    ReadRequest {
        table,
        targets: vec![ReadTarget { target: Target::Partition(key(partition)), slices: vec![Slice::all()] }],
        direction: Direction::Forward,
        limit: None,
        per_partition_limit: None,
        page_rows: u32::MAX,
        page_bytes: 8 << 20,
        paging: None,
        guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
        level,
        deadline: Instant(sim.now_us + TIMEOUT_US),
        observed: Stamp(0),
    }
}

/// A change of the row with this clustering key.
pub fn change(row: u64, change: &Change) -> changes::Change {
    let bytes = |value: u64| Bytes::copy_from_slice(&value.to_be_bytes());
    let clustering = vec![bytes(row)];
    let op = match change {
        Change::Delete => ChangeOp::DeleteRow(clustering),
        Change::Update { set, append } => {
            let set = (0..COLUMNS).filter_map(|at| Some((column(at), CellOp::Set(Some(bytes(set[at]?))))));
            let list_of = |value: u64| [&1u32.to_be_bytes()[..], &8u32.to_be_bytes(), &value.to_be_bytes()].concat();
            let append = append.map(|value| (LIST, CellOp::Append(list_of(value).into())));
            ChangeOp::Update(RowWrite { clustering, cells: set.chain(append).collect() })
        }
    };
    changes::Change { timestamp: None, ttl_s: None, op }
}

/// The only row of a page.
pub fn row_of(page: &ResultPage) -> Row {
    assert!(page.rows.len() <= 1, "the page is {page:?}");
    page.rows.first().map_or_else(Row::default, |row| values(&row.row, page.now_s))
}

pub fn values(row: &trefoil_model::Row, now_s: i64) -> Row {
    let number = |cell: &trefoil_model::Cell| Some(u64::from_be_bytes(cell.value_at(now_s)?[..].try_into().unwrap()));
    let elements = row.complex(LIST).into_iter().flat_map(|list| &list.cells);
    let mut elements: Vec<_> = elements.collect();
    elements.sort_by(|(a, _), (b, _)| trefoil_model::list::compare_list_paths(a, b));
    Row {
        columns: std::array::from_fn(|at| number(row.cell(column(at))?)),
        list: elements.into_iter().filter_map(|(_, cell)| number(cell)).collect(),
    }
}
