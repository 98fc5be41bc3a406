//! The record tags of conditional writes, logged batches, reverts and raised writes (cluster level 7).
//!
//! ```text
//! tag 2  commit     empty
//! tag 3  proposal   the user's table, 16 bytes | the ballot's timestamp i64
//! tag 4  batch part empty
//! tag 5  revert     since i64 | until i64 | flags u8 (01 only deletions, 02 undo) | column ID varint ...
//! tag 6  raised     empty
//! ```

use uuid::Uuid;

use super::varint::{Cursor, Reader, put_bytes, put_varint};
use super::wire::Wire;
use crate::{ColumnId, Result, Stamp, TableId};

const COMMIT: u8 = 2;
const PROPOSAL: u8 = 3;
const REVERT: u8 = 5;

const ONLY_DELETIONS: u8 = 1;
const UNDO: u8 = 2;

/// In a message, beside [`ONLY_DELETIONS`]: a list of columns follows.
const HAS_COLUMNS: u8 = 2;

/// The tag list of a part of a logged batch.
pub(super) const BATCH_PART_TAGS: &[u8] = &[4, 0];

/// The tag list of a plain write that is repeated with a higher timestamp.
pub(super) const RAISED_TAGS: &[u8] = &[6, 0];

/// The part that a record plays in Paxos. Such a record is synced in every table, and never gets a second mutation ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PaxosTag {
    /// It applies a proposal that was chosen.
    Commit,
    /// It stores a proposal for this table. A replica acknowledges it only if it has promised no later ballot.
    Proposal(TableId, Stamp),
}

impl PaxosTag {
    /// The tag list that holds only this tag.
    pub(super) fn encode(self) -> Vec<u8> {
        match self {
            PaxosTag::Commit => vec![COMMIT, 0],
            PaxosTag::Proposal(table, ballot) => {
                let mut out = vec![PROPOSAL];
                put_bytes(&mut out, &[&table.0.as_bytes()[..], &ballot.0.to_le_bytes()].concat());
                out
            }
        }
    }

    /// Finds the tag in a list. One with a body of another length counts as unknown.
    pub(super) fn find(tags: &[u8]) -> Option<PaxosTag> {
        let mut cursor = Cursor::new("record tag list", tags);
        while cursor.remaining() > 0 {
            match (cursor.u8().ok()?, cursor.bytes().ok()?) {
                (COMMIT, []) => return Some(PaxosTag::Commit),
                (PROPOSAL, body) => {
                    let (table, ballot) = body.split_first_chunk::<16>()?;
                    let ballot = Stamp(i64::from_le_bytes(ballot.try_into().ok()?));
                    return Some(PaxosTag::Proposal(TableId(Uuid::from_bytes(*table)), ballot));
                }
                _ => {}
            }
        }
        None
    }
}

/// The selection and the direction of a revert. Its writes carry this as their tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reversal {
    /// It selects the mutations with an HLC timestamp after this.
    pub since: Stamp,
    /// It selects the mutations with an HLC timestamp up to and including this.
    pub until: Stamp,
    /// Whether it selects only those without a value or a row marker.
    pub only_deletions: bool,
    /// Whether it brings the selected mutations back, instead of removing them.
    pub is_undo: bool,
    /// The columns in which it selects them.
    pub columns: RevertedColumns,
}

impl Reversal {
    /// Whether a write with this HLC timestamp lies in the reverted window.
    pub fn spans(&self, stamp: Stamp) -> bool {
        self.since < stamp && stamp <= self.until
    }
}

/// Whole mutations, or only their cells in some columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevertedColumns([u32; RevertedColumns::MAX]);

impl RevertedColumns {
    /// The most columns that one revert can name. Each of its records carries them.
    pub const MAX: usize = 16;

    /// All columns, and also row markers and the deletions of rows.
    pub const ALL: RevertedColumns = RevertedColumns([0; RevertedColumns::MAX]);

    /// `None` unless the IDs strictly ascend from 1, and are at most [`RevertedColumns::MAX`]. No ID means all.
    pub fn of(ids: &[u32]) -> Option<RevertedColumns> {
        let mut columns = RevertedColumns::ALL;
        columns.0.get_mut(..ids.len())?.copy_from_slice(ids);
        (ids.first() != Some(&0) && ids.is_sorted_by(|one, next| one < next)).then_some(columns)
    }

    /// The named columns, ascending; none for [`RevertedColumns::ALL`].
    pub fn named(self) -> impl Iterator<Item = ColumnId> {
        self.0.into_iter().take_while(|id| *id != 0).map(ColumnId)
    }

    /// Whether a column is selected. `None` stands for the rest of a mutation, which only [`RevertedColumns::ALL`]
    /// selects.
    pub fn covers(self, column: Option<ColumnId>) -> bool {
        self == RevertedColumns::ALL || self.named().any(|named| Some(named) == column)
    }
}

impl Wire for Reversal {
    fn put(&self, out: &mut Vec<u8>) {
        let ids: Vec<u32> = self.columns.named().map(|id| id.0).collect();
        self.since.put(out);
        self.until.put(out);
        out.push(if self.only_deletions { ONLY_DELETIONS } else { 0 } | if ids.is_empty() { 0 } else { HAS_COLUMNS });
        self.is_undo.put(out);
        if !ids.is_empty() {
            ids.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Reversal> {
        let since = Stamp::read(reader)?;
        let until = Stamp::read(reader)?;
        let flags = reader.u8()?;
        let is_undo = bool::read(reader)?;
        let ids: Vec<u32> = if flags & HAS_COLUMNS == 0 { Vec::new() } else { Wire::read(reader)? };

        let is_valid = flags & !ONLY_DELETIONS == if ids.is_empty() { 0 } else { HAS_COLUMNS };
        let columns = RevertedColumns::of(&ids).filter(|_| is_valid);
        let columns = columns.ok_or_else(|| reader.corrupt("a revert has invalid flags or columns"))?;
        Ok(Reversal { since, until, only_deletions: flags & ONLY_DELETIONS != 0, is_undo, columns })
    }
}

impl Reversal {
    /// The tag list that holds only this tag.
    pub(super) fn encode(self) -> Vec<u8> {
        let flags = if self.only_deletions { ONLY_DELETIONS } else { 0 } | if self.is_undo { UNDO } else { 0 };
        let mut body = [&self.since.0.to_le_bytes()[..], &self.until.0.to_le_bytes(), &[flags]].concat();
        for id in self.columns.named() {
            put_varint(&mut body, id.0.into());
        }

        let mut out = vec![REVERT];
        put_bytes(&mut out, &body);
        out
    }

    /// Finds the tag in a list. One with a malformed body counts as unknown.
    pub(super) fn find(tags: &[u8]) -> Option<Reversal> {
        let mut cursor = Cursor::new("record tag list", tags);
        while cursor.remaining() > 0 {
            if let (REVERT, body) = (cursor.u8().ok()?, cursor.bytes().ok()?) {
                return Reversal::decode(body);
            }
        }
        None
    }

    fn decode(body: &[u8]) -> Option<Reversal> {
        let mut body = Cursor::new("revert tag", body);
        let since = Stamp(body.i64().ok()?);
        let until = Stamp(body.i64().ok()?);
        let flags = body.u8().ok()?;

        let mut ids = Vec::new();
        while body.remaining() > 0 {
            ids.push(body.varint_u32().ok()?);
        }
        let columns = RevertedColumns::of(&ids)?;
        Some(Reversal {
            since,
            until,
            only_deletions: flags & ONLY_DELETIONS != 0,
            is_undo: flags & UNDO != 0,
            columns,
        })
    }
}
