//! The schema as recorded in the metadata log: keyspaces, tables and columns.

use std::collections::BTreeMap;
use std::fmt;

use uuid::Uuid;

use super::compaction::CompactionOptions;
use super::index::Index;
use super::inert::InertOptions;
use super::purge::PurgeBy;
use super::types::Type;
use super::view::View;

/// A keyspace's ID, assigned by the metadata log. A name may be reused, but an ID never is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyspaceId(pub u32);

/// A table's ID. A table that is dropped and created again gets a new one, so that old data cannot reappear.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(pub Uuid);

/// The tables that every keyspace has for Trefoil's own use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalTable {
    /// The proposals of conditional writes.
    Proposals = 1,
    /// The logged batches in progress.
    Batches = 2,
}

/// The first bytes of an internal table's ID. They make it a UUID of version 8, which no other table has.
const INTERNAL_PREFIX: [u8; 7] = *b"trefoi\x80";

/// The high four bits of the byte that follows [`INTERNAL_PREFIX`] in the ID of a change log.
const CHANGE_LOG_KIND: u8 = 0x30;

impl TableId {
    /// The ID of an internal table.
    pub fn internal(keyspace: KeyspaceId, kind: InternalTable) -> TableId {
        let mut id = [0; 16];
        id[..7].copy_from_slice(&INTERNAL_PREFIX);
        (id[7], id[8]) = (kind as u8, 0x80);
        id[12..].copy_from_slice(&keyspace.0.to_be_bytes());
        TableId(Uuid::from_bytes(id))
    }

    /// The ID of the internal table that holds the changes of the stream with this number.
    pub fn change_log(keyspace: KeyspaceId, number: u32) -> TableId {
        let [high, low @ ..] = number.to_be_bytes();
        let mut id = [0; 16];
        id[..7].copy_from_slice(&INTERNAL_PREFIX);
        id[7] = CHANGE_LOG_KIND | (high >> 4);
        id[8] = 0x80 | (high & 0x0f);
        id[9..12].copy_from_slice(&low);
        id[12..].copy_from_slice(&keyspace.0.to_be_bytes());
        TableId(Uuid::from_bytes(id))
    }

    /// Whether this is a change log, which is one kind of internal table.
    pub fn is_change_log(self) -> bool {
        self.is_internal() && (self.0.as_bytes()[7] & 0xf0) == CHANGE_LOG_KIND
    }

    /// The stream number of a change log.
    pub fn change_log_number(self) -> Option<u32> {
        let id = self.0.as_bytes();
        self.is_change_log().then(|| u32::from_be_bytes([(id[7] << 4) | (id[8] & 0x0f), id[9], id[10], id[11]]))
    }

    /// Whether this is an internal table. Statements do not see those, and no restore creates one.
    pub fn is_internal(self) -> bool {
        self.0.as_bytes().starts_with(&INTERNAL_PREFIX)
    }

    /// The keyspace of an internal table.
    pub fn internal_keyspace(self) -> Option<KeyspaceId> {
        self.is_internal().then(|| KeyspaceId(self.0.as_u128() as u32))
    }
}

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A column's ID within its table, which is never reused. The cells of a row are in the order of their IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ColumnId(pub u32);

/// The IDs of a table's current columns, used to separate their data from that of dropped columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveColumns {
    /// The column IDs, in ascending order.
    ids: Vec<ColumnId>,
}

impl LiveColumns {
    /// The columns of `table`.
    pub fn of(table: &Table) -> LiveColumns {
        table.columns.iter().map(|column| column.id).collect()
    }

    /// Whether the table has this column.
    pub fn contains(&self, id: ColumnId) -> bool {
        // IDs begin at 1 and have no gap unless a column was dropped.
        let place = (id.0 as usize).checked_sub(1);
        place.and_then(|place| self.ids.get(place)) == Some(&id) || self.ids.binary_search(&id).is_ok()
    }

    /// Whether the table has all columns from 1 to this one.
    pub fn contains_all_up_to(&self, id: ColumnId) -> bool {
        self.ids.first() == Some(&ColumnId(1)) && self.ids.get((id.0 as usize).wrapping_sub(1)) == Some(&id)
    }
}

impl FromIterator<ColumnId> for LiveColumns {
    fn from_iter<I: IntoIterator<Item = ColumnId>>(ids: I) -> LiveColumns {
        let mut ids: Vec<ColumnId> = ids.into_iter().collect();
        ids.sort_unstable();
        LiveColumns { ids }
    }
}

/// A set of tables that are replicated alike.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyspace {
    /// The keyspace's ID.
    pub id: KeyspaceId,
    /// 1..=48 characters of `[A-Za-z0-9_]`.
    pub name: String,
    /// Copies per region, each at most the number of that region's zones; empty: one copy per zone in every region.
    pub replication: BTreeMap<String, u32>,
}

/// One table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The table's ID.
    pub id: TableId,
    /// The keyspace that it belongs to.
    pub keyspace: KeyspaceId,
    /// 1..=192 characters of `[A-Za-z0-9_]`.
    pub name: String,
    /// 1 when the table is created, and incremented by each change.
    pub version: u64,
    /// Partition key by position, then clustering by position, then static and regular columns as declared.
    pub columns: Vec<Column>,
    /// The options of its `WITH` clause.
    pub options: TableOptions,
}

/// One column of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    /// The column's ID.
    pub id: ColumnId,
    /// 1..=192 characters; case is kept, CQL folds it unless quoted.
    pub name: String,
    /// The type of its values.
    pub ty: Type,
    /// Its role in the table.
    pub kind: ColumnKind,
}

/// The role of a column in its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnKind {
    /// Part of the partition key. `Table::columns` lists these columns in key order.
    PartitionKey,
    /// Part of the clustering key. `Table::columns` lists these columns in key order.
    Clustering(Order),
    /// One value per partition.
    Static,
    /// One value per row.
    Regular,
}

/// The order of a clustering column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Small values first.
    Ascending,
    /// Large values first.
    Descending,
}

/// When a write to the table is acknowledged by a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// After the fsync that covers it.
    #[default]
    Commit,
    /// After it was written to the log. The fsync follows within 10 s, so a power loss can lose one node's last 10 s of
    /// writes.
    Periodic,
}

/// Which write timestamps a table accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Timestamps {
    /// Timestamps from the table's lateness before the current time to three days after it.
    #[default]
    Bounded,
    /// All timestamps. A write further back than the lateness suspends tombstone purging for a while.
    Any,
}

/// The options of a table's `WITH` clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableOptions {
    /// The time to live of writes that specify none, in seconds; 0 for no expiry.
    pub default_ttl_s: u32,
    /// How far a write's timestamp may lie before its HLC timestamp, in seconds.
    pub lateness_s: u32,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// A free-form description.
    pub comment: String,
    /// How its files are compacted.
    pub compaction: CompactionOptions,
    /// Which write timestamps it accepts.
    pub timestamps: Timestamps,
    /// Options that are stored as given. Only `changes_kept_s`, `compression` and `space_goal` have an effect.
    pub inert: InertOptions,
    /// Its declared indexes, by ascending name. Empty when a table is created.
    pub indexes: Vec<Index>,
    /// The measure of the age of its tombstones.
    pub purge_by: PurgeBy,
    /// Its materialized views, by ascending name. Empty when a table is created.
    pub views: Vec<View>,
}

impl Default for TableOptions {
    fn default() -> Self {
        TableOptions {
            default_ttl_s: 0,
            lateness_s: 3_600,
            durability: Durability::Commit,
            comment: String::new(),
            compaction: CompactionOptions::default(),
            timestamps: Timestamps::Bounded,
            inert: InertOptions::new(),
            indexes: Vec::new(),
            purge_by: PurgeBy::Timestamp,
            views: Vec::new(),
        }
    }
}

impl Table {
    /// The suffix of a staged table's name. No name that a user gives can contain `$`.
    pub const STAGED_SUFFIX: &str = "$rewind";

    /// Whether a rewind is loading this table to replace a live one.
    pub fn is_staged(&self) -> bool {
        self.name.ends_with(Table::STAGED_SUFFIX)
    }

    /// Whether the columns outside the key are counters. Either all are, or none.
    pub fn has_counters(&self) -> bool {
        let is_cell = |column: &&Column| matches!(column.kind, ColumnKind::Static | ColumnKind::Regular);
        self.columns.iter().find(is_cell).is_some_and(|column| matches!(column.ty, Type::Counter))
    }

    /// The partition key columns, in key order.
    pub fn partition_key(&self) -> impl Iterator<Item = &Column> + Clone {
        self.columns.iter().filter(|column| column.kind == ColumnKind::PartitionKey)
    }

    /// The clustering columns with their order, in key order.
    pub fn clustering(&self) -> impl Iterator<Item = (&Column, Order)> {
        self.columns.iter().filter_map(|column| match column.kind {
            ColumnKind::Clustering(order) => Some((column, order)),
            _ => None,
        })
    }

    /// The column called `name`.
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// The column with this ID.
    pub fn column_by_id(&self, id: ColumnId) -> Option<&Column> {
        self.columns.iter().find(|column| column.id == id)
    }

    /// The types and orders of the clustering columns, by which [`super::ClusteringKey`] and [`super::Bound`] are
    /// encoded.
    pub fn clustering_types(&self) -> Vec<(Type, Order)> {
        self.clustering().map(|(column, order)| (column.ty.clone(), order)).collect()
    }

    /// The types of the partition key columns, by which [`super::PartitionKey`] is encoded.
    pub fn partition_types(&self) -> impl Iterator<Item = &Type> + Clone {
        self.partition_key().map(|column| &column.ty)
    }
}
