//! Metrics of plans, replacements and the ring's target.

use metrics::{describe_gauge, gauge};
use trefoil_cluster::topology::sizing::Census;
use trefoil_meta::metadata::ClusterState;

use crate::coordinate::Shared;
use crate::features::ring::admin::progress::changes;

const SPARES: &str = "trefoil_ring_spares";
const PARKED: &str = "trefoil_ring_parked";
const REMOVABLE: &str = "trefoil_ring_removable";
const TARGET_MET: &str = "trefoil_ring_target_met";
const MACHINES_WANTED: &str = "trefoil_ring_machines_wanted";
const NODES_LOST: &str = "trefoil_ring_nodes_lost";
const PLAN_RUNNING: &str = "trefoil_ring_plan_running";
const VNODES_TO_MOVE: &str = "trefoil_ring_vnodes_to_move";
const VNODES_TO_REBUILD: &str = "trefoil_ring_vnodes_to_rebuild";

pub(super) fn collect_metrics(state: &ClusterState) {
    let status = changes(state);
    gauge!(SPARES).set(status.spares.len() as f64);
    gauge!(NODES_LOST).set(status.lost.len() as f64);
    gauge!(PLAN_RUNNING).set(u8::from(status.running.is_some()));
    let plan = status.running.unwrap_or_default();
    gauge!(VNODES_TO_MOVE).set(plan.vnodes_pending + plan.vnodes_copying + plan.vnodes_switching);
    gauge!(VNODES_TO_REBUILD).set(status.vnodes_to_rebuild);
}

/// Collects the metrics that exist only while the ring has a target, and those of parked spares.
pub(super) fn collect_sizing(shared: &Shared, state: &ClusterState) {
    let parked = state.sizing().parked();
    for node in parked {
        gauge!(PARKED, "spare" => node.0.to_string()).set(1);
    }

    // Its label lets an alert match a target that no longer answers with the parked spares that the others report.
    let own = shared.identity.node;
    if state.ring().spares().any(|spare| spare.id == own) {
        gauge!(REMOVABLE, "spare" => own.0.to_string()).set(u8::from(parked.contains(&own)));
    }

    let census = Census::take(state, &shared.peers.alive());
    if !census.zones.is_empty() {
        gauge!(TARGET_MET).set(u8::from(census.is_met()));
    }
    for zone in &census.zones {
        let labels = [("region", zone.zone.region.clone()), ("zone", zone.zone.name.clone())];
        gauge!(MACHINES_WANTED, &labels).set(zone.machines_wanted() as f64);
    }
}

pub(super) fn describe() {
    describe_gauge!(PARKED, "1 for each parked spare, by its ID in `spare`");
    describe_gauge!(REMOVABLE, "Only on a spare, with its ID in `spare`: 1 while it is parked");
    describe_gauge!(TARGET_MET, "1 while the ring has the size of its target; absent without a target");
    describe_gauge!(MACHINES_WANTED, "Machines that the ring's target needs running, by `region` and `zone`");
    describe_gauge!(SPARES, "Members that own no vnodes and can be given some");
    describe_gauge!(NODES_LOST, "Nodes that were declared lost and have not retired yet");
    describe_gauge!(PLAN_RUNNING, "1 while a ring plan is running");
    describe_gauge!(VNODES_TO_MOVE, "Vnodes that the running plan has not finished moving");
    describe_gauge!(VNODES_TO_REBUILD, "Vnodes of lost nodes that their new owners have yet to rebuild");
}
