//! The state of a cluster with a witness.

use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Level, Member, bootstrap_with_witness};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, VnodeBits};
use uuid::Uuid;

use crate::kept::{golden, kept};

fn bootstrap(regions: &[&str]) -> BootstrapRecord {
    let member = |(at, region): (usize, &&str)| Member {
        zone: Zone { region: (*region).into(), name: "a".into() },
        peer_address: format!("n{at}:1"),
        client_address: format!("n{at}:2"),
    };
    let members = regions.iter().enumerate().map(member).collect();
    BootstrapRecord {
        cluster: Uuid::from_u128(7),
        name: "c".into(),
        vnode_bits: VnodeBits::new(1).expect("valid"),
        members,
    }
}

#[test]
fn a_witness_owns_nothing_and_the_state_keeps_its_bytes() {
    let state = bootstrap_with_witness(&bootstrap(&["us", "eu", "third"]), NodeId(3)).expect("valid members");
    assert_eq!(state.ring().region_names().collect::<Vec<_>>(), ["eu", "us"]);
    assert_eq!(state.ring().data_nodes().map(|node| node.id.0).collect::<Vec<_>>(), [1, 2]);
    let name = |level: Level| format!("v{level}/cluster-state-witness");
    let decoded = ClusterState::decode(golden(&name(Level::NEWEST), &state.encode())).expect("decoded");
    assert_eq!((decoded.ring().witness(), &decoded), (Some(NodeId(3)), &state));
    for level in (Level::TWO.0..Level::NEWEST.0).map(Level) {
        let released = ClusterState::decode(kept(&name(level), &[])).expect("decoded");
        assert_eq!((released.level(), released.ring()), (level, state.ring()));
        golden(&name(level), &released.encode());
    }
}

#[test]
fn a_witness_needs_a_region_of_its_own_and_nodes_with_data() {
    for (regions, witness, cause) in [
        (&["us", "eu", "eu"][..], 3, "region eu holds data"),
        (&["us", "eu"], 3, "is not a member"),
        (&["third"], 1, "no other node"),
    ] {
        let refusal = bootstrap_with_witness(&bootstrap(regions), NodeId(witness)).expect_err("refused").to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}
