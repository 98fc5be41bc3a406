//! Reaches the cluster through an endpoint while its advertised addresses do not work, as behind a forwarded port.
//!
//! A *detour* is a connection to an endpoint. It stands in for the address of whichever node has answered on it, so a
//! load balancer cannot move a request to another region unnoticed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use trefoil_model::NodeId;

use super::local_region::spellings;
use super::{Shared, View};
use crate::cluster_check::identify;
use crate::node::{Node, connect};
use crate::retry::backoff;
use crate::transport::Broken;

/// How long the client waits for the advertised addresses before it tries an endpoint. A firewall may drop their
/// packets silently.
const HEAD_START: Duration = Duration::from_millis(250);

/// Maintains a detour for each endpoint while it is needed. It runs for as long as the client exists.
pub(super) async fn keep(shared: &Shared) {
    join_all(shared.settings.endpoints.iter().map(|endpoint| keep_one(shared, endpoint))).await;
}

async fn keep_one(shared: &Shared, endpoint: &str) {
    let mut is_tried = false;
    let mut failures = 0;
    loop {
        let is_needed = |view: &View| !shared.usable_nodes(view).any(Node::is_up_directly);
        let is_decided = |view: &View| !is_needed(view) || shared.usable_nodes(view).all(|it| it.failure().is_some());
        shared.view_where(is_needed).await;
        let _ = timeout(HEAD_START, shared.view_where(is_decided)).await;

        let view = shared.view_where(|_| true).await;
        if !is_needed(&view) {
            continue;
        }
        let is_advertised = !view.topology.regions_at(&spellings(endpoint).await).is_empty();
        let detour = if is_advertised { None } else { open(shared, &view, endpoint).await };

        if !std::mem::replace(&mut is_tried, true) {
            shared.untried_endpoints.fetch_sub(1, Ordering::Relaxed);
        }
        shared.changed.send_replace(());

        match detour {
            Some(detour) => {
                detour.await;
                shared.changed.send_replace(());
                failures = 1;
            }
            None => failures += 1,
        }
        sleep(backoff(failures + 1, rand::random_range(0.5..=1.0))).await;
    }
}

/// Opens a detour. The returned future must be awaited, and completes when the detour ends.
async fn open<'a>(shared: &'a Shared, view: &View, endpoint: &'a str) -> Option<impl Future<Output = ()> + use<'a>> {
    let connected = async {
        let settings = &shared.settings;
        let connection = connect(endpoint, &view.topology.cluster, &settings.transport, settings.in_flight_max).await?;
        Ok::<_, Broken>((NodeId(identify(connection.channel()).await?.answered_by), connection))
    };
    let (id, connection) = match connected.await {
        Ok(connected) => connected,
        Err(broken) => {
            let reason = broken.reason();
            tracing::debug!(target: crate::LOG_TARGET, endpoint, reason, "cannot connect through the endpoint");
            shared.detour_failure.store(Some(Arc::new(format!("{endpoint}: {}", broken.reason()))));
            return None;
        }
    };
    shared.detour_failure.store(None);

    // Another endpoint may lead to the same node. This one then waits until that detour ends.
    let node = view.nodes.get(&id)?.clone();
    let reading = (!node.has_detour()).then(|| node.take_detour(connection));

    Some(async move {
        let is_gone = |view: &View| view.nodes.get(&id).is_none_or(|now| !Arc::ptr_eq(now, &node));
        match reading {
            Some(reading) => tokio::select! {
                reason = reading => {
                    tracing::debug!(target: crate::LOG_TARGET, endpoint, reason, "connection via the endpoint ended");
                }
                _ = shared.view_where(is_gone) => {}
            },
            None => {
                shared.view_where(|view| is_gone(view) || !node.has_detour()).await;
            }
        }
    })
}

impl Shared {
    /// Whether the client reaches nodes only through detours.
    pub(super) fn has_only_detours(&self) -> bool {
        let Some(view) = self.view.load_full() else { return false };
        view.nodes.values().any(|node| node.has_detour()) && !view.nodes.values().any(|node| node.is_up_directly())
    }

    /// The nodes that requests may go to: the chosen coordinator, or else the nodes of the local region, or all while
    /// that is unknown.
    fn usable_nodes<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Node> {
        let ids: Vec<NodeId> = match (self.settings.coordinator, self.home.get().and_then(|it| it.region.as_ref())) {
            (Some(id), _) => vec![NodeId(id)],
            (None, Some(region)) => view.topology.nodes_in(region).collect(),
            (None, None) => view.nodes.keys().copied().collect(),
        };
        ids.into_iter().filter_map(|id| view.nodes.get(&id)).map(|node| &**node)
    }

    /// Waits until there is a view for which `holds` is true.
    async fn view_where(&self, holds: impl Fn(&View) -> bool) -> Arc<View> {
        let mut changed = self.changed.subscribe();
        loop {
            if let Some(view) = self.view.load_full().filter(|view| holds(view)) {
                return view;
            }
            // This cannot fail, because `self` has the sender.
            let _ = changed.changed().await;
        }
    }
}
