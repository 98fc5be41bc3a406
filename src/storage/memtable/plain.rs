//! Reads a slice of a partition that contains only rows, as bytes and without fragments.
//!
//! Rows are taken in batches, each under one acquisition of the shard's lock. Small ones are copied into one buffer,
//! which costs less than sharing the memory of their chunks.

use std::ops::Range;

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::{ClusteringKey, Direction, PartitionKey, Result, Slice};

use super::arena::{Arena, Place};
use super::partition::Batch;
use super::{Memtable, shard_of};

/// A larger row is shared instead of copied, in bytes.
const COPIED_BYTES_MAX: usize = 1 << 10;

/// A reader of the rows in one slice of a partition of a memtable.
pub(crate) struct MemoryRows<'a> {
    table: &'a Memtable,
    key: &'a PartitionKey,
    direction: Direction,
    /// The part of the slice from the batch on.
    slice: Slice,
    batch: Vec<Row>,
    copied: Vec<u8>,
    /// The current row of the batch.
    at: usize,
    has_only_rows: bool,
}

enum Row {
    Copied { key: Range<usize>, row: Range<usize> },
    Shared(Box<(ClusteringKey, EncodedRow)>),
}

impl Memtable {
    /// Opens a row-only read. It takes its first batch at once, so a read that fits into that sees every mutation
    /// atomically.
    pub(crate) fn plain_rows<'a>(
        &'a self,
        key: &'a PartitionKey,
        slice: &Slice,
        direction: Direction,
    ) -> MemoryRows<'a> {
        let mut rows = MemoryRows {
            table: self,
            key,
            direction,
            slice: slice.clone(),
            batch: Vec::new(),
            copied: Vec::new(),
            at: 0,
            has_only_rows: true,
        };
        rows.take_batch();
        rows
    }
}

impl MemoryRows<'_> {
    /// False once the reader has found a static row, or a deletion of more than one row. It then has no current row.
    pub(crate) fn has_only_rows(&self) -> bool {
        self.has_only_rows
    }

    /// Whether there is a current row.
    pub(crate) fn has_row(&self) -> bool {
        self.at < self.batch.len()
    }

    /// The clustering bytes and the encoding of the current row.
    #[inline]
    pub(crate) fn row(&self) -> (&[u8], &[u8]) {
        self.row_at(self.at)
    }

    /// The number of rows in the batch, and the size of the small ones in bytes.
    pub(crate) fn within_reach(&self) -> (usize, usize) {
        (self.batch.len(), self.copied.len())
    }

    /// Advances to the next row.
    #[inline]
    pub(crate) fn advance(&mut self) -> Result<()> {
        self.at += 1;
        if self.at == Batch::FULL { self.take_next_batch() } else { Ok(()) }
    }

    #[inline]
    fn row_at(&self, at: usize) -> (&[u8], &[u8]) {
        match &self.batch[at] {
            Row::Copied { key, row } => (&self.copied[key.clone()], &self.copied[row.clone()]),
            Row::Shared(shared) => (shared.0.bytes(), shared.1.bytes()),
        }
    }

    fn take_next_batch(&mut self) -> Result<()> {
        let last = ClusteringKey::from_bytes(Bytes::copy_from_slice(self.row_at(self.at - 1).0))?;
        match self.direction {
            Direction::Forward => self.slice.start = last.after(),
            Direction::Reverse => self.slice.end = last.before(),
        }

        self.batch.clear();
        self.copied.clear();
        self.at = 0;
        self.take_batch();
        Ok(())
    }

    fn take_batch(&mut self) {
        let shard = self.table.shards[shard_of(self.key.token())].read();
        let Some(partition) = shard.partition(self.key) else { return };
        let Some(places) = partition.only_rows(&self.slice, self.direction, &shard.arena) else {
            self.has_only_rows = false;
            return;
        };

        // Rows are stored in write order, so each is a cache miss. Prefetching overlaps the misses.
        let places = places.take(Batch::FULL);
        let count = places.clone().inspect(|place| shard.arena.prefetch_row(*place)).count();
        self.batch.reserve(count);
        for place in places {
            self.push(place, &shard.arena);
        }
    }

    #[inline]
    fn push(&mut self, place: Place, arena: &Arena) {
        let (key, row) = arena.fields(place);
        let bytes = key.len() + row.len();
        if bytes > COPIED_BYTES_MAX {
            return self.batch.push(Row::Shared(Box::new(arena.row(place))));
        }

        // The other rows are probably about as large.
        if self.copied.is_empty() {
            self.copied.reserve(bytes * self.batch.capacity());
        }
        let start = self.copied.len();
        self.copied.extend_from_slice(key);
        self.copied.extend_from_slice(row);
        self.batch.push(Row::Copied { key: start..start + key.len(), row: start + key.len()..start + bytes });
    }
}
