//! Read-only access to the files of a stopped store, for tools.
//!
//! Opening a [`crate::store::Store`] performs crash recovery: it truncates the log, rewrites the manifest and removes
//! files. Tools use this module to see the disk as it was before that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::{Error, Result, TableId};
use uuid::Uuid;

use crate::snapshot::TableInfo;
use crate::sstable::SstableMeta;
use crate::store::{identity, manifest};
use crate::vfs::{Lock, Vfs};

/// The store of a stopped node. While this value exists, no node can start on the directory.
pub struct Stopped {
    pub(in crate::store) vfs: Arc<dyn Vfs>,
    pub(in crate::store) directory: PathBuf,
    /// `None` if the directory has no lock file, as in a copy on which no node has been started.
    _lock: Option<Box<dyn Lock>>,
}

impl Stopped {
    /// Whether `directory` holds a store.
    pub fn is_at(vfs: &dyn Vfs, directory: &Path) -> Result<bool> {
        Ok(vfs.exists(&manifest::Manifest::path(directory))? || vfs.exists(&identity::path(directory))?)
    }

    /// Locks the store in `directory`. Fails with [`Error::Locked`] if a node has it open.
    pub fn open(vfs: Arc<dyn Vfs>, directory: &Path) -> Result<Stopped> {
        if !Stopped::is_at(&*vfs, directory)? {
            let reason = "contains neither MANIFEST nor IDENTITY; specify a node's data directory";
            return Err(Error::invalid(directory.display().to_string(), reason));
        }

        // The lock file is created when the store is first opened. A tool must not create any file.
        let path = identity::lock_path(directory);
        let lock = if vfs.exists(&path)? { Some(vfs.lock(&path)?) } else { None };
        Ok(Stopped { vfs, directory: directory.to_owned(), _lock: lock })
    }

    /// The files that the manifest lists.
    pub fn files(&self) -> Result<BTreeMap<Uuid, SstableMeta>> {
        manifest::read(&*self.vfs, &self.directory).map(|reading| reading.state.files)
    }

    /// The tables that the manifest records. Tables that were never written to are missing.
    pub fn tables(&self) -> Result<BTreeMap<TableId, TableInfo>> {
        manifest::read(&*self.vfs, &self.directory).map(|reading| reading.state.tables)
    }
}
