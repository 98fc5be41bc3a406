//! Resets change streams after the losses that no proven audit follows.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use trefoil_meta::metadata::{Entry, RepairChange};
use trefoil_model::{Keyspace, KeyspaceId, Stamp, Vnode};
use trefoil_storage::vfs::Vfs;

use super::off_runtime;
use super::rollback_loss::{self, is_only_copy};
use crate::metadata_log::{MetadataLog, ProposeError, latest_state};

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two attempts at a deferred reset.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The empty file in the data directory that stands for a deferred reset.
const MARKER: &str = "reset-streams";

/// Resets the vnodes that are chosen in any keyspace with a stream. All streams share one counter per vnode.
pub(crate) async fn request(
    log: &dyn MetadataLog,
    is_chosen: &(dyn Fn(&Keyspace, Vnode) -> bool + Sync),
) -> Result<(), ProposeError> {
    let state = log.state();
    let keyspaces: BTreeSet<KeyspaceId> = state.change_streams().iter().map(|(_, stream)| stream.keyspace()).collect();

    let mut vnodes = BTreeSet::new();
    for keyspace in state.schema().keyspaces().filter(|keyspace| keyspaces.contains(&keyspace.id)) {
        vnodes.extend(state.ring().vnodes().filter(|vnode| is_chosen(keyspace, *vnode)));
    }
    if vnodes.is_empty() {
        return Ok(());
    }

    let count = vnodes.len();
    let entry = Entry::Repair(RepairChange::Lost { vnodes });
    log.propose(entry, PROPOSE_TIMEOUT).await?;
    tracing::warn!(vnodes = count, "reset the change streams of vnodes that may have lost rows");
    Ok(())
}

/// Fetches the latest metadata for a rolled-back data directory, records the loss of the vnodes of which it has the
/// only copy, and resets them. Those are neither rebuilt nor audited.
pub(super) async fn after_rollback(log: &dyn MetadataLog, last_heard: Stamp) -> Result<(), ProposeError> {
    let state = latest_state(log, PROPOSE_TIMEOUT).await?;
    let own = log.me();
    rollback_loss::record(log, Some(last_heard)).await?;
    request(log, &|keyspace, vnode| is_only_copy(&state, own, keyspace, vnode)).await
}

/// Why an attempt at a [`DeferredReset`] has failed.
#[derive(Debug, thiserror::Error)]
enum DeferredError {
    #[error(transparent)]
    Log(#[from] ProposeError),
    #[error(transparent)]
    Marker(trefoil_model::Error),
}

/// The reset that a rolled-back node owes after it has started without a quorum of the metadata log.
pub(crate) struct DeferredReset {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
}

impl DeferredReset {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, directory: &Path) -> DeferredReset {
        DeferredReset { vfs, directory: directory.to_owned() }
    }

    /// Records durably that the reset is due. Blocks.
    pub(super) fn schedule(&self) -> trefoil_model::Result<()> {
        trefoil_storage::vfs::replace(&*self.vfs, &self.directory, MARKER, &[])
    }

    /// Performs the reset if it is due, as soon as the log has a quorum.
    pub(crate) async fn run(self, log: Arc<dyn MetadataLog>) {
        while let Err(error) = self.attempt(&*log).await {
            tracing::warn!(%error, "cannot reset the change streams after a rollback yet; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(&self, log: &dyn MetadataLog) -> Result<(), DeferredError> {
        if !self.on_marker(|vfs, path| vfs.exists(path)).await? {
            return Ok(());
        }

        // Vnodes may have moved since the rollback, so the ring does not show which ones this node had.
        latest_state(log, PROPOSE_TIMEOUT).await?;
        rollback_loss::record(log, None).await?;
        request(log, &|_, _| true).await?;

        // If a power loss undoes this removal, the reset is only repeated.
        self.on_marker(|vfs, path| vfs.remove(path)).await
    }

    async fn on_marker<T: Send + 'static>(
        &self,
        call: fn(&dyn Vfs, &Path) -> trefoil_model::Result<T>,
    ) -> Result<T, DeferredError> {
        let vfs = self.vfs.clone();
        let path = self.directory.join(MARKER);
        let result = off_runtime(move || call(&*vfs, &path)).await;
        result.unwrap_or(Err(trefoil_model::Error::Stopped)).map_err(DeferredError::Marker)
    }
}
