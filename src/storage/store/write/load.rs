//! Bulk loading: adds SSTables that come from neither a flush nor a compaction, atomically.
//!
//! ```text
//! loader ─► write(stream): SSTables, split as in compaction, synced ─► load: index files ─► one manifest edit
//!        └► copy(file, tokens): one SSTable, copied block by block  ─┘
//!              not in the manifest yet: garbage if the node stops here
//! ```
//!
//! A table in the loading state accepts them ([`crate::store::Content::Loading`]). It may accept writes meanwhile, but
//! nothing is purged, because a later file may contain data that a tombstone shadows. For the same reason a table in
//! use accepts them while its purge gate is closed.
//!
//! **Invariant:** either all files of a load become live, or none does and they are removed. Existing live files are
//! unaffected.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Error, Result, Stamp, Stream, TableId, TokenRange, VnodeBits};

use crate::compaction::{self, Cut};
use crate::sstable::{Sstable, SstableMeta};
use crate::store::changed_rows::ChangedRows;
use crate::store::files::{Age, Edit, Files};
use crate::store::indexes::Indexer;
use crate::store::manifest::Manifest;
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;
use crate::store::{Content, Store};

/// Writes SSTables for a table without adding them to the manifest.
pub struct Loader<'a> {
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
    vnode_bits: VnodeBits,
    table: Arc<Table>,
}

/// Bounds and estimates for the rows that a loader is about to write.
#[derive(Debug, Clone, Copy)]
pub struct Expected {
    /// The lowest and highest HLC timestamps of the records that wrote the rows.
    pub stamps: (Stamp, Stamp),
    /// The size in bytes that the fully loaded table would have on this node, extrapolated to the whole ring. It
    /// decides where files are split.
    pub density_bytes: f64,
}

/// Checks and indexes the files that a [`Loader`] has written, and makes them live.
pub struct LoadPublisher<'a> {
    memory: &'a Memory,
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
    loads: &'a AtomicU64,
    changed_rows: &'a ChangedRows,
    indexer: Indexer<'a>,
}

impl Store {
    /// Borrows the store as a [`LoadPublisher`].
    pub fn load_publisher(&self) -> LoadPublisher<'_> {
        LoadPublisher {
            memory: &self.memory,
            manifest: &self.manifest,
            files: &self.files,
            loads: &self.loads,
            changed_rows: &self.changed_rows,
            indexer: self.indexer(),
        }
    }

    /// Returns a loader that writes files for [`Store::load`]. Fails if the table is in use and may purge.
    pub fn loader(&self, table: TableId) -> Result<Loader<'_>> {
        let table = self.load_publisher().loadable_table(table)?;
        Ok(Loader::new(&self.manifest, &self.files, self.identity.vnode_bits, table))
    }

    /// Makes files from the table's loaders live, all at once and in one manifest edit. After an error no further file
    /// is live; those that were not live before are removed, now or at the next start, and must not be loaded again.
    ///
    /// # Errors
    /// [`Error::UnknownTable`]; [`Error::Invalid`] if the table is not being loaded, or a file belongs to another table
    /// or is already live; I/O errors.
    pub fn load(&self, id: TableId, files: Vec<SstableMeta>) -> Result<()> {
        self.load_publisher().load_throttled(id, files, &|| Ok(()))
    }

    /// Whether the table is being loaded, so that a read of it would miss data.
    pub fn is_loading(&self, table: TableId) -> bool {
        self.memory.tables.load().get(&table).is_some_and(|table| table.spec().content == Content::Loading)
    }
}

impl LoadPublisher<'_> {
    /// Like `load`, but calls `go_on` repeatedly while the files are indexed. `go_on` may pause, and its error ends the
    /// load.
    pub fn load_throttled(&self, id: TableId, files: Vec<SstableMeta>, go_on: &dyn Fn() -> Result<()>) -> Result<()> {
        let table = self.loadable_table(id)?;
        if files.is_empty() {
            return Ok(());
        }

        let opened = self.open_loaded(&table, &files);
        let opened = opened.and_then(|opened| self.indexer.index_incoming(&table, &opened, go_on).map(|()| opened));
        let opened = opened.inspect_err(|_| self.discard_loaded(&files))?;

        let mut manifest = self.manifest.lock();
        let refused = if self.memory.is_live(&table) {
            let live = files.iter().find(|file| manifest.state().files.contains_key(&file.id));
            live.map(|file| Error::invalid(format!("cannot load file {}", file.id), "it is already live"))
        } else {
            Some(Error::UnknownTable { table: id })
        };
        let refused = refused.or_else(|| self.changed_rows.record_import([(&*table, &opened[..])]).err());
        if let Some(refused) = refused {
            drop(manifest);
            self.discard_loaded(&files);
            return Err(refused);
        }

        self.files.begin().publish(&mut manifest, Edit::default().add(&table, opened))?;
        drop(manifest);

        let last = files.iter().map(|file| file.stamps.1.0).max().unwrap_or(0);
        self.memory.last_stamp.fetch_max(last, Ordering::Relaxed);
        self.loads.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn loadable_table(&self, id: TableId) -> Result<Arc<Table>> {
        let table = self.memory.tables.load().get(&id).cloned().ok_or(Error::UnknownTable { table: id })?;
        match table.spec().content {
            Content::Loading => Ok(table),
            Content::Whole if table.purge_gate() == Stamp(i64::MAX) => Ok(table),
            Content::Whole => {
                Err(Error::invalid(format!("cannot load into table {id}"), "the table is in use, not being restored"))
            }
        }
    }

    /// Opens the files and checks them against their metadata.
    fn open_loaded(&self, table: &Arc<Table>, files: &[SstableMeta]) -> Result<Vec<Arc<LiveFile>>> {
        let id = table.spec().id;
        let refused = |meta: &SstableMeta, reason| Err(Error::invalid(format!("cannot load file {}", meta.id), reason));
        if let Some(other) = files.iter().find(|meta| meta.table != id) {
            return refused(other, "it belongs to another table");
        }

        let opened = self.files.open_new(files.iter().cloned())?;
        for LiveFile { meta, sstable, .. } in opened.iter().map(Arc::as_ref) {
            if (sstable.id(), sstable.stats().table, sstable.bytes()) != (meta.id, id, meta.bytes) {
                return refused(meta, "it does not match its metadata");
            }
        }
        Ok(opened)
    }

    /// Removes a loader's files that will not be loaded after all. Live files are kept.
    pub fn discard_loaded(&self, files: &[SstableMeta]) {
        let manifest = self.manifest.lock();
        let unlisted = files.iter().filter(|file| !manifest.state().files.contains_key(&file.id));
        for file in unlisted {
            self.files.remove(file.id);
        }
    }
}

impl<'a> Loader<'a> {
    /// Creates a loader for the store's own use, without checking that the table is being loaded.
    pub(in crate::store) fn new(
        manifest: &'a Mutex<Manifest>,
        files: &'a Files,
        vnode_bits: VnodeBits,
        table: Arc<Table>,
    ) -> Loader<'a> {
        Loader { manifest, files, vnode_bits, table }
    }
}

impl Loader<'_> {
    /// Writes a stream to SSTables, split as in a compaction. The files are synced, but their directory entries are
    /// not. The caller must omit dropped columns. After an error no file is left.
    pub fn write(&self, stream: &mut impl Stream<EncodedRow>, expected: &Expected) -> Result<Vec<SstableMeta>> {
        let table = &self.table;
        let spec = table.spec();
        let cut = Cut::new(self.vnode_bits, expected.density_bytes, spec.compaction.target_bytes());

        let mut new = self.files.begin();
        let mut begin = || new.create(self.manifest, &table.spec(), expected.stamps, Age::Old);
        let written = compaction::write(stream, cut, &mut begin)?;
        new.keep();
        Ok(written)
    }

    /// Copies the data in `tokens` (ascending and disjoint) from `source`, an SSTable of any node and table, into a new
    /// file. The file is synced, but its directory entry is not. Returns `None` if there is no such data. Dropped
    /// columns are copied too: reads skip them, and the next compaction removes them. `fetch` is given the byte ranges
    /// needed from the source, and returns them in that order. After an error no file is left.
    pub fn copy<P: IntoIterator<Item = Result<Bytes>>>(
        &self,
        source: &Arc<Sstable>,
        tokens: &[TokenRange],
        fetch: impl FnOnce(Vec<Range<u64>>) -> Result<P>,
    ) -> Result<Option<SstableMeta>> {
        let table = &self.table;
        let mut new = self.files.begin();
        let Some(mut copy) = new.copy(self.manifest, &table.spec(), source, tokens)? else { return Ok(None) };

        for piece in fetch(copy.pieces())? {
            copy.add(piece?)?;
        }

        let meta = copy.finish()?;
        new.keep();
        Ok(Some(meta))
    }
}
