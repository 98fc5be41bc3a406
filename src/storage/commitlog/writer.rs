//! Appends to the commit log, with group commit.
//!
//! The server drives it: it drains its queue into [`CommitLog::append`], syncs once and acknowledges the writes, while
//! the next records accumulate. Each sync thus covers more as the disk's latency grows, without a timer. One thread may
//! sync while another appends ([`CommitLog::unsynced`]).
//!
//! The records of one append use one buffer and one write per segment. Switching segments syncs the old one before and
//! after sealing it, so at most one segment holds unsynced data. That costs two syncs per segment, and lets replay
//! treat damage in any other segment as corruption.
//!
//! # When the disk is full
//!
//! A failed append may be retried. Once a later append has succeeded, a rejected one is never read back.
//!
//! - A segment switch needs new space. A group spans two segments only if it is larger than one, so the switch happens
//!   before any of the group is written. A failed switch resumes where it stopped.
//! - After a failed write of records, the bytes past the end are unknown. The segment is sealed at that position,
//!   overwriting them, before anything else is accepted.
//! - After a failed sync of a segment, or a failure in a group of which a part is already sealed, the log rejects
//!   writes until it is reopened.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::frame::{FRAME_HEADER_BYTES, put_frame};
use trefoil_model::{Error, Result};

use super::footer::Contents;
use super::position::Position;
use super::replay::ReplayedFiles;
use super::retention::Everywhere;
use super::segment::{HEADER_BYTES, MARK_BYTES, put_mark};
use super::spares::{HARDLY_USED_BYTES, Spares};
use super::{LogOptions, segment};
use crate::vfs::{File, Vfs};

/// The block size of file systems and of the page cache.
const BLOCK_BYTES: u64 = 4096;

/// The writer of a commit log. Only one thread may use it at a time.
pub struct CommitLog {
    pub(super) options: LogOptions,
    spares: Arc<Spares>,
    /// The segments before the active one, oldest first and without a gap.
    pub(super) sealed: VecDeque<Sealed>,
    pub(super) active: Active,
    /// The log is durable up to this position.
    pub(super) synced: Position,
    /// Replay will never begin before this position.
    pub(super) released: Position,
    /// The reconciled watermarks, or `None` until they have been set.
    pub(super) everywhere: Option<Everywhere>,
    /// The position up to which the log has been archived, or `None` if archiving is disabled.
    pub(super) archived: Option<Position>,
    /// A restore drill has read the log up to here.
    pub(super) followed: Option<Position>,
    /// The number of segments that were removed before they were archived.
    pub(super) unarchived_lost: u64,
    /// The first fatal error. Once it is set, nothing more is written.
    failure: Option<String>,
    /// Reused by every append.
    buffer: Vec<u8>,
}

/// A segment that takes no more records.
pub(super) struct Sealed {
    pub(super) number: u64,
    /// The length up to the end of the footer.
    pub(super) bytes: u64,
    /// The contents of the footer, or `None` if it has not been read since the log was opened.
    pub(super) contents: Option<Contents>,
}

pub(super) struct Active {
    file: Arc<SegmentFile>,
    /// The offset up to which the segment accepts records.
    capacity: u64,
    end: Position,
    pub(super) contents: Contents,
    next: Next,
}

/// The file of the active segment.
struct SegmentFile {
    file: Arc<dyn File>,
    /// The error of the first failed sync. The lock is held during a sync, because the kernel reports a write error to
    /// only one caller and lets the next sync succeed. Two concurrent syncs could otherwise get each other's result.
    failure: Mutex<Option<Error>>,
}

impl SegmentFile {
    fn sync(&self) -> Result<()> {
        let mut failure = self.failure.lock();
        if failure.is_none() {
            *failure = self.file.sync().err();
        }
        failure.clone().map_or(Ok(()), Err)
    }
}

/// Records that were appended and may not be durable yet.
pub struct Unsynced {
    /// The file to sync, or `None` if the records are already durable.
    file: Option<Arc<SegmentFile>>,
    end: Position,
}

impl Unsynced {
    /// The position just after the last of the records.
    pub fn end(&self) -> Position {
        self.end
    }

    /// Syncs the records to disk. It blocks the caller, but not appends.
    pub fn sync(&self) -> Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.sync())
    }
}

/// The next write that the active segment accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Records,
    /// A write failed, so the bytes after the end are unknown. Only the seal may be written.
    Seal,
    /// The seal is durable, but the next segment has not been created yet.
    Nothing,
}

impl CommitLog {
    /// Continues the log in a new segment, after the segments that replay found.
    pub(super) fn start(vfs: Arc<dyn Vfs>, options: LogOptions, past: ReplayedFiles) -> Result<CommitLog> {
        let spares = Spares::open(vfs, &options.directory, options.segment_bytes, &past.spares)?;
        let number = past.sealed.back().map_or(1, |last| last.number + 1);
        let active = begin(&options, &spares, number, 0)?;

        let synced = active.end;
        let spares = Arc::new(spares);
        Ok(CommitLog {
            options,
            spares,
            sealed: past.sealed,
            active,
            synced,
            released: Position::default(),
            everywhere: None,
            archived: None,
            followed: None,
            unarchived_lost: 0,
            failure: None,
            buffer: Vec::new(),
        })
    }

    /// Appends records with one system call per segment, and pushes the end position of each to `ends`. None of them is
    /// durable before [`CommitLog::sync`].
    ///
    /// Nothing is written if any record is larger than half a segment ([`Error::Invalid`]). After [`Error::Io`] the
    /// same call may be retried; until an append has succeeded, the rejected records may appear when the log is
    /// reopened. After a failed sync, every call returns [`Error::LogFailed`].
    pub fn append<R: AsRef<CheckedRecord>>(&mut self, records: &[R], ends: &mut Vec<Position>) -> Result<()> {
        self.check_alive()?;
        records.iter().try_for_each(|record| self.check(record.as_ref()))?;

        let group = group_bytes(records);
        if self.needs_switch(group) {
            self.switch(group)?;
        }

        let before = ends.len();
        self.write(records, ends).inspect_err(|_| ends.truncate(before))
    }

    /// Whether appending `records` is a single write to the active segment, which is not being synced.
    pub(crate) fn can_append_at_once<R: AsRef<CheckedRecord>>(&self, records: &[R]) -> bool {
        let fits = self.active.end.offset + group_bytes(records) <= self.active.capacity;
        fits && self.active.next == Next::Records && !self.active.file.failure.is_locked()
    }

    /// Seals the segment if a write to it has failed, so that the rejected records are never read back.
    pub(crate) fn void_refused(&mut self) -> Result<()> {
        self.check_alive()?;
        if self.active.next == Next::Seal { self.seal() } else { Ok(()) }
    }

    /// The reason why the log rejects writes, if it does.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Syncs everything appended so far, and returns the synced position. After a failure the log rejects writes.
    pub fn sync(&mut self) -> Result<Position> {
        let unsynced = self.unsynced()?;
        self.on_synced(&unsynced, unsynced.sync())?;
        Ok(self.synced)
    }

    /// Returns a handle to the records that [`CommitLog::sync`] would sync, so that the caller can sync them while more
    /// are appended. The caller passes the result to [`CommitLog::on_synced`].
    pub fn unsynced(&self) -> Result<Unsynced> {
        self.check_alive()?;
        let file = (self.synced < self.active.end).then(|| self.active.file.clone());
        Ok(Unsynced { file, end: self.active.end })
    }

    /// Records the result of syncing `unsynced`. After a failure the log rejects writes.
    pub fn on_synced(&mut self, unsynced: &Unsynced, outcome: Result<()>) -> Result<()> {
        outcome.map_err(|error| self.fail(error))?;
        self.synced = unsynced.end.max(self.synced);
        Ok(())
    }

    /// Syncs and seals the log, so that the next open finds no uncertain tail. Afterwards the log rejects writes. A log
    /// that has failed is left unchanged.
    pub fn close(&mut self) -> Result<()> {
        self.check_alive()?;
        self.seal()?;
        self.failure = Some("it was closed".to_owned());
        Ok(())
    }

    /// The position just after the last appended data.
    pub fn end(&self) -> Position {
        self.active.end
    }

    /// Bytes in the segments that replay may need.
    pub fn bytes(&self) -> u64 {
        let needed = self.sealed.iter().rev().take_while(|sealed| sealed.number >= self.released.segment);
        needed.map(|sealed| sealed.bytes).sum::<u64>() + self.active.end.offset
    }

    /// The preallocated files; see [`Spares::prepare`].
    pub fn spares(&self) -> Arc<Spares> {
        self.spares.clone()
    }

    /// Whether the active segment holds so little that preallocating the next file can wait.
    pub fn is_hardly_used(&self) -> bool {
        self.active.end.offset < HEADER_BYTES + HARDLY_USED_BYTES.min(self.active.capacity / 16)
    }

    /// Declares that replay will never start before `position` again, because the records of all earlier segments are
    /// in live SSTables.
    pub fn release(&mut self, position: Position) {
        self.released = position.max(self.released);
    }

    /// Recycles the oldest segment if neither replay nor retention needs it. Returns whether it did, in which case
    /// another may follow.
    ///
    /// This costs an unlink and a directory sync, during which appends wait. It may be retried after a failure.
    pub fn discard_next(&mut self) -> Result<bool> {
        self.discard_oldest(CommitLog::is_kept)
    }

    /// Recycles the oldest segment, unless replay needs it or `stays` retains it. Returns whether it did.
    ///
    /// Segments are removed one at a time, oldest first, and each removal is durable before the next, so that a power
    /// loss leaves no gap.
    pub(super) fn discard_oldest(&mut self, stays: impl Fn(&CommitLog, &Sealed) -> bool) -> Result<bool> {
        let goes = |oldest: &&Sealed| oldest.number < self.released.segment && !stays(self, oldest);
        let Some(oldest) = self.sealed.front().filter(goes) else { return Ok(false) };

        self.spares.recycle(&self.path(oldest.number))?;
        if let Some(gone) = self.sealed.pop_front() {
            self.record_removal(&gone);
        }
        Ok(true)
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        segment::segment_path(&self.options.directory, number)
    }

    fn check_alive(&self) -> Result<()> {
        match &self.failure {
            Some(cause) => Err(Error::LogFailed { cause: cause.clone() }),
            None => Ok(()),
        }
    }

    fn fail(&mut self, error: Error) -> Error {
        self.failure.get_or_insert_with(|| error.to_string());
        error
    }

    fn check(&self, record: &CheckedRecord) -> Result<()> {
        let bytes = record.bytes().len();
        let largest = self.options.segment_bytes / 2;
        if bytes as u64 > largest {
            let reason = format!("{bytes} bytes exceed the commit log's limit of {largest} (half a segment)");
            return Err(Error::invalid("record", reason));
        }
        Ok(())
    }

    fn write<R: AsRef<CheckedRecord>>(&mut self, records: &[R], ends: &mut Vec<Position>) -> Result<()> {
        let mut written = 0;
        while written < records.len() {
            match self.write_some(&records[written..], ends) {
                Ok(count) => written += count,
                // The first part is durable in a sealed segment and cannot be taken back.
                Err(error) if written > 0 => return Err(self.fail(error)),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn write_some<R: AsRef<CheckedRecord>>(&mut self, records: &[R], ends: &mut Vec<Position>) -> Result<usize> {
        let first = records[0].as_ref();
        if !self.fits(MARK_BYTES, first) {
            self.switch(MARK_BYTES + framed_bytes(first))?;
        }
        self.write_group(records, ends)
    }

    /// Whether a group of `group` bytes needs a new segment: the active one accepts no more records, or the group does
    /// not fit into it but would fit into an empty one.
    fn needs_switch(&self, group: u64) -> bool {
        let fits = self.active.end.offset + group <= self.active.capacity;
        self.active.next != Next::Records || (!fits && HEADER_BYTES + group <= self.options.segment_bytes)
    }

    /// Whether `record` fits into the active segment after `before` additional bytes.
    fn fits(&self, before: u64, record: &CheckedRecord) -> bool {
        self.active.end.offset + before + framed_bytes(record) <= self.active.capacity
    }

    /// Writes as many of the records as fit into the active segment, and returns their number.
    fn write_group<R: AsRef<CheckedRecord>>(&mut self, records: &[R], ends: &mut Vec<Position>) -> Result<usize> {
        let start = self.active.end;
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        put_mark(&mut buffer, start, self.synced);

        let mut count = 0;
        for record in records.iter().map(AsRef::as_ref) {
            if !self.fits(buffer.len() as u64, record) {
                break;
            }
            let salt = start.plus(buffer.len()).salt();
            put_frame(&mut buffer, salt, record.bytes());
            ends.push(start.plus(buffer.len()));
            count += 1;
        }

        let end = start.plus(buffer.len());
        // Pad the write to a block boundary. A recycled file may have left the page cache, and the kernel would then
        // read a block before writing part of it.
        let whole = end.offset.next_multiple_of(BLOCK_BYTES).min(self.active.capacity);
        buffer.resize((whole - start.offset) as usize, 0);
        self.active.file.file.write_at(&buffer, start.offset).inspect_err(|_| self.active.next = Next::Seal)?;

        self.active.contents.add_all(&records[..count], self.options.owner.vnode_bits);
        self.active.end = end;
        self.buffer = buffer;
        Ok(count)
    }

    /// Seals the active segment, unless it is already sealed. If only the write fails, nothing relies on it, and it may
    /// be retried.
    fn seal(&mut self) -> Result<()> {
        if self.active.next == Next::Nothing {
            return Ok(());
        }

        self.sync()?;
        let end = write_seal(&*self.active.file.file, self.active.end, &self.active.contents)?;
        self.active.file.sync().map_err(|error| self.fail(error))?;
        (self.active.end, self.active.next, self.synced) = (end, Next::Nothing, end);
        Ok(())
    }

    /// Seals the active segment and starts the next one, with room for a group of `group` bytes if a segment can hold
    /// that much.
    fn switch(&mut self, group: u64) -> Result<()> {
        self.seal()?;

        let Position { segment: number, offset: bytes } = self.active.end;
        let next = begin(&self.options, &self.spares, number + 1, group)?;
        let contents = Some(std::mem::replace(&mut self.active, next).contents);
        self.sealed.push_back(Sealed { number, bytes, contents });
        self.synced = self.active.end;
        Ok(())
    }
}

fn group_bytes<R: AsRef<CheckedRecord>>(records: &[R]) -> u64 {
    MARK_BYTES + records.iter().map(|record| framed_bytes(record.as_ref())).sum::<u64>()
}

fn framed_bytes(record: &CheckedRecord) -> u64 {
    (FRAME_HEADER_BYTES + record.bytes().len()) as u64
}

fn begin(options: &LogOptions, spares: &Spares, number: u64, group: u64) -> Result<Active> {
    let (file, capacity) = spares.take(options.owner, number, HEADER_BYTES + group)?;
    let end = Position { segment: number, offset: HEADER_BYTES };
    let file = Arc::new(SegmentFile { file, failure: Mutex::default() });
    Ok(Active { file, capacity, end, contents: Contents::default(), next: Next::Records })
}

/// Writes the seal of a segment that is durable up to `end`, and returns the end of the seal. It takes effect once it
/// is synced. The file grows if the footer does not fit.
pub(super) fn write_seal(file: &dyn File, end: Position, contents: &Contents) -> Result<Position> {
    let mut buffer = Vec::new();
    put_mark(&mut buffer, end, end);
    let salt = end.plus(buffer.len()).salt();
    put_frame(&mut buffer, salt, &contents.encode());

    file.write_at(&buffer, end.offset)?;
    Ok(end.plus(buffer.len()))
}
