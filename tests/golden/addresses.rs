//! The entry that records a node's new addresses, and the state after it.

use trefoil_meta::metadata::{
    Applied, BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, NodeAddresses, Reason, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, VnodeBits};
use uuid::Uuid;

use crate::kept::golden;

const EPOCH: Epoch = Epoch { generation: 0, index: 1 };

fn born(level: Level) -> ClusterState {
    let member = |name: &str| Member {
        zone: Zone { region: "eu".into(), name: name.into() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let (vnode_bits, members) = (VnodeBits::new(1).expect("a valid number"), vec![member("a"), member("b")]);
    initial_state(&BootstrapRecord { cluster: Uuid::from_u128(7), name: "c".into(), vnode_bits, members }, level)
        .expect("valid members")
}

fn moved(node: u32, version: u64, peer_address: &str) -> NodeAddresses {
    NodeAddresses { node: NodeId(node), version, peer_address: peer_address.into(), client_address: "[::1]:2".into() }
}

#[test]
fn the_entry_and_the_state_keep_their_bytes() {
    let entry = Entry::NodeAddressed(moved(2, 300, "a:1"));
    assert_eq!(Entry::decode(golden("v2/metadata-node-addressed", &entry.encode())).expect("decoded"), entry);
    let (state, _) = apply(&born(Level::TWO), EPOCH, &entry);
    assert_eq!(state.addresses(NodeId(2)), Some(moved(2, 300, "a:1")));
    assert_eq!(ClusterState::decode(golden("v2/cluster-state-addressed", &state.encode())).expect("decoded"), state);
}

#[test]
fn the_highest_version_wins_in_any_order() {
    let (old, new) = (moved(1, 5, "old:1"), moved(1, 6, "new:1"));
    for (first, second, expected) in [(&old, &new, Applied::Changed), (&new, &old, Applied::AlreadySo)] {
        let (state, _) = apply(&born(Level::TWO), EPOCH, &Entry::NodeAddressed(first.clone()));
        let (state, verdict) = apply(&state, EPOCH, &Entry::NodeAddressed(second.clone()));
        assert_eq!((verdict, state.addresses(NodeId(1)).as_ref()), (Ok(expected), Some(&new)));
    }
}

#[test]
fn a_refused_entry_changes_no_address() {
    for (level, addresses, reason) in [
        (Level::ONE, moved(1, 1, "x:1"), Reason::Level),
        (Level::TWO, moved(3, 1, "x:1"), Reason::UnknownNode),
        (Level::TWO, moved(1, 1, ""), Reason::BadMembers),
    ] {
        let (state, verdict) = apply(&born(level), EPOCH, &Entry::NodeAddressed(addresses));
        assert_eq!((verdict.expect_err("refused").reason, state.ring()), (reason, born(level).ring()));
    }
}
