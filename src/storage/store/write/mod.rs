//! The local write path. A group of records takes these steps:
//!
//! 1. [`Store::append`] checks the memtable budget, and writes the records to the commit log.
//! 2. [`Store::sync`] makes them durable.
//! 3. [`Store::insert_all`] adds their rows to the memtables, and then notes their mutation IDs (`tables/memory.rs`).
//!
//! The caller chooses the order of the last two: writes to a `commit` table are inserted after the sync, and writes to
//! a `periodic` table before it. A mutation ID joins its received set only after both.
//!
//! Later, `flush` writes the memtables to SSTables, and `log_release` frees the log segments that held them. `load`
//! adds SSTables without the log, and `staged` writes scratch SSTables that never become live.

use std::sync::atomic::Ordering;

use parking_lot::{Mutex, MutexGuard};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Error, Result, Stamp};

use super::tables::memory::Memory;
use super::{Store, StoreOptions};
use crate::commitlog::{CommitLog, Position};
use crate::received::ReceivedSets;

pub(super) mod flush;
pub(super) mod load;
pub(super) mod log_release;
pub(super) mod staged;

/// Appends records to the commit log, syncs it, and discards the segments that are not needed any more.
pub struct LogWriter<'a> {
    options: &'a StoreOptions,
    memory: &'a Memory,
    log: &'a Mutex<CommitLog>,
}

impl LogWriter<'_> {
    /// Writes records to the log. The end position, or the refusal, is noted while the log is still locked.
    fn append<R: AsRef<CheckedRecord>>(&self, records: &[R], ends: &mut Vec<Position>) -> Result<()> {
        self.check_memtable_budget()?;

        let mut log = self.log.lock();
        log.append(records, ends).inspect_err(|_| self.memory.mutation_ids.lock().on_refused())?;
        if let Some(end) = ends.last() {
            self.memory.mutation_ids.lock().on_appended(*end);
        }
        Ok(())
    }

    #[inline]
    fn check_memtable_budget(&self) -> Result<()> {
        let held_bytes = self.memory.memtable_bytes();
        let budget_bytes = self.options.memtable_budget_bytes;
        if held_bytes > budget_bytes {
            return Err(Error::Busy { held_bytes, budget_bytes });
        }
        Ok(())
    }

    /// Makes the appended records durable. The log is unlocked during the fsync, so that appends can continue.
    pub(super) fn sync(&self) -> Result<Position> {
        let unsynced = {
            let log = self.log.lock();
            let unsynced = log.unsynced()?;
            self.memory.mutation_ids.lock().on_sync_begun(unsynced.end());
            unsynced
        };

        let outcome = unsynced.sync();
        self.log.lock().on_synced(&unsynced, outcome)?;
        self.memory.mutation_ids.lock().on_synced(unsynced.end());
        Ok(unsynced.end())
    }

    /// Whether [`Store::append`] would only copy `records` to the page cache: the memtables have ample room, the log is
    /// not locked or being synced, and its segment need not change. This is a hint, and never blocks on the disk.
    pub fn can_append_at_once<R: AsRef<CheckedRecord>>(&self, records: &[R]) -> bool {
        self.memory.memtable_bytes() <= self.options.memtable_budget_bytes / 4 * 3
            && self.log.try_lock().is_some_and(|log| log.can_append_at_once(records))
    }

    /// Makes sure that records which the log has refused are never replayed. Until then they hold back the closed
    /// timestamp. The next append does the same, but an idle node may have none, so call this periodically.
    pub fn void_refused_appends(&self) -> Result<()> {
        let mut log = self.log.lock();
        log.void_refused()?;
        self.memory.mutation_ids.lock().forget_refused();
        Ok(())
    }

    /// Fills a spare log file in advance, so that the next segment need not wait for one. Does nothing while the log is
    /// hardly used. Call it periodically, and not on the thread that appends. `rest` is called after each MiB, so that
    /// the caller can throttle the work.
    pub fn prepare_log(&self, rest: &mut dyn FnMut()) -> Result<()> {
        let spares = {
            let log = self.log.lock();
            if log.is_hardly_used() {
                return Ok(());
            }
            log.spares()
        };
        spares.prepare(rest)
    }

    /// Discards the log segments that are not needed. The lock is yielded to appends between segments.
    pub(super) fn discard_log(&self) -> Result<()> {
        let mut log = self.log.lock();
        while log.discard_next()? {
            MutexGuard::bump(&mut log);
        }
        Ok(())
    }
}

impl Store {
    /// Borrows the store as a [`LogWriter`].
    #[inline]
    pub fn log_writer(&self) -> LogWriter<'_> {
        LogWriter { options: &self.options, memory: &self.memory, log: &self.log }
    }

    /// Writes records to the log, and appends the end position of each to `ends`. Only one thread may call this at a
    /// time. Fails with `Busy`, without writing anything, if the memtables exceed their budget.
    pub fn append<R: AsRef<CheckedRecord>>(&self, records: &[R], ends: &mut Vec<Position>) -> Result<()> {
        self.log_writer().append(records, ends)
    }

    /// Makes everything appended so far durable, and returns the position reached. The IDs of the records inserted so
    /// far become part of the received sets. Concurrent appends are not blocked.
    pub fn sync(&self) -> Result<Position> {
        self.log_writer().sync()
    }

    /// Makes a logged record visible to reads. Records must be inserted in log order, by one thread at a time. A record
    /// of an unknown table counts as received, but changes no data.
    pub fn insert(&self, record: &CheckedRecord, end: Position) -> Result<()> {
        self.memory.insert(record, end)
    }

    /// Like `insert`, for records that were appended together. `ends` are the positions from [`Store::append`]. Returns
    /// the index and error of each record that failed.
    pub fn insert_all<R: AsRef<CheckedRecord>>(&self, records: &[R], ends: &[Position]) -> Vec<(usize, Error)> {
        self.memory.insert_all(records, ends)
    }

    /// Makes everything durable and seals the log, so that the next start finds a clean end. Afterwards writes are
    /// refused, but reads are still served.
    pub fn close(&self) -> Result<()> {
        self.log.lock().close()
    }

    /// The failure because of which writes are refused until the store is reopened, or `None` if they are accepted.
    pub fn log_failure(&self) -> Option<String> {
        self.log.lock().failure().map(str::to_owned)
    }

    /// The received sets: the IDs of the records that are synced and inserted.
    pub fn received(&self) -> ReceivedSets {
        self.memory.mutation_ids.lock().sets().clone()
    }

    /// The highest HLC timestamp seen in any record or file. The clock of a new run starts after it.
    pub fn last_stamp(&self) -> Stamp {
        Stamp(self.memory.last_stamp.load(Ordering::Relaxed))
    }
}
