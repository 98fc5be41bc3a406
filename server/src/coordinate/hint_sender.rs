//! Sends hints over the links of the lanes.

use std::sync::Arc;

use trefoil::hints::delivery::Outcome;
use trefoil::hints::{Hint, Place};
use trefoil::model::NodeId;

use super::lane::Lane;
use crate::hints::Postman;

/// The hint sender of a node. All hints for one node use the same lane.
pub struct LanePostman {
    lanes: Vec<Arc<Lane>>,
}

impl LanePostman {
    /// Sends over these lanes, of which there must be at least one.
    pub fn new(lanes: Vec<Arc<Lane>>) -> LanePostman {
        LanePostman { lanes }
    }

    fn lane(&self, target: NodeId) -> &Arc<Lane> {
        &self.lanes[target.0 as usize % self.lanes.len()]
    }
}

impl Postman for LanePostman {
    fn can_reach(&self, target: NodeId) -> bool {
        let shared = self.lane(target).shared();
        if shared.peers.alive().contains(&target) {
            return true;
        }
        // The hints of a node that owns no vnodes any more are sent to its successors.
        !shared.cluster.load().ring().node(target).is_some_and(|node| node.state.owns_vnodes())
    }

    fn send(&self, target: NodeId, place: Place, hint: &Hint) -> Result<(), Outcome> {
        let lane = self.lane(target);
        // Routing may wait for the replication state, so it must not hold the lane's lock.
        let routed = lane.with_node(|node| node.route_hint(target, place, hint))?;
        lane.coordinate(|coordinator| coordinator.send_hint(routed))
    }
}
