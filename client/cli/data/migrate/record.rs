//! Rows in the form in which both clusters are compared and copied: CQL bytes, with a write time and an expiry for each
//! cell and element.

use bytes::Bytes;
use trefoil_model::{ClusteringKey, Column, ColumnKind, Order, PartitionKey, Table, Token, Type};
use trefoil_proto::convert::value::raw;
use trefoil_proto::v1;

use crate::values::json::key_object;

/// The write time and expiry of a cell, element or marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Validity {
    /// The write timestamp.
    pub written_us: i64,
    /// The expiry, in seconds since 1970; `None` for never.
    pub expiry_s: Option<i64>,
}

impl Validity {
    /// The validity from the earlier write time to the later expiry.
    pub fn widest(self, other: Validity) -> Validity {
        let expiry_s = self.expiry_s.zip(other.expiry_s).map(|(one, other)| one.max(other));
        Validity { written_us: self.written_us.min(other.written_us), expiry_s }
    }
}

/// The value of a column, or one element of a non-frozen column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// An index into [`Layout::cells`].
    pub column: usize,
    /// A set's element, a map's key, a field's position or, in the target, a list element's ID; otherwise empty.
    pub path: Bytes,
    /// The value; empty for an element of a set.
    pub value: Bytes,
    /// `None` for a counter, and where the source hides it.
    pub validity: Option<Validity>,
}

/// The primary key of a row, or of a partition's static columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// The values of the partition key.
    pub partition: Vec<Bytes>,
    /// The values of the clustering key; `None` for the static columns.
    pub clustering: Option<Vec<Bytes>>,
    /// Orders keys as the target does.
    pub position: (PartitionKey, Option<ClusteringKey>),
}

impl Key {
    /// The token of the key in the target.
    pub fn token(&self) -> Token {
        self.position.0.token()
    }

    /// The values of the partition key, followed by those of the clustering key.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        self.partition.iter().chain(self.clustering.iter().flatten())
    }

    /// The partition key for a request.
    pub fn wire_partition(&self) -> Vec<v1::Value> {
        self.partition.iter().cloned().map(raw).collect()
    }

    /// The clustering key for a request.
    pub fn wire_clustering(&self) -> Vec<v1::Value> {
        self.clustering.iter().flatten().cloned().map(raw).collect()
    }
}

/// The regular columns of a row, or the static columns of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The key of the row or partition.
    pub key: Key,
    /// Its token in the cluster that it was read from.
    pub token: i64,
    /// The elements in ascending order of columns. The elements of a list are in list order.
    pub cells: Vec<Element>,
    /// The row marker, which only the target reveals.
    pub marker: Option<Validity>,
}

impl Record {
    /// The elements of one column.
    pub fn column(&self, column: usize) -> &[Element] {
        let rest = &self.cells[self.cells.partition_point(|cell| cell.column < column)..];
        &rest[..rest.partition_point(|cell| cell.column == column)]
    }

    /// The validity from the oldest write time to the latest expiry of its cells, as far as those are known.
    pub fn widest(&self) -> Option<Validity> {
        self.cells.iter().filter_map(|cell| cell.validity).reduce(Validity::widest)
    }

    /// Its highest known timestamp.
    pub fn newest_us(&self) -> Option<i64> {
        newest_us(&self.cells).max(self.marker.map(|marker| marker.written_us))
    }

    /// Whether the source hashes different bytes of the key than the target, as for a user-defined value that ends in
    /// null.
    pub fn has_other_token(&self) -> bool {
        self.token != self.key.token().0
    }
}

/// The highest known timestamp of some elements.
pub fn newest_us(elements: &[Element]) -> Option<i64> {
    elements.iter().filter_map(|element| element.validity).map(|validity| validity.written_us).max()
}

/// The lowest known timestamp of some elements.
pub fn oldest_us(elements: &[Element]) -> Option<i64> {
    elements.iter().filter_map(|element| element.validity).map(|validity| validity.written_us).min()
}

/// A row that the target cannot hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// Its key, as a JSON object.
    pub key: String,
    /// Why the target cannot hold it.
    pub reason: String,
}

/// A table of the target, whose columns the source has too.
#[derive(Debug)]
pub struct Layout {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table. Its key columns come first.
    pub table: Table,
    /// The number of partition key columns.
    pub partition_columns: usize,
    /// The clustering columns.
    pub clustering: Vec<(Type, Order)>,
    /// The static and regular columns.
    pub cells: Vec<Column>,
}

impl Layout {
    /// The layout of a table.
    pub fn new(keyspace: &str, table: Table) -> Layout {
        let cells = table.columns.iter().filter(|it| matches!(it.kind, ColumnKind::Static | ColumnKind::Regular));
        let cells = cells.cloned().collect();
        let partition_columns = table.partition_key().count();
        let clustering = table.clustering_types();
        Layout { keyspace: keyspace.to_owned(), table, partition_columns, clustering, cells }
    }

    /// `keyspace.table`
    pub fn name(&self) -> String {
        format!("{}.{}", self.keyspace, self.table.name)
    }

    /// The columns of the primary key.
    pub fn key_columns(&self) -> &[Column] {
        &self.table.columns[..self.partition_columns + self.clustering.len()]
    }

    /// Whether its values are counters.
    pub fn has_counters(&self) -> bool {
        self.cells.iter().any(|column| column.ty == Type::Counter)
    }

    /// Whether one of its cells is a list that is not frozen.
    pub fn is_list(&self, column: usize) -> bool {
        matches!(self.cells[column].ty, Type::List { frozen: false, .. })
    }

    /// Builds a key from canonical values.
    pub fn key(&self, partition: Vec<Bytes>, clustering: Option<Vec<Bytes>>) -> trefoil_model::Result<Key> {
        let row = clustering.as_ref().map(|values| ClusteringKey::encode(values, &self.clustering)).transpose()?;
        let position = (PartitionKey::encode(&partition, self.table.partition_types())?, row);
        Ok(Key { partition, clustering, position })
    }

    /// A copy of a key that does not keep its page's buffer alive.
    pub fn detached(&self, key: &Key) -> trefoil_model::Result<Key> {
        let copied = |values: &[Bytes]| values.iter().map(|value| Bytes::copy_from_slice(value)).collect::<Vec<_>>();
        self.key(copied(&key.partition), key.clustering.as_deref().map(copied))
    }

    /// The values of a key, as a JSON object.
    pub fn key_json<'a>(&self, values: impl Iterator<Item = &'a Bytes>) -> String {
        let columns = self.key_columns().iter().map(|column| (column.name.as_str(), &column.ty));
        key_object(columns, &values.cloned().map(raw).collect::<Vec<_>>())
    }
}
