//! Tracks the two ends of a restart: whether this node is ready for its peers to rely on, and which nodes are draining
//! their clients before they stop.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::NodeId;

use super::Peers;

pub(super) struct Readiness {
    /// Why the peers cannot rely on this node yet.
    obstacle: Option<String>,
    /// Why this node serves with outdated metadata, once that has lasted too long.
    metadata_lag: Option<String>,
    /// The incarnation of each node that has begun to stop, this one included.
    draining: BTreeMap<NodeId, u64>,
}

impl Default for Readiness {
    fn default() -> Readiness {
        let obstacle = Some("this node is connecting to its peers".to_owned());
        Readiness { obstacle, metadata_lag: None, draining: BTreeMap::new() }
    }
}

impl Peers {
    /// Why the peers cannot rely on this node, after its start or since it was cut off.
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.readiness.lock().obstacle.clone()
    }

    /// The message of the alarm `metadata_behind`.
    pub(crate) fn metadata_lag(&self) -> Option<String> {
        self.readiness.lock().metadata_lag.clone()
    }

    pub(crate) fn set_readiness(&self, obstacle: Option<String>, metadata_lag: Option<String>) {
        let mut readiness = self.readiness.lock();
        (readiness.obstacle, readiness.metadata_lag) = (obstacle, metadata_lag);
    }

    /// Records whether an incarnation of `node` has begun to stop. Only another incarnation undoes that, because the
    /// heartbeats of different links arrive in any order.
    pub(crate) fn set_draining(&self, node: NodeId, incarnation: u64, is_draining: bool) {
        let draining = &mut self.readiness.lock().draining;
        let has_changed = match is_draining {
            true => draining.insert(node, incarnation).is_none(),
            false => draining.get(&node) != Some(&incarnation) && draining.remove(&node).is_some(),
        };
        if has_changed {
            self.changes.send_modify(|version| *version += 1);
        }
    }

    /// Whether this node has begun to stop.
    pub(crate) fn is_draining(&self) -> bool {
        self.readiness.lock().draining.contains_key(&self.own)
    }

    /// Forgets the nodes that have stopped: one without a standing link may return without a heartbeat.
    pub(super) fn forget_stopped(&self, alive: &BTreeSet<NodeId>) {
        self.readiness.lock().draining.retain(|node, _| alive.contains(node));
    }

    /// The nodes that clients should use: alive, not on probation, and not about to stop.
    pub(crate) fn open_to_clients(&self) -> BTreeSet<NodeId> {
        let readiness = self.readiness.lock();
        let on_probation = self.health.causes();
        let is_open = |node: &NodeId| !readiness.draining.contains_key(node) && !on_probation.contains_key(node);
        self.alive().iter().copied().filter(is_open).collect()
    }
}
