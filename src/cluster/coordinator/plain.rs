//! Plain pages: those that a front end can copy into its response without decoding them into rows.
//!
//! One pass validates a page and counts what an [`super::Assembler`] would. Every valid page with a visible row is
//! plain, unless it has a partition without visible rows that either has a static row or is entirely empty.
//!
//! **Invariant:** a page that is plain is also accepted by [`super::read_repair::decode`].

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::entry::view::{EntryView, EntryViews};
use trefoil_model::codec::row::select::decode_selected;
use trefoil_model::codec::row::view::{KindView, Part, RowView};
use trefoil_model::codec::row::{self, inserted};
use trefoil_model::{
    Bound, ClusteringKey, ColumnId, Page, PagePosition, PartitionKey, ReadCommand, Result, Row, RowPosition, Target,
};

use super::assemble::ResultRow;
use super::digest::{Digest, Unseen, digest, digest_of_normal};
use super::read_repair::{Order, is_asked, is_progress};

/// The checked rows of a plain page, still encoded; at least one is visible.
#[derive(Debug, Clone)]
pub struct PlainRows {
    entries: Bytes,
    now_s: i64,
    pub(super) totals: Totals,
    last_partition: PartitionKey,
    last_row: ClusteringKey,
}

/// The counts that an [`super::Assembler`] would compute for the page.
#[derive(Debug, Clone, Default)]
pub(super) struct Totals {
    rows: u32,
    rows_in_last_partition: u32,
    bytes: u64,
    /// The size of the largest row, including its static row.
    pub(super) largest_row_bytes: u64,
    /// These totals hold if the table still has all columns up to this one.
    pub(super) last_needed_column: Option<ColumnId>,
    pub(super) tombstones: u64,
    pub(super) skipped: u64,
    /// Whether tombstones follow the last visible row.
    pub(super) has_tail: bool,
    /// Whether a collection or a counter has a deletion, which does not count as a tombstone.
    has_column_deletion: bool,
}

/// The partition that is being checked.
struct OpenPartition {
    key: PartitionKey,
    static_bytes: usize,
    rows: u32,
    /// Whether it has no deletion and no entries.
    is_bare: bool,
}

impl OpenPartition {
    fn is_plain(&self) -> bool {
        self.rows > 0 || (self.static_bytes == 0 && !self.is_bare)
    }
}

impl PlainRows {
    /// The rows of a page that answers `command`; `None` if it is not plain, or not valid.
    pub fn check(page: &Page, command: &ReadCommand) -> Option<PlainRows> {
        let mut totals = Totals::default();
        let mut order = Order::new(command.direction);
        let mut open: Option<OpenPartition> = None;
        let mut last_partition = None;
        let mut last_row = None;

        for entry in EntryViews::new(&page.entries) {
            match entry.ok()? {
                EntryView::Partition { key, deletion, static_row } => {
                    let key = match &command.target {
                        Target::Partition(only) if only.bytes()[..] == *key => only.clone(),
                        _ => PartitionKey::from_bytes(page.entries.slice_ref(key)),
                    };
                    order.partition(open.as_ref().map(|before| &before.key), &key).ok()?;
                    if !is_asked(command, &key) || !open.as_ref().is_none_or(OpenPartition::is_plain) {
                        return None;
                    }

                    totals.skip(u64::from(deletion.is_some()));
                    if let Some(row) = static_row {
                        row::may_be_static(row).then_some(())?;
                        totals.check_row(row, command.now_s, true)?;
                    }

                    let static_bytes = static_row.map_or(0, <[u8]>::len);
                    let before =
                        open.replace(OpenPartition { key, static_bytes, rows: 0, is_bare: deletion.is_none() });
                    last_partition = before.filter(|before| before.rows > 0).or(last_partition);
                }
                EntryView::Row(key, row) => {
                    let partition = open.as_mut()?;
                    ClusteringKey::check(key).ok()?;
                    order.step(key).ok()?;
                    partition.is_bare = false;

                    if inserted::matches(row) || totals.check_row(row, command.now_s, false)? {
                        partition.rows += 1;
                        totals.add(partition, key, row);
                        last_row = Some(key);
                    }
                }
                EntryView::Change(bound, deletion) => {
                    open.as_mut()?.is_bare = false;
                    Bound::from_bytes(page.entries.slice_ref(bound)).ok()?;
                    order.change(bound, deletion).ok()?;
                    totals.skip(u64::from(deletion.is_some()));
                }
            }
        }

        if order.finish().is_err() || !open.as_ref()?.is_plain() || !is_progress(command, &page.end) {
            return None;
        }
        Some(PlainRows {
            entries: page.entries.clone(),
            now_s: command.now_s,
            totals,
            last_partition: open.filter(|last| last.rows > 0).or(last_partition)?.key,
            last_row: ClusteringKey::from_bytes(page.entries.slice_ref(last_row?)).ok()?,
        })
    }

    /// The digest of the page that was checked.
    pub(super) fn digest(&self, page: &Page, unseen: Unseen) -> Result<Digest> {
        match self.totals.tombstones > 0 || self.totals.has_column_deletion {
            true => digest(page, unseen),
            false => Ok(digest_of_normal(&page.entries, &page.end)),
        }
    }

    /// The entries, including tombstones and rows that are not visible.
    pub fn entries(&self) -> &Bytes {
        &self.entries
    }

    /// The time at which TTLs were evaluated, in seconds since 1970.
    pub fn now_s(&self) -> i64 {
        self.now_s
    }

    /// The number of visible rows.
    pub fn count(&self) -> u32 {
        self.totals.rows
    }

    /// The encoded size of the rows, counted as in [`super::Assembler::bytes`].
    pub fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// The position after the last row, and the number of rows in its partition.
    pub fn end(&self) -> (PagePosition, u32) {
        let row = RowPosition::After(self.last_row.clone());
        (PagePosition { partition: self.last_partition.clone(), row }, self.totals.rows_in_last_partition)
    }

    /// The decoded rows. They may have cells of dropped columns.
    pub fn to_rows(&self) -> Result<Vec<ResultRow>> {
        let mut decoder = self.decoder(None);
        let mut rows = Vec::with_capacity(self.count() as usize);
        while let Some(row) = decoder.next_row()? {
            rows.push(row.clone());
        }
        Ok(rows)
    }

    /// Returns a decoder that yields one row at a time, restricted to `columns`, which must be in ascending order.
    pub fn decoder<'a>(&'a self, columns: Option<&'a [ColumnId]>) -> RowDecoder<'a> {
        let partition = self.last_partition.clone();
        let current = ResultRow { partition, clustering: None, static_row: None, row: Row::default() };
        RowDecoder { rows: self, entries: EntryViews::new(&self.entries), columns, current }
    }
}

/// Decodes the [`PlainRows`] one by one, reusing the memory of the previous row.
pub struct RowDecoder<'a> {
    rows: &'a PlainRows,
    entries: EntryViews<'a>,
    columns: Option<&'a [ColumnId]>,
    current: ResultRow,
}

impl RowDecoder<'_> {
    /// The next visible row.
    pub fn next_row(&mut self) -> Result<Option<&ResultRow>> {
        let PlainRows { entries: memory, now_s, .. } = self.rows;
        for entry in &mut self.entries {
            match entry? {
                EntryView::Partition { key, static_row, .. } => {
                    let decode = |encoded| {
                        let mut row = Row::default();
                        decode_selected(memory, encoded, &self.columns, &mut row).map(|()| Arc::new(row))
                    };
                    self.current.partition = PartitionKey::from_bytes(memory.slice_ref(key));
                    self.current.static_row = static_row.map(decode).transpose()?;
                }
                EntryView::Row(key, row) if row::is_visible_at(row, *now_s)? => {
                    self.current.clustering = Some(ClusteringKey::from_bytes(memory.slice_ref(key))?);
                    decode_selected(memory, row, &self.columns, &mut self.current.row)?;
                    return Ok(Some(&self.current));
                }
                EntryView::Row(..) | EntryView::Change(..) => {}
            }
        }
        Ok(None)
    }
}

impl Totals {
    fn add(&mut self, partition: &OpenPartition, key: &[u8], row: &[u8]) {
        let row_bytes = row.len() + partition.static_bytes;
        self.rows += 1;
        self.rows_in_last_partition = partition.rows;
        self.bytes += (row_bytes + key.len() + partition.key.bytes().len()) as u64;
        self.largest_row_bytes = self.largest_row_bytes.max(row_bytes as u64);
        self.has_tail = false;
    }

    fn skip(&mut self, tombstones: u64) {
        self.tombstones += tombstones;
        self.skipped += tombstones;
        self.has_tail |= tombstones > 0;
    }

    /// Counts the tombstones of a row, and returns whether it is visible. `None` if it is not valid.
    fn check_row(&mut self, row: &[u8], now_s: i64, is_static: bool) -> Option<bool> {
        let RowView { marker, deletion, parts, .. } = RowView::new(row).ok()?;
        let mut is_visible = marker.is_some_and(|marker| marker.is_live_at(now_s));
        let mut others = u64::from(deletion.is_some()) + u64::from(marker.is_some() && !is_visible);
        let mut elements = 0;

        for part in parts {
            let needed = match part.ok()? {
                Part::Cell(cell) | Part::Element(_, cell) if cell.is_live_at(now_s) => {
                    self.has_column_deletion |= matches!(cell.kind, KindView::Counter(_)) && cell.deletion().is_some();
                    (!std::mem::replace(&mut is_visible, true)).then_some(cell.column)
                }
                Part::Cell(cell) => {
                    others += 1;
                    Some(cell.column)
                }
                Part::Element(_, cell) => {
                    elements += 1;
                    Some(cell.column)
                }
                Part::Complex { column, deletion, .. } => {
                    self.has_column_deletion |= deletion.is_some();
                    is_static.then_some(column)
                }
            };
            // No table has a column 0.
            if needed == Some(ColumnId(0)) {
                return None;
            }
            self.last_needed_column = self.last_needed_column.max(needed);
        }

        if is_visible || is_static {
            self.tombstones += others;
            self.skip(elements);
        } else {
            self.skip(others + elements);
        }
        Some(is_visible)
    }
}
