//! Starts checkpoints. Each node judges its own log, from the index and intents that the scheduler has read anyway.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_backup::objects::{Chain, Coverage, Index, Intent, RequiredRegions, Scope, check_regions};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp};

use super::BackupContext;
use crate::archive::JobError;
use crate::clock;

impl BackupContext {
    /// Whether a checkpoint is due and can be completed.
    pub(super) fn is_checkpoint_due(&self, index: &Index, intents: &[Intent]) -> bool {
        let Some(schedule) = self.archive.checkpoint_schedule() else { return false };
        let growth = *self.archive.log_growth.lock();
        self.allows_checkpoint() && schedule.is_due(&index.entries, intents, &growth, Stamp(clock::wall_us()))
    }

    /// Starts a checkpoint, unless another node just has.
    pub(super) async fn begin_checkpoint(self: &Arc<Self>) -> Result<(), JobError> {
        if let Some(intent) = self.archive.announce_checkpoint().await? {
            tracing::info!(backup = %intent.backup, "starting a checkpoint");
            self.drive(intent.backup);
        }
        Ok(())
    }

    /// Whether the cluster's state allows a checkpoint. During a load every replica would upload its files. After a
    /// restore, the backup that protects its tables comes first.
    fn allows_checkpoint(&self) -> bool {
        let state = self.shared.cluster.load_full();
        let alive = self.archiving_nodes();
        alive.contains(&self.own())
            && self.has_enough_nodes(&state, &alive)
            && state.loads().is_empty()
            && self.archive.unprotected().tables(Stamp(clock::wall_us())).is_empty()
    }

    /// Whether all nodes are alive, or the others have [long been down](BackupContext::long_down) and every quorum can
    /// do without them.
    fn has_enough_nodes(&self, state: &ClusterState, alive: &[NodeId]) -> bool {
        let down: BTreeSet<NodeId> =
            state.ring().data_nodes().map(|it| it.id).filter(|id| !alive.contains(id)).collect();
        if down.is_empty() {
            return true;
        }

        let present = alive.iter().map(|node| (*node, Chain { chunks: 0 })).collect();
        let keyspaces = Scope::All.keyspaces(state);
        down.is_subset(&self.long_down())
            && check_regions(state, keyspaces, &present, &Coverage::default(), &RequiredRegions::default()).is_ok()
    }

    /// The nodes that have been down for a whole interval between checkpoints.
    pub(super) fn long_down(&self) -> BTreeSet<NodeId> {
        let Some(schedule) = self.archive.checkpoint_schedule() else { return BTreeSet::new() };

        let views = self.shared.peers.views();
        let alive = self.shared.peers.alive();
        let down = views.into_iter().filter(|view| !alive.contains(&view.node) && view.for_us >= schedule.every_us);
        down.map(|view| view.node).collect()
    }
}
