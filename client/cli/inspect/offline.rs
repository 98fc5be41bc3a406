//! Read-only access to the files of a stopped node, for commands that need no cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use serde_json::{Value as Json, json};
use trefoil_meta::metadata::decode_table;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Table, TableId};
use trefoil_storage::snapshot::{self, Snapshot, TableInfo};
use trefoil_storage::sstable::{BlockCache, Sstable, SstableMeta};
use trefoil_storage::store::Stopped;
use trefoil_storage::vfs::cached::CachedVfs;
use trefoil_storage::vfs::disk::ReadOnlyDiskVfs;
use uuid::Uuid;

use crate::terminal::error::{Error, Result};

/// The size of the block cache. Everything is read once, so it can be small.
const CACHE_BYTES: u64 = 4 << 20;

/// The maximum number of SSTables that are open at once. An export can merge any number of them, whatever the shell's
/// descriptor limit.
const OPEN_FILES_MAX: usize = 64;

static SSTABLES: LazyLock<CachedVfs> = LazyLock::new(|| CachedVfs::new(Arc::new(ReadOnlyDiskVfs), OPEN_FILES_MAX));

/// Whether `directory` is a node's data directory, which has the store in a subdirectory beside other files.
pub fn is_node(directory: &Path) -> Result<bool> {
    let is_store = Stopped::is_at(&ReadOnlyDiskVfs, directory)?;
    Ok(!is_store && Stopped::is_at(&ReadOnlyDiskVfs, &directory.join("store"))?)
}

/// The store in `directory`: a node's data directory, or the folder `store` in it.
pub fn store(directory: &Path) -> Result<Stopped> {
    let inside = directory.join("store");
    Ok(Stopped::open(Arc::new(ReadOnlyDiskVfs), if is_node(directory)? { &inside } else { directory })?)
}

/// The SSTables that a command works on.
pub struct Sstables {
    /// The files; never empty.
    pub paths: Vec<PathBuf>,
    /// The store that the files belong to, if any. It stays open, so that no node starts on it meanwhile.
    pub store: Option<Stopped>,
    /// The snapshot that the files belong to, if any. A snapshot's files never change, so the node may be running.
    pub snapshot: Option<Snapshot>,
}

impl Sstables {
    /// The files that the manifest of the store or snapshot lists; empty if there is no manifest.
    pub fn listed(&self) -> trefoil_model::Result<BTreeMap<Uuid, SstableMeta>> {
        let store = self.store.as_ref().map(Stopped::files).transpose()?;
        let snapshot = self.snapshot.iter().flat_map(|snapshot| snapshot.files.iter().cloned());
        Ok(store.unwrap_or_else(|| snapshot.map(|file| (file.id, file)).collect_map()))
    }

    /// The tables that the manifest describes; empty if there is no manifest, or it cannot be read.
    pub fn tables(&self) -> BTreeMap<TableId, Table> {
        let store = self.store.as_ref().and_then(|store| store.tables().ok()).unwrap_or_default();
        let snapshot = self.snapshot.iter().flat_map(|snapshot| snapshot.tables.iter().map(|info| (info.id, info)));
        let known = store.iter().map(|(id, info)| (*id, info)).chain(snapshot);
        known.filter_map(|(id, info)| Some((id, table_of(info).ok()?))).collect_map()
    }

    /// Finds one file, or every `.sst` file in a directory, and the store or snapshot that they belong to.
    pub fn at(path: &Path) -> Result<Sstables> {
        let path_failed = |source| Error::file("open", path, source);
        let is_directory = fs::metadata(path).map_err(path_failed)?.is_dir();
        let paths = if is_directory { list(path)? } else { vec![path.to_owned()] };

        let whole = fs::canonicalize(path).map_err(path_failed)?;
        let folder = if is_directory { Some(whole.as_path()) } else { whole.parent() };
        if let Some(folder) = folder
            && let Some(snapshot) = snapshot::read(&ReadOnlyDiskVfs, folder)?
        {
            return Ok(Sstables { paths, store: None, snapshot: Some(snapshot) });
        }

        // A store's files are in a subdirectory of it. Another set of files may have its manifest in the same
        // directory.
        for candidate in folder.into_iter().flat_map(|folder| folder.ancestors().take(2)) {
            if Stopped::is_at(&ReadOnlyDiskVfs, candidate)? {
                let store = Some(Stopped::open(Arc::new(ReadOnlyDiskVfs), candidate)?);
                return Ok(Sstables { paths, store, snapshot: None });
            }
        }

        Ok(Sstables { paths, store: None, snapshot: None })
    }
}

/// The table that a manifest describes. The stored definition only names user-defined types, so the full types are
/// taken from the columns.
pub fn table_of(info: &TableInfo) -> trefoil_model::Result<Table> {
    let mut table = decode_table(info.label.definition.clone())?;
    for column in &mut table.columns {
        if let Some((_, ty)) = info.columns.iter().find(|(id, _)| *id == column.id) {
            column.ty = ty.clone();
        }
    }
    Ok(table)
}

fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let failed = |source| Error::file("list", directory, source);
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            paths.push(path);
        }
    }

    if paths.is_empty() {
        return Err(Error::NoSstables { directory: directory.display().to_string() });
    }
    paths.sort();
    Ok(paths)
}

/// Opens an SSTable for reading.
pub fn open(path: &Path) -> trefoil_model::Result<Arc<Sstable>> {
    let sstable = Sstable::open(&*SSTABLES, path, Arc::new(BlockCache::new(CACHE_BYTES)));
    sstable.map(Arc::new).map_err(|error| error.in_file(path, 0))
}

/// An error as JSON. `file` is null if no file is at fault, and `offset` is null if the position is unknown.
pub fn fault(error: &trefoil_model::Error) -> Json {
    let (file, offset) = match error {
        trefoil_model::Error::Corrupt(corrupt) => (corrupt.file.as_deref(), corrupt.offset),
        trefoil_model::Error::Version { file, .. } => (Some(file.as_path()), None),
        trefoil_model::Error::Io { path, .. } => (Some(path.as_path()), None),
        trefoil_model::Error::WrongDirectory { directory, .. } => (Some(directory.as_path()), None),
        _ => (None, None),
    };
    json!({ "file": file.map(|file| file.display().to_string()), "offset": offset, "error": error.to_string() })
}
