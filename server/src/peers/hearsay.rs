//! The liveness and epochs of nodes in other regions that this node keeps no link to.
//!
//! Every node watches its whole region, and its heartbeats name the neighbours that it does not hear. A remote node counts
//! as alive while any live node of its region hears it.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_cluster::liveness::Tie;
use trefoil_meta::metadata::Epoch;
use trefoil_meta::ring::Ring;
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;

use super::{Peers, epoch_from_proto, epoch_to_proto};

#[derive(Default)]
pub(super) struct Hearsay {
    /// The region of every other member; `None` until the ties are known.
    regions: Option<BTreeMap<NodeId, String>>,
    indirect: BTreeSet<NodeId>,
    /// The rest of this node's region. Empty if each zone has one node, since all of those are watched from everywhere.
    neighbours: Vec<NodeId>,
    /// The neighbours that each peer did not hear at its last heartbeat.
    unheard: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Hearsay {
    /// Whether the node was declared down or has retired.
    pub(super) fn is_former(&self, node: NodeId) -> bool {
        self.regions.as_ref().is_some_and(|regions| !regions.contains_key(&node))
    }

    /// The nodes without a standing link that are heard by some peer for which `is_linked` holds.
    pub(super) fn vouched(&self, is_linked: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        self.unheard.keys().filter(|peer| is_linked(**peer)).flat_map(|peer| self.heard_by(*peer)).collect()
    }

    fn heard_by(&self, peer: NodeId) -> impl Iterator<Item = NodeId> {
        let region = |node: &NodeId| self.regions.as_ref()?.get(node);
        let is_heard = move |node: &&NodeId| self.unheard.get(&peer).is_some_and(|unheard| !unheard.contains(node));
        self.indirect.iter().filter(move |node| region(node) == region(&peer)).filter(is_heard).copied()
    }
}

impl Peers {
    /// Sets the other members, and how this node is linked to each.
    pub(crate) fn set_ties(&self, ring: &Ring, ties: &BTreeMap<NodeId, Tie>) {
        let members = || ring.nodes().filter(|node| node.id == self.own || ties.contains_key(&node.id));
        let own_region = ring.node(self.own).map(|node| &node.zone.region);
        let near: Vec<_> = members().filter(|node| Some(&node.zone.region) == own_region).collect();
        let is_crowded = near.len() > near.iter().map(|node| &node.zone).collect::<BTreeSet<_>>().len();

        let mut hearsay = self.hearsay.lock();
        hearsay.regions = Some(members().map(|node| (node.id, node.zone.region.clone())).collect_map());
        hearsay.indirect = ties.iter().filter(|(_, tie)| **tie == Tie::Indirect).map(|(node, _)| *node).collect();
        hearsay.neighbours = near.iter().map(|node| node.id).filter(|node| is_crowded && *node != self.own).collect();
        hearsay.unheard.retain(|node, _| ties.contains_key(node));
        drop(hearsay);
        self.refresh();
    }

    /// This node's view of its region, for a heartbeat.
    pub(crate) fn neighbours(&self) -> Option<v1::Neighbours> {
        let alive = self.alive();
        let neighbours = self.hearsay.lock().neighbours.clone();
        let (heard, unheard): (Vec<NodeId>, Vec<NodeId>) = neighbours.iter().partition(|node| alive.contains(node));
        let lowest: Option<Epoch> = heard.iter().map(|node| self.epoch_of(*node).unwrap_or_default()).min();
        let unheard = unheard.iter().map(|node| node.0).collect();
        (!neighbours.is_empty()).then(|| v1::Neighbours { unheard, lowest_epoch: lowest.map(epoch_to_proto) })
    }

    /// Records a peer's view of its region.
    pub(super) fn heard_neighbours(&self, peer: NodeId, neighbours: Option<&v1::Neighbours>) {
        let mut hearsay = self.hearsay.lock();
        let Some(neighbours) = neighbours else {
            hearsay.unheard.remove(&peer);
            return;
        };

        let unheard = neighbours.unheard.iter().map(|node| NodeId(*node)).filter(|node| !hearsay.is_former(*node));
        let unheard = unheard.collect();
        hearsay.unheard.insert(peer, unheard);
        let heard: Vec<NodeId> = hearsay.heard_by(peer).collect();
        drop(hearsay);

        if let Some(epoch) = &neighbours.lowest_epoch {
            for node in heard {
                self.observe_epoch(node, epoch_from_proto(epoch));
            }
        }
    }
}
