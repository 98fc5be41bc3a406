//! Opens the SSTables of a backup for the reads of an instant restore, and keeps the most recently used ones open.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Corrupt, Error, Result, TableId, TokenRange};
use trefoil_storage::sstable::{BlockCache, Sstable, SstableMeta};
use trefoil_storage::store::{index_binding, tokens_between};
use trefoil_storage::vfs::Vfs;
use uuid::Uuid;

use crate::objects::StoredFile;

/// The most bytes that an open file of a [`BaseBucket`] may hold in each of its two read-ahead windows.
pub const BASE_WINDOW_BYTES: u64 = 128 << 10;

/// The memory of all open files of one restore, in bytes.
const OPEN_BYTES_MAX: u64 = 128 << 20;

/// The approximate number of paged files that fit into that memory.
pub(super) const OPEN_FILES_MAX: u64 = OPEN_BYTES_MAX / (2 * BASE_WINDOW_BYTES);

/// The memory of their blocks and index pages, in bytes.
const CACHE_BYTES: u64 = 64 << 20;

/// The bucket as the reads of an instant restore use it.
pub trait BaseBucket: Send + Sync {
    /// The file system in which an object is read, and its path there.
    fn locate(&self, file: &StoredFile) -> (Arc<dyn Vfs>, PathBuf);

    /// Calls `work` with each number below `count`, possibly on several threads.
    fn in_parallel(&self, count: usize, work: &(dyn Fn(usize) + Sync));
}

/// The open files of all tables of one restore.
pub(super) struct OpenFiles {
    pub(super) bucket: Arc<dyn BaseBucket>,
    cache: Arc<BlockCache>,
    recent: Mutex<Recent>,
    /// The index files that are not known to be damaged, by their [`index_binding`].
    index_files: Mutex<BTreeMap<TableId, StoredFile>>,
}

#[derive(Default)]
struct Recent {
    /// Each with the value of `uses` at its last use.
    files: BTreeMap<Uuid, (Arc<Sstable>, u64)>,
    uses: u64,
}

impl OpenFiles {
    pub(super) fn new(bucket: Arc<dyn BaseBucket>, index_files: impl Iterator<Item = StoredFile>) -> OpenFiles {
        let index_files = Mutex::new(index_files.map(|file| (file.meta.table, file)).collect_map());
        OpenFiles { bucket, cache: Arc::new(BlockCache::new(CACHE_BYTES)), recent: Mutex::default(), index_files }
    }

    /// An SSTable's file of the index with this hash.
    pub(super) fn index_file(&self, sstable: &SstableMeta, hash: u64) -> Option<StoredFile> {
        self.index_files.lock().get(&index_binding(sstable, hash)).cloned()
    }

    pub(super) fn discard_index_file(&self, sstable: &SstableMeta, hash: u64) {
        self.index_files.lock().remove(&index_binding(sstable, hash));
    }

    /// Opens an SSTable, or returns it if it is open already. No lock is held while the bucket is read.
    pub(super) fn open(&self, file: &StoredFile) -> Result<Arc<Sstable>> {
        if let Some(sstable) = self.recent.lock().get(file.meta.id) {
            return Ok(sstable);
        }

        let (vfs, path) = self.bucket.locate(file);
        let sstable = Arc::new(Sstable::open(&*vfs, &path, self.cache.clone())?);
        if sstable.id() != file.meta.id || sstable.stats().table != file.meta.table {
            return Err(Corrupt::new("SSTable", "the SSTable does not match the backup's listing").at(&path, 0).into());
        }

        Ok(self.recent.lock().insert(sstable))
    }

    /// Reads the token bounds of files whose part does not record them; `None` for an empty file. A damaged file may
    /// hold any token.
    pub(super) fn read_bounds(&self, files: &[&StoredFile]) -> Result<BTreeMap<Uuid, Option<TokenRange>>> {
        let found = Mutex::new(BTreeMap::new());
        let failure = Mutex::new(None);
        self.bucket.in_parallel(files.len(), &|at| {
            if failure.lock().is_some() {
                return;
            }

            let ((vfs, path), id) = (self.bucket.locate(files[at]), files[at].meta.id);
            let bounds = match Sstable::read_token_bounds(&*vfs, &path, id) {
                Ok(bounds) => bounds.map(|(first, last)| tokens_between(first, last)),
                Err(Error::Corrupt(_) | Error::Version { .. }) => Some(TokenRange::ALL),
                Err(error) => {
                    *failure.lock() = Some(error);
                    return;
                }
            };
            found.lock().insert(id, bounds);
        });

        failure.into_inner().map_or(Ok(found.into_inner()), Err)
    }
}

impl Recent {
    fn get(&mut self, id: Uuid) -> Option<Arc<Sstable>> {
        self.uses += 1;
        let (sstable, used) = self.files.get_mut(&id)?;
        *used = self.uses;
        Some(sstable.clone())
    }

    /// Returns the file, or the same one that another thread has opened meanwhile.
    fn insert(&mut self, sstable: Arc<Sstable>) -> Arc<Sstable> {
        let kept = self.files.entry(sstable.id()).or_insert((sstable, self.uses)).0.clone();

        let weight = |sstable: &Sstable| sstable.index_bytes() + 2 * BASE_WINDOW_BYTES;
        let mut bytes: u64 = self.files.values().map(|(sstable, _)| weight(sstable)).sum();
        while bytes > OPEN_BYTES_MAX
            && let Some(oldest) = self.files.iter().min_by_key(|(_, (_, used))| *used).map(|(id, _)| *id)
            && let Some((closed, _)) = self.files.remove(&oldest)
        {
            bytes = bytes.saturating_sub(weight(&closed));
        }
        kept
    }
}
