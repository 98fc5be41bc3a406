//! Keeps this node's ledgers of audits in the file `repair-progress`, which is replaced by rename.
//!
//! A file that cannot be read or written only causes batches to be repeated, so its errors are logged and no more.

use std::path::PathBuf;
use std::sync::Arc;

use trefoil_cluster::repair::job::Ledgers;
use trefoil_model::Result;
use trefoil_storage::vfs::{self, Vfs};

const NAME: &str = "repair-progress";

/// The ledgers and their file.
pub(super) struct LedgerFile {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    pub(super) ledgers: Ledgers,
}

impl LedgerFile {
    pub(super) fn open(vfs: Arc<dyn Vfs>, directory: PathBuf) -> LedgerFile {
        let mut file = LedgerFile { vfs, directory, ledgers: Ledgers::default() };
        if let Err(error) = file.read() {
            tracing::warn!(%error, "cannot read the file {NAME}; open audits will repeat this node's batches");
        }
        file
    }

    fn read(&mut self) -> Result<()> {
        if let Some(bytes) = vfs::read_if_present(&*self.vfs, &self.directory.join(NAME))? {
            self.ledgers = Ledgers::decode(bytes)?;
        }
        Ok(())
    }

    /// Makes the ledgers durable. Blocks.
    pub(super) fn save(&self) {
        if let Err(error) = vfs::replace(&*self.vfs, &self.directory, NAME, &self.ledgers.encode()) {
            tracing::warn!(%error, "cannot write the file {NAME}; after a restart, the audit will repeat batches");
        }
    }
}
