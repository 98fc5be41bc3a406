//! Borrowed views of encoded entries, for walking a page without taking a reference count for each part.

use super::super::varint::Cursor;
use super::{CLOSE, HAS_DELETION, HAS_STATIC_ROW, HEADER, OPEN, ROW, deletion_at, partition_flags_at};
use crate::{Deletion, Result};

/// A borrowed view of an encoded entry, with the parts of [`crate::Fragment`]. Keys and rows are not validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryView<'a> {
    /// A partition begins.
    Partition {
        /// The partition key.
        key: &'a [u8],
        /// The partition's deletion.
        deletion: Option<Deletion>,
        /// Its static row, encoded.
        static_row: Option<&'a [u8]>,
    },
    /// A row: its clustering key, and the encoded row.
    Row(&'a [u8], &'a [u8]),
    /// At this bound the range deletion in force changes.
    Change(&'a [u8], Option<Deletion>),
}

/// An iterator over consecutive encoded entries. After an error it yields nothing more.
#[derive(Debug, Clone)]
pub struct EntryViews<'a> {
    cursor: Cursor<'a>,
}

impl<'a> EntryViews<'a> {
    /// Reads `bytes`, which hold entries and nothing else.
    pub fn new(bytes: &'a [u8]) -> EntryViews<'a> {
        EntryViews { cursor: Cursor::new("entries", bytes) }
    }
}

impl<'a> Iterator for EntryViews<'a> {
    type Item = Result<EntryView<'a>>;

    #[inline]
    fn next(&mut self) -> Option<Result<EntryView<'a>>> {
        if self.cursor.remaining() == 0 {
            return None;
        }

        let entry = entry_at(&mut self.cursor);
        if entry.is_err() {
            self.cursor = Cursor::new("entries", &[]);
        }
        Some(entry)
    }
}

#[inline]
fn entry_at<'a>(cursor: &mut Cursor<'a>) -> Result<EntryView<'a>> {
    let kind = cursor.u8()?;
    let key = cursor.bytes()?;
    match kind {
        ROW => Ok(EntryView::Row(key, cursor.bytes()?)),
        HEADER => header_after_key(key, cursor),
        OPEN => Ok(EntryView::Change(key, Some(deletion_at(cursor)?))),
        CLOSE => Ok(EntryView::Change(key, None)),
        _ => Err(cursor.corrupt(format!("unknown entry kind {kind:02x}")).into()),
    }
}

fn header_after_key<'a>(key: &'a [u8], cursor: &mut Cursor<'a>) -> Result<EntryView<'a>> {
    let flags = partition_flags_at(cursor)?;
    let deletion = if flags & HAS_DELETION != 0 { Some(deletion_at(cursor)?) } else { None };
    let static_row = if flags & HAS_STATIC_ROW != 0 { Some(cursor.bytes()?) } else { None };
    Ok(EntryView::Partition { key, deletion, static_row })
}
