//! Waits until the nodes work as one cluster. A healthy node may not yet hear every peer, or know a new table.

use std::path::Path;

use tokio::time::{Instant, sleep};
use trefoil_client::{Client, Tls};
use trefoil_meta::metadata::Epoch;
use trefoil_proto::v1::StatusResponse;

use super::{READY_POLL, START_TIMEOUT};
use crate::peers::epoch_from_proto;

/// Connects as the client `admin` if the cluster has TLS.
pub(super) async fn connect(endpoints: &[String], tls_dir: Option<&Path>) -> Result<Client, trefoil_client::Error> {
    let mut builder = Client::builder(endpoints.to_vec());
    if let Some(directory) = tls_dir {
        builder = builder.tls(Tls::from_directory(directory)?);
    }
    builder.connect().await
}

/// Waits until the metadata log has a leader, and all `nodes` hear each other and have applied `epoch`.
pub(super) async fn wait(client: &Client, nodes: &[u32], epoch: Epoch) -> Result<(), String> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let found = match client.status().await {
            Ok(status) => obstacle(&status, nodes, epoch),
            Err(error) => Some(error.to_string()),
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
