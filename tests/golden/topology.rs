//! The entries of plans and replacements, the state between them, and the driver's messages.

use std::collections::BTreeMap;

use trefoil_cluster::topology::{Observation, Progress, VnodeProgress, Wait, Waiting};
use trefoil_meta::metadata::{
    Applied, BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, Plan, PlanStart, Reason, Target,
    TopologyChange, Voters, apply, initial_state,
};
use trefoil_meta::ring::{Phase, Zone};
use trefoil_model::{CreateKeyspace, KeyspaceId, NodeId, Stamp, Vnode, VnodeBits};
use uuid::Uuid;

use crate::kept::golden;

const EPOCH: Epoch = Epoch { generation: 0, index: 1 };

pub fn zone(region: &str, name: &str) -> Zone {
    Zone { region: region.into(), name: name.into() }
}

/// Nodes 1 to 3 in three zones, with four vnodes.
pub fn born(level: Level) -> ClusterState {
    let member = |name: &str| Member {
        zone: zone("eu", name),
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let (vnode_bits, members) = (VnodeBits::new(2).expect("a valid number"), ["a", "b", "c"].map(member).into());
    initial_state(&BootstrapRecord { cluster: Uuid::from_u128(7), name: "c".into(), vnode_bits, members }, level)
        .expect("valid")
}

fn after(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, EPOCH, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

/// Adds node 4 as region `us`.
fn start(state: &ClusterState) -> TopologyChange {
    let mut owners = state.ring().owners().clone();
    owners.insert(zone("us", "x"), vec![NodeId(4); 4]);
    let replication = BTreeMap::from([(KeyspaceId(1), BTreeMap::from([("eu".into(), 2), ("us".into(), 1)]))]);
    let plan = Plan {
        id: Uuid::from_u128(9),
        started: Stamp(1_700_000_000_000_000),
        by: "ada".into(),
        purpose: "add region us".into(),
        retiring: [NodeId(6)].into(),
        seeded: ["us".into()].into(),
        ..Plan::default()
    };
    TopologyChange::Start(Box::new(PlanStart { plan, target: Target { owners, replication }, ring_version: 4 }))
}

#[test]
fn the_entries_and_the_states_keep_their_bytes() {
    let mut state = born(Level::TWO);
    for zone in [zone("us", "x"), zone("eu", "c"), zone("eu", "a")] {
        state.add_node(zone, "spare:1".into(), "spare:2".into());
    }
    let keyspace = CreateKeyspace { name: "ks".into(), replication: BTreeMap::new(), if_not_exists: false };
    state = after(&state, &Entry::from(keyspace));
    state = after(&state, &Entry::Voters(Voters::settled([NodeId(1)].into())));
    let vnodes = |count: u32, placement: u64| (0..count).map(|vnode| (Vnode(vnode), placement)).collect();
    let advance = |phase, count, placement| TopologyChange::Advance { phase, vnodes: vnodes(count, placement) };
    let plan = Uuid::from_u128(9);
    for (name, change) in [
        ("start", start(&state)),
        ("learn", advance(Phase::Learn, 3, 1)),
        ("joint", advance(Phase::Joint, 2, 2)),
        ("done", advance(Phase::Done, 1, 3)),
        ("skip-backup", TopologyChange::SkipBackup { plan }),
        ("abort", TopologyChange::Abort { plan }),
        ("remove", TopologyChange::Remove { node: NodeId(3), spare: Some(NodeId(5)) }),
        ("filled", TopologyChange::Filled { node: NodeId(5), vnodes: vnodes(3, 5) }),
        ("cut-region", TopologyChange::CutRegion { region: "us".into() }),
        ("retire", TopologyChange::Retire { node: NodeId(4) }),
    ] {
        let entry = Entry::Topology(change);
        let bytes = golden(&format!("v2/metadata-topology-{name}"), &entry.encode());
        assert_eq!(Entry::decode(bytes).expect("decoded"), entry);
        assert_eq!(apply(&born(Level::ONE), EPOCH, &entry).1.expect_err("refused").reason, Reason::Level);
        state = after(&state, &entry);
        if ["done", "remove", "retire"].contains(&name) {
            let bytes = golden(&format!("v2/cluster-state-topology-{name}"), &state.encode());
            assert_eq!(ClusterState::decode(bytes).expect("decoded"), state);
        }
    }
}

#[test]
fn the_end_of_a_plan_keeps_its_bytes() {
    let (state, id) = (born(Level::TWO), Uuid::from_u128(9));
    let target = Target { owners: state.ring().owners().clone(), replication: BTreeMap::new() };
    let start = PlanStart { plan: Plan { id, ..Plan::default() }, target, ring_version: 4 };
    let state = after(&state, &Entry::Topology(TopologyChange::Start(Box::new(start))));
    let finish = Entry::Topology(TopologyChange::Finish { plan: id });
    assert_eq!(Entry::decode(golden("v2/metadata-topology-finish", &finish.encode())).expect("decoded"), finish);
    let state = after(&state, &finish);
    let bytes = golden("v2/cluster-state-topology-finish", &state.encode());
    assert_eq!(ClusterState::decode(bytes).expect("decoded"), state);
}

#[test]
fn the_messages_keep_their_bytes() {
    let vnode = VnodeProgress { placement: 3, is_filled: true, reconciled: Stamp(1_000), awaits_backup: false };
    let observation = Observation {
        epoch: EPOCH,
        clock: Stamp(2_000),
        vnodes: [(Vnode(200), vnode)].into(),
        withdrawn: 1,
        hints: 2,
        bytes: [((KeyspaceId(1), Vnode(200)), 1 << 30)].into(),
        disk_free: 3,
        disk_total: 4,
        streamed: 5,
        silent_ms: [(NodeId(2), 6)].into(),
    };
    let bytes = golden("v2/topology-observation", &observation.encode());
    assert_eq!(Observation::decode(bytes).expect("decoded"), observation);
    let waiting = [Wait::Unreachable, Wait::Vote].map(|reason| Waiting { reason, node: NodeId(2) }).into();
    let progress = Progress { waiting, streamed: [(NodeId(4), 300)].into() };
    assert_eq!(Progress::decode(golden("v2/topology-progress", &progress.encode())).expect("decoded"), progress);
}
