//! A directory of SSTables, the store's own or a snapshot's: maps IDs to files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::{Corrupt, Error, Result};
use uuid::Uuid;

use crate::sstable::{BlockCache, Sstable, file_name};
use crate::store::DATA_DIRECTORY;
use crate::vfs::{File, Vfs};

/// The end of an SSTable's file name.
pub(in crate::store) const SSTABLE_SUFFIX: &str = ".sst";

#[derive(Clone)]
pub(in crate::store) struct SstableDirectory {
    pub(super) vfs: Arc<dyn Vfs>,
    root: PathBuf,
}

impl SstableDirectory {
    /// The SSTables of the store in `directory`.
    pub(in crate::store) fn of_store(vfs: Arc<dyn Vfs>, directory: &Path) -> SstableDirectory {
        SstableDirectory { vfs, root: directory.join(DATA_DIRECTORY) }
    }

    /// Another directory on the same file system.
    pub(in crate::store) fn at(&self, root: PathBuf) -> SstableDirectory {
        SstableDirectory { vfs: self.vfs.clone(), root }
    }

    pub(in crate::store) fn root(&self) -> &Path {
        &self.root
    }

    pub(in crate::store) fn path(&self, id: Uuid) -> PathBuf {
        self.root.join(file_name(id))
    }

    pub(super) fn exists(&self, id: Uuid) -> Result<bool> {
        self.vfs.exists(&self.path(id))
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.vfs.sync_dir(&self.root)
    }

    /// Opens an SSTable without its column list, which a store does not need.
    pub(super) fn open(&self, id: Uuid, cache: &Arc<BlockCache>) -> Result<Arc<Sstable>> {
        Sstable::open(&*self.vfs, &self.path(id), cache.clone()).map(|file| Arc::new(file.without_columns()))
    }

    /// Opens an SSTable that a manifest lists, so that its absence is corruption.
    pub(in crate::store) fn open_listed(&self, id: Uuid, cache: &Arc<BlockCache>) -> Result<Arc<Sstable>> {
        match self.open(id, cache) {
            Err(_) if !self.exists(id)? => Err(self.missing(id, "an SSTable listed in the manifest is missing")),
            opened => opened,
        }
    }

    pub(super) fn missing(&self, id: Uuid, reason: &str) -> Error {
        Corrupt { file: Some(self.path(id)), ..Corrupt::new("table", reason) }.into()
    }

    /// Opens an SSTable as plain bytes. `None` if it does not exist, or is removed during the call.
    pub(super) fn open_raw(&self, id: Uuid) -> Result<Option<Arc<dyn File>>> {
        match self.exists(id)?.then(|| self.vfs.open(&self.path(id))) {
            Some(Ok(file)) => Ok(Some(file)),
            Some(Err(error)) if self.exists(id)? => Err(error),
            _ => Ok(None),
        }
    }

    /// The IDs in `ids` that have no file.
    pub(super) fn absent(&self, ids: impl Iterator<Item = Uuid>) -> Result<Vec<Uuid>> {
        let names: BTreeSet<String> = self.vfs.list(&self.root)?.into_iter().collect();
        Ok(ids.filter(|id| !names.contains(&file_name(*id))).collect())
    }

    /// The paths of all SSTables other than `listed`.
    pub(in crate::store) fn unlisted(&self, listed: impl Iterator<Item = Uuid>) -> Result<Vec<PathBuf>> {
        let listed: BTreeSet<String> = listed.map(file_name).collect();
        let is_unlisted = |name: &String| name.ends_with(SSTABLE_SUFFIX) && !listed.contains(name);
        Ok(self.vfs.list(&self.root)?.into_iter().filter(is_unlisted).map(|name| self.root.join(name)).collect())
    }

    /// Removes an SSTable if it exists. A failure is only logged, because the next start removes unlisted files.
    pub(in crate::store) fn remove(&self, id: Uuid) {
        self.remove_path(&self.path(id));
    }

    pub(super) fn remove_path(&self, path: &Path) {
        let outcome = self.vfs.exists(path).and_then(|exists| if exists { self.vfs.remove(path) } else { Ok(()) });
        if let Err(error) = outcome {
            tracing::warn!(file = %path.display(), %error, "cannot remove an unused file; the next start will \
                remove it");
        }
    }
}
