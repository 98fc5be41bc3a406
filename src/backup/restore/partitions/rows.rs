//! The visible rows of one partition, and their comparison. Both hold one row at a time.

use std::cmp::Ordering;

use trefoil_model::codec::EncodedRow;
use trefoil_model::{ClusteringKey, Fragment, LiveColumns, Row, Stream, Timestamp};

/// A result of [`visible`], with its clustering key. The static row has none, and so sorts first.
pub type KeyedRow = (Option<ClusteringKey>, Row);

/// The marker, values and expiries that a reader sees of a row at `now_s`; `None` if there are none. All timestamps
/// are zero, so rows that differ only in their write times are equal.
pub fn visible(row: Row, columns: &LiveColumns, now_s: i64) -> Option<Row> {
    let Row { marker, mut cells, mut complex, .. } = row;
    cells.retain(|(id, cell)| columns.contains(*id) && cell.is_live_at(now_s));
    complex.retain_mut(|(id, column)| {
        column.deletion = None;
        column.cells.retain(|(_, cell)| cell.is_live_at(now_s));
        columns.contains(*id) && !column.is_empty()
    });

    let row = Row { marker: marker.filter(|marker| marker.is_live_at(now_s)), deletion: None, cells, complex };
    (!row.is_empty()).then(|| with_timestamp(row, Timestamp(0)))
}

/// Sets the timestamp of the marker and of every cell.
pub(crate) fn with_timestamp(mut row: Row, timestamp: Timestamp) -> Row {
    if let Some(marker) = &mut row.marker {
        marker.timestamp = timestamp;
    }
    let elements = row.complex.iter_mut().flat_map(|(_, column)| column.cells.iter_mut().map(|(_, cell)| cell));
    for cell in row.cells.iter_mut().map(|(_, cell)| cell).chain(elements) {
        cell.timestamp = timestamp;
    }
    row
}

/// The visible rows of a merged stream of one partition.
pub struct VisibleRows<'a, S> {
    merged: S,
    columns: &'a LiveColumns,
    now_s: i64,
}

impl<'a, S: Stream<EncodedRow>> VisibleRows<'a, S> {
    /// The rows of `merged` at `now_s`, with only these columns.
    pub fn new(merged: S, columns: &'a LiveColumns, now_s: i64) -> VisibleRows<'a, S> {
        VisibleRows { merged, columns, now_s }
    }

    fn advance(&mut self) -> trefoil_model::Result<Option<KeyedRow>> {
        while let Some(fragment) = self.merged.next()? {
            let (key, row) = match fragment {
                Fragment::Partition(header) => (None, header.static_row),
                Fragment::Row(key, row) => (Some(key), Some(row)),
                Fragment::Change(..) => continue,
            };
            let row = row.as_ref().map(EncodedRow::decode).transpose()?;
            if let Some(row) = row.and_then(|row| visible(row, self.columns, self.now_s)) {
                return Ok(Some((key, row)));
            }
        }
        Ok(None)
    }
}

impl<S: Stream<EncodedRow>> Iterator for VisibleRows<'_, S> {
    type Item = trefoil_model::Result<KeyedRow>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().transpose()
    }
}

/// A row that differs between two versions of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowChange {
    /// `None` for the static row.
    pub clustering: Option<ClusteringKey>,
    /// `None` if the row is added.
    pub before: Option<Row>,
    /// `None` if the row is removed.
    pub after: Option<Row>,
}

/// Passes each difference between two ascending sequences of rows to `take`, in order. Stops at the first error.
pub fn compare<E>(
    mut before: impl Iterator<Item = Result<KeyedRow, E>>,
    mut after: impl Iterator<Item = Result<KeyedRow, E>>,
    mut take: impl FnMut(RowChange) -> Result<(), E>,
) -> Result<(), E> {
    let mut old = before.next().transpose()?;
    let mut new = after.next().transpose()?;
    loop {
        let order = match (&old, &new) {
            (None, None) => return Ok(()),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some((old_key, _)), Some((new_key, _))) => old_key.cmp(new_key),
        };

        let left = old.take_if(|_| order.is_le());
        let right = new.take_if(|_| order.is_ge());
        if left != right {
            let ((old_key, old_row), (new_key, new_row)) = (left.unzip(), right.unzip());
            take(RowChange { clustering: old_key.or(new_key).flatten(), before: old_row, after: new_row })?;
        }

        if order.is_le() {
            old = before.next().transpose()?;
        }
        if order.is_ge() {
            new = after.next().transpose()?;
        }
    }
}
