//! The simulated cluster's tables: few partitions of few rows, so that writers, deleters and readers collide.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_cluster::coordinator::ResultRow;
use trefoil_cluster::requests::changes::{self, CellOp, ChangeOp, ClusteringRange, RowWrite};
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    ClusteringKey, ColumnDefinition, ColumnId, ColumnKind, CreateKeyspace, CreateTable, Durability, Fragment,
    KeyspaceId, Order, PartitionKey, Row, Slice, TableId, TableOptions, Timestamps, Type, Vnode, VnodeBits,
};
use trefoil_storage::received;
use trefoil_storage::store::TableSpec;
use uuid::Uuid;

use super::history::{Change, Kind};
use super::metadata::applied;

pub const PARTITIONS: u8 = 12;
pub const ROWS: u8 = 6;
pub const VNODE_BITS: u8 = 2;

/// The column after the partition key and the clustering column.
pub const VALUE: ColumnId = ColumnId(3);

/// The index of the counter table, which is also the number of the other tables.
pub const COUNTERS: usize = 3;

/// Paging states are tied to a request by a fingerprint; here all requests share one.
pub const FINGERPRINT: u64 = 1;

/// Keyspace, durability, lateness in seconds and value type of each table. With a short lateness tombstones are purged
/// soon; with a long one a late write can get a new ID.
const TABLES: [(&str, Durability, u32, Type); 4] = [
    ("whole", Durability::Commit, 3, Type::Blob),
    ("whole", Durability::Periodic, 3, Type::Blob),
    ("two", Durability::Commit, 20, Type::Blob),
    ("whole", Durability::Commit, 20, Type::Counter),
];

/// What never changes about a table.
pub struct Table {
    pub id: TableId,
    pub keyspace: KeyspaceId,
    pub durability: Durability,
    /// The greatest that it ever has.
    pub lateness_us: i64,
}

pub struct Schema {
    pub tables: Vec<Table>,
    partitions: Vec<PartitionKey>,
    rows: Vec<ClusteringKey>,
    pub bits: VnodeBits,
}

impl Schema {
    /// Creates keyspace `whole` with a replica in every zone, keyspace `two` with two in `region`, and the tables.
    pub fn create(state: &mut ClusterState, region: &str, timestamps: Timestamps) -> Schema {
        for (name, replication) in [("whole", BTreeMap::new()), ("two", BTreeMap::from([(region.to_owned(), 2)]))] {
            let create = CreateKeyspace { name: name.to_owned(), replication, if_not_exists: false };
            *state = applied(state, &Entry::from(create)).0;
        }
        let mut tables = Vec::new();
        for (number, (keyspace, durability, lateness_s, value)) in (1..).zip(TABLES) {
            let column = |name: &str, ty, kind| ColumnDefinition { name: name.to_owned(), ty, kind };
            let table = CreateTable {
                keyspace: keyspace.to_owned(),
                name: format!("t{number}"),
                columns: vec![
                    column("k", Type::Blob, ColumnKind::PartitionKey),
                    column("c", Type::Blob, ColumnKind::Clustering(Order::Ascending)),
                    column("v", value, ColumnKind::Regular),
                ],
                options: TableOptions { durability, lateness_s, timestamps, ..TableOptions::default() },
                if_not_exists: false,
            };
            let id = TableId(Uuid::from_u128(number));
            *state = applied(state, &Entry::CreateTable { id, table }).0;
            let keyspace = state.schema().keyspace_named(keyspace).unwrap().id;
            tables.push(Table { id, keyspace, durability, lateness_us: i64::from(lateness_s) * 1_000_000 });
        }
        let row_key = |number| ClusteringKey::encode(&clustering(number), &[(Type::Blob, Order::Ascending)]).unwrap();
        Schema {
            tables,
            partitions: (0..PARTITIONS).map(|number| PartitionKey::from_bytes(vec![number].into())).collect(),
            rows: (0..ROWS).map(row_key).collect(),
            bits: state.ring().vnode_bits(),
        }
    }

    pub fn table_of(&self, id: TableId) -> Option<usize> {
        self.tables.iter().position(|table| table.id == id)
    }

    /// Every vnode of every keyspace.
    pub fn slices(&self) -> Vec<received::Slice> {
        let keyspaces: BTreeSet<KeyspaceId> = self.tables.iter().map(|table| table.keyspace).collect();
        keyspaces.into_iter().flat_map(|id| (0..self.bits.count()).map(move |vnode| (id, Vnode(vnode)))).collect()
    }

    pub fn partition(&self, number: u8) -> &PartitionKey {
        &self.partitions[usize::from(number)]
    }

    pub fn row(&self, number: u8) -> &ClusteringKey {
        &self.rows[usize::from(number)]
    }

    pub fn slice(&self, row: u8) -> Slice {
        Slice::one(self.row(row))
    }

    /// The resolved form of write number `write`. Its value holds that number.
    pub fn change(&self, table: &trefoil_model::Table, change: &Change, write: u64) -> changes::Change {
        let first = clustering(change.rows.start);
        // The lengths vary, so that pages and blocks end anywhere.
        let mut value = write.to_be_bytes().to_vec();
        value.resize(8 + (write % 37) as usize, 7);
        let mut cells = vec![(VALUE, CellOp::Set(Some(value.into())))];
        let added = table.columns.last().filter(|column| column.id != VALUE);
        cells.extend(added.map(|column| (column.id, CellOp::Set(Some(Bytes::new())))));
        let (op, ttl_s) = match change.kind {
            Kind::Put { ttl_s } => (ChangeOp::Insert(RowWrite { clustering: first, cells }), Some(ttl_s)),
            Kind::Update { ttl_s } => (ChangeOp::Update(RowWrite { clustering: first, cells }), Some(ttl_s)),
            Kind::DeleteRow => (ChangeOp::DeleteRow(first), None),
            Kind::DeleteRange => {
                let to = clustering(change.rows.end - 1);
                (ChangeOp::DeleteRange(ClusteringRange { from: first, to, ..ClusteringRange::default() }), None)
            }
            Kind::DeletePartition => (ChangeOp::DeletePartition, None),
        };
        changes::Change { timestamp: None, ttl_s, op }
    }

    /// Partition, row and number of each value in a client's page.
    pub fn results(&self, rows: &[ResultRow], now_s: i64) -> Vec<(u8, u8, u64)> {
        let result = |row: &ResultRow| {
            Some((row.partition.bytes()[0], self.row_number(row.clustering.as_ref()?)?, number_in(&row.row, now_s)?))
        };
        rows.iter().filter_map(result).collect()
    }

    /// Partition, row and number of each value in a replica's page.
    pub fn shown(&self, fragments: &[Fragment<EncodedRow>], now_s: i64) -> Vec<(u8, u8, u64)> {
        let (mut shown, mut partition) = (Vec::new(), 0);
        for fragment in fragments {
            match fragment {
                Fragment::Partition(header) => partition = header.key.bytes()[0],
                Fragment::Row(key, row) => {
                    let number = row.decode().ok().and_then(|row| number_in(&row, now_s));
                    shown.extend(self.row_number(key).zip(number).map(|(row, number)| (partition, row, number)));
                }
                Fragment::Change(..) => {}
            }
        }
        shown
    }

    fn row_number(&self, key: &ClusteringKey) -> Option<u8> {
        (0..ROWS).find(|number| self.row(*number) == key)
    }
}

/// The tables as the store needs them.
pub fn specs(state: &ClusterState) -> Vec<TableSpec> {
    let spec = |table: &trefoil_model::Table| TableSpec {
        id: table.id,
        keyspace: table.keyspace,
        durability: table.options.durability,
        lateness_s: table.options.lateness_s,
        compaction: table.options.compaction.clone(),
        space: Default::default(),
        clustering: table.clustering_types(),
        columns: table.columns.iter().map(|column| (column.id, column.ty.clone())).collect(),
        content: Default::default(),
        live: None,
        label: Default::default(),
    };
    state.schema().stored_tables().map(|table| spec(table)).collect()
}

fn clustering(row: u8) -> Vec<Bytes> {
    vec![vec![row].into()]
}

/// The write that a visible row comes from, or the value of its counter.
fn number_in(row: &Row, now_s: i64) -> Option<u64> {
    row.cell(VALUE)?.bytes_at(now_s)?.first_chunk::<8>().map(|number| u64::from_be_bytes(*number))
}
