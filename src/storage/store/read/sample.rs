//! Store operations for restore drills: pinning the rows of some tokens, and opening an empty scratch store.
//!
//! **Invariant:** pinned rows hold every record of their table that ends at or before their position, and their
//! SSTables hold no later one. So no later record has been purged from them, and applying it again is harmless.

use std::path::PathBuf;
use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::storage_options::Compression;
use trefoil_model::{Direction, Error, Fragment, Merge, Result, Stream, TableId, TokenRange};

use super::TableReader;
use super::digest::{scan, whole_rows};
use crate::commitlog::Position;
use crate::sstable::FragmentStream;
use crate::store::tables::view::View;
use crate::store::{Content, SnapshotOptions, SpaceOptions, Store, StoreOptions, TableSpec};

/// A scratch store logs nothing, so its segment and its memtable budget are nominal.
const SCRATCH_LOG_BYTES: u64 = 1 << 20;

/// A scratch store reads each block once.
const SCRATCH_CACHE_BYTES: u64 = 8 << 20;

/// The merged rows and tombstones of some tokens, from one view. Later writes may appear in them.
pub struct PinnedRows {
    /// See the module's invariant.
    pub position: Position,
    view: Arc<View>,
    ranges: std::vec::IntoIter<TokenRange>,
    current: Option<Merge<EncodedRow, FragmentStream>>,
}

impl Store {
    /// The size of a table's SSTables and memtables; 0 for an unknown table.
    pub fn table_size_bytes(&self, id: TableId) -> u64 {
        let view = self.memory.tables.load().get(&id).map(|table| table.view());
        view.map_or(0, |view| view.files.bytes() + view.memtable_bytes())
    }

    /// Opens an empty store in `directory`, in which those of `tables` that exist here can be loaded.
    pub fn open_scratch(&self, directory: PathBuf, tables: &[TableId]) -> Result<Store> {
        let own = self.memory.tables.load_full();
        let known = tables.iter().filter_map(|id| own.get(id));
        // Its files are read once, so zstd would only cost time.
        let space = SpaceOptions { compression: Some(Compression::Lz4), ..SpaceOptions::default() };
        let specs: Vec<TableSpec> = known
            .map(|table| TableSpec { content: Content::Loading, space, ..TableSpec::clone(&table.spec()) })
            .collect();

        let options = StoreOptions {
            directory,
            segment_bytes: SCRATCH_LOG_BYTES,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: SCRATCH_LOG_BYTES,
            cache_bytes: SCRATCH_CACHE_BYTES,
            snapshots: SnapshotOptions::default(),
            opening_threads: None,
        };

        Store::open(self.vfs.clone(), options, self.identity, &specs)
    }
}

impl TableReader<'_> {
    /// Pins the rows of `tokens`, which ascend. Fails if this node may lack some of them.
    pub fn pin_rows(&self, id: TableId, tokens: Vec<TokenRange>) -> Result<PinnedRows> {
        let table = self.memory.tables.load().get(&id).cloned().ok_or(Error::UnknownTable { table: id })?;
        let (view, position) = loop {
            let view = table.view();
            let position = self.memory.mutation_ids.lock().inserted();
            if Arc::ptr_eq(&view, &table.view()) {
                break (view, position);
            }
        };

        let keyspace = table.spec().keyspace;
        tokens.iter().try_for_each(|range| self.admit(keyspace, &view, &whole_rows(id, *range)))?;
        Ok(PinnedRows { position, view, ranges: tokens.into_iter(), current: None })
    }
}

impl Stream<EncodedRow> for PinnedRows {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            if let Some(current) = &mut self.current
                && let Some(fragment) = current.next()?
            {
                return Ok(Some(fragment));
            }
            let Some(range) = self.ranges.next() else { return Ok(None) };
            self.current = Some(Merge::new(scan(&self.view, range, None, &|_| true)?, Direction::Forward));
        }
    }
}
