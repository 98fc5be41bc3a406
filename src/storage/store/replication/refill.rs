//! The receiving side of streaming: collects new SSTables for vnodes that await a rebuild, and commits them together
//! with the vnodes' mutation IDs.
//!
//! ```text
//!   clear_withdrawn ─► begin_refill ─► files from pieces, or from a Loader ─► finish_refill: one manifest edit
//!                                      in no manifest yet: removed when the Refill is dropped, or at the next start
//! ```
//!
//! **Invariant:** after a crash or an error, either the vnodes are in service with all files, their index files
//! and the IDs, or they still await a rebuild and none of the files is live.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Error, KeyspaceId, Result, Stamp, TableId, TokenRange, Vnode};

use super::ownership::Ownership;
use super::stream::{StreamedFile, token_ranges};
use crate::received::Slice;
use crate::received::reported_state::ReportedState;
use crate::sstable::{Import, SstableMeta};
use crate::store::Store;
use crate::store::changed_rows::ChangedRows;
use crate::store::files::{Edit, Files, NewFiles};
use crate::store::indexes::Indexer;
use crate::store::manifest::Manifest;
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;
use crate::store::write::LogWriter;
use crate::store::write::load::Loader;

/// The replication state with which a keyspace vnode returns to service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Adoption {
    /// The keyspace vnode.
    pub slice: Slice,
    /// The mutation IDs that its sources reported before their data was read.
    pub reported: ReportedState,
    /// The highest purge watermark of its sources, after their data was read.
    pub purged: Stamp,
}

/// New files for some vnodes of one keyspace that await a rebuild. Dropping it removes them.
pub struct Refill {
    /// The entries of [`Store::withdrawn`] for these vnodes when the refill began.
    marks: BTreeMap<Slice, u64>,
    tokens: Vec<TokenRange>,
    finished: Vec<SstableMeta>,
    writing: Option<Import>,
    /// All files, finished or not. Declared after `writing`, so that its file is closed before it is removed.
    new: NewFiles,
}

impl Refill {
    /// Returns a loader for a table that is in use. Pass the files that it writes to [`Refill::add_files`].
    pub fn loader<'a>(&self, store: &'a Store, table: TableId) -> Result<Loader<'a>> {
        Ok(Loader::new(&store.manifest, &store.files, store.identity.vnode_bits, table_of(store, table)?))
    }

    /// Takes over files of a [`Refill::loader`]. They must hold no other vnodes than those of this refill.
    pub fn add_files(&mut self, files: impl IntoIterator<Item = SstableMeta>) {
        for file in files {
            self.new.adopt([file.id]);
            self.finished.push(file);
        }
    }

    /// Builds the index files of the finished files, which [`StreamReceiver::finish_refill`] would otherwise do. That
    /// reads all of them, so a caller that commits under a lock calls this first. `pause` is called repeatedly.
    pub fn build_indexes(&self, store: &Store, pause: &dyn Fn()) -> Result<()> {
        let go_on = || {
            pause();
            Ok(())
        };
        store.stream_receiver().open_refilled(self, &go_on).map(drop)
    }

    /// Writes chunk `number` of a peer's file. Chunks must arrive in order. Chunk 0 abandons any unfinished file.
    pub fn add_piece(&mut self, store: &Store, file: &StreamedFile, number: u32, piece: Bytes) -> Result<()> {
        if number == 0 {
            let spec = table_of(store, file.table)?.spec();
            self.writing = Some(self.new.import(&store.manifest, &spec, file.stamps, &self.tokens)?);
        }

        let mut import = self.writing.take().ok_or_else(|| Error::invalid("streamed file", "a piece is missing"))?;
        import.add(piece)?;
        match number + 1 == file.pieces {
            true => self.finished.push(import.finish()?),
            false => self.writing = Some(import),
        }
        Ok(())
    }
}

/// Makes the files of a [`Refill`] live, and returns their vnodes to service.
pub struct StreamReceiver<'a> {
    memory: &'a Memory,
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
    changed_rows: &'a ChangedRows,
    log_writer: LogWriter<'a>,
    indexer: Indexer<'a>,
    ownership: Ownership<'a>,
}

impl Store {
    /// Borrows the store as a [`StreamReceiver`].
    pub fn stream_receiver(&self) -> StreamReceiver<'_> {
        StreamReceiver {
            memory: &self.memory,
            manifest: &self.manifest,
            files: &self.files,
            changed_rows: &self.changed_rows,
            log_writer: self.log_writer(),
            indexer: self.indexer(),
            ownership: self.ownership(),
        }
    }
}

impl StreamReceiver<'_> {
    /// Begins to collect files for vnodes that [`Store::clear_withdrawn`] has emptied. `withdrawn` is the result of
    /// [`Store::withdrawn`] from before that call: a vnode that is marked again may have new leftovers.
    pub fn begin_refill(
        &self,
        keyspace: KeyspaceId,
        vnodes: &BTreeSet<Vnode>,
        withdrawn: &BTreeMap<Slice, u64>,
    ) -> Refill {
        let mark = |vnode: &Vnode| Some(((keyspace, *vnode), *withdrawn.get(&(keyspace, *vnode))?));
        Refill {
            marks: vnodes.iter().filter_map(mark).collect_map(),
            tokens: token_ranges(self.memory.vnode_bits, vnodes.iter().copied()),
            finished: Vec::new(),
            writing: None,
            new: self.files.begin(),
        }
    }

    /// Makes the files live and returns the vnodes of `adoptions` to service, in one manifest edit. Other vnodes of the
    /// refill still await a rebuild afterwards. Files of tables that were dropped meanwhile are removed. Blocks.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a vnode was rebuilt, released or marked again since [`StreamReceiver::begin_refill`]; I/O
    /// errors.
    pub fn finish_refill(&self, mut refill: Refill, adoptions: &[Adoption]) -> Result<()> {
        if let Some(other) = adoptions.iter().find(|adoption| !refill.marks.contains_key(&adoption.slice)) {
            return Err(not_awaited(other.slice.1));
        }

        let mut opened = self.open_refilled(&refill, &|| Ok(()))?;
        self.log_writer.sync()?;

        let mut manifest = self.manifest.lock();
        let withdrawn = self.memory.withdrawn.load_full();
        if let Some((slice, _)) = refill.marks.iter().find(|(slice, mark)| withdrawn.get(slice) != Some(mark)) {
            return Err(not_awaited(slice.1));
        }

        opened.retain(|(table, _)| self.memory.is_live(table));
        self.changed_rows.record_import(opened.iter().map(|(table, files)| (&**table, &files[..])))?;

        let last = opened.iter().flat_map(|(_, files)| files).map(|file| file.meta.stamps.1.0).max().unwrap_or(0);
        let edit = opened.into_iter().fold(Edit::default(), |edit, (table, files)| edit.add(&table, files));
        self.ownership.commit_rebuilt(&mut manifest, adoptions, |manifest, changes| {
            refill.new.publish(manifest, edit.record(changes))
        })?;
        self.memory.last_stamp.fetch_max(last, Ordering::Relaxed);
        Ok(())
    }

    /// Opens and indexes the finished files of the tables that still exist.
    fn open_refilled(&self, refill: &Refill, go_on: &dyn Fn() -> Result<()>) -> Result<Vec<TableFiles>> {
        let mut by_table: BTreeMap<TableId, TableFiles> = BTreeMap::new();
        let tables = self.memory.tables.load_full();
        let wanted = refill.finished.iter().filter(|meta| tables.contains_key(&meta.table));
        for file in self.files.open_new(wanted.cloned())? {
            let table = &tables[&file.meta.table];
            let keyspace = table.spec().keyspace;
            let other = file.sstable.held_vnodes().iter().find(|vnode| !refill.marks.contains_key(&(keyspace, *vnode)));
            if let Some(other) = other {
                return Err(not_awaited(other));
            }
            by_table.entry(file.meta.table).or_insert_with(|| (table.clone(), Vec::new())).1.push(file);
        }

        by_table.values().try_for_each(|(table, files)| self.indexer.index_incoming(table, files, go_on))?;
        Ok(by_table.into_values().collect())
    }
}

type TableFiles = (Arc<Table>, Vec<Arc<LiveFile>>);

fn table_of(store: &Store, table: TableId) -> Result<Arc<Table>> {
    store.memory.tables.load().get(&table).cloned().ok_or(Error::UnknownTable { table })
}

fn not_awaited(vnode: Vnode) -> Error {
    Error::invalid(format!("cannot add copied files for vnode {}", vnode.0), "it no longer awaits this rebuild")
}
