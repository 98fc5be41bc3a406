//! Lists the members of the cluster and their parts in the ring.

use std::collections::BTreeMap;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Node, NodeState, Phase, Ring};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1::{self, Membership};

use super::RingAdmin;
use crate::admin::names::members;

impl RingAdmin {
    pub(crate) async fn list_nodes(&self) -> v1::ListNodesResponse {
        let state = self.cluster.state();
        let peers = &self.cluster.shared.peers;
        let alive = peers.alive().clone();
        let vnodes = vnodes_served(state.ring());
        let voters = state.voters();
        let asked: Vec<NodeId> = members(&state).map(|node| node.id).filter(|id| alive.contains(id)).collect();
        let reports = self.reports.of_nodes(&asked, &v1::StatusRequest::default()).await;
        let reports: BTreeMap<NodeId, Option<v1::NodeReport>> = asked.into_iter().zip(reports).collect_map();

        let member = |node: &Node| {
            let report = reports.get(&node.id).and_then(Option::as_ref);
            v1::RingMember {
                id: node.id.0,
                region: node.zone.region.clone(),
                zone: node.zone.name.clone(),
                client_address: peers.addresses().current(&state, node).client_address,
                membership: membership(state.ring(), node).into(),
                alive: alive.contains(&node.id),
                parked: state.sizing().parked().contains(&node.id),
                voter: voters.contains(&node.id),
                vnodes: vnodes.get(&node.id).copied().unwrap_or(0),
                bytes: report.map(|report| report.sstable_bytes),
                seeded_bytes: report.map_or(0, |report| report.seeded_bytes),
                copied_to_regions: report.map(|report| report.copied_to_regions.clone()).unwrap_or_default(),
                disk_free_bytes: report.and_then(|report| report.disk_free_bytes),
            }
        };
        v1::ListNodesResponse { nodes: members(&state).map(member).collect() }
    }
}

pub(crate) fn membership(ring: &Ring, node: &Node) -> Membership {
    let is_old_owner = || ring.owners().get(&node.zone).is_some_and(|owners| owners.contains(&node.id));
    match node.state {
        NodeState::Down | NodeState::Gone => Membership::Down,
        _ if ring.witness() == Some(node.id) => Membership::Witness,
        NodeState::Joining => Membership::Spare,
        NodeState::Leaving => Membership::Leaving,
        NodeState::Serving | NodeState::Draining if is_old_owner() => Membership::Serving,
        NodeState::Serving | NodeState::Draining => Membership::Joining,
    }
}

/// The end of a sentence that asks for a spare beside `node`, if its zone has a parked one. Otherwise it is empty.
pub(super) fn unpark_hint(state: &ClusterState, node: NodeId) -> String {
    let zone = state.ring().node(node).map(|node| &node.zone);
    let mut spares = state.ring().spares().filter(|spare| Some(&spare.zone) == zone);
    let Some(spare) = spares.find(|spare| state.sizing().parked().contains(&spare.id)) else { return String::new() };

    let id = spare.id.0;
    match state.sizing().regions().contains_key(&spare.zone.region) {
        true => format!("; node {id} is parked there, and is used if it runs while the target needs it"),
        false => format!("; node {id} is parked there, and is used after `trefoil node unpark {id}`"),
    }
}

/// How many vnodes each node serves. A moving vnode counts for its new owner from Joint on.
pub(crate) fn vnodes_served(ring: &Ring) -> BTreeMap<NodeId, u32> {
    let mut counts = BTreeMap::new();
    for vnode in ring.vnodes() {
        let side = if ring.phase(vnode) >= Phase::Joint { ring.target_owners() } else { ring.owners() };
        for owner in side.values().filter_map(|owners| owners.get(vnode.0 as usize)) {
            *counts.entry(*owner).or_default() += 1;
        }
    }
    counts
}
