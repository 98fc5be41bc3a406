//! The local files of the archive: metadata versions that await a log chunk, restored tables and gaps that await a
//! backup, and the marks of its writer.

use std::path::Path;
use std::sync::Arc;

use trefoil_backup::archive::PendingStates;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Identity, Result, Stamp};
use trefoil_storage::vfs::Vfs;

use super::backup_loss::BackupLoss;
use super::open_gap::OpenGap;
use super::unprotected::Unprotected;
use super::writer::Marks;
use crate::clock;

/// Metadata versions that await archiving.
pub struct States {
    pub(crate) pending: PendingStates,
    pub(super) unprotected: Unprotected,
    pub(super) open_gap: OpenGap,
    pub(super) backup_loss: BackupLoss,
    pub(super) writer_marks: Arc<Marks>,
}

impl States {
    /// Reads the versions that earlier runs left in the data directory. An unreadable one is logged and skipped,
    /// because other nodes archive the same versions. Blocks.
    pub fn open(vfs: Arc<dyn Vfs>, data_directory: &Path, identity: Identity) -> Result<States> {
        let pending = PendingStates::open(vfs.clone(), data_directory, identity)?;
        let open_gap = OpenGap::open(vfs.clone(), data_directory)?;
        let backup_loss = BackupLoss::open(vfs.clone(), data_directory)?;
        let writer_marks = Arc::new(Marks::open(vfs.clone(), data_directory)?);
        let unprotected = Unprotected::open(vfs, data_directory)?;
        Ok(States { pending, unprotected, open_gap, backup_loss, writer_marks })
    }

    /// Persists a metadata version before the node serves requests under it. Every write that the node then coordinates
    /// has an HLC timestamp after `applied_at`. Blocks.
    pub(crate) fn learn(&self, state: &ClusterState, applied_at: Stamp) -> Result<()> {
        self.pending.learn(state, applied_at, |before| self.unprotected.observe(before, state, Stamp(clock::wall_us())))
    }
}
