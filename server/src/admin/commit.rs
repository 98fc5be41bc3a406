//! Commits a metadata entry that every node enforces, and waits until the live nodes have applied it.

use std::sync::Arc;
use std::time::Duration;

use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch};
use trefoil_model::NodeId;
use trefoil_proto::v1;

use crate::cluster::Cluster;
use crate::features::schema;
use crate::features::schema::admin::APPLY_POLL_INTERVAL;
use crate::{clock, metadata_log};

/// How long the metadata log may take to commit an entry.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the live nodes may take to apply the entry.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long nodes on probation may take to apply the entry.
const PROBATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest committed state, for a command that omits changes that are already in effect, or that builds its
/// entry from current values.
pub(crate) async fn latest_state(cluster: &Cluster) -> Result<Arc<ClusterState>, v1::Error> {
    let latest = metadata_log::latest_state(&*cluster.log, PROPOSE_TIMEOUT).await;
    latest.map_err(|error| schema::admin::refused(error, &cluster.log.state()))
}

/// Returns whether `entry` changed anything, and the nodes that have not confirmed it.
pub(crate) async fn commit_everywhere(cluster: &Cluster, entry: Entry) -> Result<(bool, Vec<u32>), v1::Error> {
    let proposed = cluster.log.propose(entry, PROPOSE_TIMEOUT).await;
    let proposed = proposed.map_err(|error| schema::admin::refused(error, &cluster.log.state()))?;
    applied_everywhere(cluster, proposed.epoch, APPLY_TIMEOUT).await;

    let state = cluster.log.state();
    let own = cluster.node();
    // A node that seems down may be cut off and still serve clients, so it is reported too.
    let epoch_of = |node| if node == own { Some(state.epoch()) } else { cluster.shared.peers.epoch_of(node) };
    let alive = cluster.shared.peers.alive();
    let behind =
        state.expected_members(&alive).filter(|node| epoch_of(node.id).is_none_or(|epoch| epoch < proposed.epoch));
    Ok((proposed.applied == Applied::Changed, behind.map(|node| node.id.0).collect()))
}

/// Waits until every live node, including this one, has applied `epoch`, but at most for `patience`. Returns the
/// nodes that have not.
pub(crate) async fn applied_everywhere(cluster: &Cluster, epoch: Epoch, patience: Duration) -> Vec<NodeId> {
    let for_trusted = clock::after(patience);
    let for_suspects = clock::after(patience.min(PROBATION_TIMEOUT));
    let mut changes = cluster.shared.peers.changes();
    loop {
        let state = cluster.state();
        let own = (state.epoch() < epoch).then_some(cluster.shared.identity.node);
        let behind: Vec<NodeId> = own.into_iter().chain(cluster.shared.peers.behind(state.ring(), epoch)).collect();
        let is_suspect = |node: &NodeId| cluster.shared.peers.health.causes().contains_key(node);
        let give_up = if own.is_none() && behind.iter().all(is_suspect) { for_suspects } else { for_trusted };
        if behind.is_empty() || clock::now() >= give_up {
            return behind;
        }
        // Check again, whether a notification or the timeout ends the wait.
        let _ = tokio::time::timeout(APPLY_POLL_INTERVAL, changes.changed()).await;
    }
}
