//! The background task that keeps a client's topology current.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::{MESSAGE_BYTES_MAX, v1};

use super::{Shared, detours};
use crate::cluster_check::OTHER_CLUSTER;
use crate::routing::Topology;
use crate::transport::{Broken, CONNECT_TIMEOUT};
use crate::wrong_port::diagnose;

/// A topology watch that is silent for this long is abandoned. Nodes send a message every 30 seconds.
const WATCH_SILENCE_MAX: Duration = Duration::from_secs(75);

/// How long a node that is cut off, on probation or behind is still watched, before another one is asked.
const SUSPECT_WATCH_MAX: Duration = Duration::from_secs(3);

/// The pause before the topology is requested from the next node.
const WATCH_PAUSE: Duration = Duration::from_millis(200);

/// A new client asks at least this many endpoints within its timeout, at equal intervals.
const ENDPOINTS_ASKED_MIN: u32 = 4;

/// Keeps the topology and the detours current. It runs for as long as the client exists.
pub(super) async fn follow(shared: Arc<Shared>) {
    tokio::join!(
        watch_in_turn(&shared),
        ask_later_endpoints(&shared),
        ask_first_endpoint(&shared),
        detours::keep(&shared)
    );
}

/// Keeps an endpoint that drops packets from using up a new client's timeout, without abandoning one that is slow.
async fn ask_later_endpoints(shared: &Shared) {
    let interval = shared.settings.timeout / ENDPOINTS_ASKED_MIN;
    let asks = (0..ENDPOINTS_ASKED_MIN).zip(&shared.settings.endpoints).skip(1).map(|(turn, endpoint)| async move {
        sleep(interval * turn).await;
        if shared.view.load().is_none() {
            let _ = timeout(2 * CONNECT_TIMEOUT, watch(shared, endpoint)).await;
        }
    });
    join_all(asks).await;
}

/// Retries the first endpoint while other nodes have sent a topology that does not show its region.
async fn ask_first_endpoint(shared: &Shared) {
    let Some(first) = shared.settings.endpoints.first() else { return };
    while shared.home.get().is_none() {
        if shared.view.load().is_some() {
            // A watch never ends by itself, so it needs a timeout. `watch_in_turn` reports the failures.
            let _ = timeout(2 * CONNECT_TIMEOUT, watch(shared, first)).await;
        }
        sleep(WATCH_PAUSE).await;
    }
}

/// Watches one node, and the next one when that watch ends.
async fn watch_in_turn(shared: &Shared) {
    loop {
        let addresses = shared.addresses();
        let mut rejections = 0;
        for address in &addresses {
            if shared.has_only_detours() && !shared.settings.endpoints.contains(address) {
                continue;
            }

            let Err(broken) = watch(shared, address).await;
            tracing::debug!(target: crate::LOG_TARGET, address, reason = broken.reason(), "topology watch ended");

            // One node may lag behind on a new role or certificate, so requests fail early only if all reject.
            let rejection = broken.rejection(address);
            rejections += usize::from(rejection.is_some());
            if rejection.is_none() || rejections == addresses.len() {
                shared.rejection.store(rejection.map(Arc::new));
                shared.changed.send_replace(());
            }

            // A rejection is more informative than the refused connections that follow it in the same round.
            if rejections == 0 || !matches!(broken, Broken::Transient(_)) {
                shared.trouble.store(Arc::new(format!("{address}: {}", broken.reason())));
            }

            sleep(WATCH_PAUSE).await;
        }

        if addresses.is_empty() {
            shared.trouble.store(Arc::new("no endpoint was given".to_owned()));
            return;
        }
    }
}

/// Watches one node's topology until that fails.
async fn watch(shared: &Shared, address: &str) -> Result<Infallible, Broken> {
    let ended = |reason: &str| Broken::Transient(reason.to_owned());
    let cluster = shared.view.load().as_ref().map(|view| view.topology.cluster.clone());
    let channel = shared.settings.transport.connect(address, cluster.as_deref()).await?;
    let mut client = ClusterClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);

    let response = timeout(CONNECT_TIMEOUT, client.watch(v1::WatchRequest {})).await;
    let response = match response.map_err(|_| ended("timed out requesting the topology"))? {
        Ok(response) => response,
        Err(status) => return Err(classify(shared, address, status).await),
    };
    shared.rejection.store(None);

    let (headers, mut topologies, _) = response.into_parts();
    let mut deadline = Instant::now() + WATCH_SILENCE_MAX;
    loop {
        let message = timeout_at(deadline, topologies.message()).await;
        let message = match message.map_err(|_| ended("the node stopped sending topology updates"))? {
            Ok(message) => message.ok_or_else(|| ended("the node closed the topology stream"))?,
            Err(status) => return Err(classify(shared, address, status).await),
        };

        let is_on_probation = message.nodes.iter().any(|node| node.id == message.answered_by && node.on_probation);
        let topology =
            Topology::new(message).map_err(|reason| ended(&format!("the node sent an invalid topology: {reason}")))?;
        if shared.is_of_another_cluster(&topology) {
            return Err(ended(OTHER_CLUSTER));
        }

        shared.timestamps.learn(&headers);
        shared.learn_local_region(address, &topology).await;
        // Another watch may have delivered the first topology meanwhile.
        if shared.is_of_another_cluster(&topology) {
            return Err(ended(OTHER_CLUSTER));
        }

        let is_behind = shared.view.load().as_ref().is_some_and(|view| view.topology.epoch > topology.epoch);
        deadline = match is_behind || is_on_probation || topology.is_from_minority() {
            true => deadline.min(Instant::now() + SUSPECT_WATCH_MAX),
            false => Instant::now() + WATCH_SILENCE_MAX,
        };
        shared.set_topology(topology);
    }
}

/// Classifies the failure of a watch. A wrong port is considered only until some node has answered.
async fn classify(shared: &Shared, address: &str, status: Status) -> Broken {
    if shared.view.load().is_some() {
        return Broken::of_status(status);
    }
    let diagnosis = Box::pin(diagnose(address, shared.settings.transport.tls.as_ref(), &status)).await;
    diagnosis.unwrap_or_else(|| Broken::of_status(status))
}
