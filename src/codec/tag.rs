//! The record tags of conditional writes (cluster level 2), logged batches (level 3) and reverts (level 5).
//!
//! ```text
//! tag 2  commit     empty
//! tag 3  proposal   the user's table, 16 bytes | the ballot's timestamp i64
//! tag 4  batch part empty
//! tag 5  revert     since i64 | until i64 | flags u8 (01 only deletions, 02 undo)
//! ```

use uuid::Uuid;

use super::varint::{Cursor, put_bytes};
use super::wire::wire_struct;
use crate::model::{Stamp, TableId};

const COMMIT: u8 = 2;
const PROPOSAL: u8 = 3;
const REVERT: u8 = 5;

const ONLY_DELETIONS: u8 = 1;
const UNDO: u8 = 2;

/// The tag list of a part of a logged batch.
pub(super) const BATCH_PART_TAGS: &[u8] = &[4, 0];

/// The part that a record plays in Paxos. Such a record is synced in every table, and never gets a second mutation ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PaxosTag {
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

/// What a revert does. Its writes carry this as their tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reversal {
    /// It selects the mutations with an HLC timestamp after this.
    pub since: Stamp,
    /// And up to this.
    pub until: Stamp,
    /// Whether it selects only those without a value or a row marker.
    pub only_deletions: bool,
    /// Whether it brings the selected mutations back, instead of removing them.
    pub is_undo: bool,
}

wire_struct!(Reversal { since, until, only_deletions, is_undo });

impl Reversal {
    /// The tag list that holds only this tag.
    pub(super) fn encode(self) -> Vec<u8> {
        let flags = if self.only_deletions { ONLY_DELETIONS } else { 0 } | if self.is_undo { UNDO } else { 0 };
        let mut out = vec![REVERT];
        put_bytes(&mut out, &[&self.since.0.to_le_bytes()[..], &self.until.0.to_le_bytes(), &[flags]].concat());
        out
    }

    /// Finds the tag in a list. One with a body of another length counts as unknown.
    pub(super) fn find(tags: &[u8]) -> Option<Reversal> {
        let mut cursor = Cursor::new("record tag list", tags);
        while cursor.u8().ok()? != REVERT {
            cursor.bytes().ok()?;
        }

        let mut body = Cursor::new("revert tag", cursor.bytes().ok()?);
        let (since, until, flags) = (Stamp(body.i64().ok()?), Stamp(body.i64().ok()?), body.u8().ok()?);
        let (only_deletions, is_undo) = (flags & ONLY_DELETIONS != 0, flags & UNDO != 0);
        (body.remaining() == 0).then_some(Reversal { since, until, only_deletions, is_undo })
    }
}
