//! The topology that clients route by: nodes, liveness, vnode owners and replication factors.
//!
//! `replicas` names the nodes that hold one partition.

mod replicas;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_meta::ring::{Factors, Node, NodeState, Owners, Phase, Ring};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Keyspace, NodeId};
use trefoil_proto::v1;

use crate::clock;
use crate::cluster::Cluster;
use crate::peers::epoch_to_proto;

/// The longest pause between two messages to a watcher, which has no other sign that the node is alive.
const WATCH_INTERVAL: Duration = Duration::from_secs(30);

/// Tells clients where data is.
pub(crate) struct TopologyAdmin {
    cluster: Arc<Cluster>,
}

impl TopologyAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>) -> TopologyAdmin {
        TopologyAdmin { cluster }
    }

    /// The current topology.
    pub(crate) fn topology(&self) -> v1::Topology {
        // Uses the metadata log's state, because only the log notifies watchers. Requests get that state a moment
        // later.
        let state = self.cluster.log.state();
        let peers = &self.cluster.shared.peers;
        let addressed = |member: &Node| peers.addresses().current(&state, member);
        let mut topology = topology(&state, &peers.open_to_clients(), self.cluster.node(), addressed);

        let causes = peers.health.causes();
        for node in &mut topology.nodes {
            node.on_probation = causes.contains_key(&NodeId(node.id));
        }
        topology
    }

    /// Whether watchers may stay on this node. A node without data may retire at any time, and is not notified of later
    /// changes. It sends its watchers one topology, so that they continue with a node that has data.
    fn keeps_watchers(&self) -> bool {
        let state = self.cluster.log.state();
        let own = self.cluster.node();
        state.ring().witness() == Some(own) || state.ring().data_nodes().any(|node| node.id == own)
    }

    /// Streams the topology and its changes. The stream ends once the clock's catch-up no longer ends at
    /// `catch_up_end_us`, so that the client reconnects and learns the new end.
    pub(crate) fn watch_topology(self: &Arc<Self>, catch_up_end_us: i64) -> impl Stream<Item = v1::Topology> + use<> {
        let peers = self.cluster.shared.peers.changes();
        let epochs = self.cluster.log.watch();
        stream::unfold(Watcher { catch_up_end_us, admin: self.clone(), peers, epochs, reported: None }, Watcher::next)
    }
}

/// Sends changes to one client.
struct Watcher {
    /// The end of the clock's catch-up, as sent in the response header. The watch ends when it changes, so that the
    /// client learns the new value.
    catch_up_end_us: i64,
    admin: Arc<TopologyAdmin>,
    peers: watch::Receiver<u64>,
    epochs: watch::Receiver<Epoch>,
    reported: Option<v1::Topology>,
}

impl Watcher {
    /// Waits for a change, or for [`WATCH_INTERVAL`].
    async fn next(mut self) -> Option<(v1::Topology, Watcher)> {
        let until = Instant::now() + WATCH_INTERVAL;
        loop {
            if clock::catch_up().end_us != self.catch_up_end_us {
                return None;
            }
            if self.reported.is_some() && !self.admin.keeps_watchers() {
                return None;
            }

            let now = self.admin.topology();
            if self.reported.as_ref() != Some(&now) {
                self.reported = Some(now.clone());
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

pub(crate) fn node(node: &Node, alive: &BTreeSet<NodeId>) -> v1::Node {
    v1::Node {
        id: node.id.0,
        region: node.zone.region.clone(),
        zone: node.zone.name.clone(),
        client_address: node.client_address.clone(),
        peer_address: node.peer_address.clone(),
        // Clients know the numbers of all states, and reject a topology that has any other.
        state: i32::from(node.state.code()),
        alive: alive.contains(&node.id),
        on_probation: false,
    }
}

/// The single layout that clients route by. It is exact while a plan changes only owners. If zones or replication
/// change, it is the side that most vnodes are on, and requests for the others are forwarded.
struct Routed<'a> {
    ring: &'a Ring,
    owners: Owners,
    is_target: bool,
}

impl Routed<'_> {
    fn of(ring: &Ring) -> Routed<'_> {
        let switched = ring.vnodes().filter(|vnode| ring.phase(*vnode) >= Phase::Joint).count();
        let mut owners = ring.routed_owners();
        let is_target = 2 * switched > ring.placements().len();
        if is_target {
            let mut routed = std::mem::replace(&mut owners, ring.target_owners().clone());
            routed.retain(|zone, _| owners.contains_key(zone));
            owners.extend(routed);
        }
        Routed { ring, owners, is_target }
    }

    /// The nodes that clients connect to. Clients reject an owner that is not listed, and a serving node whose zone has
    /// no owners. They learn their region from the entry of `sender`.
    fn nodes(&self, sender: NodeId) -> Vec<Node> {
        let owners: BTreeSet<NodeId> = self.owners.values().flatten().copied().collect();
        let mut listed: BTreeSet<NodeId> = self.ring.data_nodes().map(|node| node.id).chain(owners).collect();
        listed.extend(self.ring.spares().map(|spare| spare.id).find(|id| *id == sender));
        let listed = self.ring.nodes().filter(|node| listed.contains(&node.id)).cloned();
        let acceptable = |node: Node| match self.owners.contains_key(&node.zone) {
            true => node,
            false => Node { state: NodeState::Joining, ..node },
        };
        listed.map(acceptable).collect()
    }

    fn replication(&self, keyspace: &Keyspace) -> Factors {
        if self.is_target { self.ring.target_replication(keyspace) } else { &keyspace.replication }.clone()
    }
}

/// Everything that routing needs, as `sender` sees it. `addressed` returns a node with its current addresses.
pub(crate) fn topology(
    state: &ClusterState,
    alive: &BTreeSet<NodeId>,
    sender: NodeId,
    addressed: impl Fn(&Node) -> Node,
) -> v1::Topology {
    let routed = Routed::of(state.ring());
    let zones = routed.owners.iter().map(|(zone, owners)| v1::ZoneOwners {
        region: zone.region.clone(),
        zone: zone.name.clone(),
        owners: owners.iter().map(|owner| owner.0).collect(),
    });

    let mut keyspaces: Vec<v1::KeyspaceReplication> = state
        .schema()
        .keyspaces()
        .map(|keyspace| v1::KeyspaceReplication {
            name: keyspace.name.clone(),
            replication: routed.replication(keyspace),
        })
        .collect();
    keyspaces.cold_sort_by(|one, other| one.name.cmp(&other.name));

    v1::Topology {
        epoch: Some(epoch_to_proto(state.epoch())),
        cluster_id: Bytes::copy_from_slice(state.cluster().as_bytes()),
        vnode_bits: u32::from(state.ring().vnode_bits().bits()),
        nodes: routed.nodes(sender).iter().map(|member| node(&addressed(member), alive)).collect(),
        zones: zones.collect(),
        keyspaces,
        answered_by: sender.0,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_cluster::topology::{Goal, Limits, Observations, plan};
    use trefoil_meta::metadata::{BootstrapRecord, Entry, Level, Member, Plan, TopologyChange, apply, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::VnodeBits;

    use super::*;

    fn zone(place: &str) -> Zone {
        let (region, name) = place.split_once('/').unwrap();
        Zone { region: region.to_owned(), name: name.to_owned() }
    }

    /// Nodes 1 to 3 in eu/a, eu/b and eu/c, and the spares 4 to 6 in eu/a, eu/d and us/a.
    fn cluster() -> ClusterState {
        let member = |at: &str| Member {
            zone: zone(at),
            peer_address: format!("{}:1", &at[3..]),
            client_address: format!("{}:2", &at[3..]),
        };
        let members = ["eu/a", "eu/b", "eu/c"].map(member).to_vec();
        let bootstrap = BootstrapRecord {
            cluster: uuid::Uuid::nil(),
            name: "c".into(),
            vnode_bits: VnodeBits::new(2).unwrap(),
            members,
        };
        let mut state = initial_state(&bootstrap, Level::NEWEST).unwrap();
        for (number, place) in ["eu/a", "eu/d", "us/a"].into_iter().enumerate() {
            state.add_node(zone(place), format!("s{number}:1"), format!("s{number}:2"));
        }
        state
    }

    /// Applies an entry, and checks the topology that each node then sends by the rules of the first release's client.
    fn step(state: &mut ClusterState, entry: &Entry) {
        let (next, verdict) = apply(state, state.epoch(), entry);
        verdict.unwrap();
        *state = next;
        for sender in state.ring().members() {
            let sent = topology(state, &BTreeSet::new(), sender.id, Clone::clone);
            assert_eq!(sent.nodes.iter().filter(|node| node.id == sender.id.0).count(), 1);
            let zone_of =
                |node: &v1::Node| sent.zones.iter().find(|it| (&it.region, &it.zone) == (&node.region, &node.zone));
            for node in &sent.nodes {
                assert!((1..=6).contains(&node.state) && (node.state != 2 || zone_of(node).is_some()), "{sent:?}");
            }
            for zone in &sent.zones {
                let may_own = |node: &v1::Node| (2..=5).contains(&node.state) && zone_of(node) == Some(zone);
                let is_listed = |id: &u32| sent.nodes.iter().any(|node| node.id == *id && may_own(node));
                assert!(zone.owners.len() == 4 && zone.owners.iter().all(is_listed), "{sent:?}");
            }
        }
    }

    #[test]
    fn the_first_release_accepts_the_topology_in_every_phase() {
        let add = |ids: &[u32]| Goal { add: ids.iter().copied().map(NodeId).collect(), ..Goal::default() };
        let without = |place| Goal { remove_zones: [zone(place)].into(), ..Goal::default() };
        let swap = Goal { remove: [NodeId(1)].into(), ..add(&[4]) };
        let mut state = cluster();
        for (id, goal) in (1..).zip([swap, add(&[1, 5, 6]), without("eu/b"), without("us/a")]) {
            let (id, proposal) =
                (uuid::Uuid::from_u128(id), plan(&state, &goal, &Observations::new(), &Limits::default()).unwrap());
            step(&mut state, &proposal.start(Plan { id, ..Plan::default() }));
            for vnode in state.ring().vnodes() {
                for phase in [Phase::Learn, Phase::Joint, Phase::Done] {
                    let vnodes = [(vnode, state.ring().placement(vnode))].into();
                    step(&mut state, &Entry::Topology(TopologyChange::Advance { phase, vnodes }));
                }
            }
            // Clients already use the target.
            let routed = topology(&state, &BTreeSet::new(), NodeId(3), Clone::clone).zones;
            step(&mut state, &Entry::Topology(TopologyChange::Finish { plan: id }));
            assert_eq!(routed, topology(&state, &BTreeSet::new(), NodeId(3), Clone::clone).zones);
        }
        step(&mut state, &Entry::Topology(TopologyChange::Remove { node: NodeId(4), spare: None }));
        let listed = topology(&state, &BTreeSet::new(), NodeId(3), Clone::clone).nodes;
        assert_eq!(listed.iter().map(|node| node.id).collect::<Vec<_>>(), [1, 3, 5]);
    }
}
