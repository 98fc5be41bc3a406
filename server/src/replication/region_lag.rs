//! This node's replication lag to other regions. [`trefoil_storage::received::exchange::RegionLag`] defines it.

use std::collections::BTreeMap;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_storage::received::exchange::NodeRegions;

use super::Replication;
use crate::clock;

impl Replication {
    /// Notes the mutations that have arrived since the previous round of reports.
    pub(crate) fn record_region_lag(&self, state: &ClusterState) {
        let regions = node_regions(state);
        self.region_lag.lock().record(&self.exchange.lock(), &regions, clock::now());
    }

    /// The lag to each other region, in microseconds.
    pub(crate) fn region_lag_us(&self, state: &ClusterState) -> BTreeMap<String, u64> {
        let regions = node_regions(state);
        self.region_lag.lock().measure(&self.exchange.lock(), &regions, clock::now())
    }
}

fn node_regions(state: &ClusterState) -> NodeRegions {
    let in_data_regions = state.ring().nodes().filter(|node| state.ring().region(&node.zone.region).is_some());
    in_data_regions.map(|node| (node.id, node.zone.region.clone())).collect_map()
}
