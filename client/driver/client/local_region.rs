//! The client's local region: the configured one, or else that of the first endpoint. It never changes once it is known,
//! and never depends on which node answers first.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;
use trefoil_model::NodeId;

use super::{Shared, View};
use crate::error::Error;
use crate::routing::{Home, Topology};
use crate::transport::CONNECT_TIMEOUT;

/// How long a new client waits for its nearest nodes, once a more distant one is connected.
const NEAREST_WAIT: Duration = Duration::from_secs(1);

/// How to name the region, for users of the library and of the command line.
const HOW_TO_SET: &str = "with --local-region (in Rust, ClientBuilder::region)";

impl Shared {
    /// Sets the local region, if it is still unknown and follows from the topology that `source` has sent.
    pub(super) async fn learn_local_region(&self, source: &str, topology: &Topology) {
        let Some(first) = self.settings.endpoints.first().filter(|_| self.home.get().is_none()) else { return };
        let region = match (&self.settings.home.region, topology.regions().as_slice()) {
            (Some(region), _) => Some(region.clone()),
            (None, [only]) => Some((*only).to_owned()),
            (None, _) => match (topology.regions_at(&spellings(first).await).as_slice(), &topology.reported_in) {
                // One name for nodes in several regions: the client has no local region.
                ([_, _, ..], _) => None,
                (found, Some(region)) if source == first => {
                    self.is_region_assumed.store(found.is_empty(), Ordering::Relaxed);
                    Some(region.clone())
                }
                ([region], _) => Some((*region).to_owned()),
                ([], _) => return,
            },
        };

        self.home.get_or_init(|| Home { region, zone: self.settings.home.zone.clone() });
        self.changed.send_replace(());
    }

    /// Fails if the client will never have a local region.
    pub(super) fn check_local_region(&self) -> Result<(), Error> {
        if self.home.get().is_none_or(|home| home.region.is_some()) {
            return Ok(());
        }
        let reason = format!("the first endpoint names nodes in several regions; choose the local one {HOW_TO_SET}");
        Err(Error::Unreachable { tried: self.settings.endpoints.join(", "), reason })
    }

    /// Waits briefly for a connection to the nearest node that can be reached, so that the first requests go there.
    pub(super) async fn wait_for_nearest(&self) {
        let is_connected = || {
            let (Some(home), Some(view)) = (self.home.get(), self.view.load_full()) else { return true };
            let is_up = |id: NodeId| view.nodes.get(&id).is_some_and(|node| node.is_up());
            let may_connect = |id: NodeId| view.nodes.get(&id).is_some_and(|node| node.failure().is_none());
            view.topology.nearest(home, is_up) <= view.topology.nearest(home, may_connect)
        };

        let mut changed = self.changed.subscribe();
        let connected = async { while !is_connected() && changed.changed().await.is_ok() {} };
        // After the timeout, a more distant node is acceptable.
        let _ = timeout(NEAREST_WAIT, connected).await;
    }

    /// Why a request at a local level cannot be sent, if another region could be reached.
    pub(super) fn local_region_unreachable(&self, view: &View) -> Option<Error> {
        view.nodes.values().find(|node| node.is_up())?;
        let regions = view.topology.regions().join(", ");
        let Some(region) = self.home.get().and_then(|home| home.region.as_deref()) else {
            let reason = format!(
                "the local region is that of the first endpoint, which does not respond; choose one of {regions} \
                 {HOW_TO_SET}"
            );
            return Some(Error::Unreachable { tried: self.settings.endpoints.first()?.clone(), reason });
        };

        let nodes: Vec<_> = view.topology.nodes_in(region).filter_map(|id| view.nodes.get(&id)).collect();
        let cause = nodes.iter().find_map(|node| node.failure()).map(|failure| format!(" ({failure})"));
        let problem = if nodes.is_empty() { "does not exist" } else { "is unreachable" };
        let reason = format!(
            "the local region {region} {problem}{}, and LOCAL_ONE and LOCAL_QUORUM never fail over; the regions are \
             {regions}: choose another {HOW_TO_SET}, or use a level that is not local",
            cause.unwrap_or_default()
        );

        let tried: Vec<&str> = nodes.iter().map(|node| node.address.as_str()).collect();
        Some(Error::Unreachable { tried: if tried.is_empty() { "none".to_owned() } else { tried.join(", ") }, reason })
    }
}

/// The `host:port` of an endpoint, and the socket addresses to which it resolves.
pub(super) async fn spellings(endpoint: &str) -> Vec<String> {
    let authority = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest).trim_end_matches('/');
    let resolved = timeout(CONNECT_TIMEOUT, lookup_host(authority)).await.into_iter().flatten().flatten();
    resolved.map(|address| address.to_string()).chain([authority.to_owned()]).collect()
}
