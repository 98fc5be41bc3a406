//! Carries a node's counter shards over a clean stop, so that restarts do not make counters grow.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use trefoil::metadata::{ClusterState, Entry, Level};
use trefoil::model::Type;
use trefoil::unstable::counters::KeptShards;
use trefoil::vfs::{self, Vfs};

use crate::coordinate::Shared;
use crate::metadata_log::MetadataLog;

const NAME: &str = "counters";

/// How long a start waits for the metadata log before it begins new shards.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

/// The file that names the shards while the node is stopped.
pub(super) struct ShardFile {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) directory: PathBuf,
}

impl ShardFile {
    /// Reads and removes it. Call it before the store is opened, which may give up data. Blocks.
    pub(super) fn take(&self) -> trefoil::Result<Option<KeptShards>> {
        let path = self.directory.join(NAME);
        let Some(bytes) = vfs::read_if_present(&*self.vfs, &path)? else { return Ok(None) };
        let kept = KeptShards::decode(bytes).inspect_err(
            |error| tracing::warn!(%error, "cannot continue this node's counter shards; beginning new ones"),
        );

        self.vfs.remove(&path)?;
        self.vfs.sync_dir(&self.directory)?;
        Ok(kept.ok())
    }

    /// Writes it, once the store is closed. Blocks.
    pub(super) fn leave(&self, shared: &Shared) {
        let (state, store) = (shared.cluster.load_full(), shared.replica.store());
        if state.level() < Level::FIVE || !has_counters(&state) {
            return;
        }

        let slices = state.keyspaces().flat_map(|keyspace| state.ring().vnodes().map(|vnode| (keyspace.id, vnode)));
        let withdrawals = slices.map(|slice| (slice, store.withdrawals(slice)));
        let left = KeptShards::left_by(shared.counters.kept(), shared.incarnation, withdrawals);
        if let Err(error) = vfs::replace(&*self.vfs, &self.directory, NAME, &left.encode()) {
            tracing::warn!(%error, "cannot save this node's counter shards; the next start begins new ones");
        }
    }
}

fn has_counters(state: &ClusterState) -> bool {
    state.tables().any(|table| table.columns.iter().any(|column| column.ty == Type::Counter))
}

/// The shards that the run `started` may continue: those that were `kept`, if the metadata log grants them.
pub(super) async fn claim(log: &dyn MetadataLog, kept: Option<KeptShards>, started: u64) -> Option<KeptShards> {
    let entry = Entry::CountersClaimed { node: log.me(), stopped: kept.as_ref()?.stopped, started };
    match log.propose(entry, CLAIM_TIMEOUT).await {
        Ok(_) => kept,
        Err(error) => {
            tracing::info!(%error, "beginning new counter shards");
            None
        }
    }
}
