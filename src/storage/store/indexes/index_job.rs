//! The background job that completes the indexes: after CREATE INDEX, an upgrade, a failed build or damage.
//!
//! ```text
//! flush the memtables that lack an index ─► remove outdated index files ─► open the others, and build the missing ones
//! ```
//!
//! It stores no progress: the files show what is left. An SSTable that fails holds up no other.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};

use trefoil_model::{Error, Result, TableId};
use uuid::Uuid;

use super::{Indexer, Indexes, unindexed_memtable_bytes};
use crate::compaction::{Pace, Proceed};
use crate::index::Definition;
use crate::sstable::Access;
use crate::store::Store;
use crate::store::compaction::merge::RESERVE_BYTES_MAX;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;

/// A step ends after this many bytes of SSTables, so that a long build does not delay other work.
const STEP_BYTES: u64 = 1 << 30;

/// A failure is persistent once this many consecutive rounds have ended with one.
const FAILED_ROUNDS_MIN: u32 = 2;

/// The background job that builds missing index files. One job runs per store.
#[derive(Default)]
pub struct IndexJob {
    /// The versions of the index files and of the SSTables at which nothing was missing.
    settled: Option<(u64, u64)>,
    /// The SSTables that have failed since the last complete round, and the last error.
    failed: BTreeSet<Uuid>,
    error: Option<(TableId, Error)>,
    /// How many rounds in a row have failed, and the last error, with its table if it has one.
    failed_rounds: u32,
    failure: Option<(Option<TableId>, Error)>,
}

impl IndexJob {
    /// Does some of the work, and returns whether to call again at once. It is cheap if nothing has changed.
    ///
    /// # Errors
    /// [`Error::Stopped`] if `pace` asked to stop. Any other error is returned only after all other SSTables have been
    /// tried.
    pub fn step(&mut self, store: &Store, pace: &dyn Pace) -> Result<bool> {
        store.files.find_index_files(&store.manifest).map_err(|error| self.fail_round(None, error))?;

        // Read before the definitions, so that no change of them is missed.
        let index_version = store.files.index_version();
        let indexer = store.indexer();
        let tables = indexed_tables(&indexer);
        for (table, indexes) in &tables {
            if indexes.definitions.iter().any(|definition| unindexed_memtable_bytes(&table.view(), definition) > 0) {
                let flushed = store.flusher().flush_table(table);
                self.error = flushed.err().map(|error| (table.spec().id, error)).or(self.error.take());
            }
        }

        let version = (index_version, tables.iter().map(|(table, _)| table.view().files.version()).sum::<u64>());
        if self.settled != Some(version) {
            remove_outdated(&indexer);
            if self.build_missing(store, &tables, pace)? {
                // A long build that is succeeding again stops counting as failing, without waiting for its end.
                self.failed_rounds *= u32::from(self.error.is_some());
                return Ok(true);
            }
        }

        self.settled = std::mem::take(&mut self.failed).is_empty().then_some(version);
        if let Some((table, error)) = self.error.take() {
            return Err(self.fail_round(Some(table), error));
        }
        self.failed_rounds = 0;
        Ok(false)
    }

    /// Why the job keeps failing, if it does, and on which table.
    pub fn persistent_failure(&self) -> Option<(Option<TableId>, Error)> {
        self.failure.clone().filter(|_| self.failed_rounds >= FAILED_ROUNDS_MIN)
    }

    fn fail_round(&mut self, table: Option<TableId>, error: Error) -> Error {
        (self.failed_rounds, self.failure) = (self.failed_rounds.saturating_add(1), Some((table, error.clone())));
        error
    }

    /// Builds missing index files, and returns whether work remains for the next step.
    fn build_missing(&mut self, store: &Store, tables: &[(Arc<Table>, Arc<Indexes>)], pace: &dyn Pace) -> Result<bool> {
        let indexer = &store.indexer();
        let mut bytes = 0;
        for (table, indexes) in tables {
            // Weak, so that files which are compacted meanwhile free their space.
            let files: Vec<Weak<LiveFile>> = table.view().files.iter().map(Arc::downgrade).collect();
            for file in files.iter().filter_map(Weak::upgrade) {
                if self.failed.contains(&file.meta.id) {
                    continue;
                }

                let build = Build { indexer, table, file: &file, missing: missing(indexer, &file, indexes) };
                match build.run(pace) {
                    Ok(read) => bytes += read,
                    Err(_) if build.is_obsolete() => return Ok(true),
                    Err(Error::Stopped) => return Err(Error::Stopped),
                    Err(error) => {
                        store.quarantines().quarantine_for(table, &error);
                        self.failed.insert(file.meta.id);
                        self.error = Some((table.spec().id, error));
                    }
                }

                if bytes >= STEP_BYTES {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// The index files that one live SSTable lacks.
struct Build<'a> {
    indexer: &'a Indexer<'a>,
    table: &'a Table,
    file: &'a LiveFile,
    missing: Vec<Arc<Definition>>,
}

impl Build<'_> {
    /// Builds the missing files. Returns the size of the SSTable, or 0 if nothing was missing.
    fn run(&self, pace: &dyn Pace) -> Result<u64> {
        if self.missing.is_empty() {
            return Ok(0);
        }
        let go_on = |bytes: u64| {
            if self.is_obsolete() || pace.spend(bytes) == Proceed::Stop {
                return Err(Error::Stopped);
            }
            // Use a fixed reserve. Index files are permanent, so a quarter of the free space, as for compactions, would
            // shrink with each of them.
            if pace.free_bytes() < RESERVE_BYTES_MAX {
                let reason = format!("less than {} MiB are free, so no index is built", RESERVE_BYTES_MAX >> 20);
                let full = io::Error::new(io::ErrorKind::StorageFull, reason);
                return Err(Error::io("write to", self.indexer.files.directory(), full));
            }
            Ok(())
        };

        let built = go_on(0).and_then(|()| self.indexer.build_index_files(self.file, &self.missing, &go_on));
        // If the SSTable was retired meanwhile, its removal may have missed the new files.
        if !self.is_listed() {
            self.indexer.files.remove_index_files(self.file.meta.id);
        }
        built.map(|()| self.file.meta.bytes)
    }

    fn is_listed(&self) -> bool {
        self.indexer.manifest.lock().state().files.contains_key(&self.file.meta.id)
    }

    /// Whether the SSTable, or all the missing indexes, are gone.
    fn is_obsolete(&self) -> bool {
        let is_wanted = |indexes: Arc<Indexes>| self.missing.iter().any(|definition| indexes.has(definition.hash));
        !self.is_listed() || !self.table.indexes.load_full().is_some_and(is_wanted)
    }
}

/// The tables that have indexes, smallest first, so that a build of hours does not hold up a new index on a small
/// table.
fn indexed_tables(indexer: &Indexer<'_>) -> Vec<(Arc<Table>, Arc<Indexes>)> {
    let tables = indexer.memory.tables.load_full();
    let indexed = |table: &Arc<Table>| {
        let indexes = table.indexes.load_full().filter(|indexes| !indexes.definitions.is_empty())?;
        Some((table.clone(), indexes))
    };
    let mut tables: Vec<_> = tables.values().filter_map(indexed).collect();
    tables.sort_by_cached_key(|(table, _)| table.view().files.bytes());
    tables
}

/// The indexes of which an SSTable has no usable file. It opens the files that no query has opened yet.
fn missing(indexer: &Indexer<'_>, file: &LiveFile, indexes: &Indexes) -> Vec<Arc<Definition>> {
    let is_missing = |definition: &&Arc<Definition>| {
        let Some(index) = indexer.files.index_file(file.meta.id, definition.hash) else { return true };
        let opened = indexer.files.open_index_file(&index, file, Access::Disk);
        opened.is_err_and(|error| indexer.files.discard_index_file(&index, &error))
    };
    indexes.definitions.iter().filter(is_missing).cloned().collect()
}

/// Removes the files of indexes that are no longer declared, and those of views that have been rebuilt with newer
/// terms. The files of a dropped table are removed with its SSTables.
fn remove_outdated(indexer: &Indexer<'_>) {
    let files = indexer.files.all_index_files();
    let tables = indexer.memory.tables.load_full();
    for file in files {
        let indexes = tables.get(&file.table).and_then(|table| table.indexes.load_full());
        let awaits_successor = |definition: &Arc<Definition>| {
            definition.is_of_view(file.index_hash())
                && indexer.files.index_file(file.sstable(), definition.hash).is_none()
        };
        if indexes.is_some_and(|it| !it.has(file.index_hash()) && !it.definitions.iter().any(awaits_successor)) {
            indexer.files.remove_index_file(&file);
        }
    }
}
