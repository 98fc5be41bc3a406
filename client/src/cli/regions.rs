//! The options `--local-region` and `--local-zone`, and the lines of `trefoil status` about voters and regions.

use serde_json::{Value as Json, json};
use trefoil_client::{Client, ClientBuilder};
use trefoil_proto::v1::{RegionLag, StatusResponse};

use super::error::{Error, Result};

/// Where the command runs.
#[derive(Debug, clap::Args)]
pub(super) struct Locality {
    /// The only region that serves LOCAL_ONE and LOCAL_QUORUM [default: that of the first endpoint]
    #[arg(long, global = true, env = "TREFOIL_LOCAL_REGION", value_name = "REGION")]
    local_region: Option<String>,
    /// The zone of the local region whose nodes are preferred [default: none]
    #[arg(long, global = true, env = "TREFOIL_LOCAL_ZONE", value_name = "ZONE")]
    local_zone: Option<String>,
}

impl Locality {
    /// The region and the zone. An empty value counts as none, so that a variable can be overridden.
    fn names(&self) -> [Option<&str>; 2] {
        [&self.local_region, &self.local_zone].map(|name| name.as_deref().filter(|name| !name.is_empty()))
    }

    pub(super) fn apply(&self, mut builder: ClientBuilder) -> ClientBuilder {
        let [region, zone] = self.names();
        if let Some(region) = region {
            builder = builder.region(region);
        }
        if let Some(zone) = zone {
            builder = builder.zone(zone);
        }
        builder
    }

    /// Fails if the cluster has no such region or zone.
    pub(super) async fn check(&self, client: &Client) -> Result<()> {
        let [region, zone] = self.names();
        if region.or(zone).is_none() {
            return Ok(());
        }
        let zones = client.ring().await?.zones;
        let check = |kind: &str, name: Option<&str>, place: &str, mut existing: Vec<&str>| {
            let Some(name) = name.filter(|name| !existing.contains(name)) else { return Ok(()) };
            existing.sort_unstable();
            existing.dedup();
            let existing = existing.join(", ");
            Err(Error::Arguments(format!("{place} has no {kind} {name:?}; set --local-{kind} to one of: {existing}")))
        };
        check("region", region, "the cluster", zones.iter().map(|zone| zone.region.as_str()).collect())?;
        let region = client.local_region();
        let place = region.map_or_else(|| "the cluster".to_owned(), |region| format!("region {region}"));
        let local = zones.iter().filter(|zone| region.is_none_or(|region| zone.region == region));
        check("zone", zone, &place, local.map(|zone| zone.zone.as_str()).collect())
    }
}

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
    // Nodes of the first release name no voters.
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
