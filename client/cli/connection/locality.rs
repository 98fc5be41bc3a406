//! The options `--local-region` and `--local-zone`.

use trefoil_driver::{Client, ClientBuilder};

use crate::terminal::error::{Error, Result};

/// Where the command runs.
#[derive(Debug, clap::Args)]
pub struct Locality {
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

    pub fn apply(&self, mut builder: ClientBuilder) -> ClientBuilder {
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
    pub async fn check(&self, client: &Client) -> Result<()> {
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
