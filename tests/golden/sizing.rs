//! The entries of a declared size and of parked spares, and the state after them.

use trefoil_meta::metadata::{
    Applied, ClusterState, DeclaredSize, Entry, Epoch, Level, Plan, PlanStart, SizeChange, Target, apply,
};
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use crate::kept::golden;
use crate::topology::{born, zone};

const EPOCH: Epoch = Epoch { generation: 0, index: 1 };

fn declaration() -> SizeChange {
    let hosts = ["a", "b", "c", "spare"].map(str::to_owned).into();
    let size =
        DeclaredSize { per_zone: 2, spares: 1, remove: [NodeId(6)].into(), hosts, settle_s: 300, keep_parked_s: 9_000 };
    SizeChange::Declare { regions: [("eu".to_owned(), Some(size)), ("us".to_owned(), None)].into() }
}

/// Gives half of zone `a` to node 4.
fn start(state: &ClusterState) -> PlanStart {
    let mut owners = state.ring().owners().clone();
    owners.insert(zone("eu", "a"), [1, 1, 4, 4].map(NodeId).into());
    let started = Stamp(1_700_000_000_000_000);
    let plan = Plan { id: Uuid::from_u128(9), started, purpose: "add node 4".into(), ..Plan::default() };
    PlanStart { plan, target: Target { owners, replication: [].into() }, ring_version: 4 }
}

#[test]
fn the_entries_and_the_state_keep_their_bytes() {
    let mut state = born(Level::SIX);
    for name in ["a", "b", "c"] {
        state.add_node(zone("eu", name), "spare:1".into(), "spare:2".into());
    }
    let changes = [
        ("declare", declaration()),
        ("park", SizeChange::Park { version: None, nodes: [4, 5].map(NodeId).into() }),
        ("unpark", SizeChange::Unpark { version: Some(2), nodes: [NodeId(4)].into() }),
        ("retire", SizeChange::Retire { version: 3, node: NodeId(6) }),
        ("start", SizeChange::Start { version: 3, start: start(&state) }),
        ("abort", SizeChange::Abort { version: 3 }),
    ];

    for (name, change) in changes {
        let entry = Entry::Sizing(Box::new(change));
        let kept = golden(&format!("v6/metadata-sizing-{name}"), &entry.encode());
        assert_eq!(Entry::decode(kept).expect("an entry"), entry);
        assert!(apply(&born(Level::FIVE), EPOCH, &entry).1.is_err(), "{name} must need level 6");

        let (next, verdict) = apply(&state, EPOCH, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{name}");
        state = next;
    }

    assert_eq!(state.sizing().parked(), &[NodeId(5)].into());
    assert_eq!(ClusterState::decode(golden("v6/cluster-state-sizing", &state.encode())).expect("a state"), state);
}
