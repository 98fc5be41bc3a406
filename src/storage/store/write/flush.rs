//! Flushes memtables to SSTables. A memtable is frozen at a log position, and then takes these steps:
//!
//! 1. It is written to an SSTable, which is synced and indexed. Its rows are listed for incremental audits.
//! 2. The new replay position is taken (`log_release.rs`), and then the log is synced.
//! 3. One manifest edit records the file, the table's flushed position, the replay position and the received sets. Then
//!    the table's view is swapped.
//! 4. The log before the replay position is released.
//!
//! While other tables keep the replay position in the same segment, the edit omits it and the sets, and replay recovers
//! those IDs. Small flushes of many tables would otherwise each write the sets of all vnodes.
//!
//! **Invariant:** log segments are released only after a durable edit. If anything fails earlier, the memtable stays
//! frozen, the log is kept, and the next flush starts with that memtable (tests `b028_*`, `b116_*`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil_model::{Error, Result, TableId};

use super::LogWriter;
use super::log_release::LogReleaser;
use crate::commitlog::{CommitLog, Position};
use crate::compaction::Unpaced;
use crate::store::changed_rows::ChangedRows;
use crate::store::files::{Age, Edit, Files, NewFiles};
use crate::store::indexes::Indexer;
use crate::store::manifest::Manifest;
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::{Frozen, LiveFile};
use crate::store::{Store, StoreOptions};
use crate::vfs::TRICKLE_BYTES;
use crate::vfs::burst::set_burst_bytes;

/// A flush is due once the log is this many times as large as the memtable budget. Old records of rarely written tables
/// then pin the log, and replay would take long.
const LOG_BYTES_PER_BUDGET: u64 = 2;

/// The log's size causes no flush below this many segments, because a flush frees only whole segments.
const LOG_SEGMENTS_LEAST: u64 = 4;

/// Chooses memtables and writes them to SSTables, one at a time.
pub struct Flusher<'a> {
    options: &'a StoreOptions,
    memory: &'a Memory,
    log: &'a Mutex<CommitLog>,
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
    flushing: &'a Mutex<()>,
    flushes: &'a AtomicU64,
    changed_rows: &'a ChangedRows,
    log_writer: LogWriter<'a>,
    log_releaser: LogReleaser<'a>,
    indexer: Indexer<'a>,
}

impl Flusher<'_> {
    /// Whether memtables hold more than half their budget, or the log pins too many segments: it is time to flush.
    pub fn wants_flush(&self) -> bool {
        self.memory.memtable_bytes() > self.options.memtable_budget_bytes / 2
            || (self.log_is_long() && self.next_to_flush(true).is_some())
    }

    /// Freezes and flushes the memtable that frees the most memory, whatever its size. Returns `false` if all are
    /// empty.
    ///
    /// A memtable left over from a failed flush comes first. When the log is long, the table that pins its oldest
    /// segment is chosen.
    pub fn flush_next(&self) -> Result<bool> {
        let _one_at_a_time = self.flushing.lock();
        let Some(table) = &self.next_to_flush(self.log_is_long()) else { return Ok(false) };

        if table.view().frozen.is_empty() {
            table.freeze();
        }
        self.flush_frozen(table)?;
        Ok(true)
    }

    /// See [`Store::flush`].
    pub(in crate::store) fn flush(&self, table: Option<TableId>) -> Result<()> {
        let _one_at_a_time = self.flushing.lock();
        let tables = self.memory.tables.load_full();
        if let Some(unknown) = table.filter(|id| !tables.contains_key(id)) {
            return Err(Error::UnknownTable { table: unknown });
        }

        for (_, table) in tables.iter().filter(|(id, _)| table.is_none_or(|only| only == **id)) {
            self.flush_all_memtables(table)?;
        }
        self.log_releaser.release_log()
    }

    /// Flushes all memtables of a table, which may be one that is being dropped.
    pub(in crate::store) fn flush_table(&self, table: &Arc<Table>) -> Result<()> {
        let _one_at_a_time = self.flushing.lock();
        self.flush_all_memtables(table)
    }

    fn flush_all_memtables(&self, table: &Arc<Table>) -> Result<()> {
        self.flush_frozen(table)?;
        table.freeze();
        self.flush_frozen(table)
    }

    /// Flushes a table's frozen memtables, oldest first.
    fn flush_frozen(&self, table: &Arc<Table>) -> Result<()> {
        table.view().frozen.iter().try_for_each(|frozen| self.flush_memtable(table, frozen))
    }

    /// Flushes one frozen memtable: writes it, syncs the log, publishes the file, and releases the log.
    fn flush_memtable(&self, table: &Arc<Table>, frozen: &Arc<Frozen>) -> Result<()> {
        // Writes may wait for a flush, even if a paced job has started it.
        set_burst_bytes(TRICKLE_BYTES);

        let mut new = self.files.begin();
        let files = self.write_sstable(table, frozen, &mut new)?;
        self.changed_rows.record_flush(table, frozen)?;

        // Sync after taking the position, so that the received sets contain every mutation ID before it.
        let replay_from = self.log_releaser.replay_from(Some((table, frozen)));
        self.log_writer.sync()?;

        let bytes = files.iter().map(|file| file.meta.bytes).sum();
        if !self.publish(table, frozen, new, files, replay_from)? {
            return Ok(());
        }

        table.work.flushed(bytes);
        self.flushes.fetch_add(1, Ordering::Relaxed);
        self.log_releaser.discard_log_before(replay_from)
    }

    /// Writes a memtable to a new SSTable, opens it and indexes it.
    fn write_sstable(&self, table: &Table, frozen: &Frozen, new: &mut NewFiles) -> Result<Vec<Arc<LiveFile>>> {
        let mut builder = new.create(self.manifest, &table.spec(), frozen.stamps, Age::Flushed)?;
        frozen.memtable.pour(&mut builder)?;
        let files = self.files.open_new([builder.finish()?])?;
        self.indexer.index_new(table, &[], &files, &Unpaced)?;
        Ok(files)
    }

    /// Publishes a memtable's SSTable. If the table was dropped meanwhile, removes it instead and returns false.
    fn publish(
        &self,
        table: &Arc<Table>,
        frozen: &Arc<Frozen>,
        mut new: NewFiles,
        files: Vec<Arc<LiveFile>>,
        replay_from: Position,
    ) -> Result<bool> {
        let mut manifest = self.manifest.lock();
        if !self.memory.holds(table) {
            drop(new);
            return Ok(false);
        }

        let frees_no_segment = replay_from.segment <= manifest.state().replay_from.segment;
        if frees_no_segment && self.memory.unflushed.begin(Some(table.spec().id)).is_some() {
            return new.publish(&mut manifest, Edit::default().flush(table, frozen, files)).map(|()| true);
        }

        self.log_releaser.commit_release(&mut manifest, replay_from, |manifest, changes| {
            new.publish(manifest, Edit::default().record(changes).flush(table, frozen, files))
        })?;
        Ok(true)
    }

    fn next_to_flush(&self, log_is_long: bool) -> Option<Arc<Table>> {
        let tables = self.memory.tables.load();
        self.memory.unflushed.next(log_is_long, |id| tables.get(&id).cloned())
    }

    fn log_is_long(&self) -> bool {
        let most = self.options.memtable_budget_bytes.saturating_mul(LOG_BYTES_PER_BUDGET);
        self.log.lock().bytes() > most.max(self.options.segment_bytes.saturating_mul(LOG_SEGMENTS_LEAST))
    }
}

impl Store {
    /// Borrows the store as a [`Flusher`].
    #[inline]
    pub fn flusher(&self) -> Flusher<'_> {
        Flusher {
            options: &self.options,
            memory: &self.memory,
            log: &self.log,
            manifest: &self.manifest,
            files: &self.files,
            flushing: &self.flushing,
            flushes: &self.flushes,
            changed_rows: &self.changed_rows,
            log_writer: self.log_writer(),
            log_releaser: self.log_releaser(),
            indexer: self.indexer(),
        }
    }

    /// Freezes and flushes every memtable, or those of one table.
    pub fn flush(&self, table: Option<TableId>) -> Result<()> {
        self.flusher().flush(table)
    }
}
