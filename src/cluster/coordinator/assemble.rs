//! Assembles the fragments of read answers into the rows of a page, applying visibility, static columns and limits.
//!
//! A page is filled by as many read commands as it takes. If a replica's limits cut its answer short, the next command
//! starts at the position where the merge ended (B007, B025), never at a count of rows.

use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    ClusteringKey, ColumnId, Fragment, LiveColumns, PageEnd, PagePosition, PartitionHeader, PartitionKey, Result, Row,
    RowPosition, Target,
};

use super::paging::Resume;
use super::plain::PlainRows;
use super::read::ReadAnswer;

/// A row larger than this many bytes begins a new page, so that the rows before it do not overflow its message.
const OWN_PAGE_ROW_BYTES: u64 = 8 << 20;

/// One more command costs about as much as this many rows. A partition is wide if it has this many beyond its limit.
const SEEK_ROWS: u32 = 64;

/// A row as a client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultRow {
    /// The row's partition key.
    pub partition: PartitionKey,
    /// The clustering key, or `None` for the row that represents a partition of which only static values are visible.
    pub clustering: Option<ClusteringKey>,
    /// The partition's static row, shared by all rows of the partition.
    pub static_row: Option<Arc<Row>>,
    /// The row marker and cells. They are empty if `clustering` is `None`.
    pub row: Row,
}

/// The size limits of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageLimits {
    /// The maximum number of rows, at least 1.
    pub rows: u32,
    /// The bytes of encoded rows after which the page ends. At least one row is always returned.
    pub bytes: u64,
    /// The maximum number of visible rows per partition, over all pages. `None` means no limit.
    pub rows_per_partition: Option<u32>,
}

/// The guardrails that apply while a page is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadGuards {
    /// A page that skips more tombstones than this is refused. It is never shortened instead.
    pub tombstones_max: u64,
    /// A row with a larger encoded size causes a warning.
    pub row_bytes_warn: u64,
}

/// A row that is larger than [`ReadGuards::row_bytes_warn`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LargeRow {
    /// The row's partition key.
    pub partition: PartitionKey,
    /// The row's encoded size.
    pub bytes: u64,
}

/// The part of each partition that a target reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// All rows. A partition with visible static values but no visible rows is returned as one row.
    WholePartitions,
    /// Only some clustering ranges.
    Slices,
}

/// The next step after an answer has been added to the page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// The page is not full. Continue reading after this position.
    ReadAfter(PagePosition),
    /// The page is full, and the next one begins here.
    PageFull(Resume),
    /// The target has no more rows, and the page is not full.
    Complete,
    /// The page is refused, because it has skipped too many tombstones.
    TooManyTombstones {
        /// The partition in which the limit was exceeded.
        partition: PartitionKey,
        /// The number of tombstones skipped up to that point.
        found: u64,
    },
}

/// Fills one page with rows from the answers of read commands.
#[derive(Debug)]
pub struct Assembler {
    limits: PageLimits,
    now_s: i64,
    live: LiveColumns,
    /// See [`Assembler::omitted_column`].
    omitted_column: Option<ColumnId>,
    extent: Extent,
    rows: Vec<ResultRow>,
    bytes: u64,
    partition: Option<Current>,
    /// The partition in which the previous page ended, and the number of its visible rows returned so far.
    resumed: Option<(PartitionKey, u32)>,
    guards: ReadGuards,
    tombstones: u64,
    /// See [`Assembler::skipped_tombstones`].
    skipped: u64,
    /// The largest row that exceeds the warning threshold.
    large_row: Option<LargeRow>,
    /// The number of consecutive rows that exceeded the limit per partition.
    surplus_rows: u32,
    /// The number of visible rows since the last wide partition.
    narrow_rows: u32,
}

/// The partition whose rows are being added.
#[derive(Debug)]
struct Current {
    key: PartitionKey,
    static_row: Option<Arc<Row>>,
    /// The encoded size of the static row, which is returned with every row of the partition.
    static_bytes: u64,
    rows: u32,
}

impl Assembler {
    /// Starts a page, at `resume` if the previous page ended within the first target.
    ///
    /// Cells of columns that are not in `live` are ignored. A replica may not yet know that a column was dropped, or
    /// may already know of one that was added.
    pub fn new(limits: PageLimits, now_s: i64, live: LiveColumns, resume: Option<&Resume>) -> Assembler {
        Assembler {
            limits,
            now_s,
            live,
            omitted_column: None,
            extent: Extent::Slices,
            rows: Vec::new(),
            bytes: 0,
            partition: None,
            resumed: resume.map(|resume| (resume.position.partition.clone(), resume.rows_in_partition)),
            guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
            tombstones: 0,
            skipped: 0,
            large_row: None,
            surplus_rows: 0,
            narrow_rows: 0,
        }
    }

    /// Applies guardrails to the page.
    pub fn guarded(self, guards: ReadGuards) -> Assembler {
        Assembler { guards, ..self }
    }

    /// Replaces the set of columns whose cells are considered.
    pub(crate) fn set_columns(&mut self, live: LiveColumns) {
        self.live = live;
    }

    /// The newest column in the rows that were omitted because all their visible values belong to ignored columns.
    pub(crate) fn omitted_column(&self) -> Option<ColumnId> {
        self.omitted_column
    }

    /// The number of tombstones seen so far.
    pub fn tombstones(&self) -> u64 {
        self.tombstones
    }

    /// The tombstones that guardrails count: deleted and expired partitions, ranges, rows and collection elements. The
    /// null columns of a returned row are left out, because the size of the page already limits their cost.
    pub fn skipped_tombstones(&self) -> u64 {
        self.skipped
    }

    /// The encoded size of the rows so far, with all their columns.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The largest row that exceeds the warning threshold.
    pub fn large_row(&self) -> Option<&LargeRow> {
        self.large_row.as_ref()
    }

    /// Starts a new target. The following answers belong to it.
    pub fn begin_target(&mut self, extent: Extent) {
        self.extent = extent;
    }

    /// The number of rows so far.
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The number of rows that the page still needs, at least 1.
    pub fn wanted(&self) -> u32 {
        self.limits.rows.saturating_sub(self.rows.len() as u32).max(1)
    }

    /// The number of rows that the next command should ask for.
    ///
    /// Only a new command can skip the rest of a partition. So with a limit per partition, commands stay small among
    /// wide partitions, and double in size among narrow ones. A command that `starts_partition`, and reads no other
    /// partition, needs no rows beyond the limit.
    pub(crate) fn command_rows(&self, starts_partition: bool) -> u32 {
        let limit = self.limits.rows_per_partition.unwrap_or(u32::MAX);
        let beyond = if starts_partition { 0 } else { SEEK_ROWS.saturating_add(self.narrow_rows) };
        self.wanted().min(limit.saturating_add(beyond))
    }

    /// The rows of the page.
    pub fn into_rows(self) -> Vec<ResultRow> {
        self.rows
    }

    /// Adds the answer of a read command to the page.
    pub fn take(&mut self, answer: ReadAnswer) -> Result<Next> {
        // Reserve only what can arrive and is wanted, because a vector that grows by doubling may take twice its size.
        self.rows.reserve(answer.fragments.len().min(self.wanted() as usize));

        for fragment in answer.fragments {
            let full = match fragment {
                Fragment::Partition(header) => {
                    let full = if self.is_same_partition(&header.key) { None } else { self.end_partition() };
                    self.begin_partition(header)?;
                    full
                }
                Fragment::Row(key, row) => self.take_row(key, &row)?,
                Fragment::Change(_, deletion) => {
                    self.skip(u64::from(deletion.is_some()));
                    None
                }
            };

            if self.skipped > self.guards.tombstones_max
                && let Some(current) = &self.partition
            {
                return Ok(Next::TooManyTombstones { partition: current.key.clone(), found: self.skipped });
            }
            if let Some(resume) = full {
                return Ok(Next::PageFull(resume));
            }
        }

        Ok(self.after_answer(answer.end))
    }

    /// Like `take`, for the answer to a command for `target`. A single-partition target is complete at the end of its
    /// partition.
    pub(crate) fn take_of(&mut self, target: &Target, answer: ReadAnswer) -> Result<Next> {
        Ok(match (self.take(answer)?, target) {
            (Next::ReadAfter(PagePosition { row: RowPosition::End, .. }), Target::Partition(_)) => {
                self.after_answer(PageEnd::Complete)
            }
            (next, _) => next,
        })
    }

    /// What [`Assembler::take`] would return for the first answer of a page, if the page would then consist of all
    /// these rows and would be full or complete. There must be no limit per partition.
    pub(crate) fn end_with(&self, rows: &PlainRows, end: &PageEnd) -> Option<Next> {
        let fits = rows.count() <= self.limits.rows
            && rows.bytes() < self.limits.bytes
            && rows.totals.skipped <= self.guards.tombstones_max
            && !(rows.totals.has_tail && rows.count() == self.limits.rows)
            && rows.totals.largest_row_bytes <= self.guards.row_bytes_warn.min(OWN_PAGE_ROW_BYTES)
            && rows.totals.last_needed_column.is_none_or(|column| self.live.contains_all_up_to(column));
        if !fits {
            return None;
        }

        if rows.count() < self.limits.rows {
            return (*end == PageEnd::Complete).then_some(Next::Complete);
        }

        let (position, count) = rows.end();
        let before = self.resumed.as_ref().filter(|(key, _)| *key == position.partition).map_or(0, |(_, rows)| *rows);
        Some(Next::PageFull(Resume { position, rows_in_partition: before.saturating_add(count) }))
    }

    /// Counts the bytes and tombstones of a page that consists of `rows`.
    pub(crate) fn count_plain(&mut self, rows: &PlainRows) {
        (self.bytes, self.tombstones, self.skipped) = (rows.bytes(), rows.totals.tombstones, rows.totals.skipped);
    }

    fn skip(&mut self, tombstones: u64) {
        self.tombstones += tombstones;
        self.skipped += tombstones;
    }

    /// Counts the tombstones in a row that is returned, or in a static row.
    fn count_within(&mut self, row: &Row) {
        self.tombstones += row.tombstones_at(self.now_s);
        let elements = row.complex.iter().flat_map(|(_, complex)| &complex.cells);
        self.skipped += elements.filter(|(_, cell)| !cell.is_live_at(self.now_s)).count() as u64;
    }

    fn is_same_partition(&self, key: &PartitionKey) -> bool {
        self.partition.as_ref().is_some_and(|current| current.key == *key)
    }

    fn begin_partition(&mut self, header: PartitionHeader<EncodedRow>) -> Result<()> {
        let PartitionHeader { key, deletion, static_row } = header;
        let static_bytes = static_row.as_ref().map_or(0, |row| row.bytes().len() as u64);
        let static_row = match static_row {
            Some(row) => self.decode(&row)?.map(Arc::new),
            None => None,
        };

        if !self.is_same_partition(&key) {
            self.skip(u64::from(deletion.is_some()));
            if let Some(row) = &static_row {
                self.count_within(row);
            }
        }

        let shown_before = match (&self.partition, self.resumed.take()) {
            (Some(current), _) if current.key == key => current.rows,
            (_, Some((resumed, rows))) if resumed == key => rows,
            _ => 0,
        };
        self.partition = Some(Current { key, static_row, static_bytes, rows: shown_before });
        Ok(())
    }

    /// Adds a row. Returns the resume point if the page is full after this row, or must end before it.
    fn take_row(&mut self, key: ClusteringKey, row: &EncodedRow) -> Result<Option<Resume>> {
        if !row.is_visible_at(self.now_s)? {
            self.skip(row.decode()?.tombstones_at(self.now_s));
            return Ok(None);
        }

        let row_bytes = row.bytes().len() as u64;
        let Some(row) = self.decode(row)?.filter(|row| row.is_visible_at(self.now_s)) else { return Ok(None) };
        let Some(current) = self.partition.as_mut() else { return Ok(None) };

        let is_surplus = self.limits.rows_per_partition.is_some_and(|limit| current.rows >= limit);
        self.surplus_rows = if is_surplus { self.surplus_rows.saturating_add(1) } else { 0 };
        self.narrow_rows = if self.surplus_rows < SEEK_ROWS { self.narrow_rows.saturating_add(1) } else { 0 };
        if is_surplus {
            return Ok(None);
        }

        if row_bytes + current.static_bytes > OWN_PAGE_ROW_BYTES
            && let Some(last) = self.rows.last()
        {
            let after = last.clustering.clone().filter(|_| current.rows > 0);
            let row = after.map_or(RowPosition::Header, RowPosition::After);
            let position = PagePosition { partition: current.key.clone(), row };
            return Ok(Some(Resume { position, rows_in_partition: current.rows }));
        }

        current.rows += 1;
        self.bytes += row_bytes + key.bytes().len() as u64 + current.key.bytes().len() as u64 + current.static_bytes;
        let least = self.large_row.as_ref().map_or(self.guards.row_bytes_warn, |large| large.bytes);
        if row_bytes > least {
            self.large_row = Some(LargeRow { partition: current.key.clone(), bytes: row_bytes });
        }

        let partition = current.key.clone();
        let rows_in_partition = current.rows;
        let static_row = current.static_row.clone();
        self.count_within(&row);
        self.rows.push(ResultRow { partition, clustering: Some(key), static_row, row });
        if !self.is_full() {
            return Ok(None);
        }

        let last = self.rows.last().and_then(|last| Some((last.partition.clone(), last.clustering.clone()?)));
        Ok(last.map(|(partition, key)| Resume {
            position: PagePosition { partition, row: RowPosition::After(key) },
            rows_in_partition,
        }))
    }

    /// Decodes a row without the cells of columns that the table does not have. Returns `None` if nothing is left.
    fn decode(&mut self, row: &EncodedRow) -> Result<Option<Row>> {
        let mut row = row.decode()?;
        let newest = row.cells.last().map(|(id, _)| *id).max(row.complex.last().map(|(id, _)| *id));
        if row.retain_columns(&self.live) && !row.is_visible_at(self.now_s) {
            self.omitted_column = self.omitted_column.max(newest);
        }
        Ok((!row.is_empty()).then_some(row))
    }

    /// Ends the current partition, and adds its static row as a result if it had no visible rows. Returns the resume
    /// point if that fills the page.
    fn end_partition(&mut self) -> Option<Resume> {
        let current = self.partition.take()?;
        let visible = current.static_row.as_ref().is_some_and(|row| row.is_visible_at(self.now_s));
        if !(self.extent == Extent::WholePartitions && visible && current.rows == 0) {
            return None;
        }

        self.bytes += current.key.bytes().len() as u64 + current.static_bytes;
        self.rows.push(ResultRow {
            partition: current.key.clone(),
            clustering: None,
            static_row: current.static_row,
            row: Row::default(),
        });

        self.is_full().then(|| Resume {
            position: PagePosition { partition: current.key, row: RowPosition::End },
            rows_in_partition: 0,
        })
    }

    /// Whether the page has reached its row or byte limit.
    fn is_full(&self) -> bool {
        self.rows.len() as u32 >= self.limits.rows || self.bytes >= self.limits.bytes
    }

    fn after_answer(&mut self, end: PageEnd) -> Next {
        let position = match end {
            PageEnd::Complete => {
                self.resumed = None;
                return match self.end_partition() {
                    Some(resume) => Next::PageFull(resume),
                    None => Next::Complete,
                };
            }
            PageEnd::At(position) => position,
        };

        let ended = position.row == RowPosition::End || !self.is_same_partition(&position.partition);
        if ended {
            return match self.end_partition() {
                Some(resume) => Next::PageFull(resume),
                None => Next::ReadAfter(position),
            };
        }

        let over_limit = self
            .partition
            .as_ref()
            .zip(self.limits.rows_per_partition)
            .filter(|(current, limit)| current.rows >= *limit);
        match over_limit {
            Some(_) => Next::ReadAfter(PagePosition { partition: position.partition, row: RowPosition::End }),
            None => Next::ReadAfter(position),
        }
    }

    /// The resume point of a page that ends before it is full, because the request has done enough work.
    pub fn pause(&self, position: PagePosition) -> Resume {
        let shown = self.partition.as_ref().map(|current| (&current.key, current.rows));
        let shown = shown.or(self.resumed.as_ref().map(|(key, rows)| (key, *rows)));
        let rows_in_partition = shown.filter(|(key, _)| **key == position.partition).map_or(0, |(_, rows)| rows);
        Resume { position, rows_in_partition }
    }
}
