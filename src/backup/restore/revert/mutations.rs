//! Packs the rows that a revert writes to one partition into mutations. Each cell has its own timestamp, so they can
//! be divided anywhere.

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::{ClusteringKey, Complex, Mutation, PartitionKey, Row, TableId};

use crate::restore::partitions::{room, row_bytes};

/// Rows are gathered up to this size, in bytes.
const USUAL_BYTES: usize = 1 << 20;

/// The mutations of one partition, built row by row.
pub struct Mutations {
    open: Mutation,
    bytes: usize,
    /// The bytes that the rows of one record may take.
    room: usize,
    has_rows: bool,
}

impl Mutations {
    /// Creates a builder without rows.
    pub fn new(table: TableId, key: PartitionKey, record_bytes_max: usize) -> Mutations {
        Mutations { room: room(&key, record_bytes_max), open: Mutation::new(table, key), bytes: 0, has_rows: false }
    }

    /// Adds the next row; `None` is the static one. Returns the mutations that are full.
    pub fn push(&mut self, key: Option<&ClusteringKey>, mut row: Row) -> Vec<Bytes> {
        let bytes = row_bytes(key, &EncodedRow::encode(&row));
        if bytes > self.room && row.all_cells().nth(1).is_some() {
            let rest = split_off_half(&mut row);
            let mut full = self.push(key, row);
            full.extend(self.take());
            full.extend(self.push(key, rest));
            return full;
        }

        let full = if self.bytes + bytes > self.room.min(USUAL_BYTES) { self.take() } else { None };
        self.bytes += bytes;
        self.has_rows = true;
        match key {
            Some(key) => self.open.rows.push((key.clone(), row)),
            None => self.open.static_row = Some(row),
        }
        Vec::from_iter(full)
    }

    /// The mutation with the remaining rows. A partition without any gets an empty one, unless it `is_marked`.
    pub fn finish(mut self, is_marked: bool) -> Option<Bytes> {
        if self.has_rows || is_marked { self.take() } else { Some(self.encode()) }
    }

    fn take(&mut self) -> Option<Bytes> {
        if self.open.is_empty() {
            return None;
        }

        let mutation = self.encode();
        (self.open.static_row, self.open.rows, self.bytes) = (None, Vec::new(), 0);
        Some(mutation)
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        encode_mutation(&self.open, &mut out);
        out.into()
    }
}

/// Takes a part of a row that has at least two cells, and leaves the rest.
fn split_off_half(row: &mut Row) -> Row {
    let mut rest = Row::default();
    match (row.cells.len(), &mut row.complex[..]) {
        (0, [(column, only)]) => {
            let cells = only.cells.split_off(only.cells.len() / 2);
            rest.complex.push((*column, Complex { deletion: None, cells }));
        }
        (0, _) => rest.complex = row.complex.split_off(row.complex.len() / 2),
        (count, []) => rest.cells = row.cells.split_off(count / 2),
        _ => rest.complex = std::mem::take(&mut row.complex),
    }
    rest
}
