//! Builds the mutations that replace a partition: its deletion at a timestamp t, and the given rows at t + 1.
//!
//! That is one mutation if the rows fit. Otherwise the deletion is in the last one, so an interrupted rewrite leaves a
//! mix of old and present rows, and never an empty partition.

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::RowList;
use trefoil_model::{ClusteringKey, Deletion, Fragment, Mutation, PartitionKey, Result, TableId, Timestamp};

use super::rows::{KeyedRow, with_timestamp};

/// The most bytes of a record besides its partition key and its rows.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// The most bytes of the two lengths in front of a row.
const ROW_OVERHEAD_BYTES: usize = 8;

/// The bytes that rows may take in one record.
pub(in crate::restore) fn room(key: &PartitionKey, record_bytes_max: usize) -> usize {
    record_bytes_max.saturating_sub(key.bytes().len() + RECORD_OVERHEAD_BYTES)
}

/// The bytes that a row takes in a mutation. They do not depend on its timestamp.
pub(in crate::restore) fn row_bytes(key: Option<&ClusteringKey>, row: &EncodedRow) -> usize {
    key.map_or(0, |key| key.bytes().len()) + row.bytes().len() + ROW_OVERHEAD_BYTES
}

/// Predicts how a [`Rewrite`] divides its rows.
#[derive(Debug, Clone, Copy)]
pub struct RewriteSize {
    room: usize,
    total: usize,
    largest: usize,
}

impl RewriteSize {
    /// The size of a rewrite without rows.
    pub fn new(key: &PartitionKey, record_bytes_max: usize) -> RewriteSize {
        RewriteSize { room: room(key, record_bytes_max), total: 0, largest: 0 }
    }

    /// Counts a row.
    pub fn add(&mut self, (key, row): &KeyedRow) {
        let bytes = row_bytes(key.as_ref(), &EncodedRow::encode(row));
        (self.total, self.largest) = (self.total.saturating_add(bytes), self.largest.max(bytes));
    }

    /// The bytes of all rows.
    pub fn bytes(&self) -> usize {
        self.total
    }

    /// Whether one mutation holds all rows.
    pub fn is_atomic(&self) -> bool {
        self.total <= self.room
    }

    /// Whether each row fits into a mutation. A collection can outgrow that.
    pub fn is_writable(&self) -> bool {
        self.largest <= self.room
    }
}

/// The mutations of one partition, built row by row.
#[derive(Debug)]
pub struct Rewrite {
    /// The current mutation without its rows.
    head: Mutation,
    rows: RowList,
    bytes: usize,
    room: usize,
    deletion: Deletion,
}

impl Rewrite {
    /// A rewrite whose rows have the timestamp after that of `deletion`.
    pub fn new(table: TableId, key: PartitionKey, deletion: Deletion, record_bytes_max: usize) -> Rewrite {
        let room = room(&key, record_bytes_max);
        Rewrite { head: Mutation::new(table, key), rows: RowList::default(), bytes: 0, room, deletion }
    }

    /// Adds the next row, with its expiries unchanged. Returns the encoded mutation before it, if that is full.
    pub fn push(&mut self, (key, row): KeyedRow) -> Option<Bytes> {
        let row = with_timestamp(row, Timestamp(self.deletion.timestamp.0 + 1));
        let encoded = EncodedRow::encode(&row);
        let bytes = row_bytes(key.as_ref(), &encoded);

        let full = (self.bytes > 0 && self.bytes + bytes > self.room).then(|| self.take());
        self.bytes += bytes;
        match key {
            Some(key) => self.rows.push(&key, &encoded),
            None => self.head.static_row = Some(row),
        }
        full
    }

    /// The last encoded mutation.
    pub fn finish(mut self) -> Bytes {
        self.head.deletion = Some(self.deletion);
        self.take()
    }

    fn take(&mut self) -> Bytes {
        let mutation = std::mem::take(&mut self.rows).into_mutation(&self.head);
        (self.head.static_row, self.bytes) = (None, 0);
        mutation
    }
}

/// The latest timestamp in a fragment, deletions included. A rewrite must not be earlier: a later cell would survive
/// it, and a later deletion would hide its rows.
pub(in crate::restore) fn newest_timestamp(fragment: &Fragment<EncodedRow>) -> Result<Option<Timestamp>> {
    let (row, deletion) = match fragment {
        Fragment::Partition(header) => (header.static_row.as_ref(), header.deletion),
        Fragment::Row(_, row) => (Some(row), None),
        Fragment::Change(_, deletion) => (None, *deletion),
    };
    Ok(row.map(EncodedRow::newest_timestamp).transpose()?.max(deletion.map(|deletion| deletion.timestamp)))
}
