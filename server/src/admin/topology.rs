//! The topology that clients route by: nodes, liveness, vnode owners and replication factors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use trefoil::metadata::{ClusterState, Epoch};
use trefoil::model::NodeId;
use trefoil::ring::Node;
use trefoil_proto::v1;

use super::Admin;
use super::names::data_members;
use crate::clock;
use crate::peers::epoch_to_proto;

/// A watcher is told what is so at least so often: it may have no other sign that the node is there.
const WATCH_INTERVAL: Duration = Duration::from_secs(30);

impl Admin {
    /// The current topology.
    pub(crate) fn topology(&self) -> v1::Topology {
        // Uses the metadata log's state, because only the log notifies watchers. Requests get that state a moment
        // later.
        let (state, peers) = (self.log().state(), &self.shared().peers);
        let alive = peers.alive();
        let nodes =
            data_members(&state).map(|member| node(&peers.addresses().current(&state, member), &alive)).collect();
        v1::Topology { nodes, ..topology(&state, &alive, self.cluster.node()) }
    }

    /// Streams the topology and its changes. The stream ends once the clock's catch-up no longer ends at
    /// `catch_up_end_us`, so that the client reconnects and learns the new end.
    pub(crate) fn watch_topology(self: &Arc<Self>, catch_up_end_us: i64) -> impl Stream<Item = v1::Topology> + use<> {
        let (peers, epochs) = (self.shared().peers.changes(), self.log().watch());
        stream::unfold(Watcher { catch_up_end_us, admin: self.clone(), peers, epochs, told: None }, Watcher::next)
    }
}

/// Tells one client of changes.
struct Watcher {
    /// As the response header has it. The watch ends when it changes, so that the client learns the new one.
    catch_up_end_us: i64,
    admin: Arc<Admin>,
    peers: watch::Receiver<u64>,
    epochs: watch::Receiver<Epoch>,
    told: Option<v1::Topology>,
}

impl Watcher {
    /// Waits for something that the client has not been told, or for as long as it may hear nothing.
    async fn next(mut self) -> Option<(v1::Topology, Watcher)> {
        let until = Instant::now() + WATCH_INTERVAL;
        loop {
            if clock::catch_up().end_us != self.catch_up_end_us {
                return None;
            }
            let now = self.admin.topology();
            if self.told.as_ref() != Some(&now) {
                self.told = Some(now.clone());
                return Some((now, self));
            }
            let changed = async {
                tokio::select! {
                    changed = self.peers.changed() => changed.is_ok(),
                    changed = self.epochs.changed() => changed.is_ok(),
                }
            };
            match timeout_at(until, changed).await {
                Ok(true) => {}
                // The node is stopping.
                Ok(false) => return None,
                Err(_) => return Some((now, self)),
            }
        }
    }
}

pub(super) fn node(node: &Node, alive: &BTreeSet<NodeId>) -> v1::Node {
    v1::Node {
        id: node.id.0,
        region: node.zone.region.clone(),
        zone: node.zone.name.clone(),
        client_address: node.client_address.clone(),
        peer_address: node.peer_address.clone(),
        // Clients know the numbers of all states, and reject a topology that has any other.
        state: i32::from(node.state.code()),
        alive: alive.contains(&node.id),
    }
}

/// Everything that routing needs, as `teller` sees it.
pub(super) fn topology(state: &ClusterState, alive: &BTreeSet<NodeId>, teller: NodeId) -> v1::Topology {
    let ring = state.ring();
    let zones = ring.owners().iter().map(|(zone, owners)| v1::ZoneOwners {
        region: zone.region.clone(),
        zone: zone.name.clone(),
        owners: owners.iter().map(|owner| owner.0).collect(),
    });
    let mut keyspaces: Vec<v1::KeyspaceReplication> = state
        .keyspaces()
        .map(|keyspace| v1::KeyspaceReplication {
            name: keyspace.name.clone(),
            replication: keyspace.replication.clone(),
        })
        .collect();
    keyspaces.sort_by(|one, other| one.name.cmp(&other.name));
    v1::Topology {
        epoch: Some(epoch_to_proto(state.epoch())),
        cluster_id: Bytes::copy_from_slice(state.cluster().as_bytes()),
        vnode_bits: u32::from(ring.vnode_bits().bits()),
        nodes: data_members(state).map(|member| node(member, alive)).collect(),
        zones: zones.collect(),
        keyspaces,
        answered_by: teller.0,
    }
}
