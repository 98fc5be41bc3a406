//! Builds one page of a read: encodes merged fragments and counts live rows until a limit is reached.

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::{put_entry, put_header, put_row_bytes};
use trefoil_model::codec::row::{self, Touch};
use trefoil_model::{
    Bound, ClusteringKey, Deletion, Fragment, LiveColumns, Merge, PagePosition, PartitionHeader, PartitionKey,
    ReadCommand, Reserve, Result, RowPosition, SingleRow, Step, Stream,
};

use super::kway_merge::KWayMerge;
use crate::store::TableSpec;

/// A page ends once the merge has reported this many times that it skipped thousands of rows or partitions without
/// output (`model::merge` defines how many). That is about 10 ms of work, so a million deleted rows, or a search for a
/// rare row, cannot block a thread that serves other requests.
const PASSES_MAX: u32 = 8;

/// The bytes reserved for a partition header, which are enough for most.
const HEADER_USUAL_BYTES: usize = 64;

/// A page ends after this many rows that consist only of dropped columns.
const DROPPED_ROWS_MAX: u32 = 10_000;

/// A page that is being filled.
pub(super) struct PageBuilder<'a> {
    command: &'a ReadCommand,
    /// See [`TableSpec::live`].
    live: Option<&'a LiveColumns>,
    /// Whether static values alone count as a row. They do in a read of whole partitions.
    pub(super) counts_static: bool,
    out: Vec<u8>,
    visible_rows: u32,
    /// How often the merge has reported that it skipped data without output.
    passes: u32,
    /// The number of rows that consisted only of dropped columns.
    rows_gone: u32,
    /// The partition in which the previous page ended.
    resumed: Option<PartitionKey>,
    partition: Option<OpenPartition>,
}

/// The state of the partition that is being read.
struct OpenPartition {
    header: PartitionHeader<EncodedRow>,
    is_resumed: bool,
    /// The header is written just before the partition's first entry, or at the end of the partition.
    is_header_written: bool,
    has_visible_row: bool,
    in_force: Option<Deletion>,
}

impl<'a> PageBuilder<'a> {
    /// Creates an empty page. `counts_static` is described at the field.
    pub(super) fn new(command: &'a ReadCommand, spec: &'a TableSpec, counts_static: bool) -> PageBuilder<'a> {
        PageBuilder {
            command,
            live: spec.live.as_ref(),
            counts_static,
            out: Vec::new(),
            visible_rows: 0,
            passes: 0,
            rows_gone: 0,
            resumed: None,
            partition: None,
        }
    }

    /// Notes that the page begins within this partition, so that its static row is not counted again.
    pub(super) fn resume(&mut self, partition: PartitionKey) {
        self.resumed = Some(partition);
    }

    /// Discards everything that was added to the page.
    pub(super) fn clear(&mut self) {
        self.out.clear();
        self.partition = None;
        (self.visible_rows, self.rows_gone) = (0, 0);
    }

    /// Returns the encoded entries.
    pub(super) fn finish(self) -> Vec<u8> {
        self.out
    }

    /// Adds fragments until a limit is reached, and returns the position at which the page ends. Returns `None` if the
    /// fragments end first.
    pub(super) fn take<S: Stream<EncodedRow>>(
        &mut self,
        merged: &mut Merge<EncodedRow, S>,
        reserve: &mut impl Reserve<S>,
    ) -> Result<Option<PagePosition>> {
        loop {
            let cut = match merged.step_with(reserve)? {
                Step::Fragment(Fragment::Partition(header)) => self.begin_partition(header)?,
                Step::Fragment(Fragment::Row(key, row)) => {
                    let cut = self.row(key.bytes(), row.bytes())?;
                    if cut.is_none() && self.takes_entries() {
                        merged.offer_next_rows(&*reserve, &mut |entry: &[u8], row: &[u8]| self.copy(entry, row))?;
                    }
                    cut
                }
                Step::Fragment(Fragment::Change(bound, deletion)) => self.change(bound, deletion),
                Step::Passed(bound) => self.pass(bound),
                Step::PassedPartition(key) => self.pass_partition(key)?,
                Step::End => return self.end_partition(),
            };
            if cut.is_some() {
                return Ok(cut);
            }
        }
    }

    /// Counts a run of shadowed rows that the merge skipped. Such rows cost time without filling the page, so after
    /// `PASSES_MAX` runs the page ends at `bound`.
    fn pass(&mut self, bound: Bound) -> Option<PagePosition> {
        self.passes += 1;
        if self.passes < PASSES_MAX {
            return None;
        }

        self.partition.as_mut()?.put_header(&mut self.out);
        self.cut(RowPosition::At(bound))
    }

    /// Like `pass`, for a run of partitions that added nothing to the page.
    fn pass_partition(&mut self, partition: PartitionKey) -> Result<Option<PagePosition>> {
        self.passes += 1;
        if self.passes < PASSES_MAX {
            return Ok(None);
        }

        let cut = self.end_partition()?;
        Ok(cut.or(Some(PagePosition { partition, row: RowPosition::End })))
    }

    /// Adds a partition that has at most one row.
    pub(super) fn add_point_result(
        &mut self,
        key: &PartitionKey,
        single: SingleRow<EncodedRow>,
    ) -> Result<Option<PagePosition>> {
        if single.says_nothing() {
            return Ok(None);
        }

        self.out.reserve(lone_bytes(key, &single));
        let SingleRow { deletion, static_row, row } = single;
        self.begin_partition(PartitionHeader { key: key.clone(), deletion, static_row })?;

        if let Some((key, row)) = row
            && let Some(cut) = self.row(key.bytes(), row.bytes())?
        {
            return Ok(Some(cut));
        }
        self.end_partition()
    }

    fn is_full(&self) -> bool {
        self.visible_rows >= self.command.limit_rows.max(1) || self.out.len() >= self.command.limit_bytes as usize
    }

    /// Ends the open partition and begins a new one. If the page is full, it returns the page's end position instead of
    /// beginning.
    pub(super) fn begin_partition(&mut self, mut header: PartitionHeader<EncodedRow>) -> Result<Option<PagePosition>> {
        let cut = self.end_partition()?;
        if let Some(live) = self.live
            && let Some(row) = header.static_row.take()
        {
            header.static_row = row.without_dropped(live)?;
        }

        if cut.is_none() {
            let is_resumed = self.resumed.as_ref() == Some(&header.key);
            let open =
                OpenPartition { header, is_resumed, is_header_written: false, has_visible_row: false, in_force: None };
            self.partition = Some(open);
        }
        Ok(cut)
    }

    /// Closes the open partition, if any. Returns the page's end position if the page is full.
    pub(super) fn end_partition(&mut self) -> Result<Option<PagePosition>> {
        let Some(mut open) = self.partition.take() else { return Ok(None) };

        // Write the header even if the page began within this partition. The receiver of the previous page may not have
        // seen a row yet, and then shows the static values at this point.
        if open.header.says_something() {
            open.put_header(&mut self.out);
        }

        if !open.is_resumed
            && self.counts_static
            && !open.has_visible_row
            && let Some(row) = &open.header.static_row
            && row.is_visible_at(self.command.now_s)?
        {
            self.visible_rows += 1;
        }
        Ok(self.is_full().then_some(PagePosition { partition: open.header.key, row: RowPosition::End }))
    }

    /// Adds a row. Returns the page's end position if the row fills the page.
    pub(super) fn row(&mut self, key: &[u8], row: &[u8]) -> Result<Option<PagePosition>> {
        let Some(live) = self.live else { return self.put_row(key, row) };
        match row::without_dropped(row, live)? {
            Touch::Not => self.put_row(key, row),
            Touch::Partly(left) => self.put_row(key, left.bytes()),
            Touch::Wholly => self.skip_dropped_row(key),
        }
    }

    fn put_row(&mut self, key: &[u8], row: &[u8]) -> Result<Option<PagePosition>> {
        let is_visible = row::is_visible_at(row, self.command.now_s)?;
        let Some(open) = &mut self.partition else { return Ok(None) };
        open.put_header(&mut self.out);
        open.has_visible_row |= is_visible;
        self.visible_rows += u32::from(is_visible);
        put_row_bytes(&mut self.out, key, row);
        if self.is_full() { self.cut_after(key) } else { Ok(None) }
    }

    /// Appends the encoded entry of a row that follows another row, unless it would fill the page. Returns whether it
    /// was appended.
    fn copy(&mut self, entry: &[u8], row: &[u8]) -> Result<bool> {
        let ReadCommand { now_s, limit_rows, limit_bytes, .. } = *self.command;
        let Some(open) = &mut self.partition else { return Ok(false) };
        let is_visible = row::is_visible_at(row, now_s)?;
        let visible_rows = self.visible_rows + u32::from(is_visible);
        if visible_rows >= limit_rows.max(1) || self.out.len() + entry.len() >= limit_bytes as usize {
            return Ok(false);
        }

        open.has_visible_row |= is_visible;
        self.visible_rows = visible_rows;
        self.out.extend_from_slice(entry);
        Ok(true)
    }

    /// Whether [`PageBuilder::entries`] may be called. It may not if the table has dropped columns.
    pub(super) fn takes_entries(&self) -> bool {
        self.live.is_none()
    }

    /// Reserves space for about `rows` rows with a total size of `bytes`, but for no more than the page's limits allow.
    pub(super) fn reserve_rows(&mut self, rows: usize, bytes: usize) {
        let wanted = rows.min(self.command.limit_rows as usize);
        let bytes = bytes / rows.max(1) * wanted + HEADER_USUAL_BYTES;
        self.out.reserve(bytes.min(self.command.limit_bytes as usize));
    }

    /// Copies encoded rows from their blocks until they end or the page is full. At least one row is copied. Returns
    /// the page's end position if the page is full.
    pub(super) fn entries(&mut self, rows: &mut KWayMerge<'_>) -> Result<Option<PagePosition>> {
        let ReadCommand { now_s, limit_rows, limit_bytes, .. } = *self.command;
        let Some(open) = &mut self.partition else { return Ok(None) };
        open.put_header(&mut self.out);

        let mut visible = self.visible_rows;
        let before = self.visible_rows;
        let mut room = (limit_bytes as usize).saturating_sub(self.out.len());
        while let Some(entries) = rows.next(|row, bytes| {
            visible += u32::from(row::is_visible_at(row, now_s)?);
            Ok(visible < limit_rows.max(1) && bytes < room)
        })? {
            self.out.extend_from_slice(entries);
            room = room.saturating_sub(entries.len());
        }

        open.has_visible_row |= visible > before;
        self.visible_rows = visible;

        if self.is_full() { self.cut_after(rows.last_key()) } else { Ok(None) }
    }

    /// Counts a row that consisted only of dropped columns. Such rows cost time without filling the page, so the page
    /// ends after `DROPPED_ROWS_MAX` of them.
    fn skip_dropped_row(&mut self, key: &[u8]) -> Result<Option<PagePosition>> {
        self.rows_gone += 1;
        let Some(open) = self.partition.as_mut().filter(|_| self.rows_gone >= DROPPED_ROWS_MAX) else {
            return Ok(None);
        };

        open.put_header(&mut self.out);
        self.cut_after(key)
    }

    /// A full page may also end before a change, so that a run of tombstones ends pages; but not before its first
    /// fragment, or the next page would begin where this one did.
    fn change(&mut self, bound: Bound, deletion: Option<Deletion>) -> Option<PagePosition> {
        let is_full = self.is_full();
        let open = self.partition.as_mut()?;
        if is_full && open.is_header_written {
            return self.cut(RowPosition::At(bound));
        }

        open.put_header(&mut self.out);
        open.in_force = deletion;
        put_entry(&mut self.out, &Fragment::Change(bound, deletion));
        None
    }

    fn cut_after(&mut self, key: &[u8]) -> Result<Option<PagePosition>> {
        let key = ClusteringKey::from_bytes(Bytes::copy_from_slice(key))?;
        Ok(self.cut(RowPosition::After(key)))
    }

    /// Ends the page within the open partition, closing the range deletion in force.
    fn cut(&mut self, row: RowPosition) -> Option<PagePosition> {
        let open = self.partition.take()?;
        if open.in_force.is_some()
            && let Some(bound) = row.bound(self.command.direction)
        {
            put_entry(&mut self.out, &Fragment::Change(bound, None));
        }
        Some(PagePosition { partition: open.header.key, row })
    }
}

/// An upper estimate of the encoded size of a partition with at most one row, in bytes.
fn lone_bytes(key: &PartitionKey, single: &SingleRow<EncodedRow>) -> usize {
    const BESIDE_KEYS_AND_ROWS: usize = 48;
    let row = single.row.as_ref().map_or(0, |(key, row)| key.bytes().len() + row.bytes().len());
    let static_row = single.static_row.as_ref().map_or(0, |row| row.bytes().len());
    BESIDE_KEYS_AND_ROWS + key.bytes().len() + row + static_row
}

impl OpenPartition {
    fn put_header(&mut self, out: &mut Vec<u8>) {
        if !self.is_header_written {
            put_header(out, &self.header);
            self.is_header_written = true;
        }
    }
}
