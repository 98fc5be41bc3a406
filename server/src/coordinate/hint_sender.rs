//! Sends hints over the links of the lanes.

use std::sync::Arc;

use trefoil_cluster::hints::delivery::Outcome;
use trefoil_cluster::hints::{Hint, Place, route};
use trefoil_model::NodeId;

use super::lane::Lane;
use crate::hints::HintSender;

/// The hint sender of a node. All hints for one node use the same lane.
pub struct LaneHintSender {
    lanes: Vec<Arc<Lane>>,
}

impl LaneHintSender {
    /// Sends over these lanes, of which there must be at least one.
    pub fn new(lanes: Vec<Arc<Lane>>) -> LaneHintSender {
        LaneHintSender { lanes }
    }

    fn lane(&self, target: NodeId) -> &Arc<Lane> {
        &self.lanes[target.0 as usize % self.lanes.len()]
    }
}

impl HintSender for LaneHintSender {
    fn can_reach(&self, target: NodeId) -> bool {
        let shared = self.lane(target).shared();
        let is_open = shared.peers.alive().contains(&target) && !shared.peers.health.is_congested(target);
        is_open || route::is_replaced(shared.cluster.load().ring(), target)
    }

    fn send(&self, target: NodeId, place: Place, hint: &Hint) -> Result<(), Outcome> {
        let lane = self.lane(target);
        // Routing may wait for the replication state, so it must not hold the lane's lock.
        let routed = lane.with_node(|node| node.route_hint(target, place, hint))?;
        lane.coordinate(|coordinator| coordinator.replicator().send_hint(routed))
    }
}
