//! Provides load plans and load progress with the set of nodes that are down.

use std::collections::BTreeSet;

use trefoil_backup::objects::RequiredRegions;
use trefoil_backup::restore::outage_level::level_in_outage;
use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::{ClusterState, Outage};
use trefoil_model::{NodeId, PartitionKey};
use uuid::Uuid;

use super::instant::record_in;
use crate::coordinate::Shared;

/// The nodes whose logs a plan need not wait for.
pub(crate) fn down_nodes(shared: &Shared) -> BTreeSet<NodeId> {
    let state = shared.cluster.load();
    let alive = shared.peers.alive();
    let nodes = state.ring().nodes().map(|node| node.id);
    nodes.filter(|node| !alive.contains(node)).collect()
}

/// The regions that a plan requires of this cluster's archive. `chosen` is the operator's choice, and may be empty.
pub(crate) fn required_regions(shared: &Shared, chosen: &[String]) -> RequiredRegions {
    RequiredRegions::only(chosen.iter().cloned()).despite(down_nodes(shared))
}

/// The regions that were chosen for a running load.
pub(crate) fn chosen_regions(state: &ClusterState, load: Uuid) -> Vec<String> {
    state.loads().get(load).map(|load| record_in(load.plan()).from_regions).unwrap_or_default()
}

/// The present outage, as a running load sees it.
pub(crate) fn outage(shared: &Shared, state: &ClusterState, load: Uuid) -> Outage {
    let alive = shared.peers.alive();
    Outage::of(state, load, &chosen_regions(state, load), |node| alive.contains(&node))
}

/// Whether `node` is down, and is outside the regions that the operator has `chosen`.
pub(crate) fn is_left_out(shared: &Shared, chosen: &[String], node: NodeId) -> bool {
    let state = shared.cluster.load();
    let is_elsewhere = state.ring().node(node).is_some_and(|node| !chosen.contains(&node.zone.region));
    !chosen.is_empty() && is_elsewhere && !shared.peers.alive().contains(&node)
}

/// The consistency level at which the live replicas of a partition give a job a quorum of each `required` region.
pub(crate) fn quorum_level(
    shared: &Shared,
    view: &TableView,
    key: &PartitionKey,
    required: &RequiredRegions,
) -> Consistency {
    let state = shared.cluster.load();
    let alive = shared.peers.alive();
    let vnode = state.ring().vnode_bits().vnode(key.token());
    let level = level_in_outage(state.ring(), &view.keyspace, &[vnode], required, |node| alive.contains(&node));
    level.unwrap_or(Consistency::EachQuorum)
}
