//! The laws of choosing voters, and the order of the steps of a change.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use trefoil_model::VnodeBits;
use uuid::Uuid;

use super::*;
use crate::metadata::{BootstrapRecord, Level, Member, initial_state};
use crate::ring::{Node, Zone};

fn ids(numbers: &[u32]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

/// Nodes 1, 2, ... from words such as `eu/a` (serving), `eu/a:down` or `eu/a:joining`. Empty `voters`: the founding ones.
fn cluster(nodes: &str, voters: &[u32]) -> ClusterState {
    let node = |(word, id): (&str, u32)| {
        let (zone, state) = word.split_once(':').unwrap_or((word, "serving"));
        let (region, name) = zone.split_once('/').unwrap();
        let state = NodeState::ALL.into_iter().find(|known| known.name() == state).unwrap();
        let zone = Zone { region: region.into(), name: name.into() };
        (NodeId(id), Node { id: NodeId(id), zone, state, peer_address: "p:1".into(), client_address: "c:1".into() })
    };
    let nodes: BTreeMap<NodeId, Node> = nodes.split_whitespace().zip(1..).map(node).collect();
    let Node { zone, peer_address, client_address, .. } = nodes[&NodeId(1)].clone();
    let (vnode_bits, members) = (VnodeBits::DEFAULT, vec![Member { zone, peer_address, client_address }]);
    let born =
        initial_state(&BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits, members }, Level::TWO)
            .unwrap();
    let ring = Arc::new(Ring::at_bootstrap(vnode_bits, nodes).unwrap());
    let voters = if voters.is_empty() { Voters::founding(&ring) } else { Voters::settled(ids(voters)) };
    ClusterState { ring, voters, ..born }
}

#[test]
fn votes_move_only_when_the_membership_calls_for_it() {
    let two = "us/a us/b us/c eu/a eu/b eu/c";
    type Ids = &'static [u32];
    let cases: [(&str, &str, Ids, Ids, Ids); 12] = [
        ("a present voter stays", "r/a r/b r/c r/a", &[2, 3, 4], &[4], &[2, 3, 4]),
        ("its zone succeeds it", "r/a:down r/b r/c r/b r/a", &[1, 2, 3], &[], &[2, 3, 5]),
        ("a spare yields", "r/a:joining r/b r/c r/a", &[1, 2, 3], &[], &[2, 3, 4]),
        ("a stand-in", "r/a:leaving r/b r/c r/b:joining", &[1, 2, 3], &[], &[2, 3, 4]),
        ("an unreachable successor", "r/a:leaving r/b r/c r/a", &[1, 2, 3], &[4], &[1, 2, 3]),
        ("no successor", "r/a:down r/b r/c", &[1, 2, 3], &[], &[2, 3]),
        ("no stand-in for two", "r/a r/b:down r/c:down r/a", &[1, 2, 3], &[], &[1]),
        ("not from one to two", "r/a r/b", &[2], &[], &[2]),
        ("from one to three", "r/a r/b r/c", &[2], &[], &[1, 2, 3]),
        ("a second region", two, &[1, 2, 3], &[], &[1, 2, 3, 4, 5]),
        ("the majority stays", "us/a us/b us/c eu/a eu/b eu/c:down eu/c", &[1, 2, 4, 5, 6], &[], &[1, 2, 4, 5, 7]),
        ("a third site", &format!("{two} us/a:joining ap/a:joining"), &[1, 2, 3, 4, 5], &[], &[1, 2, 4, 5, 8]),
    ];
    for (case, nodes, present, unreachable, wanted) in cases {
        assert_eq!(cluster(nodes, present).wanted_voters(&ids(unreachable)), ids(wanted), "{case}");
    }
}

fn topologies() -> impl Strategy<Value = Vec<(u8, u8, &'static str)>> {
    let state = prop::sample::select(vec!["serving", "serving", "serving", "joining", "leaving", "down", "gone"]);
    prop::collection::vec((0..4u8, 0..4u8, state), 0..14)
}

proptest! {
    #[test]
    fn the_choice_is_stable_and_only_of_eligible_nodes(others in topologies()) {
        let text = |as_founded: bool| {
            let word = |(region, zone, state)| format!(" r{region}/z{zone}:{}", if as_founded { "serving" } else { state });
            "r0/z0".to_owned() + &others.iter().copied().map(word).collect::<String>()
        };
        let founded = cluster(&text(true), &[]);
        prop_assert_eq!(&founded.wanted_voters(&BTreeSet::new()), founded.voters());
        let mut state = ClusterState { voters: founded.voters.clone(), ..cluster(&text(false), &[]) };
        let wanted = state.wanted_voters(&BTreeSet::new());
        let is_eligible = |node: &&Node| matches!(node.state, NodeState::Serving | NodeState::Joining);
        let eligible: BTreeSet<NodeId> = state.ring.nodes().filter(is_eligible).map(|node| node.id).collect();
        prop_assert!(wanted.is_subset(&eligible) && (1..=5).contains(&wanted.len()));
        prop_assert!(state.voters().len().min(eligible.len()) < 3 || wanted.len() >= 3);
        state.voters = Voters::settled(wanted.clone());
        prop_assert_eq!(state.wanted_voters(&BTreeSet::new()), wanted);
    }
}

#[test]
fn a_change_records_adds_switches_records_and_cleans_up() {
    let (old, new) = (ids(&[1, 2, 3]), ids(&[1, 2, 4]));
    let (before, after) = (Voters::settled(old.clone()), Voters::settled(new.clone()));
    let during = Voters { current: old.clone(), next: Some(new.clone()) };
    let raft = |voters: &BTreeSet<NodeId>, is_joint, learners, ready| RaftMembers {
        voters: voters.clone(),
        is_joint,
        learners: ids(learners),
        ready: ids(ready),
    };
    for (recorded, wanted, raft, step) in [
        (&before, &new, raft(&old, false, &[], &[]), Some(VoterStep::Record(during.clone()))),
        (&during, &new, raft(&old, false, &[], &[1, 2]), Some(VoterStep::AddLearners(ids(&[4])))),
        (&during, &new, raft(&old, false, &[4], &[1, 2]), Some(VoterStep::WaitFor(ids(&[4])))),
        (&during, &new, raft(&old, false, &[4], &[4]), Some(VoterStep::WaitFor(ids(&[1, 2])))),
        (&during, &new, raft(&old, false, &[4], &[1, 4]), Some(VoterStep::Switch(new.clone()))),
        (&during, &old, raft(&old, false, &[4], &[]), Some(VoterStep::Record(before.clone()))),
        // Once the switch has begun it is completed, whatever is wanted by then.
        (&during, &old, raft(&new, true, &[], &[]), Some(VoterStep::Switch(new.clone()))),
        (&during, &old, raft(&new, false, &[3], &[]), Some(VoterStep::Record(after.clone()))),
        (&after, &new, raft(&new, false, &[3], &[]), Some(VoterStep::RemoveLearners(ids(&[3])))),
        (&after, &new, raft(&new, false, &[], &[]), None),
    ] {
        assert_eq!(recorded.next_step(wanted, &raft), step, "{recorded:?} with {raft:?}");
    }
}

#[test]
fn a_voter_is_not_declared_down_if_that_ends_the_quorum() {
    let state = cluster("r/a:down r/b r/c r/a", &[1, 2, 3]);
    assert_eq!(state.require_majority_without(NodeId(4)), Ok(()));
    assert!(state.require_majority_without(NodeId(2)).is_err());
}
