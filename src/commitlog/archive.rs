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

use super::frames::Frames;
use super::position::Position;
use super::replay::SegmentFile;
use super::retention::{Reading, UNREADABLE};
use super::segment::{FOOTER, HEADER_BYTES, MARK};
use super::writer::{CommitLog, Sealed};
use crate::Result;
use crate::codec::CheckedRecord;
use crate::codec::frame::Framed;
use crate::vfs::Vfs;

/// What the log answers to who asks for it from a position on.
#[derive(Debug)]
pub enum Since {
    /// Records that are durable; none where there are no newer ones.
    Records(LogRange),
    /// What stood at the position is gone, or does not read back. The log goes on here.
    Gone {
        /// The next position there is.
        first: Position,
    },
    /// The log never came so far: the data directory is not the one that was asked before, or is of an earlier day.
    Ahead {
        /// Up to here it is durable.
        end: Position,
    },
}

/// Records of the log, one behind the other.
#[derive(Debug)]
pub struct LogRange {
    /// Where they begin.
    pub from: Position,
    /// Where they end, which is where to go on. It is `from` where there are none, and may lie behind it all the same: at the
    /// beginning of the next segment.
    pub to: Position,
    /// The records, in the order of the log.
    pub records: Vec<Logged>,
    /// Whether what stands behind them does not read back.
    pub ends_at_damage: bool,
}

/// A record of the log, and where it stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logged {
    /// Where it ends.
    pub end: Position,
    /// The record.
    pub record: CheckedRecord,
}

/// Where to read, found out with the log held; read without.
#[derive(Debug)]
pub enum Stretch {
    /// What there is from the position on.
    Readings(Vec<Reading>),
    /// See [`Since::Gone`].
    Gone(Position),
    /// See [`Since::Ahead`].
    Ahead(Position),
}

/// Records as they are gathered.
#[derive(Debug, Default)]
pub struct Gathering {
    to: Position,
    records: Vec<Logged>,
    bytes: usize,
}

impl CommitLog {
    /// Where the log begins: the first segment that is still there.
    pub fn first(&self) -> Position {
        let oldest = self.sealed.front().map_or(self.synced.segment, |oldest| oldest.number);
        Position { segment: oldest, offset: HEADER_BYTES }
    }

    /// From when on there is an archive, and what it has: segments from there on stay. `None`: there is none, and nothing
    /// stays for it.
    pub fn set_archived(&mut self, archived: Option<Position>) {
        self.archived = archived;
    }

    /// Where the log goes on behind a segment that does not read back; `None`: nowhere yet.
    pub fn behind(&self, damaged: &Reading) -> Option<Position> {
        let next = Position { segment: damaged.number + 1, offset: HEADER_BYTES };
        (damaged.number < self.synced.segment).then_some(next)
    }

    /// Bytes of the log that are not archived; 0 without an archive.
    pub fn unarchived_bytes(&self) -> u64 {
        let Some(archived) = self.archived else { return 0 };
        let left = |(number, bytes): (u64, u64)| match number.cmp(&archived.segment) {
            Ordering::Less => 0,
            Ordering::Equal => bytes.saturating_sub(archived.offset),
            Ordering::Greater => bytes,
        };
        self.extents().map(left).sum()
    }

    /// Segments that went in this run though there is an archive and it did not have them.
    pub fn unarchived_lost(&self) -> u64 {
        self.unarchived_lost
    }

    /// Whether an archive does not need the segment any more.
    pub(super) fn is_archived(&self, sealed: &Sealed) -> bool {
        self.archived.is_none_or(|archived| sealed.number < archived.segment)
    }

    /// Takes note that a segment went.
    pub(super) fn note_gone(&mut self, sealed: &Sealed) {
        if !self.is_archived(sealed) {
            self.unarchived_lost += 1;
            tracing::error!(
                segment = sealed.number,
                bytes = sealed.bytes,
                "removed a commit log segment that had not been archived; the archive has a gap until the next backup"
            );
        }
    }

    /// Where the log from a position on is to be read.
    pub fn stretch(&self, from: Position) -> Stretch {
        let first = self.first();
        if from < first && from != (Position { offset: 0, ..first }) {
            return Stretch::Gone(first);
        }
        // A segment that is sealed before there is a next one is left behind all the same.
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

    /// Every segment and up to where it is durable, oldest first.
    fn extents(&self) -> impl Iterator<Item = (u64, u64)> {
        let sealed = self.sealed.iter().map(|sealed| (sealed.number, sealed.bytes));
        sealed.chain([(self.synced.segment, self.synced.offset)])
    }
}

impl Gathering {
    /// None yet, from a position on.
    pub fn from(position: Position) -> Gathering {
        Gathering { to: position, ..Gathering::default() }
    }

    /// Whether there are no records yet.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether so many bytes of records are gathered.
    pub fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes >= bytes_max
    }

    /// All that was gathered since `from`.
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
    /// Gathers the records of the segment from where the gathering stands, until they take `bytes_max`: at least one if there
    /// is any. After the last record of a sealed segment the gathering stands at the beginning of the next. Blocks.
    ///
    /// After an error what was gathered before is whole, and the gathering stands behind it.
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
                _ => gathering.take(payload, at.plus(length)).map_err(|error| file.placed(error, at.offset))?,
            }
            gathering.to = at.plus(length);
        }
        Ok(())
    }
}
