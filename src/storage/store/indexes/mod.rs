//! The indexes of a store's tables: their definitions, the building of their files, and their status.
//!
//! An index is attached to each memtable and SSTable separately, and a source without it is scanned. It is therefore
//! correct from its creation. A view cannot scan much, so every new SSTable is indexed before it is published.
//!
//! `index_file` has the format of the files, `index_job` builds the missing ones, and `nominate` searches them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil_model::cold::ColdSort;
use trefoil_model::{ColumnId, Error, Result, TableId, TokenRange};

use super::Store;
use super::files::Files;
use super::manifest::Manifest;
use super::read::base::one_per_file;
use super::tables::memory::Memory;
use super::tables::table::Table;
use super::tables::view::{LiveFile, View};
use crate::compaction::{Pace, Proceed};
use crate::index::{Definition, KeyRef};
use crate::sstable::{Entries, EntryReader};

pub(super) mod index_file;
pub(super) mod index_job;
pub(super) mod nominate;

/// The maximum number of indexes built in one pass over an SSTable. Each sorts one segment in memory.
const INDEXES_PER_PASS: usize = 4;

/// How many times a reader examines a table's SSTables if they change meanwhile. Replaced ones lose their index files
/// at once, and so seem unindexed.
pub(super) const LOOKS_MAX: usize = 3;

/// A lookup counts as a scan if it has to read more unindexed bytes than this. In this crate's tests, any amount
/// counts.
const UNINDEXED_BYTES_MAX: u64 = if cfg!(test) { 0 } else { 1 << 20 };

/// A table's schema, and those of its indexes that store terms.
pub(super) struct Indexes {
    pub(super) schema: Arc<trefoil_model::Table>,
    /// The distinct definitions. Declarations with the same terms share one.
    pub(super) definitions: Vec<Arc<Definition>>,
    backlog: Mutex<Backlog>,
}

/// The size of the SSTables that lack each definition's file. It is cached, because every lookup asks for it.
#[derive(Default)]
struct Backlog {
    /// The versions of the index files and of the SSTables at which it was measured.
    version: Option<(u64, u64)>,
    bytes: Vec<u64>,
}

/// The size and the build progress of one index on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexStatus {
    /// The table.
    pub table: TableId,
    /// The index's name.
    pub name: String,
    /// The size of its files. Files that it shares with an equivalent index count for the first name only.
    pub bytes: u64,
    /// The size of the SSTables that have a file of the index, locally or in the base of an instant restore.
    pub indexed_bytes: u64,
    /// The size of the SSTables and memtables that lookups still have to scan. 0 once the index is built.
    pub unindexed_bytes: u64,
}

impl Indexes {
    fn of(schema: &Arc<trefoil_model::Table>) -> Indexes {
        let definitions = declared(schema).filter_map(|(_, definition)| definition);
        let mut definitions: Vec<_> = definitions.map(Arc::new).collect();
        definitions.cold_sort_by_key(|definition| definition.hash);
        definitions.dedup_by_key(|definition| definition.hash);
        Indexes { schema: schema.clone(), definitions, backlog: Mutex::default() }
    }

    pub(super) fn has(&self, hash: u64) -> bool {
        self.definitions.iter().any(|definition| definition.hash == hash)
    }
}

/// Keeps the tables' index definitions, builds index files, and reports how complete each index is.
pub struct Indexer<'a> {
    memory: &'a Memory,
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
}

impl Store {
    /// Borrows the store as an [`Indexer`].
    pub fn indexer(&self) -> Indexer<'_> {
        Indexer { memory: &self.memory, manifest: &self.manifest, files: &self.files }
    }

    /// How many damaged index files were removed since the start.
    pub fn damaged_index_files(&self) -> u64 {
        self.files.damaged_index_files()
    }
}

impl Indexer<'_> {
    /// Sets the tables' schemas and indexes, which are not stored. Call it after opening the store and after each
    /// `TableLifecycle::set_tables`; until then [`Store::nominate`] does not know a table.
    pub fn set_indexes<'a>(&self, schemas: impl IntoIterator<Item = &'a Arc<trefoil_model::Table>>) {
        let tables = self.memory.tables.load_full();
        let mut has_indexes = false;
        for schema in schemas {
            let Some(table) = tables.get(&schema.id) else { continue };
            has_indexes |= !schema.options.indexes.is_empty() || !schema.options.views.is_empty();
            if table.indexes.load_full().is_none_or(|known| !Arc::ptr_eq(&known.schema, schema)) {
                table.indexes.store(Some(Arc::new(Indexes::of(schema))));
            }
        }

        self.files.note_index_change();
        if has_indexes && let Err(error) = self.files.find_index_files(self.manifest) {
            tracing::warn!(%error, "cannot list the index files; will retry, and queries scan meanwhile");
        }
    }

    /// The state of every declared index and view.
    pub fn index_status(&self) -> Vec<IndexStatus> {
        let mut all = Vec::new();
        for (id, table) in self.memory.tables.load_full().iter() {
            let Some(indexes) = table.indexes.load_full() else { continue };
            let mut counted = Vec::new();
            for (name, definition) in declared(&indexes.schema) {
                let name = name.clone();
                let mut status = IndexStatus { table: *id, name, bytes: 0, indexed_bytes: 0, unindexed_bytes: 0 };
                if let Some(definition) = definition {
                    for _ in 0..LOOKS_MAX {
                        let view = table.view();
                        self.measure(&view, &definition, &mut status);
                        if table.view().files.version() == view.files.version() {
                            break;
                        }
                    }
                    status.bytes *= u64::from(!counted.contains(&definition.hash));
                    counted.push(definition.hash);
                }
                all.push(status);
            }
        }
        all
    }

    /// Whether an index on this column is so incomplete that its lookups must scan much data.
    pub fn awaits_index(&self, table: TableId, column: ColumnId) -> bool {
        self.awaits(table, |definition| definition.column.id == column)
    }

    /// Like `awaits_index`, for the materialized view with this hash.
    pub fn awaits_view(&self, table: TableId, hash: u64) -> bool {
        self.awaits(table, |definition| definition.is_of_view(hash))
    }

    fn awaits(&self, table: TableId, is_meant: impl Fn(&Definition) -> bool) -> bool {
        let tables = self.memory.tables.load();
        let Some(table) = tables.get(&table) else { return false };
        let Some(indexes) = table.indexes.load_full() else { return false };

        let index_version = self.files.index_version();
        let view = table.view();
        let version = Some((index_version, view.files.version()));
        let mut backlog = indexes.backlog.lock();
        if backlog.version != version {
            let measure = |definition: &Arc<Definition>| {
                let files = view.files.iter().filter(|it| self.files.index_file(it.meta.id, definition.hash).is_none());
                files.map(|file| file.meta.bytes).sum::<u64>()
            };
            *backlog = Backlog { version, bytes: indexes.definitions.iter().map(measure).collect() };
        }

        indexes.definitions.iter().zip(&backlog.bytes).any(|(definition, bytes)| {
            is_meant(definition) && bytes + unindexed_memtable_bytes(&view, definition) > UNINDEXED_BYTES_MAX
        })
    }

    fn measure(&self, view: &View, definition: &Definition, status: &mut IndexStatus) {
        (status.bytes, status.indexed_bytes) = (0, 0);
        status.unindexed_bytes = unindexed_memtable_bytes(view, definition);
        for file in &view.files {
            match self.files.index_file(file.meta.id, definition.hash) {
                Some(index) => {
                    status.bytes += index.bytes();
                    status.indexed_bytes += file.meta.bytes;
                }
                None => status.unindexed_bytes += file.meta.bytes,
            }
        }

        let Some(base) = view.base.as_ref().and_then(|base| base.files.as_ref()) else { return };
        for extent in one_per_file(base.extents(TokenRange::ALL)) {
            match base.has_index(&extent, definition.hash) {
                true => status.indexed_bytes += extent.meta.bytes,
                false => status.unindexed_bytes += extent.meta.bytes,
            }
        }
    }

    /// Indexes the outputs of a flush, compaction or cleanup before they are published. Failures other than those below
    /// are left to the index job.
    ///
    /// # Errors
    /// Fails if an output is itself damaged or the work is stopped, because the output must then not replace the data
    /// that it was written from. Also fails on a full or failing disk if a view has files among the `inputs`, because a
    /// view, unlike an index, cannot scan instead.
    pub(super) fn index_new(
        &self,
        table: &Table,
        inputs: &[Arc<LiveFile>],
        files: &[Arc<LiveFile>],
        pace: &dyn Pace,
    ) -> Result<()> {
        let Some(indexes) = table.indexes.load_full() else { return Ok(()) };
        if indexes.definitions.is_empty() {
            return Ok(());
        }
        let mut views = indexes.definitions.iter().filter(|definition| definition.view.is_some());
        let serves_view =
            views.any(|view| inputs.iter().any(|file| self.files.index_file(file.meta.id, view.hash).is_some()));

        // The data has been charged to the rate already. One byte makes a compaction check the free space.
        let go_on = |_: u64| if pace.spend(1) == Proceed::On { Ok(()) } else { Err(Error::Stopped) };
        match files.iter().try_for_each(|file| self.build_index_files(file, &indexes.definitions, &go_on)) {
            Err(Error::Stopped) if pace.spend(0) == Proceed::Stop => return Err(Error::Stopped),
            Err(error @ (Error::Stopped | Error::Io { .. })) if serves_view => return Err(error),
            // A stop here means only that space is short, and replacing the inputs frees some.
            Ok(()) | Err(Error::Stopped) => {}
            Err(error) => {
                let damaged = error.damage().and_then(|damage| damage.file);
                if damaged.is_some_and(|path| files.iter().any(|file| self.files.path(file.meta.id) == path)) {
                    return Err(error);
                }
                let table = &indexes.schema.name;
                tracing::warn!(%table, %error, "cannot index a new SSTable; will retry, and queries scan it meanwhile");
            }
        }
        Ok(())
    }

    /// Builds the index files that SSTables from a peer or a bucket lack, before they are published.
    ///
    /// # Errors
    /// The errors of `go_on` and of the disk, after which the caller retries. A row that cannot be indexed would fail
    /// every retry, so that is left to the index job and its alarm.
    pub(super) fn index_incoming(
        &self,
        table: &Table,
        files: &[Arc<LiveFile>],
        go_on: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let Some(indexes) = table.indexes.load_full() else { return Ok(()) };
        if indexes.definitions.is_empty() {
            return Ok(());
        }

        for file in files {
            let mut missing = indexes.definitions.clone();
            missing.retain(|definition| self.files.index_file(file.meta.id, definition.hash).is_none());
            match self.build_index_files(file, &missing, &|_| go_on()) {
                Ok(()) => {}
                Err(error @ (Error::Stopped | Error::Io { .. })) => return Err(error),
                Err(error) => tracing::warn!(table = %indexes.schema.name, %error, "cannot index a loaded SSTable"),
            }
        }
        self.files.sync_index_names()
    }

    /// Builds and attaches index files. `go_on` gets the bytes that were read since its last call; its error ends the
    /// build.
    pub(super) fn build_index_files(
        &self,
        file: &LiveFile,
        definitions: &[Arc<Definition>],
        go_on: &dyn Fn(u64) -> Result<()>,
    ) -> Result<()> {
        definitions.chunks(INDEXES_PER_PASS).try_for_each(|some| self.build_in_one_pass(file, some, go_on))
    }

    fn build_in_one_pass(
        &self,
        file: &LiveFile,
        definitions: &[Arc<Definition>],
        go_on: &dyn Fn(u64) -> Result<()>,
    ) -> Result<()> {
        let mut outputs = Vec::new();
        for definition in definitions {
            outputs.push((definition, self.files.create_index_file(self.manifest, &file.meta, definition.hash)?));
        }

        let read = Arc::new(AtomicU64::new(0));
        let mut reader = EntryReader::sequential(&file.sstable, read.clone());
        let mut from = 0;
        let mut reported = 0;
        while let Some(entry) = reader.at(from, Entries::All)? {
            let at = KeyRef { token: entry.token, partition: entry.partition, row: entry.place };
            for (definition, (_, writer)) in &mut outputs {
                if definition.column.is_per_partition() == entry.place.is_empty() {
                    writer.reached(entry.address)?;
                    definition.for_each_term(at, entry.row, |term| match definition.view {
                        Some(_) => writer.add_of_view(term),
                        None if definition.has_codes => writer.add_code(term, entry.address, entry.token),
                        None => writer.add(term, entry.address),
                    })?;
                }
            }

            from = entry.address + 1;
            let bytes = read.load(Ordering::Relaxed);
            if bytes > reported {
                go_on(bytes - reported)?;
                reported = bytes;
            }
        }

        for (_, (new, writer)) in outputs {
            let sha256 = writer.finish(file.sstable.end_address())?;
            new.attach(file, sha256)?;
        }
        Ok(())
    }
}

/// The names of a table's indexes and views, each with its definition if it stores terms.
fn declared(schema: &trefoil_model::Table) -> impl Iterator<Item = (&String, Option<Definition>)> {
    let indexes = schema.options.indexes.iter().map(move |index| (&index.name, Definition::of(schema, index)));
    indexes.chain(schema.options.views.iter().map(move |view| (&view.name, Some(Definition::of_view(schema, view)))))
}

/// The name and hash of each index and view that has files.
pub fn index_hashes(schema: &trefoil_model::Table) -> impl Iterator<Item = (&String, u64)> {
    declared(schema).filter_map(|(name, definition)| Some((name, definition?.hash)))
}

/// The size of the memtables that lack the terms of an index.
pub(super) fn unindexed_memtable_bytes(view: &View, definition: &Definition) -> u64 {
    view.memtables().filter(|memtable| memtable.terms(definition).is_none()).map(|memtable| memtable.bytes()).sum()
}
