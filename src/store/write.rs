//! The local write path: log, sync and insert. The caller chooses the order: writes to a `commit` table are inserted
//! after the sync, and writes to a `periodic` table before it.

use std::sync::atomic::Ordering;

use super::Store;
use crate::codec::CheckedRecord;
use crate::commitlog::Position;
use crate::model::Stamp;
use crate::received::ReceivedSets;
use crate::{Error, Result};

impl Store {
    /// Writes records to the log; answers the end position of each, appended to `ends`. One thread at a time. `Busy` if the
    /// memtables are at their budget: then nothing was written.
    pub fn append<R: AsRef<CheckedRecord>>(&self, records: &[R], ends: &mut Vec<Position>) -> Result<()> {
        let (held_bytes, budget_bytes) = (self.memtable_bytes(), self.options.memtable_budget_bytes);
        if held_bytes > budget_bytes {
            return Err(Error::Busy { held_bytes, budget_bytes });
        }
        let mut log = self.log.lock();
        log.append(records, ends).inspect_err(|_| self.memory.names.lock().on_refused())?;
        ends.iter().last().into_iter().for_each(|end| self.memory.names.lock().on_appended(*end));
        Ok(())
    }

    /// Whether [`Store::append`] would only copy `records` to the page cache: the memtables have ample room, the log is
    /// not locked or being synced, and its segment need not change. This is a hint, and never blocks on the disk.
    pub fn can_append_at_once<R: AsRef<CheckedRecord>>(&self, records: &[R]) -> bool {
        self.memtable_bytes() <= self.options.memtable_budget_bytes / 4 * 3
            && self.log.try_lock().is_some_and(|log| log.can_append_at_once(records))
    }

    /// Makes sure that records which the log has refused are never replayed. Until then they hold back the closed
    /// timestamp. The next append does the same, but an idle node may have none, so call this periodically.
    pub fn void_refused_appends(&self) -> Result<()> {
        let mut log = self.log.lock();
        log.void_refused()?;
        self.memory.names.lock().forget_refused();
        Ok(())
    }

    /// Makes everything appended so far durable, and answers up to where that is. Names inserted before become part of the
    /// received sets. Whoever appends meanwhile does not wait.
    pub fn sync(&self) -> Result<Position> {
        let unsynced = {
            let log = self.log.lock();
            let unsynced = log.unsynced()?;
            self.memory.names.lock().on_sync_begun(unsynced.end());
            unsynced
        };
        let outcome = unsynced.sync();
        self.log.lock().on_synced(&unsynced, outcome)?;
        self.memory.names.lock().on_synced(unsynced.end());
        Ok(unsynced.end())
    }

    /// Makes a logged record visible; in log order, by one thread at a time. A record of an unknown table is received
    /// without effect.
    pub fn insert(&self, record: &CheckedRecord, end: Position) -> Result<()> {
        self.memory.insert(record, end)
    }

    /// The same with records that were appended together, `ends` as [`Store::append`] has answered them; answers which of them
    /// failed, by their places.
    pub fn insert_all<R: AsRef<CheckedRecord>>(&self, records: &[R], ends: &[Position]) -> Vec<(usize, Error)> {
        self.memory.insert_all(records, ends)
    }

    /// Fills a file of the log ahead of time, once it is written to, so that its next segment need not wait. To be called now and then, off the
    /// thread that appends. `rest` is called behind each MiB, for whoever needs the processor more.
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

    /// Makes everything durable and seals the log, so that the next start finds no doubtful end. Writes are refused from
    /// then on, reads are not.
    pub fn close(&self) -> Result<()> {
        self.log.lock().close()
    }

    /// Why no more writes are taken until the store is opened again; `None` while they are.
    pub fn log_failure(&self) -> Option<String> {
        self.log.lock().failure().map(str::to_owned)
    }

    /// The received sets: what is fsynced and inserted.
    pub fn received(&self) -> ReceivedSets {
        self.memory.names.lock().sets().clone()
    }

    /// The largest stamp seen in any record or file; the clock of a new run starts behind it.
    pub fn last_stamp(&self) -> Stamp {
        Stamp(self.memory.last_stamp.load(Ordering::Relaxed))
    }
}
