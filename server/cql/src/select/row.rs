//! Reads the columns of a stored row.

use bytes::Bytes;
use trefoil_cluster::coordinator::{ResultRow, RowDecoder};
use trefoil_cluster::requests::ViewSource;
use trefoil_model::{Column, ColumnKind, Row};

use super::plan::Select;
use crate::restrictions::Restrictions;
use crate::{Result, conditional};

/// The rows of one read that are still to be taken.
pub(super) enum StoredRows<'a, 'b> {
    Decoded(&'a [ResultRow]),
    /// Rows that are still encoded, and how many of them are left.
    Encoded(&'a mut RowDecoder<'b>, usize),
}

impl StoredRows<'_, '_> {
    pub(super) fn left(&self) -> usize {
        match self {
            StoredRows::Decoded(rows) => rows.len(),
            StoredRows::Encoded(_, left) => *left,
        }
    }

    /// The next row, and the number of those after it.
    #[inline]
    pub(super) fn next_row(&mut self) -> Result<Option<(&ResultRow, usize)>> {
        Ok(match self {
            StoredRows::Decoded(rows) => rows.split_off_first().map(|row| (row, rows.len())),
            StoredRows::Encoded(decoder, left) => {
                *left = left.saturating_sub(1);
                decoder.next_row()?.map(|row| (row, *left))
            }
        })
    }
}

/// A row whose keys are decoded when they are first needed.
pub(super) struct RowView<'a> {
    restrictions: &'a Restrictions,
    source: Option<&'a ViewSource>,
    pub(super) row: &'a ResultRow,
    /// The time at which TTLs are evaluated, in seconds since 1970.
    pub(super) now_s: i64,
    partition: Vec<Bytes>,
    clustering: Vec<Bytes>,
}

impl<'a> RowView<'a> {
    pub(super) fn new(select: &'a Select, row: &'a ResultRow, now_s: i64) -> RowView<'a> {
        let source = select.base.as_ref().map(|base| &*base.source);
        RowView {
            restrictions: &select.restrictions,
            source,
            row,
            now_s,
            partition: Vec::new(),
            clustering: Vec::new(),
        }
    }

    /// The column at this index of the table.
    pub(super) fn column(&self, index: usize) -> &'a Column {
        &self.restrictions.table().columns[index]
    }

    /// The cells among which a static or regular column is stored.
    pub(super) fn cells(&self, column: &Column) -> Option<&'a Row> {
        match column.kind {
            ColumnKind::Static => self.row.static_row.as_deref(),
            _ => Some(&self.row.row),
        }
    }

    /// The value of the column at this index of the table.
    pub(super) fn value(&mut self, index: usize) -> Result<Option<Bytes>> {
        let column = self.column(index);
        let partition_len = self.restrictions.partition_len();
        match column.kind {
            ColumnKind::PartitionKey if partition_len == 1 => Ok(Some(self.row.partition.bytes().clone())),
            ColumnKind::PartitionKey => {
                if self.partition.is_empty() {
                    self.partition = self.row.partition.decode(self.restrictions.table().partition_types())?;
                }
                Ok(self.partition.get(index).cloned())
            }
            ColumnKind::Clustering(_) => {
                if let Some(key) = self.row.clustering.as_ref().filter(|_| self.clustering.is_empty()) {
                    self.clustering = match self.source {
                        Some(source) => source.clustering_values(&self.row.partition, key)?,
                        None => key.decode(self.restrictions.clustering_types())?,
                    };
                }
                Ok(self.clustering.get(index - partition_len).cloned())
            }
            ColumnKind::Static | ColumnKind::Regular => Ok(conditional::value(self.cells(column), column, self.now_s)?),
        }
    }
}

/// Whether a column has one value for all rows of a partition.
pub(super) fn is_per_partition(column: &Column) -> bool {
    matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Static)
}

/// The memory that values of a result take.
pub(super) fn memory(values: &[Option<Bytes>]) -> usize {
    size_of_val(values) + values.iter().flatten().map(Bytes::len).sum::<usize>()
}
