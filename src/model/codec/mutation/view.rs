//! An incremental parser for encoded mutations. Decoding, validating and applying all use it, so the format is parsed
//! in one place.

use bytes::Bytes;
use uuid::Uuid;

use super::super::entry::{self, HAS_DELETION, HAS_STATIC_ROW};
use super::super::row::{self, view::RowView};
use super::super::varint::Cursor;
use super::{KEYED_ROW_LEAST_BYTES, RANGE_LEAST_BYTES, TABLE_BYTES};
use crate::list::has_removal_mark;
use crate::{Bound, ClusteringKey, ColumnId, Deletion, RangeDeletion, Result, TableId, Timestamp, Token};

/// A mutation whose bytes are borrowed. Same invariants as [`crate::Mutation`], so far as it has been read.
#[derive(Debug, Clone)]
pub struct MutationView<'a> {
    /// The table.
    pub table: TableId,
    /// The partition's key.
    pub key: &'a [u8],
    /// Deletes the whole partition.
    pub deletion: Option<Deletion>,
    /// Changes of static columns: an encoded row.
    pub static_row: Option<&'a [u8]>,
    /// Keys and encoded rows, not yet read.
    pub rows: RowViews<'a>,
}

/// The rows of a mutation, ascending by key. After an error it yields nothing more.
#[derive(Debug, Clone)]
pub struct RowViews<'a> {
    cursor: Cursor<'a>,
    left: usize,
    before: Option<&'a [u8]>,
}

impl<'a> MutationView<'a> {
    /// Parses the fields before the rows.
    pub fn new(bytes: &'a [u8]) -> Result<MutationView<'a>> {
        let mut cursor = Cursor::new("mutation", bytes);
        let table = TableId(Uuid::from_bytes(cursor.array::<TABLE_BYTES>()?));
        let key = cursor.bytes()?;
        let flags = entry::partition_flags_at(&mut cursor)?;
        let deletion = if flags & HAS_DELETION != 0 { Some(entry::deletion_at(&mut cursor)?) } else { None };
        let static_row = if flags & HAS_STATIC_ROW != 0 { Some(static_row_at(&mut cursor)?) } else { None };
        let left = cursor.count(KEYED_ROW_LEAST_BYTES)?;
        Ok(MutationView { table, key, deletion, static_row, rows: RowViews { cursor, left, before: None } })
    }

    /// The partition's token: a hash of the key.
    pub fn token(&self) -> Token {
        Token::of(self.key)
    }

    /// Decodes the range deletions, which do not borrow from the input. It must skip the rows to find them.
    pub fn ranges(&self) -> Result<Vec<RangeDeletion>> {
        let mut rows = self.rows.clone();
        rows.try_for_each(|row| row.map(drop))?;
        ranges_at(&mut rows.cursor)
    }

    /// The lowest timestamp in the mutation, deletions included; `None` if the mutation is empty.
    pub fn oldest(&self) -> Result<Option<Timestamp>> {
        let mut oldest = self.deletion.map(|deletion| deletion.timestamp);
        let mut rows = self.rows.clone();
        for row in self.static_row.map(|row| Ok((&[][..], row))).into_iter().chain(&mut rows) {
            oldest = oldest.into_iter().chain(RowView::new(row?.1)?.oldest()?).min();
        }
        let ranges = ranges_at(&mut rows.cursor)?;
        Ok(oldest.into_iter().chain(ranges.iter().map(|range| range.deletion.timestamp)).min())
    }

    /// The highest timestamp in it, deletions included.
    pub fn newest(&self) -> Result<Option<Timestamp>> {
        let mut newest = None;
        self.walk(|_, timestamp| newest = newest.max(Some(timestamp)))?;
        Ok(newest)
    }

    /// Visits the key and the highest timestamp of each row, and returns the range deletions. The static row has the
    /// empty key, and deletions of the partition or of ranges have none.
    #[inline]
    pub fn walk(&self, mut visit: impl FnMut(Option<&'a [u8]>, Timestamp)) -> Result<Vec<RangeDeletion>> {
        if let Some(deletion) = self.deletion {
            visit(None, deletion.timestamp);
        }
        if let Some(row) = self.static_row {
            visit(Some(&[]), RowView::newest_of(row)?);
        }

        let mut cursor = self.rows.cursor.clone();
        for _ in 0..self.rows.left {
            let key = cursor.bytes()?;
            visit(Some(key), RowView::newest_of(cursor.bytes()?)?);
        }

        let ranges = ranges_at(&mut cursor)?;
        ranges.iter().for_each(|range| visit(None, range.deletion.timestamp));
        Ok(ranges)
    }

    /// Whether it removes list elements by value.
    pub fn has_removal_mark(&self) -> Result<bool> {
        for row in self.static_row.map(|row| Ok((&[][..], row))).into_iter().chain(self.rows.clone()) {
            if has_removal_mark(&row::EncodedRow::checked(row?.1.to_vec().into())?.decode()?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Validates every byte of the mutation, and returns the highest column ID in it.
    pub fn check(&self) -> Result<Option<ColumnId>> {
        let mut last = self.static_row.map(row::last_column).transpose()?.flatten();
        let mut rows = self.rows.clone();
        for row in &mut rows {
            last = row::last_column(row?.1)?.max(last);
        }
        ranges_at(&mut rows.cursor)?;
        Ok(last)
    }
}

impl<'a> RowViews<'a> {
    /// The number of remaining rows.
    pub fn len(&self) -> usize {
        self.left
    }

    /// Whether no rows remain.
    pub fn is_empty(&self) -> bool {
        self.left == 0
    }

    fn row(&mut self) -> Result<(&'a [u8], &'a [u8])> {
        let key = self.cursor.bytes()?;
        ClusteringKey::check(key).map_err(|error| self.cursor.corrupt(error.to_string()))?;
        if self.before.is_some_and(|before| before >= key) {
            return Err(self.cursor.corrupt("rows are not in ascending order").into());
        }
        self.before = Some(key);
        Ok((key, self.cursor.bytes()?))
    }
}

impl<'a> Iterator for RowViews<'a> {
    type Item = Result<(&'a [u8], &'a [u8])>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let row = self.row();
        if row.is_err() {
            self.left = 0;
        }
        Some(row)
    }
}

fn static_row_at<'a>(cursor: &mut Cursor<'a>) -> Result<&'a [u8]> {
    let row = cursor.bytes()?;
    if !row::may_be_static(row) {
        return Err(cursor.corrupt("a static row has a row marker or a deletion").into());
    }
    Ok(row)
}

/// Reads the range deletions, which must end the mutation.
fn ranges_at(cursor: &mut Cursor<'_>) -> Result<Vec<RangeDeletion>> {
    let count = cursor.count(RANGE_LEAST_BYTES)?;
    let mut ranges: Vec<RangeDeletion> = Vec::with_capacity(count);
    for _ in 0..count {
        let start = bound_at(cursor)?;
        let end = bound_at(cursor)?;
        let range = RangeDeletion { start, end, deletion: entry::deletion_at(cursor)? };
        if range.start >= range.end {
            return Err(cursor.corrupt("a range is empty").into());
        }

        if let Some(before) = ranges.last() {
            if before.end > range.start {
                return Err(cursor.corrupt("ranges overlap or are not in ascending order").into());
            }
            if before.end == range.start && before.deletion == range.deletion {
                return Err(cursor.corrupt("adjacent ranges with the same deletion are not merged").into());
            }
        }
        ranges.push(range);
    }

    cursor.end()?;
    Ok(ranges)
}

fn bound_at(cursor: &mut Cursor<'_>) -> Result<Bound> {
    let bytes = Bytes::copy_from_slice(cursor.bytes()?);
    Bound::from_bytes(bytes).map_err(|error| cursor.corrupt(error.to_string()).into())
}
