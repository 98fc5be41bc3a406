//! The voters with which a cluster is founded.

use trefoil_meta::metadata::{bootstrap_with_witness, founding_voters};

use super::*;

#[test]
fn voters_are_one_per_zone_and_at_most_five() {
    let of =
        |zones: &[(&str, &str)]| founding_voters(seed(zones).ring()).into_iter().map(|id| id.0).collect::<Vec<_>>();
    assert_eq!(of(&[("eu", "a"), ("eu", "a"), ("eu", "b"), ("eu", "c"), ("eu", "b")]), [1, 3, 4]);
    assert_eq!(of(&[("eu", "a")]), [1]);
    let nine = [("us", "a"), ("us", "b"), ("us", "c"), ("eu", "a"), ("eu", "b"), ("eu", "c"), ("ap", "a"), ("ap", "b")];
    assert_eq!(of(&nine), [1, 2, 4, 5, 7], "regions take turns");
}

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
        let bootstrap =
            BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::DEFAULT, members };
        let voters =
            founding_voters(bootstrap_with_witness(&bootstrap, NodeId(place as u32 + 1)).expect("valid").ring());
        assert!(voters.contains(&NodeId(1)), "the founder votes: {regions:?}");
        assert_eq!(voters.len(), if us.min(eu) == 1 { 3 } else { 5 }, "{regions:?}");
        for lost in ["us", "eu", "third"] {
            let left = voters.iter().filter(|voter| regions[voter.0 as usize - 1] != lost).count();
            assert!(2 * left > voters.len(), "{voters:?} of {regions:?} without {lost}");
        }
    }
}
