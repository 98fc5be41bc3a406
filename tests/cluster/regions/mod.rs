//! Clusters in several regions, behind links that delay, count bytes and can be cut. The submodules are tests.

pub mod backups;
mod catch_up;
mod delegates;
mod dev;
mod latency;
mod levels;
mod links;
mod local_region;
mod outdated_metadata;
mod removals;
mod repair;
mod scale;
mod traffic;
mod witness;

use std::time::Duration;

use trefoil_server::dev::Wan;

use crate::cluster::{Cluster, ZONES};
use crate::process::{Place, Settings};

/// The round trip between the regions of [`Regions::start`].
pub const ROUND_TRIP: Duration = Duration::from_millis(100);

/// The nodes of each region of [`Regions::places`].
pub const US: [u32; 3] = [1, 2, 3];
pub const EU: [u32; 3] = [4, 5, 6];

/// Nodes, and the links between their regions. Nodes of one region, and clients, connect directly.
pub struct Regions {
    pub cluster: Cluster,
    pub wan: Wan,
}

impl Regions {
    /// Starts [`Regions::places`], [`ROUND_TRIP`] apart, with the usual schema replicated to both regions.
    pub async fn start(settings: Settings) -> Regions {
        Regions::start_with(ROUND_TRIP, settings).await
    }

    /// The same with another round trip, which may be zero.
    pub async fn start_with(round_trip: Duration, settings: Settings) -> Regions {
        let mut regions = Regions::prepare(Regions::places(), round_trip, settings);
        regions.cluster.begin().await;
        regions
    }

    /// Nodes in any places, not yet started: adjust them, then call `cluster.begin()`.
    pub fn prepare(places: Vec<Place>, round_trip: Duration, settings: Settings) -> Regions {
        let nodes: Vec<_> = places.iter().map(|place| (place.region(&settings).to_owned(), place.peer)).collect();
        let wan = Wan::start(&nodes, round_trip, false).unwrap();
        let mut cluster = Cluster::prepare_at(places, settings);
        for id in cluster.ids() {
            let (name, routes) = wan.routes(id);
            cluster.node_mut(id).set_variable(&name, &routes);
        }
        Regions { cluster, wan }
    }

    /// Zones a, b and c of `us`, then of `eu`, with one node each.
    pub fn places() -> Vec<Place> {
        ["us", "eu"].iter().flat_map(|region| ZONES.map(|zone| Place::in_region(region, zone))).collect()
    }

    /// Settings with few vnodes, which keep six processes cheap.
    pub fn settings() -> Settings {
        Settings { vnodes: 16, ..Settings::default() }
    }

    /// Cuts a region off, and waits until each running node sees only its own side alive.
    pub async fn cut_off(&self, region: &str) {
        self.wan.cut(region);
        let is_inside = |id: u32| self.cluster.node(id).place.region(self.cluster.settings()) == region;
        let running = self.cluster.running();
        for id in &running {
            let side = running.iter().copied().filter(|other| is_inside(*other) == is_inside(*id)).collect();
            self.cluster.sees_alive(*id, &side).await;
        }
    }

    /// Ends all cuts, and waits until all running nodes see each other.
    pub async fn mend(&self) {
        self.wan.mend();
        self.cluster.settled().await;
    }
}
