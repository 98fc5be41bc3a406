//! Determines the founding voters of a cluster.

use std::collections::BTreeSet;

use trefoil_meta::metadata::founding_voters;
use trefoil_meta::ring::Ring;
use trefoil_model::NodeId;

/// The voters of a cluster that was founded with this ring. [`trefoil_meta::metadata::ClusterState::voters`] has the present
/// ones.
pub fn voters(ring: &Ring) -> BTreeSet<NodeId> {
    founding_voters(ring)
}

#[cfg(test)]
mod tests {
    use trefoil_meta::metadata::{Birth, Member, birth_with_witness};
    use trefoil_meta::ring::Zone;
    use trefoil_model::VnodeBits;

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
