//! Which peers a node keeps links to, so that links and heartbeats do not grow with lanes times nodes.
//!
//! | peer | standing links | liveness |
//! |---|---|---|
//! | a *partner*, which shares a vnode with this node | one per lane | heartbeats |
//! | another node of its region; one contact in each remote zone without a partner; a fellow voter | one | heartbeats |
//! | any other node | none | as reported by the linked nodes of that node's region |
//!
//! A lane dials any other link when a request needs it.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Zone;
use trefoil_model::NodeId;

/// How closely a node is linked to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tie {
    /// Every lane keeps a link.
    Partner,
    /// The first lane keeps a link.
    Watched,
    /// No link is kept.
    Indirect,
}

impl Tie {
    /// Whether this lane keeps its link open while it is idle.
    pub fn is_standing(self, lane: usize) -> bool {
        self == Tie::Partner || (self == Tie::Watched && lane == 0)
    }
}

/// The tie of `own` to each other member.
pub fn ties(state: &ClusterState, own: NodeId) -> BTreeMap<NodeId, Tie> {
    let ring = state.ring();
    let voters = state.voters();
    let region = ring.node(own).map(|node| &node.zone.region);
    let columns = || ring.owners().values().chain(ring.target_owners().values());
    let held: BTreeSet<usize> =
        columns().flat_map(|owners| (0..owners.len()).filter(move |vnode| owners[*vnode] == own)).collect();
    let partners: BTreeSet<NodeId> = columns().flat_map(|owners| held.iter().map(|vnode| owners[*vnode])).collect();

    let mut ties = BTreeMap::new();
    let mut zones = BTreeMap::<&Zone, Vec<NodeId>>::new();
    for node in ring.members().filter(|node| node.id != own) {
        let tie = if partners.contains(&node.id) {
            Tie::Partner
        } else if Some(&node.zone.region) == region || (voters.contains(&own) && voters.contains(&node.id)) {
            Tie::Watched
        } else {
            Tie::Indirect
        };
        ties.insert(node.id, tie);
        zones.entry(&node.zone).or_default().push(node.id);
    }

    for nodes in zones.values() {
        if nodes.iter().all(|node| ties[node] == Tie::Indirect) {
            ties.insert(nodes[own.0 as usize % nodes.len()], Tie::Watched);
        }
    }
    ties
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_meta::metadata::{BootstrapRecord, Level, Member, initial_state};
    use trefoil_model::VnodeBits;

    use super::*;

    const LANES: usize = 8;

    fn three_regions(per_zone: usize) -> ClusterState {
        let member = |at: usize| Member {
            zone: Zone { region: format!("r{}", at % 3), name: format!("z{}", at / 3 % 3) },
            peer_address: format!("n{at}:1"),
            client_address: format!("n{at}:2"),
        };
        let members = (0..9 * per_zone).map(member).collect();
        let bootstrap =
            BootstrapRecord { cluster: uuid::Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::DEFAULT, members };
        initial_state(&bootstrap, Level::NEWEST).unwrap()
    }

    fn links(ties: &BTreeMap<NodeId, Tie>) -> usize {
        ties.values().map(|tie| (0..LANES).filter(|lane| tie.is_standing(*lane)).count()).sum()
    }

    #[test]
    fn a_node_among_288_keeps_links_to_its_partners_and_its_region() {
        let state = three_regions(32);
        for node in state.ring().nodes() {
            let ties = ties(&state, node.id);
            assert_eq!(ties.values().filter(|tie| **tie == Tie::Partner).count(), 8);
            let of_voters = if state.voters().contains(&node.id) { 4 } else { 0 };
            assert!((8 * LANES + 93..=8 * LANES + 93 + of_voters).contains(&links(&ties)), "{}", links(&ties));
        }
    }

    #[test]
    fn every_zone_has_a_linked_node_also_for_a_spare() {
        let mut state = three_regions(3);
        let zone = Zone { region: "new".into(), name: "a".into() };
        state.add_node(zone, "spare:1".into(), "spare:2".into());
        for own in state.ring().nodes() {
            let linked = ties(&state, own.id).into_iter().filter(|(_, tie)| *tie != Tie::Indirect);
            let zones = linked.map(|(node, _)| &state.ring().node(node).unwrap().zone).chain([&own.zone]);
            assert_eq!(zones.collect::<BTreeSet<_>>().len(), 10, "{own:?}");
        }
    }
}
