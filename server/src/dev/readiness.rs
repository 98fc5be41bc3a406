//! Waits until the nodes work as one cluster. A healthy node may not yet hear every peer, or know a new table.

use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use trefoil_meta::metadata::Epoch;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::{StatusRequest, StatusResponse};

use super::connection::request;
use super::{READY_POLL, START_TIMEOUT};
use crate::peers::epoch_from_proto;

/// Waits until the metadata log has a leader, and all `nodes` hear each other and have applied `epoch`.
pub(super) async fn wait(channel: &Channel, nodes: &[u32], epoch: Epoch) -> Result<(), String> {
    let mut cluster = ClusterClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let found = match cluster.status(request(StatusRequest::default())).await {
            Ok(status) => obstacle(status.get_ref(), nodes, epoch),
            Err(error) => Some(error.message().to_owned()),
        };
        let Some(reason) = found else { return Ok(()) };

        if Instant::now() >= deadline {
            return Err(format!("it is not ready after {} s: {reason}", START_TIMEOUT.as_secs()));
        }
        sleep(READY_POLL).await;
    }
}

fn obstacle(status: &StatusResponse, nodes: &[u32], epoch: Epoch) -> Option<String> {
    for &id in nodes {
        let entry = status.nodes.iter().find(|entry| entry.node.as_ref().is_some_and(|node| node.id == id));
        let Some(report) = entry.and_then(|entry| entry.report.as_ref()) else {
            return Some(format!("node {id} does not answer"));
        };

        let hears = |other: u32| report.peers.iter().any(|peer| peer.node == other && peer.state == "alive");
        if let Some(other) = nodes.iter().find(|other| **other != id && !hears(**other)) {
            return Some(format!("node {id} does not hear node {other}"));
        }
        if epoch_from_proto(&report.epoch.unwrap_or_default()) < epoch {
            return Some(format!("node {id} has not applied the schema"));
        }
    }
    (status.metadata_leader == 0).then(|| "the metadata log has no leader".to_owned())
}
