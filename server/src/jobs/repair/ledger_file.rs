//! Keeps this node's ledgers of audits in the file `repair-progress`, which is replaced by rename.
//!
//! A file that cannot be read or written only causes batches to be repeated, so its errors are logged and no more.

use std::path::PathBuf;
use std::sync::Arc;

use trefoil::Result;
use trefoil::repair::job::Ledgers;
use trefoil::vfs::Vfs;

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
        let path = self.directory.join(NAME);
        if self.vfs.exists(&path)? {
            let file = self.vfs.open(&path)?;
            let mut bytes = vec![0; file.len()? as usize];
            file.read_at(&mut bytes, 0)?;
            self.ledgers = Ledgers::decode(bytes.into())?;
        }
        Ok(())
    }

    /// Makes the ledgers durable. Blocks.
    pub(super) fn save(&self) {
        if let Err(error) = self.write() {
            tracing::warn!(%error, "cannot write the file {NAME}; after a restart, the audit will repeat batches");
        }
    }

    fn write(&self) -> Result<()> {
        let temporary = self.directory.join(format!("{NAME}.new"));
        if self.vfs.exists(&temporary)? {
            self.vfs.remove(&temporary)?;
        }
        let file = self.vfs.create(&temporary)?;
        file.write_at(&self.ledgers.encode(), 0)?;
        file.sync()?;
        self.vfs.rename(&temporary, &self.directory.join(NAME))?;
        self.vfs.sync_dir(&self.directory)
    }
}
