//! Splits a repair mutation that is too large for one log record.
//!
//! Every write fits one record, but a row merged from many writes need not. Merging is commutative and works cell by
//! cell, so any partition of a mutation's cells and deletions, applied in any order, has the effect of the whole.
//!
//! Cells with one timestamp stay in one piece if they fit, so that a reader of the repaired replica does not see half of
//! a write. Pieces are in timestamp order.

use bytes::Bytes;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, Complex, Deletion, Liveness, Mutation, RangeDeletion, Row, Timestamp,
};

/// Upper bound of a piece's encoded size in bytes, without its partition key. It is the size of the largest write, which
/// every log and link accepts. A single cell always fits, because it arrived in one write.
pub(super) const PIECE_BYTES_MAX: usize = 16 << 20;

/// Upper bound of the encoded bytes of a cell, a deletion or a row header, without values, paths and keys.
const OVERHEAD_BYTES: usize = 48;

/// The smallest part of a mutation that can be applied alone.
#[derive(Clone, Copy)]
enum Unit<'a> {
    PartitionDeletion(Deletion),
    Range(&'a RangeDeletion),
    /// The key is `None` for the static row.
    InRow(Option<&'a ClusteringKey>, RowUnit<'a>),
}

#[derive(Clone, Copy)]
enum RowUnit<'a> {
    Marker(Liveness),
    Deletion(Deletion),
    Cell(ColumnId, &'a Cell),
    CollectionDeletion(ColumnId, Deletion),
    Element(ColumnId, &'a Bytes, &'a Cell),
}

/// Mutations that together have the effect of `mutation`. Each takes at most `bytes_max`, unless it is a single cell.
pub(super) fn split(mutation: Mutation, bytes_max: usize) -> Vec<Mutation> {
    if size(units(&mutation), None) <= bytes_max {
        return vec![mutation];
    }

    let units: Vec<Unit<'_>> = units(&mutation).collect();
    let assigned = assign(&units, bytes_max);
    let count = assigned.iter().max().map_or(0, |last| last + 1);
    let mut pieces = vec![Mutation::new(mutation.table, mutation.key.clone()); count];

    // Keep the order of the mutation, so that the rows, columns and paths of every piece ascend.
    for (unit, piece) in units.iter().zip(assigned) {
        unit.add_to(&mut pieces[piece]);
    }
    pieces
}

/// The index of each unit's piece.
fn assign(units: &[Unit<'_>], bytes_max: usize) -> Vec<usize> {
    let mut by_time: Vec<usize> = (0..units.len()).collect();
    by_time.sort_by_key(|at| units[*at].timestamp());

    let mut assigned = vec![0; units.len()];
    let mut piece = 0;
    let mut used = 0;
    let mut previous = None;

    for write in by_time.chunk_by(|a, b| units[*a].timestamp() == units[*b].timestamp()) {
        let write_bytes = size(write.iter().map(|at| units[*at]), previous);
        for (nth, at) in write.iter().enumerate() {
            let unit = units[*at];
            let needed = if nth == 0 { write_bytes } else { unit.bytes(previous) };
            if used > 0 && used + needed > bytes_max {
                (piece, used, previous) = (piece + 1, 0, None);
            }
            used += unit.bytes(previous);
            (assigned[*at], previous) = (piece, Some(unit));
        }
    }
    assigned
}

/// Upper bound of the encoded bytes of `units` when they follow `previous` in a piece.
fn size<'a>(units: impl Iterator<Item = Unit<'a>>, mut previous: Option<Unit<'a>>) -> usize {
    units.map(|unit| unit.bytes(previous.replace(unit))).sum()
}

fn units(mutation: &Mutation) -> impl Iterator<Item = Unit<'_>> {
    let static_row = mutation.static_row.iter().map(|row| (None, row));
    let rows = static_row.chain(mutation.rows.iter().map(|(key, row)| (Some(key), row)));
    let in_rows = rows.flat_map(|(key, row)| row_units(row).map(move |unit| Unit::InRow(key, unit)));
    let deletion = mutation.deletion.map(Unit::PartitionDeletion);
    deletion.into_iter().chain(in_rows).chain(mutation.ranges.iter().map(Unit::Range))
}

fn row_units(row: &Row) -> impl Iterator<Item = RowUnit<'_>> {
    let cells = row.cells.iter().map(|(column, cell)| RowUnit::Cell(*column, cell));
    let collections = row.complex.iter().flat_map(|(column, complex)| {
        let deletion = complex.deletion.map(|deletion| RowUnit::CollectionDeletion(*column, deletion));
        deletion.into_iter().chain(complex.cells.iter().map(|(path, cell)| RowUnit::Element(*column, path, cell)))
    });
    let own = row.marker.map(RowUnit::Marker).into_iter().chain(row.deletion.map(RowUnit::Deletion));
    own.chain(cells).chain(collections)
}

impl Unit<'_> {
    /// The timestamp of the write that the unit came from.
    fn timestamp(&self) -> Timestamp {
        match self {
            Unit::PartitionDeletion(deletion) | Unit::InRow(_, RowUnit::Deletion(deletion)) => deletion.timestamp,
            Unit::Range(range) => range.deletion.timestamp,
            Unit::InRow(_, RowUnit::Marker(marker)) => marker.timestamp,
            Unit::InRow(_, RowUnit::Cell(_, cell) | RowUnit::Element(_, _, cell)) => cell.timestamp,
            // A write that replaces a collection deletes the old elements one microsecond earlier.
            Unit::InRow(_, RowUnit::CollectionDeletion(_, deletion)) => {
                Timestamp(deletion.timestamp.0.saturating_add(1))
            }
        }
    }

    /// An upper bound on the bytes that the unit adds to a piece. A row's key is counted unless `previous` is in the
    /// same row.
    fn bytes(&self, previous: Option<Unit<'_>>) -> usize {
        let (key, unit) = match self {
            Unit::PartitionDeletion(_) => return OVERHEAD_BYTES,
            Unit::Range(range) => return OVERHEAD_BYTES + range.start.bytes().len() + range.end.bytes().len(),
            Unit::InRow(key, unit) => (*key, unit),
        };

        let header = match previous {
            Some(Unit::InRow(other, _)) if other == key => 0,
            _ => OVERHEAD_BYTES + key.map_or(0, |key| key.bytes().len()),
        };
        let content = match unit {
            RowUnit::Marker(_) | RowUnit::Deletion(_) | RowUnit::CollectionDeletion(..) => 0,
            RowUnit::Cell(_, cell) => value_bytes(cell),
            RowUnit::Element(_, path, cell) => path.len() + value_bytes(cell),
        };
        header + OVERHEAD_BYTES + content
    }

    /// Appends the unit to a piece whose units all precede it in the mutation.
    fn add_to(&self, piece: &mut Mutation) {
        match *self {
            Unit::PartitionDeletion(deletion) => piece.deletion = Some(deletion),
            Unit::Range(range) => piece.ranges.push(range.clone()),
            Unit::InRow(None, unit) => unit.add_to(piece.static_row.get_or_insert_default()),
            Unit::InRow(Some(key), unit) => unit.add_to(last_entry(&mut piece.rows, key)),
        }
    }
}

impl RowUnit<'_> {
    fn add_to(self, row: &mut Row) {
        match self {
            RowUnit::Marker(marker) => row.marker = Some(marker),
            RowUnit::Deletion(deletion) => row.deletion = Some(deletion),
            RowUnit::Cell(column, cell) => row.cells.push((column, cell.clone())),
            RowUnit::CollectionDeletion(column, deletion) => row.complex.push((column, Complex::deleted(deletion))),
            RowUnit::Element(column, path, cell) => {
                last_entry(&mut row.complex, &column).cells.push((path.clone(), cell.clone()));
            }
        }
    }
}

/// The value of the last entry, after appending an empty one if the last key is not `key`.
fn last_entry<'a, K: Clone + PartialEq, V: Default>(entries: &'a mut Vec<(K, V)>, key: &K) -> &'a mut V {
    if entries.last().is_none_or(|(last, _)| last != key) {
        entries.push((key.clone(), V::default()));
    }
    let last = entries.len() - 1;
    &mut entries[last].1
}

fn value_bytes(cell: &Cell) -> usize {
    match &cell.kind {
        CellKind::Live(value) | CellKind::Expiring { value, .. } => value.len(),
        CellKind::Counter(counter) => counter.shards().len() * OVERHEAD_BYTES,
        CellKind::Expired { .. } | CellKind::Tombstone { .. } => 0,
    }
}
