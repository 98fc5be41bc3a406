//! Restored tables that no backup holds yet. Their data is in no commit log, so the archive protects it only
//! through their origins, which a restore follows from any full backup of cluster level 3.
//!
//! ```text
//! restore/unprotected_<table ID>_<end of its restore, microseconds since 1970>    an empty file
//! ```
//!
//! The files outlast restarts, so that the backup which must follow a restore is never forgotten.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Result, Stamp, TableId};
use trefoil_storage::vfs::Vfs;

const DIRECTORY: &str = "restore";
const PREFIX: &str = "unprotected_";

pub(crate) struct Unprotected {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    /// The end of each table's restore, and the name of its file.
    tables: Mutex<BTreeMap<TableId, (Stamp, String)>>,
    /// Whether the bucket is known to hold a backup from which origins can be followed.
    has_base: AtomicBool,
}

impl Unprotected {
    /// Reads the files of earlier runs. Blocks.
    pub(super) fn open(vfs: Arc<dyn Vfs>, data_directory: &Path) -> Result<Unprotected> {
        let directory = data_directory.join(DIRECTORY);
        vfs.create_dir(&directory)?;
        let parse = |name: String| {
            let (table, ended) = name.strip_prefix(PREFIX)?.split_once('_')?;
            Some((TableId(table.parse().ok()?), (Stamp(ended.parse().ok()?), name.clone())))
        };

        let tables = Mutex::new(vfs.list(&directory)?.into_iter().filter_map(parse).collect_map());
        Ok(Unprotected { vfs, directory, tables, has_base: AtomicBool::new(false) })
    }

    /// Durably adds the tables that opened between two states. Blocks.
    pub(super) fn observe(&self, before: &ClusterState, after: &ClusterState, now: Stamp) -> Result<()> {
        let mut opened = before.loading_tables();
        let loading = after.loading_tables();
        opened.retain(|id| after.schema().table(*id).is_some() && !loading.contains(id));

        for table in &opened {
            // An undo can load into a table that still awaits its backup.
            self.remove(*table)?;
            let name = format!("{PREFIX}{}_{}", table.0, now.0);
            self.vfs.create(&self.directory.join(&name))?;
            self.tables.lock().insert(*table, (now, name));
        }

        if opened.is_empty() { Ok(()) } else { self.vfs.sync_dir(&self.directory) }
    }

    /// Each table with the end of its restore. An end after `now` came from a wrong clock, and becomes `now`.
    pub(crate) fn tables(&self, now: Stamp) -> Vec<(TableId, Stamp)> {
        let mut tables = self.tables.lock();
        for (ended, _) in tables.values_mut() {
            *ended = now.min(*ended);
        }
        tables.iter().map(|(table, (ended, _))| (*table, *ended)).collect()
    }

    /// The unprotected tables that cannot be restored, because there is no backup from which to follow their origins.
    pub(crate) fn at_risk(&self, now: Stamp) -> Vec<(TableId, Stamp)> {
        if self.has_base() { Vec::new() } else { self.tables(now) }
    }

    /// Whether there is a backup from which origins can be followed.
    pub(crate) fn has_base(&self) -> bool {
        self.has_base.load(Ordering::Relaxed)
    }

    /// Records that the bucket holds a backup from which origins can be followed.
    pub(crate) fn found_base(&self) {
        self.has_base.store(true, Ordering::Relaxed);
    }

    /// Forgets a table that was backed up or dropped. Blocks.
    pub(crate) fn remove(&self, table: TableId) -> Result<()> {
        let removed = self.tables.lock().remove(&table);
        removed.map_or(Ok(()), |(_, name)| self.vfs.remove(&self.directory.join(name)))
    }
}
