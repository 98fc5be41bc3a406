//! Counts copysets, and chooses the nodes whose removal keeps them few.
//!
//! Nodes of different zones that own the same vnodes are *partners*. If partners leave together, every zone gives the
//! same vnodes to the same groups of partners, so the zones stay aligned.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::NodeId;

use super::placement::Owners;

/// The number of different sets of nodes that own a vnode together, in the region that has the most.
pub fn copysets(owners: &Owners) -> usize {
    let mut by_region: BTreeMap<&str, Vec<&Vec<NodeId>>> = BTreeMap::new();
    for (zone, by_vnode) in owners {
        by_region.entry(&zone.region).or_default().push(by_vnode);
    }

    let count = |zones: Vec<&Vec<NodeId>>| {
        let set_of = |vnode: usize| zones.iter().map(|by_vnode| by_vnode.get(vnode)).collect::<Vec<_>>();
        (0..zones[0].len()).map(set_of).collect::<BTreeSet<_>>().len()
    };
    by_region.into_values().map(count).max().unwrap_or(0)
}

/// `count` nodes of each zone to remove: the newest of the first zone, and elsewhere their closest partners.
pub fn partners_to_remove(owners: &Owners, count: usize) -> BTreeSet<NodeId> {
    let Some(first) = owners.values().next() else { return BTreeSet::new() };
    let newest: BTreeSet<&NodeId> = BTreeSet::from_iter(first).into_iter().rev().take(count).collect();

    let mut chosen = BTreeSet::new();
    for by_vnode in owners.values() {
        let mut shared: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (owner, partner) in by_vnode.iter().zip(first) {
            *shared.entry(*owner).or_default() += usize::from(newest.contains(partner));
        }

        let ranked: BTreeSet<_> = shared.into_iter().map(|(node, vnodes)| Reverse((vnodes, node))).collect();
        chosen.extend(ranked.into_iter().take(count).map(|Reverse((_, node))| node));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use trefoil_model::VnodeBits;

    use super::*;
    use crate::ring::{Zone, assign};

    /// Thirty nights of removing two nodes per zone and adding two. Returns the most copysets after a morning.
    fn after_nights(per_zone: u32, choose: impl Fn(&Owners) -> BTreeSet<NodeId>) -> usize {
        let zone = |number: u32| Zone { region: "eu".to_owned(), name: number.to_string() };
        let bits = VnodeBits::new(10).expect("valid");
        // The zones number their nodes in different orders.
        let nodes = |number: u32| (0..per_zone).map(|at| NodeId(1 + at * 3 + number)).collect();
        let mut members: BTreeMap<Zone, Vec<NodeId>> = (0..3).map(|number| (zone(number), nodes(number))).collect();
        let mut owners = assign(&members, &Owners::new(), bits);
        owners.values_mut().skip(2).flatten().for_each(|id| id.0 = (id.0 + 2) % (3 * per_zone) + 1);

        let (mut ids, mut most) = ((1_000..).map(NodeId), 0);
        for _ in 0..30 {
            let removed = choose(&owners);
            members.values_mut().for_each(|nodes| nodes.retain(|node| !removed.contains(node)));
            assert!(members.values().all(|nodes| nodes.len() == per_zone as usize - 2));
            owners = assign(&members, &owners, bits);

            members.values_mut().for_each(|nodes| nodes.extend(ids.by_ref().take(2)));
            owners = assign(&members, &owners, bits);
            most = most.max(copysets(&owners));
        }
        most
    }

    #[test]
    fn removing_partners_keeps_one_copyset_per_node_of_a_zone() {
        let oldest = |owners: &Owners| {
            let of_zone = |by_vnode: &Vec<NodeId>| BTreeSet::from_iter(by_vnode.iter().copied()).into_iter().take(2);
            owners.values().flat_map(of_zone).collect()
        };
        for per_zone in [8, 80] {
            assert_eq!(after_nights(per_zone, |owners| partners_to_remove(owners, 2)), per_zone as usize);
            assert!(after_nights(per_zone, oldest) > per_zone as usize * 3 / 2);
        }
    }
}
