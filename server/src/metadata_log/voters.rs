//! Which nodes vote.

use std::collections::{BTreeMap, BTreeSet};

use trefoil::model::NodeId;
use trefoil::ring::{NodeState, Ring};

/// Most voters: more make every entry slower and the log hardly safer.
const VOTERS_MAX: usize = 5;

/// One node per zone, the one with the smallest number, at most five. Where there are more zones, regions take turns, in
/// the order of their smallest numbers; node 1 always votes. A witness votes too, and then no region gets so many votes
/// that the others would lack a majority without it.
pub fn voters(ring: &Ring) -> BTreeSet<NodeId> {
    let mut by_zone = BTreeMap::new();
    for node in ring.nodes().filter(|node| node.state == NodeState::Serving) {
        by_zone.entry(&node.zone).or_insert(node.id);
    }
    let mut by_region: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (zone, id) in by_zone {
        by_region.entry(&zone.region).or_default().push(id);
    }
    let mut regions: Vec<Vec<NodeId>> = by_region.into_values().collect();
    regions.iter_mut().for_each(|ids| ids.sort_unstable());
    regions.sort_unstable();
    let turns = regions.iter().map(Vec::len).max().unwrap_or(0);
    let in_turns = (0..turns).flat_map(|turn| regions.iter().filter_map(move |ids| ids.get(turn))).copied();
    let mut voters: Vec<NodeId> = ring.witness().into_iter().chain(in_turns).take(VOTERS_MAX).collect();
    let is_essential = |region: &[NodeId], voters: &[NodeId]| {
        2 * voters.iter().filter(|voter| region.contains(voter)).count() >= voters.len()
    };
    while ring.witness().is_some() && voters.len() > 3 && regions.iter().any(|region| is_essential(region, &voters)) {
        voters.pop();
    }
    voters.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use trefoil::metadata::{Birth, Member, birth_with_witness};
    use trefoil::model::VnodeBits;
    use trefoil::ring::Zone;

    use super::*;

    #[test]
    fn with_a_witness_a_majority_survives_the_loss_of_any_region() {
        for (us, eu, place) in (1..5).flat_map(|us| (1..5).flat_map(move |eu| [(us, eu, 0), (us, eu, us + eu)])) {
            let mut regions = [vec!["us"; us], vec!["eu"; eu]].concat();
            regions.insert(place, "third");
            let member = |(at, region): (usize, &&str)| Member {
                zone: Zone { region: (*region).into(), name: format!("z{at}") },
                peer_address: format!("n{at}:1"),
                client_address: format!("n{at}:2"),
            };
            let members = regions.iter().enumerate().map(member).collect();
            let birth = Birth { cluster: uuid::Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::DEFAULT, members };
            let voters = voters(birth_with_witness(&birth, NodeId(place as u32 + 1)).expect("valid").ring());
            assert!(voters.contains(&NodeId(1)), "the founder votes: {regions:?}");
            assert_eq!(voters.len(), if us.min(eu) == 1 { 3 } else { 5 }, "{regions:?}");
            for lost in ["us", "eu", "third"] {
                let left = voters.iter().filter(|voter| regions[voter.0 as usize - 1] != lost).count();
                assert!(2 * left > voters.len(), "{voters:?} of {regions:?} without {lost}");
            }
        }
    }
}
