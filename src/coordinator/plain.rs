//! Pages in which every row is visible and has only live values: no tombstones, static rows, collections or counters.
//!
//! One pass without allocations shows that a page is such a page. It then needs no merging or assembly, its digest is
//! that of its bytes, and a front end can copy the values straight into its response.
//!
//! **Invariant:** a page that is plain is also accepted by [`super::read_repair::decode`].

use bytes::Bytes;

use super::assemble::ResultRow;
use super::read_repair::{is_asked, is_progress};
use crate::Result;
use crate::codec::EncodedRow;
use crate::codec::entry::view::{EntryView, EntryViews};
use crate::codec::row::inserted;
use crate::codec::row::view::{CellView, KindView, Part, RowView};
use crate::model::{ClusteringKey, ColumnId, Page, PagePosition, PartitionKey, ReadCommand, RowPosition, Target};

/// The checked rows of a plain page, still encoded; at least one.
#[derive(Debug, Clone)]
pub struct PlainRows {
    entries: Bytes,
    pub(super) totals: Totals,
    last_partition: PartitionKey,
    last_row: ClusteringKey,
}

/// What an [`super::Assembler`] would count.
#[derive(Debug, Clone, Default)]
pub(super) struct Totals {
    rows: u32,
    rows_in_last_partition: u32,
    bytes: u64,
    pub(super) largest_row_bytes: u64,
    /// A row without a marker is visible if the table still has its first column. This is the highest of those.
    pub(super) last_needed_column: Option<ColumnId>,
}

impl PlainRows {
    /// The rows of a page that answers `command`; `None` if it is not plain, or not valid.
    pub fn check(page: &Page, command: &ReadCommand) -> Option<PlainRows> {
        let mut totals = Totals::default();
        let mut partition: Option<PartitionKey> = None;
        let mut last_row: Option<&[u8]> = None;
        for entry in EntryViews::new(&page.entries) {
            match entry.ok()? {
                EntryView::Partition { key, deletion: None, static_row: None } => {
                    let key = match &command.target {
                        Target::Partition(only) if only.bytes()[..] == *key => only.clone(),
                        _ => PartitionKey::from_bytes(page.entries.slice_ref(key)),
                    };
                    let follows = partition.as_ref().is_none_or(|before| last_row.is_some() && *before < key);
                    if !follows || !is_asked(command, &key) {
                        return None;
                    }
                    (partition, last_row, totals.rows_in_last_partition) = (Some(key), None, 0);
                }
                EntryView::Row(key, row) => {
                    ClusteringKey::check(key).ok()?;
                    if last_row.is_some_and(|before| command.direction.order(before.cmp(key)).is_ge()) {
                        return None;
                    }
                    if !inserted::matches(row) {
                        totals.check_other_row(row, command.now_s)?;
                    }
                    totals.add(row.len(), key.len() + partition.as_ref()?.bytes().len());
                    last_row = Some(key);
                }
                EntryView::Partition { .. } | EntryView::Change(..) => return None,
            }
        }
        let (last_partition, last_row) =
            (partition?, ClusteringKey::from_bytes(page.entries.slice_ref(last_row?)).ok()?);
        is_progress(command, &page.end).then(|| PlainRows {
            entries: page.entries.clone(),
            totals,
            last_partition,
            last_row,
        })
    }

    /// The entries: headers of partitions, each followed by rows.
    pub fn entries(&self) -> &Bytes {
        &self.entries
    }

    /// The number of rows.
    pub fn count(&self) -> u32 {
        self.totals.rows
    }

    /// As [`super::Assembler::bytes`].
    pub fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// The position after the last row, and the number of rows in its partition.
    pub fn end(&self) -> (PagePosition, u32) {
        let row = RowPosition::After(self.last_row.clone());
        (PagePosition { partition: self.last_partition.clone(), row }, self.totals.rows_in_last_partition)
    }

    /// Replaces `values` with those of one of the rows, in ascending order of columns.
    #[inline]
    pub fn values_of<'a>(row: &'a [u8], values: &mut Vec<(ColumnId, &'a [u8])>) -> Result<()> {
        values.clear();
        if inserted::visit(row, |column, value| values.push((column, value))) {
            return Ok(());
        }
        values.clear();
        for part in RowView::new(row)?.parts {
            if let Part::Cell(CellView {
                column, kind: KindView::Live(value) | KindView::Expiring { value, .. }, ..
            }) = part?
            {
                values.push((column, value));
            }
        }
        Ok(())
    }

    /// The decoded rows. They may have cells of dropped columns.
    pub fn to_rows(&self) -> Result<Vec<ResultRow>> {
        let (mut rows, mut partition) = (Vec::with_capacity(self.count() as usize), self.last_partition.clone());
        for entry in EntryViews::new(&self.entries) {
            match entry? {
                EntryView::Partition { key, .. } => partition = PartitionKey::from_bytes(self.entries.slice_ref(key)),
                EntryView::Row(key, row) => rows.push(ResultRow {
                    partition: partition.clone(),
                    clustering: Some(ClusteringKey::from_bytes(self.entries.slice_ref(key))?),
                    static_row: None,
                    row: EncodedRow::trusted(self.entries.slice_ref(row)).decode()?,
                }),
                EntryView::Change(..) => unreachable!("a plain page has no range tombstones"),
            }
        }
        Ok(rows)
    }
}

impl Totals {
    fn add(&mut self, row_bytes: usize, key_bytes: usize) {
        self.rows += 1;
        self.rows_in_last_partition += 1;
        self.bytes += (row_bytes + key_bytes) as u64;
        self.largest_row_bytes = self.largest_row_bytes.max(row_bytes as u64);
    }

    /// `None` unless the row is valid and has only a marker and values, all of which are live.
    fn check_other_row(&mut self, row: &[u8], now_s: i64) -> Option<()> {
        let RowView { marker, deletion, parts, .. } = RowView::new(row).ok()?;
        if deletion.is_some() || marker.is_some_and(|marker| !marker.is_live_at(now_s)) {
            return None;
        }
        let mut first_column = None;
        for part in parts {
            match part.ok()? {
                Part::Cell(cell) if cell.is_live_at(now_s) && !matches!(cell.kind, KindView::Counter(_)) => {
                    first_column = first_column.or(Some(cell.column));
                }
                _ => return None,
            }
        }
        if marker.is_none() {
            // No table has a column 0.
            let needed = first_column.filter(|column| column.0 > 0)?;
            self.last_needed_column = self.last_needed_column.max(Some(needed));
        }
        Some(())
    }
}
