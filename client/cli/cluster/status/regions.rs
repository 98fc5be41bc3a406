//! The lines of `trefoil status` about voters and regions.

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{RegionLag, StatusResponse};

/// The voters and, with several regions, the local one and the lag between each pair.
pub(super) fn status_lines(status: &StatusResponse, local_region: Option<&str>) -> Vec<String> {
    let nodes = status.nodes.iter().filter_map(|node| node.node.as_ref());
    let voters = nodes.filter(|node| status.voters.contains(&node.id)).map(|node| {
        let leader = if node.id == status.metadata_leader { ", leader" } else { "" };
        let down = if node.alive { "" } else { ", down" };
        let witness = if node.id == status.witness { ", witness" } else { "" };
        format!("{} ({}/{}{witness}{leader}{down})", node.id, node.region, node.zone)
    });
    let voters = voters.collect::<Vec<_>>().join(", ");

    let mut lines = Vec::from_iter((!voters.is_empty()).then(|| format!("metadata voters: {voters}")));
    if !status.region_lag.is_empty() {
        lines.push(format!("local region: {}", local_region.unwrap_or("unknown; set --local-region")));
    }

    lines.extend(status.region_lag.iter().map(|RegionLag { from_region, to_region, lag_ms }| {
        let lag = match lag_ms {
            Some(ms) => format!("{:.1} s", *ms as f64 / 1e3),
            None => format!("unknown (no report from {from_region})"),
        };
        format!("replication lag from {from_region} to {to_region}: {lag}")
    }));
    lines
}

pub(super) fn lag_json(lag: &RegionLag) -> Json {
    json!({ "from": lag.from_region, "to": lag.to_region, "lag_ms": lag.lag_ms })
}
