//! Keeps each lane's links in line with the membership and the ring.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use trefoil_cluster::liveness::ties;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;

use crate::coordinate::{Lane, LaneHandle};
use crate::peers::{Link, LinkEvents, run_link};

/// The tasks of all links. They end when this is dropped.
pub(super) struct Links {
    lanes: Vec<(Arc<Lane>, Handle)>,
    running: BTreeMap<(usize, NodeId), (Arc<Link>, JoinHandle<()>)>,
}

impl Links {
    /// Creates an empty set of links. `runtimes[i]` is the runtime of `lanes[i]`.
    pub(super) fn new(lanes: &[Arc<Lane>], runtimes: Vec<Handle>) -> Links {
        Links { lanes: lanes.iter().cloned().zip(runtimes).collect(), running: BTreeMap::new() }
    }

    /// Adds links to new members, closes those to former members, and sets which links stay open while idle.
    pub(super) fn follow(&mut self, state: &ClusterState) {
        let shared = self.lanes[0].0.shared().clone();
        let ties = ties(state, shared.identity.node);
        shared.peers.health.probation().follow(state);
        shared.peers.health.backlogs.lock().follow(state.ring(), shared.identity.node);
        // This comes first, or liveness would mistake the links of a new member for those of a former one.
        shared.peers.set_ties(state.ring(), &ties);

        for ((number, node), (link, task)) in self.running.extract_if(.., |(_, node), _| !ties.contains_key(node)) {
            let lane = &self.lanes[number].0;
            task.abort();
            link.close();
            lane.remove_link(node);
            LaneHandle(lane.clone()).lost(node);
        }

        // A node that has retired can open no link, but still has to finish its clients' requests.
        let is_retiring = state.topology().plan().is_some_and(|plan| plan.retiring.contains(&shared.identity.node));
        for (number, (lane, runtime)) in self.lanes.iter().enumerate() {
            for node in state.ring().nodes() {
                let Some(is_standing) = ties.get(&node.id).map(|tie| is_retiring || tie.is_standing(number)) else {
                    continue;
                };

                let start = || {
                    let link = Arc::new(Link::new(node.id, node.peer_address.clone()));
                    link.set_standing(is_standing);
                    lane.add_link(link.clone());
                    let events = Arc::new(LaneHandle(lane.clone()));
                    (link.clone(), runtime.spawn(run_link(link, shared.peers.clone(), events)))
                };
                self.running.entry((number, node.id)).or_insert_with(start).0.set_standing(is_standing);
            }
        }
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        for (_, task) in self.running.values() {
            task.abort();
        }
    }
}
