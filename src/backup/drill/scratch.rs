//! The two temporary stores of a drill. Nothing in them is needed afterwards, or after a crash.

use std::path::Path;
use std::sync::Arc;

use trefoil_model::{Result, TableId};
use trefoil_storage::store::Store;
use trefoil_storage::vfs::Vfs;

use super::plan::Plan;

/// The stores that a drill compares. Their tables have the IDs of the node's.
pub struct Scratch {
    /// The store for the node's own data.
    pub reference: Store,
    /// The store for the data from the bucket.
    pub restored: Arc<Store>,
}

impl Scratch {
    /// Creates both stores in `directory`, which must not exist, on the file system of `store`.
    pub fn create(store: &Store, directory: &Path, plan: &Plan) -> Result<Scratch> {
        let tables: Vec<TableId> = plan.samples.iter().map(|sample| sample.table).collect();
        let reference = store.open_scratch(directory.join("reference"), &tables)?;
        Ok(Scratch { reference, restored: Arc::new(store.open_scratch(directory.join("restored"), &tables)?) })
    }

    /// The size of a table's finished SSTables in both stores.
    pub fn bytes(&self, table: TableId) -> u64 {
        self.reference.table_size_bytes(table) + self.restored.table_size_bytes(table)
    }

    /// Removes `path` with all its contents, if it exists. The stores in it must have been dropped.
    pub fn remove(vfs: &dyn Vfs, path: &Path) -> Result<()> {
        if !vfs.exists(path)? || vfs.remove(path).is_ok() {
            return Ok(());
        }
        vfs.list(path)?.iter().try_for_each(|name| Scratch::remove(vfs, &path.join(name)))?;
        vfs.remove_dir(path)
    }
}
