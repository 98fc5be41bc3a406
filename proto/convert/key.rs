//! Converts keys and row ranges between lists of values and the core's ordered bytes, using the columns of a table.

use bytes::Bytes;
use trefoil_cluster::requests::changes;
use trefoil_model::{Bound, ClusteringKey, Column, Invalid, Order, PartitionKey, Slice, Table, Type};
use trefoil_proto::convert::{Result, value};
use trefoil_proto::v1::{ClusteringRange, InvalidDetail, Value};

/// Encodes a partition key from one value per column.
pub fn partition_key(
    values: impl IntoIterator<Item = Value, IntoIter: ExactSizeIterator>,
    table: &Table,
) -> Result<PartitionKey> {
    let values = values.into_iter();
    if values.len() != table.partition_key().count() {
        return Err(Invalid::wrong_count("partition key", values.len(), table.partition_key()).into());
    }
    let components = components(values, table.partition_key())?;
    PartitionKey::encode(&components, table.partition_types()).map_err(|error| InvalidDetail::from_core(&error))
}

/// The CQL bytes of the first clustering columns of `table`.
pub fn clustering_prefix(values: Vec<Value>, table: &Table) -> Result<Vec<Bytes>> {
    let columns = || table.clustering().map(|(column, _)| column);
    if values.len() > columns().count() {
        return Err(Invalid::wrong_count("clustering key", values.len(), columns()).into());
    }
    components(values.into_iter(), columns())
}

/// A range of rows of `table` with its values as CQL bytes.
pub(crate) fn clustering_range(range: ClusteringRange, table: &Table) -> Result<changes::ClusteringRange> {
    let ClusteringRange { from, from_exclusive, to, to_exclusive } = range;
    let from = clustering_prefix(from, table)?;
    let to = clustering_prefix(to, table)?;
    Ok(changes::ClusteringRange { from, from_exclusive, to, to_exclusive })
}

/// The encoding of one table's clustering columns. It is built once per request, not per row.
#[derive(Debug)]
pub struct Clustering<'a> {
    table: &'a Table,
    columns: Vec<&'a Column>,
    types: Vec<(Type, Order)>,
}

impl<'a> Clustering<'a> {
    /// Creates the encoding for `table`.
    pub fn new(table: &'a Table) -> Clustering<'a> {
        let columns = table.clustering().map(|(column, _)| column).collect();
        Clustering { table, columns, types: table.clustering_types() }
    }

    /// Whether the table has no clustering columns, hence one row per partition.
    pub fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }

    /// Encodes a clustering key from one value per column.
    pub fn key(&self, values: Vec<Value>) -> Result<ClusteringKey> {
        if values.len() != self.columns.len() {
            return Err(Invalid::wrong_count("clustering key", values.len(), self.columns.iter().copied()).into());
        }
        let components = components(values.into_iter(), self.columns.iter().copied())?;
        ClusteringKey::encode(&components, &self.types).map_err(|error| InvalidDetail::from_core(&error))
    }

    /// The slice of all rows whose key begins with `values`. It is a single row if there is a value for each column.
    pub fn prefix(&self, values: Vec<Value>) -> Result<Slice> {
        let prefix = clustering_prefix(values, self.table)?;
        Ok(Slice { start: self.before(&prefix)?, end: self.after(&prefix)? })
    }

    /// The slice for a range of rows. It has `start >= end` if the range is empty.
    pub fn range(&self, range: ClusteringRange) -> Result<Slice> {
        Ok(clustering_range(range, self.table)?.slice(&self.types)?)
    }

    /// The values of an encoded key.
    pub fn decode(&self, key: &ClusteringKey) -> trefoil_model::Result<Vec<Bytes>> {
        key.decode(&self.types)
    }

    /// The clustering columns in key order.
    pub fn columns(&self) -> &[&'a Column] {
        &self.columns
    }

    fn before(&self, prefix: &[Bytes]) -> Result<Bound> {
        Bound::before(prefix, &self.types).map_err(|error| InvalidDetail::from_core(&error))
    }

    fn after(&self, prefix: &[Bytes]) -> Result<Bound> {
        Bound::after(prefix, &self.types).map_err(|error| InvalidDetail::from_core(&error))
    }
}

/// Sorts slices and joins those that overlap or touch; drops those that are empty.
pub fn disjoint(mut slices: Vec<Slice>) -> Vec<Slice> {
    slices.retain(|slice| !slice.is_empty());
    slices.sort_by(|a, b| a.start.cmp(&b.start));

    let mut joined: Vec<Slice> = Vec::with_capacity(slices.len());
    for slice in slices {
        match joined.last_mut() {
            Some(last) if slice.start <= last.end => last.end = slice.end.max(last.end.clone()),
            _ => joined.push(slice),
        }
    }
    joined
}

/// The bytes of the first columns of a key.
fn components<'a>(
    values: impl Iterator<Item = Value>,
    columns: impl Iterator<Item = &'a Column>,
) -> Result<Vec<Bytes>> {
    let encode = |(value, column): (Value, &Column)| match value::to_bytes(value, &column.ty) {
        Ok(Some(bytes)) => Ok(bytes),
        Ok(None) => Err(InvalidDetail::new("null in a key").column(&column.name)),
        Err(invalid) => Err(invalid.column(&column.name)),
    };
    values.zip(columns).map(encode).collect()
}
