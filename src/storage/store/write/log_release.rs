//! Releases the commit log segments whose records are all in SSTables.
//!
//! The *replay position* is the position before which every record is in an SSTable: the earliest start of any
//! remaining memtable or, if there is none, the inserted position. A table without unflushed data therefore never pins
//! the log (tests `b044_*`, `b097_*`). The edit that saves this position also saves the received sets. They contain
//! every mutation ID before the position, because the log was synced before they were taken.

use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::Result;

use super::LogWriter;
use crate::commitlog::{CommitLog, Position};
use crate::store::Store;
use crate::store::manifest::Manifest;
use crate::store::manifest::change::Change;
use crate::store::manifest::invariants::{assert_log_is_pinned, assert_sets_grow};
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::Frozen;

/// Advances the position from which a restart replays the log, and releases the segments before it.
pub(in crate::store) struct LogReleaser<'a> {
    memory: &'a Memory,
    log: &'a Mutex<CommitLog>,
    manifest: &'a Mutex<Manifest>,
    log_writer: LogWriter<'a>,
}

impl Store {
    pub(in crate::store) fn log_releaser(&self) -> LogReleaser<'_> {
        LogReleaser { memory: &self.memory, log: &self.log, manifest: &self.manifest, log_writer: self.log_writer() }
    }
}

impl LogReleaser<'_> {
    /// Releases the log segments that no memtable needs, in the cases in which no flush does so: after a restart, a
    /// dropped table or a failed flush.
    pub(in crate::store) fn release_log(&self) -> Result<()> {
        let saved = self.manifest.lock().state().replay_from;
        if self.replay_from(None).segment <= saved.segment {
            return self.discard_log_before(saved);
        }

        let replay_from = self.replay_from(None);
        self.log_writer.sync()?;
        self.commit_release(&mut self.manifest.lock(), replay_from, Manifest::commit)?;
        self.discard_log_before(replay_from)
    }

    /// Releases the segments before a replay position that the manifest has saved.
    pub(super) fn discard_log_before(&self, replay_from: Position) -> Result<()> {
        self.log.lock().release(replay_from);
        self.log_writer.discard_log()
    }

    /// Passes `commit` the changes that allow releasing the log before `replay_from`, including the mutation IDs that
    /// the manifest lacks. The caller has synced the log since it took that position. The IDs are taken under the
    /// manifest lock, or they could overwrite what another edit adds to their sets.
    pub(super) fn commit_release(
        &self,
        manifest: &mut Manifest,
        replay_from: Position,
        commit: impl FnOnce(&mut Manifest, Vec<Change>) -> Result<()>,
    ) -> Result<()> {
        if cfg!(debug_assertions) && replay_from.segment > manifest.state().replay_from.segment {
            assert_log_is_pinned(self.memory);
        }

        let mut changes = self.memory.mutation_ids.lock().take_unsaved();
        assert_sets_grow(manifest.state(), &changes);
        changes.push(Change::ReplayFrom(replay_from));
        commit(manifest, changes.clone()).inspect_err(|_| self.memory.mutation_ids.lock().not_saved(&changes))
    }

    /// The position before which every record is in an SSTable, counting the memtable `flushed` as already written.
    pub(super) fn replay_from(&self, flushed: Option<(&Arc<Table>, &Arc<Frozen>)>) -> Position {
        // Read this before looking at the tables, so that any record inserted meanwhile lies after it.
        let inserted = self.memory.mutation_ids.lock().inserted();
        let others = self.memory.unflushed.begin(flushed.map(|(table, _)| table.spec().id));
        let own = flushed.and_then(|(table, frozen)| table.unflushed_from(frozen));
        others.into_iter().chain(own).fold(inserted, Position::min)
    }
}
