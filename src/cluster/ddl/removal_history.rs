//! Remembers what a [`RemovalFence`] needs and the metadata does not keep: the replicas of dropped keyspaces, and the
//! epochs at which rewinds switched. It is not stored, so it makes assumptions about the time before the node started.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use trefoil_meta::metadata::{ClusterState, Epoch, RewindPhase};
use trefoil_model::NodeId;
use uuid::Uuid;

use super::RemovalFence;

/// The most dropped keyspaces that are remembered.
const DROPS_MAX: usize = 256;

/// The removals that one node has seen since it started.
#[derive(Default)]
pub struct RemovalHistory {
    latest: Option<Arc<ClusterState>>,
    drops: VecDeque<DroppedKeyspace>,
    /// The number of drops that are not in `drops`, and an epoch that includes them all.
    unknown_drops: usize,
    unknown_through: Epoch,
    switches: BTreeMap<Uuid, Epoch>,
}

struct DroppedKeyspace {
    name: String,
    epoch: Epoch,
    fence: RemovalFence,
}

impl RemovalHistory {
    /// Records the removals since the previous call. Older metadata is ignored.
    pub fn observe(&mut self, state: &Arc<ClusterState>) {
        let epoch = state.epoch();
        if self.latest.as_ref().is_some_and(|latest| latest.epoch() >= epoch) {
            return;
        }

        self.switches.retain(|id, _| state.rewinds().get(*id).is_some());
        for (rewind, _) in state.rewinds().all().iter().filter(|(_, phase)| *phase == RewindPhase::Complete) {
            self.switches.entry(rewind.id).or_insert(epoch);
        }

        let before = self.latest.replace(state.clone()).unwrap_or_else(|| state.clone());
        for keyspace in before.schema().keyspaces().filter(|keyspace| state.schema().is_keyspace_dropped(keyspace.id)) {
            let mut fence = RemovalFence::default();
            fence.cover_replicas(&before, keyspace);
            if self.drops.len() == DROPS_MAX {
                self.drops.pop_front();
            }
            self.drops.push_back(DroppedKeyspace { name: keyspace.name.clone(), epoch, fence });
        }

        let unknown_drops = state.schema().dropped_keyspaces().saturating_sub(self.drops.len());
        if unknown_drops > self.unknown_drops {
            self.unknown_drops = unknown_drops;
            self.unknown_through = epoch;
        }
    }

    /// The first epoch at which a rewind was seen complete.
    pub fn switch_of(&self, rewind: Uuid) -> Option<Epoch> {
        self.switches.get(&rewind).copied()
    }

    /// Adds the quorums that may still serve a dropped keyspace of this name to `fence`.
    pub fn cover_dropped(&self, fence: &mut RemovalFence, name: &str, has_applied: impl Fn(NodeId, Epoch) -> bool) {
        let Some(state) = &self.latest else { return };
        let mut is_known = state.schema().keyspace_named(name).is_some();
        for dropped in self.drops.iter().filter(|dropped| dropped.name == name) {
            is_known = true;
            if !dropped.fence.gap(|node| has_applied(node, dropped.epoch)).is_empty() {
                fence.include(&dropped.fence);
            }
        }

        // A keyspace whose drop this node has not seen may have had its only replica on any node.
        if !is_known && self.unknown_drops > 0 {
            for node in state.ring().data_nodes().filter(|node| !has_applied(node.id, self.unknown_through)) {
                fence.cover_node(node.id);
            }
        }
    }
}
