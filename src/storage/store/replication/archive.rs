//! Lists and opens SSTables for the archive, as soon as they are complete. `log.rs` reads the commit log for it.
//!
//! ```text
//!   files_made has grown ─► live_files ─► open_sealed ─► readable to the end, even if a compaction removes it
//! ```

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use trefoil_model::cold::CollectMap;
use trefoil_model::{Result, TableId, Token, VnodeBits};
use uuid::Uuid;

use crate::sstable::SstableMeta;
use crate::store::Store;
use crate::vfs::File;

impl Store {
    /// The tables of logged batches that may have rows or tombstones.
    pub fn batch_tables(&self) -> Vec<TableId> {
        self.memory.batch_tables()
    }

    /// The number of the cluster's vnodes.
    pub fn archived_vnode_bits(&self) -> VnodeBits {
        self.identity.vnode_bits
    }

    /// A counter that rises whenever a flush, a compaction or a load creates a file. Check it before the costlier
    /// [`Store::live_files`].
    pub fn files_made(&self) -> u64 {
        [&self.flushes, &self.compactions, &self.loads].iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// The live SSTables and their paths. A compaction may remove them at any time.
    pub fn live_files(&self) -> Vec<(SstableMeta, PathBuf)> {
        let holders = self.memory.holders();
        let metas = holders.iter().flat_map(|table| {
            let view = table.view();
            view.files.iter().map(|file| file.meta.clone()).collect::<Vec<_>>()
        });
        metas.map(|meta| (meta.clone(), self.files.path(meta.id))).collect()
    }

    /// The first and last token of each live SSTable that is not empty.
    pub fn token_bounds(&self) -> BTreeMap<Uuid, (Token, Token)> {
        let views: Vec<_> = self.memory.holders().iter().map(|table| table.view()).collect();
        let bounds = views.iter().flat_map(|view| &view.files).filter_map(|file| {
            let (first, last) = file.sstable.stats().keys.as_ref()?;
            Some((file.meta.id, (first.token(), last.token())))
        });
        bounds.collect_map()
    }

    /// The memory held outside the cache for the indexes, filters and vnode directories of the files in use, in bytes.
    pub fn index_bytes(&self) -> u64 {
        let views: Vec<_> = self.memory.holders().iter().map(|table| table.view()).collect();
        views.iter().flat_map(|view| &view.files).map(|file| file.sstable.index_bytes()).sum()
    }

    /// Opens an SSTable, live or in a snapshot, as plain bytes. It stays readable even if it is removed meanwhile.
    /// `None` if it no longer exists.
    pub fn open_sealed(&self, id: Uuid) -> Result<Option<Arc<dyn File>>> {
        let snapshots = self.snapshots.list();
        let holding = snapshots.whole.values().filter(|snapshot| snapshot.holds(id));
        self.files.open_raw(id, holding.map(|snapshot| self.snapshots.path(snapshot.id)))
    }
}
