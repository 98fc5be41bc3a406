//! Reads the commit log for archiving, and retains segments until they are archived.
//!
//! ```text
//!   first ─────────► from ─────────────────────► to ──────────► synced ──────► end
//!        already archived │ records, in log order │  next call  │ not durable yet
//! ```
//!
//! The archiver asks for records from its last position, and gets whole records and a new position. Only durable
//! records are returned, so a returned position is never past the end of the log after a crash.
//!
//! While archiving is enabled, a segment is retained until it is archived or the retention limit is reached
//! ([`super::LogOptions::kept_bytes_max`]). Removing an unarchived segment logs an error, and a later request for it
//! returns the log's new start, so both sides see the gap.

use std::cmp::Ordering;

use bytes::Bytes;
use trefoil_model::Result;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::frame::Framed;

use super::frames::Frames;
use super::position::Position;
use super::replay::SegmentFile;
use super::retention::{Reading, UNREADABLE};
use super::segment::{FOOTER, HEADER_BYTES, MARK};
use super::writer::{CommitLog, Sealed};
use crate::vfs::Vfs;

/// The result of reading the log from a position.
#[derive(Debug)]
pub enum Since {
    /// The durable records after the position, if any.
    Records(LogRange),
    /// The records at the position have been removed or are unreadable.
    Gone {
        /// The next available position, at which the log continues.
        first: Position,
    },
    /// The position is past the end of the log, so the data directory is a different one or an older copy.
    Ahead {
        /// The synced end of the log.
        end: Position,
    },
}

/// Consecutive records of the log.
#[derive(Debug)]
pub struct LogRange {
    /// The position at which the range starts.
    pub from: Position,
    /// The position at which the range ends and the next read should start. Without records it is `from`, or a later
    /// position such as the start of the next segment.
    pub to: Position,
    /// The records, in log order.
    pub records: Vec<Logged>,
    /// Whether the data after these records is unreadable.
    pub ends_at_damage: bool,
}

/// A record and its position in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logged {
    /// The position just after the record.
    pub end: Position,
    /// The record.
    pub record: CheckedRecord,
}

/// A plan for reading the log from a position. It is made under the log's lock, and carried out without it.
#[derive(Debug)]
pub enum Stretch {
    /// The segments to read, starting with the one that contains the position.
    Readings(Vec<Reading>),
    /// See [`Since::Gone`].
    Gone(Position),
    /// See [`Since::Ahead`].
    Ahead(Position),
}

/// Accumulates the records of a read that may span several segments.
#[derive(Debug, Default)]
pub struct Gathering {
    to: Position,
    records: Vec<Logged>,
    bytes: usize,
}

impl CommitLog {
    /// The start of the oldest segment that still exists.
    pub fn first(&self) -> Position {
        let oldest = self.sealed.front().map_or(self.synced.segment, |oldest| oldest.number);
        Position { segment: oldest, offset: HEADER_BYTES }
    }

    /// Sets the position up to which the log has been archived. Segments from there on are retained. `None` means that
    /// archiving is disabled, and retains nothing.
    pub fn set_archived(&mut self, archived: Option<Position>) {
        self.archived = archived;
    }

    /// The position at which the log continues after a damaged segment, or `None` if there is no later segment yet.
    pub fn behind(&self, damaged: &Reading) -> Option<Position> {
        let next = Position { segment: damaged.number + 1, offset: HEADER_BYTES };
        (damaged.number < self.synced.segment).then_some(next)
    }

    /// The bytes of the log that are not yet archived, or 0 if archiving is disabled.
    pub fn unarchived_bytes(&self) -> u64 {
        let Some(archived) = self.archived else { return 0 };
        let left = |(number, bytes): (u64, u64)| match number.cmp(&archived.segment) {
            Ordering::Less => 0,
            Ordering::Equal => bytes.saturating_sub(archived.offset),
            Ordering::Greater => bytes,
        };
        self.extents().map(left).sum()
    }

    /// The number of segments that were removed before they were archived, since the log was opened.
    pub fn unarchived_lost(&self) -> u64 {
        self.unarchived_lost
    }

    /// Whether the segment has been archived, or archiving is disabled.
    pub(super) fn is_archived(&self, sealed: &Sealed) -> bool {
        self.archived.is_none_or(|archived| sealed.number < archived.segment)
    }

    /// Counts and logs the removal of a segment if it had not been archived.
    pub(super) fn record_removal(&mut self, sealed: &Sealed) {
        if !self.is_archived(sealed) {
            self.unarchived_lost += 1;
            tracing::error!(
                segment = sealed.number,
                bytes = sealed.bytes,
                "removed a commit log segment that had not been archived; the archive has a gap until the next backup"
            );
        }
    }

    /// Determines which segments to read for the records from position `from` on.
    pub fn stretch(&self, from: Position) -> Stretch {
        let first = self.first();
        if from < first && from != (Position { offset: 0, ..first }) {
            return Stretch::Gone(first);
        }

        // A reader that has passed a seal is at the start of the next segment, even if that does not exist yet.
        let next = Position { segment: self.synced.segment + 1, offset: HEADER_BYTES };
        if from > self.synced && from != next {
            return Stretch::Ahead(self.synced);
        }

        let wanted: Vec<_> = self.extents().filter(|(number, _)| *number >= from.segment).collect();
        match wanted.first() {
            Some((number, end)) if *number == from.segment && *end < from.offset => {
                Stretch::Ahead(Position { segment: *number, offset: *end })
            }
            _ => Stretch::Readings(wanted.into_iter().map(|(number, end)| self.reading(number, end)).collect()),
        }
    }

    /// The number and durable length of every segment, oldest first.
    fn extents(&self) -> impl Iterator<Item = (u64, u64)> {
        let sealed = self.sealed.iter().map(|sealed| (sealed.number, sealed.bytes));
        sealed.chain([(self.synced.segment, self.synced.offset)])
    }
}

impl Gathering {
    /// Creates an empty collection that starts at `position`.
    pub fn from(position: Position) -> Gathering {
        Gathering { to: position, ..Gathering::default() }
    }

    /// Whether there are no records yet.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether the collected records amount to at least `bytes_max` bytes.
    pub fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes >= bytes_max
    }

    /// Returns the collected records as a range that starts at `from`.
    pub fn finish(self, from: Position) -> LogRange {
        LogRange { from, to: self.to, records: self.records, ends_at_damage: false }
    }

    fn take(&mut self, record: Bytes, end: Position) -> Result<()> {
        self.bytes += record.len();
        self.records.push(Logged { end, record: CheckedRecord::trusted(record)? });
        Ok(())
    }
}

impl Reading {
    /// Adds this segment's records to `gathering`, starting at its position, until it holds `bytes_max` bytes. At least
    /// one record is read, if there is one. After the last record of a sealed segment, its position is the start of the
    /// next segment. Blocks on I/O.
    ///
    /// After an error, the records collected before it remain valid, and the position is just after them.
    pub fn gather(&self, vfs: &dyn Vfs, bytes_max: usize, gathering: &mut Gathering) -> Result<()> {
        let file = SegmentFile::open(vfs, &self.directory, self.owner, self.number)?;
        file.check_header()?;

        let begin = if gathering.to.segment == self.number { gathering.to.offset } else { 0 };
        gathering.to = Position { segment: self.number, offset: begin.max(HEADER_BYTES) };

        let mut frames = Frames::new(&file, gathering.to.offset, self.end);
        while !frames.is_at_end() && !gathering.is_full(bytes_max) {
            let at = frames.position();
            let Framed::Whole(payload, length) = frames.next()? else {
                return Err(file.corrupt(at.offset, UNREADABLE));
            };
            match payload[0] {
                MARK => {}
                FOOTER => {
                    gathering.to = Position { segment: self.number + 1, offset: HEADER_BYTES };
                    return Ok(());
                }
                _ => gathering.take(payload, at.plus(length)).map_err(|error| file.locate_error(error, at.offset))?,
            }
            gathering.to = at.plus(length);
        }
        Ok(())
    }
}
