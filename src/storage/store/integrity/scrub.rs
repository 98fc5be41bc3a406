//! Scrubbing: periodically rereads each SSTable and checks its hash, so that damage is found while other replicas can
//! still repair it, and not by the read that needs the file.
//!
//! ```text
//!   period   ├───────────┬───────────────────────┬───────────────────────┬──►  time
//!   file a          due ─┘ (offset from its ID)   └─ due again            └─ ...
//! ```
//!
//! Each file is due once per period, at a time derived from its ID. This spreads the work evenly and needs no
//! persistent state. After a start, scrubbing begins with the files that were due during the previous day, so that a
//! node that restarts often does not skip some forever. A newly written file waits until it is next due. The most
//! overdue file is scrubbed first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::{Error, Result};
use uuid::Uuid;

use super::quarantine::Quarantines;
use crate::compaction::{Pace, Proceed};
use crate::store::Store;
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;

/// After a start, the files that became due during this many seconds before it are scrubbed.
const BEFORE_START_S: i64 = 24 * 3_600;

/// The progress of scrubbing in this run.
#[derive(Default)]
pub(in crate::store) struct Scrub(pub(in crate::store) Mutex<State>);

#[derive(Default)]
pub(in crate::store) struct State {
    /// Whether the files that existed at the start of this run have been entered into `read_s`.
    has_begun: bool,
    /// The second at which each live file was last read. A file that existed at the start counts as read up to
    /// `BEFORE_START_S` before it, and a newer file as read when it was first seen.
    pub(in crate::store) read_s: BTreeMap<Uuid, i64>,
    files: u64,
    bytes: u64,
    damaged: u64,
}

/// The progress of scrubbing, for status output and metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// The number of files that were scrubbed since the start.
    pub files: u64,
    /// The number of bytes that were read since the start.
    pub bytes: u64,
    /// The number of files that were found damaged.
    pub damaged: u64,
    /// The number of files that are due but not yet read.
    pub waiting_files: u64,
    /// The size of the waiting files, in bytes.
    pub waiting_bytes: u64,
}

/// A file that is due for scrubbing.
struct DueFile {
    table: Arc<Table>,
    file: Arc<LiveFile>,
    /// The sort key, in seconds: when the file was last read, then when it became due.
    since_s: (i64, i64),
}

/// Checks live SSTables for damage, and quarantines the damaged ones.
pub struct Scrubber<'a> {
    memory: &'a Memory,
    scrub: &'a Scrub,
    quarantines: Quarantines<'a>,
}

impl Store {
    /// Borrows the store as a [`Scrubber`].
    pub fn scrubber(&self) -> Scrubber<'_> {
        Scrubber { memory: &self.memory, scrub: &self.scrub, quarantines: self.quarantines() }
    }
}

impl Scrubber<'_> {
    /// Reads the due file that has waited longest and checks its hash. A damaged file is quarantined. Returns whether a
    /// file was due. Each file is due once in `period_s` seconds, and `now_s` is the current time. Only one thread may
    /// call this at a time.
    ///
    /// # Errors
    /// [`Error::Stopped`] if `pace` asks to stop; the file then stays due and is read again from its start. After any
    /// other error, the file is not retried until it is next due.
    pub fn scrub_next(&self, now_s: i64, period_s: i64, pace: &dyn Pace) -> Result<bool> {
        let Some(turn) =
            self.due_files(now_s, period_s).into_iter().min_by_key(|turn| (turn.since_s, turn.file.meta.id))
        else {
            return Ok(false);
        };

        let DueFile { table, file, .. } = turn;
        let verified = file.sstable.verify_hash(&file.meta.hash, |bytes| {
            self.scrub.0.lock().bytes += bytes;
            match pace.spend(bytes) {
                Proceed::On => Ok(()),
                Proceed::Stop => Err(Error::Stopped),
            }
        });
        if matches!(verified, Err(Error::Stopped)) {
            return Err(Error::Stopped);
        }

        self.scrub.0.lock().note(file.meta.id, now_s);
        self.handle_check_result(&table, verified)?;
        Ok(true)
    }

    /// Reads a live file at once and checks its hash. A damaged file is quarantined. Returns whether the file is
    /// intact, or `None` if no live file has this ID. Blocks until the whole file is read.
    pub fn scrub_file(&self, id: Uuid) -> Result<Option<bool>> {
        let tables = self.memory.tables.load_full();
        let found = tables.values().find_map(|table| {
            let view = table.view();
            view.files.iter().find(|file| file.meta.id == id).map(|file| (table, file.clone()))
        });

        let Some((table, file)) = found else { return Ok(None) };
        let verified = file.sstable.verify_hash(&file.meta.hash, |_| Ok(()));
        self.handle_check_result(table, verified).map(Some)
    }

    /// Quarantines every live file whose length has changed. It reads no data, so it finds a truncated file long before
    /// the file is due for scrubbing. Returns the first error that is no sign of damage, after checking all files.
    pub fn check_file_lengths(&self) -> Result<()> {
        let mut outcome = Ok(());
        for table in self.memory.tables.load_full().values() {
            for file in &table.view().files {
                outcome = outcome.and(self.handle_check_result(table, file.sstable.check_length()).map(drop));
            }
        }
        outcome
    }

    /// Handles the result of checking a file: quarantines the file if it is damaged, and returns whether it is intact.
    fn handle_check_result(&self, table: &Arc<Table>, verified: Result<()>) -> Result<bool> {
        let Err(error) = verified else { return Ok(true) };
        if !self.quarantines.quarantine_for(table, &error) {
            return Err(error);
        }
        self.scrub.0.lock().damaged += 1;
        Ok(false)
    }

    /// See [`ScrubStatus`].
    pub fn scrub_status(&self, now_s: i64, period_s: i64) -> ScrubStatus {
        let waiting = self.due_files(now_s, period_s);
        let state = self.scrub.0.lock();
        ScrubStatus {
            files: state.files,
            bytes: state.bytes,
            damaged: state.damaged,
            waiting_files: waiting.len() as u64,
            waiting_bytes: waiting.iter().map(|turn| turn.file.meta.bytes).sum(),
        }
    }

    fn due_files(&self, now_s: i64, period_s: i64) -> Vec<DueFile> {
        let period_s = period_s.max(1);
        let tables = self.memory.tables.load_full();
        let live: Vec<_> = tables.values().map(|table| (table, table.view())).collect();
        let files = || live.iter().flat_map(|(table, view)| view.files.iter().map(move |file| (*table, file)));

        let mut state = self.scrub.0.lock();
        let before_s = if std::mem::replace(&mut state.has_begun, true) { 0 } else { period_s.min(BEFORE_START_S) };
        for (_, file) in files() {
            state.read_s.entry(file.meta.id).or_insert(now_s.saturating_sub(before_s));
        }

        if state.read_s.len() > 2 * files().count() {
            let ids: BTreeSet<Uuid> = files().map(|(_, file)| file.meta.id).collect();
            state.read_s.retain(|id, _| ids.contains(id));
        }

        let turn = |(table, file): (&Arc<Table>, &Arc<LiveFile>)| {
            let turn_s = last_due_s(file.meta.id, now_s, period_s);
            let read_s = state.read_s.get(&file.meta.id).copied().unwrap_or(now_s);
            let turn = || DueFile { table: table.clone(), file: file.clone(), since_s: (read_s, turn_s) };
            (turn_s > read_s).then(turn)
        };
        files().filter_map(turn).collect()
    }
}

impl State {
    fn note(&mut self, id: Uuid, now_s: i64) {
        self.read_s.insert(id, now_s);
        self.files += 1;
    }
}

/// The latest second, up to `now_s`, at which the file became due.
fn last_due_s(id: Uuid, now_s: i64, period_s: i64) -> i64 {
    let (high, low) = id.as_u64_pair();
    let phase_s = ((high ^ low) >> 1) as i64 % period_s;
    now_s - now_s.wrapping_sub(phase_s).rem_euclid(period_s)
}
