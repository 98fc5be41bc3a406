//! A restore, undo or rewind pauses the running plan.
//!
//! The entry that begins the restore returns the moving vnodes to Pending, as an abort does. None enters Learn until
//! every node has loaded the restore, and then the driver continues by itself. Nothing about the pause is stored.
//!
//! **Invariant:** while a restore or a catch-up exists, no vnode is moving. Ending, aborting or reversing the plan then
//! changes no vnode's replicas, so each node loads exactly the vnodes that it will serve.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Vnode};

use super::{Topology, TopologyChange, TopologyEditor};
use crate::metadata::loads::RunningLoads;
use crate::metadata::{ClusterState, Level, Refusal};
use crate::ring::{Phase, Ring};

impl Topology {
    /// Whether there is a plan, and it waits for a restore.
    pub(in crate::metadata) fn is_plan_paused(&self, loads: &RunningLoads) -> bool {
        self.plan().is_some() && !loads.may_move()
    }
}

impl TopologyEditor<'_> {
    /// Stops waiting for nodes that the end of a paused plan has retired or made spares. They had nothing to load.
    pub(super) fn excuse_nodes_without_data(&mut self) {
        if self.level < Level::THREE {
            return;
        }
        let with_data: BTreeSet<NodeId> = self.ring.data_nodes().map(|node| node.id).collect();
        self.loads.excuse(|node| !with_data.contains(&node));
    }
}

impl ClusterState {
    /// Stops all moves. Every entry that adds a restore or a catch-up must call this first.
    pub(in crate::metadata) fn pause_plan(&mut self) -> Result<(), Refusal> {
        if self.level < Level::THREE {
            return self.topology.no_plan("restore").map_err(|mut refusal| {
                refusal.explanation += "; at cluster level 3 (`trefoil upgrade finish`), a restore pauses the plan";
                refusal
            });
        }
        let vnodes = moving_vnodes(&self.ring);
        self.change_topology(&TopologyChange::Advance { phase: Phase::Pending, vnodes }).map(drop)
    }
}

/// The vnodes in Learn or Joint, with their placement versions.
pub(super) fn moving_vnodes(ring: &Ring) -> BTreeMap<Vnode, u64> {
    let moving = ring.vnodes().filter(|vnode| ring.phase(*vnode).is_moving());
    moving.map(|vnode| (vnode, ring.placement(vnode))).collect_map()
}
