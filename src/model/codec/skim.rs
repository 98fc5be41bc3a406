//! Finds the kind, key and end of an entry (see [`super::entry`]) without decoding it.
//!
//! An SSTable block is skimmed once, when it enters the cache. Searches then compare the borrowed keys, and only the
//! requested entries are decoded.

use super::entry::{CLOSE, HAS_DELETION, HAS_STATIC_ROW, HEADER, OPEN, ROW, deletion_at};
use super::varint::Cursor;
use crate::{Deletion, Result};

/// The kind of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outline {
    /// A partition's header.
    Header,
    /// A row.
    Row,
    /// A change of the range deletion in force.
    Change(Option<Deletion>),
}

/// Skips the next entry, and returns its outline and its key (partition key, clustering key or bound).
pub fn skim_entry<'a>(cursor: &mut Cursor<'a>) -> Result<(Outline, &'a [u8])> {
    let kind = cursor.u8()?;
    let key = cursor.bytes()?;
    let outline = match kind {
        HEADER => {
            skim_header(cursor)?;
            Outline::Header
        }
        ROW => {
            cursor.bytes()?;
            Outline::Row
        }
        OPEN => Outline::Change(Some(deletion_at(cursor)?)),
        CLOSE => Outline::Change(None),
        _ => return Err(cursor.corrupt(format!("unknown entry kind {kind:02x}")).into()),
    };
    Ok((outline, key))
}

fn skim_header(cursor: &mut Cursor<'_>) -> Result<()> {
    let flags = cursor.u8()?;
    if flags & !(HAS_DELETION | HAS_STATIC_ROW) != 0 {
        return Err(cursor.corrupt(format!("unknown partition flags {flags:02x}")).into());
    }

    if flags & HAS_DELETION != 0 {
        deletion_at(cursor)?;
    }
    if flags & HAS_STATIC_ROW != 0 {
        cursor.bytes()?;
    }
    Ok(())
}
