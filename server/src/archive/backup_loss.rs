//! The loss of the bucket's contents that this node has noticed, until an operator acknowledges it.
//!
//! ```text
//! restore/backups_lost_<microseconds since 1970>    an empty file
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::{Result, Stamp};
use trefoil_storage::vfs::Vfs;

const DIRECTORY: &str = "restore";
const PREFIX: &str = "backups_lost_";

/// The unacknowledged loss, if any. Only the scheduler changes it.
pub(crate) struct BackupLoss {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    found_at: Mutex<Option<Stamp>>,
}

impl BackupLoss {
    /// Reads the file of an earlier run. Blocks.
    pub(super) fn open(vfs: Arc<dyn Vfs>, data_directory: &Path) -> Result<BackupLoss> {
        let directory = data_directory.join(DIRECTORY);
        vfs.create_dir(&directory)?;

        let parse = |name: String| name.strip_prefix(PREFIX)?.parse().ok().map(Stamp);
        let found_at = Mutex::new(vfs.list(&directory)?.into_iter().filter_map(parse).max());
        Ok(BackupLoss { vfs, directory, found_at })
    }

    /// When the loss was noticed, unless it is acknowledged.
    pub(crate) fn found_at(&self) -> Option<Stamp> {
        *self.found_at.lock()
    }

    /// Records a loss, unless an earlier one awaits its acknowledgement.
    pub(crate) fn record(&self, now: Stamp) {
        self.found_at.lock().get_or_insert(now);
    }

    /// Writes the file of the loss unless it exists. Blocks.
    pub(crate) fn save(&self) -> Result<()> {
        let Some(found_at) = self.found_at() else { return Ok(()) };
        let name = format!("{PREFIX}{}", found_at.0);
        if !self.vfs.list(&self.directory)?.contains(&name) {
            self.vfs.create(&self.directory.join(name))?;
            self.vfs.sync_dir(&self.directory)?;
        }
        Ok(())
    }

    /// Forgets the loss. Blocks.
    pub(crate) fn clear(&self) -> Result<()> {
        for name in self.vfs.list(&self.directory)?.iter().filter(|name| name.starts_with(PREFIX)) {
            self.vfs.remove(&self.directory.join(name))?;
        }
        self.vfs.sync_dir(&self.directory)?;

        *self.found_at.lock() = None;
        Ok(())
    }
}
