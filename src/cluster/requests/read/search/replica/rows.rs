//! Applies a search to the pages of a replica's own reads, without decoding their rows.
//!
//! It shows the same rows as an [`crate::coordinator::Assembler`], and counts the same tombstones.

use bytes::Bytes;
use trefoil_model::codec::entry::view::{EntryView, EntryViews};
use trefoil_model::codec::row::select::put_selected;
use trefoil_model::codec::row::values::RowValues;
use trefoil_model::{Page, PageEnd, PagePosition, PartitionKey, Result, RowPosition};

use super::super::command::SentRow;
use super::super::matcher::Matcher;
use super::super::narrowing::NeededParts;
use crate::coordinator::LargeRow;

/// A new read costs about as much as this many rows beyond the limit of a partition.
const SEEK_ROWS: u32 = 8;

/// The state of a filter over a replica's pages, with the rows that have matched so far.
pub(super) struct RowFilter<'a> {
    matcher: &'a Matcher,
    needed: &'a NeededParts,
    pub(super) rows_per_partition: Option<u32>,
    pub(super) row_bytes_warn: u64,
    /// Whether a partition with only static values is a row.
    pub(super) shows_static_rows: bool,
    partition: Option<Partition>,
    /// Encoded [`SentRow`]s.
    pub(super) rows: Vec<u8>,
    pub(super) matches: u32,
    /// The number of visible rows that were read.
    pub(super) read_rows: u32,
    /// The number of visible rows since the last partition that was worth a new read to skip.
    narrow_rows: u32,
    pub(super) skipped_tombstones: u64,
    pub(super) large_row: Option<LargeRow>,
    buffer: Vec<u8>,
}

/// The partition of the last entry.
struct Partition {
    key: PartitionKey,
    static_row: Option<Bytes>,
    has_static_values: bool,
    /// Whether the partition passes the predicates on its key and static columns.
    may_match: bool,
    rows: u32,
    matches: u32,
    /// The number of rows beyond the limit.
    surplus: u32,
}

impl<'a> RowFilter<'a> {
    pub(super) fn new(matcher: &'a Matcher, needed: &'a NeededParts) -> RowFilter<'a> {
        RowFilter {
            matcher,
            needed,
            rows_per_partition: None,
            row_bytes_warn: u64::MAX,
            shows_static_rows: false,
            partition: None,
            rows: Vec::new(),
            matches: 0,
            read_rows: 0,
            narrow_rows: 0,
            skipped_tombstones: 0,
            large_row: None,
            buffer: Vec::new(),
        }
    }

    /// The maximum number of rows to read next. Reads stay small among wide partitions, and double among narrow ones.
    pub(super) fn stride(&self) -> u32 {
        self.rows_per_partition.map_or(u32::MAX, |limit| limit.saturating_add(SEEK_ROWS + self.narrow_rows))
    }

    /// Filters a page. Returns the number of its entries, and where the read continues.
    pub(super) fn take(&mut self, page: &Page) -> Result<(usize, Option<PagePosition>)> {
        let mut values = RowValues::default();
        let mut entries = 0;
        for entry in EntryViews::new(&page.entries) {
            entries += 1;
            match entry? {
                EntryView::Partition { key, deletion, static_row } => {
                    self.skipped_tombstones += u64::from(deletion.is_some());
                    values.load(static_row, self.matcher.now_s)?;
                    self.begin_partition(&page.entries, key, static_row, &mut values)?;
                }
                EntryView::Row(key, row) => {
                    let is_visible = values.load(Some(row), self.matcher.now_s)?;
                    self.skipped_tombstones += values.skipped_tombstones(is_visible);
                    if values.is_visible_in(&self.matcher.live) {
                        self.take_row(&page.entries, key, row, &mut values)?;
                    }
                }
                EntryView::Change(_, deletion) => self.skipped_tombstones += u64::from(deletion.is_some()),
            }
        }

        let mut next = if let PageEnd::At(position) = &page.end { Some(position.clone()) } else { None };
        let open = self.partition.as_ref().zip(next.as_mut()).filter(|(open, next)| open.key == next.partition);
        match open {
            Some((open, next)) if !open.may_match || Some(open.matches) == self.rows_per_partition => {
                next.row = RowPosition::End;
            }
            Some((_, next)) if next.row != RowPosition::End => {}
            _ => self.end_partition()?,
        }
        Ok((entries, next))
    }

    fn begin_partition(
        &mut self,
        memory: &Bytes,
        key: &[u8],
        static_row: Option<&[u8]>,
        statics: &mut RowValues<'_>,
    ) -> Result<()> {
        let continued = self.partition.take_if(|open| open.key.bytes()[..] == *key);
        self.end_partition()?;
        self.skipped_tombstones += statics.skipped_tombstones(true);

        let key = PartitionKey::from_bytes(memory.slice_ref(key));
        let (rows, matches, surplus) = continued.map_or((0, 0, 0), |open| (open.rows, open.matches, open.surplus));
        self.partition = Some(Partition {
            may_match: self.matcher.accepts_partition(&key, statics)?,
            key,
            static_row: static_row.map(|row| memory.slice_ref(row)),
            has_static_values: statics.is_visible_in(&self.matcher.live),
            rows,
            matches,
            surplus,
        });
        Ok(())
    }

    fn end_partition(&mut self) -> Result<()> {
        if let Some(open) = &self.partition
            && self.shows_static_rows
            && open.rows == 0
            && open.has_static_values
        {
            self.read_rows += 1;
            self.narrow_rows += 1;
            if open.may_match && !self.matcher.tests_rows() {
                self.add(None)?;
            }
        }
        self.partition = None;
        Ok(())
    }

    #[inline]
    fn take_row(&mut self, memory: &Bytes, key: &[u8], row: &[u8], values: &mut RowValues<'_>) -> Result<()> {
        let Some(open) = &mut self.partition else { return Ok(()) };
        open.rows += 1;
        self.read_rows += 1;
        self.narrow_rows += 1;
        if row.len() as u64 > self.row_bytes_warn && self.large_row.is_none() {
            self.large_row = Some(LargeRow { partition: open.key.clone(), bytes: row.len() as u64 });
        }

        if !open.may_match || Some(open.matches) == self.rows_per_partition {
            open.surplus += 1;
            self.narrow_rows *= u32::from(open.surplus < SEEK_ROWS);
        } else if self.matcher.accepts_row(memory, key, values)? {
            self.add(Some((key, row)))?;
        }
        Ok(())
    }

    /// Adds a row of the open partition, or the one that stands for its static values.
    fn add(&mut self, row: Option<(&[u8], &[u8])>) -> Result<()> {
        let Some(open) = &mut self.partition else { return Ok(()) };
        let needed = self.needed;
        let buffer = &mut self.buffer;

        let partition = (open.matches == 0).then_some(&open.key.bytes()[..]);
        SentRow::put_part(&mut self.rows, partition);
        if partition.is_some() {
            SentRow::put_part(&mut self.rows, selected(open.static_row.as_deref(), needed, buffer)?);
        }
        SentRow::put_part(&mut self.rows, row.map(|(key, _)| key));
        SentRow::put_part(&mut self.rows, selected(row.map(|(_, row)| row), needed, buffer)?);

        open.matches += 1;
        self.matches += 1;
        Ok(())
    }
}

/// The encoding of the needed parts of a row, unless it has none.
fn selected<'r>(row: Option<&'r [u8]>, needed: &NeededParts, buffer: &'r mut Vec<u8>) -> Result<Option<&'r [u8]>> {
    let Some(whole) = row.filter(|_| !needed.is_everything()) else { return Ok(row) };
    buffer.clear();
    put_selected(buffer, whole, needed)?;
    Ok((!buffer.is_empty()).then_some(buffer))
}
