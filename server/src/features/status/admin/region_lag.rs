//! The replication lag between regions, in a node's report and in the status of the cluster.

use std::collections::BTreeMap;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;

use crate::replication::Replication;

/// This node's lag to each other region, in milliseconds.
pub(crate) fn own(replication: &Replication, state: &ClusterState) -> BTreeMap<String, u64> {
    replication.region_lag_us(state).into_iter().map(|(region, lag_us)| (region, lag_us / 1_000)).collect_map()
}

/// For each ordered pair of regions, the highest lag that a node of the first has reported.
pub(super) fn between_all(state: &ClusterState, reports: &BTreeMap<NodeId, v1::NodeReport>) -> Vec<v1::RegionLag> {
    let ring = state.ring();
    let mut pairs = Vec::new();
    for from in ring.region_names() {
        for to in ring.region_names().filter(|to| *to != from) {
            let senders = ring.nodes().filter(|node| node.zone.region == from);
            let lag_ms = senders.filter_map(|node| reports.get(&node.id)?.region_lag_ms.get(to).copied()).max();
            pairs.push(v1::RegionLag { from_region: from.to_owned(), to_region: to.to_owned(), lag_ms });
        }
    }
    pairs
}
