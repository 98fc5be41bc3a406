//! Which parts are copies of a vnode that moves, and when a change of the ring needs a backup.

use std::collections::BTreeMap;

use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Level, Member, Plan, PlanStart, Target, TopologyChange, initial_state,
};
use trefoil_meta::ring::{Node, NodeState, Phase, Zone, assign, members_by_zone};
use trefoil_model::{CreateKeyspace, Instant, KeyspaceId, NodeId, Stamp, Vnode, VnodeBits};
use trefoil_storage::received::Slice;
use uuid::Uuid;

use super::{BACKUP, CLUSTER, applied, cluster};
use crate::objects::followed::ReachCache;
use crate::objects::gathering::Gathering;
use crate::objects::{BackedUp, Coverage, FollowedBackup, Holding, KeyspaceReach, LogCursor, Scope};

const SLICE: Slice = (KeyspaceId(1), Vnode(0));

/// Nodes 1 to 3 serve in `us`. Nodes 4 to 6 are spares there, and 7 to 9 in `eu`.
fn founded() -> ClusterState {
    let mut state = cluster(Level::TWO, &["us"], &[("ks", None)]);
    for (region, name) in ["us", "eu"].into_iter().flat_map(|region| ["a", "b", "c"].map(|name| (region, name))) {
        state.add_node(Zone { region: region.into(), name: name.into() }, "spare:1".into(), "spare:2".into());
    }
    state
}

/// Starts a plan that gives the ring to these nodes.
fn start(state: &ClusterState, nodes: &[u32], plan: Plan) -> ClusterState {
    let ring = state.ring();
    let serving = |id: &u32| Node { state: NodeState::Serving, ..ring.node(NodeId(*id)).unwrap().clone() };
    let serving: Vec<Node> = nodes.iter().map(serving).collect();
    let owners = assign(&members_by_zone(serving.iter()), ring.owners(), ring.vnode_bits());
    let start = PlanStart {
        plan: Plan { id: Uuid::from_u128(1), ..plan },
        target: Target { owners, ..Target::default() },
        ring_version: ring.version(),
    };
    applied(state, &Entry::Topology(TopologyChange::Start(Box::new(start))))
}

fn placements(state: &ClusterState) -> BTreeMap<Vnode, u64> {
    state.ring().vnodes().map(|vnode| (vnode, state.ring().placement(vnode))).collect()
}

fn advance(state: &ClusterState, phase: Phase) -> ClusterState {
    let next = applied(state, &Entry::Topology(TopologyChange::Advance { phase, vnodes: placements(state) }));
    assert_eq!(next.ring().phase(SLICE.1), phase);
    next
}

/// The parts of nodes 1 to 6, taken in one state and followed by logs up to another.
fn coverage(taken: &ClusterState, state: &ClusterState) -> Coverage {
    let mut coverage: Coverage = (1..=6).map(|node| Holding::of(NodeId(node), taken)).collect();
    coverage.observe(state);
    coverage
}

/// The restorable time if the logs of nodes 1 to 6 are closed through `closed`.
fn reach(taken: &ClusterState, state: &ClusterState, closed: [i64; 6]) -> Option<Stamp> {
    let closed = (1..).map(NodeId).zip(closed.map(Stamp)).collect();
    KeyspaceReach::covered(state, state.schema().keyspace(SLICE.0).unwrap(), &closed, &coverage(taken, state)).through()
}

#[test]
fn a_new_region_loads_only_a_part_that_was_taken_in_learn() {
    let (node, nodes) = (NodeId(1), [1, 2, 3, 7, 8, 9]);
    let pending = start(&founded(), &nodes, Plan { seeded: ["eu".to_owned()].into(), ..Plan::default() });
    let learn = advance(&pending, Phase::Learn);
    let (old, fresh) = (Holding::of(node, &pending), Holding::of(node, &learn));
    assert!(fresh.seeds(&learn, SLICE));
    assert!(!old.seeds(&learn, SLICE), "deleted rows would return");
    assert!(!Holding::of(NodeId(7), &learn).seeds(&learn, SLICE), "a learner has no data");
    assert!(!fresh.seeds(&advance(&advance(&learn, Phase::Pending), Phase::Learn), SLICE), "the move began anew");

    let (old, fresh) = (BackedUp::With(old), BackedUp::With(fresh));
    assert!(old.is_outdated(node, &learn) && BackedUp::Never.is_outdated(node, &learn));
    assert!(!old.is_outdated(node, &pending) && !fresh.is_outdated(node, &learn));
    let streamed = advance(&start(&founded(), &nodes, Plan::default()), Phase::Learn);
    assert!(!old.is_outdated(node, &streamed));
}

#[test]
fn the_recovery_point_judges_one_vnode_of_each_kind_and_equals_that_of_all() {
    let judged = [6, 10].map(|bits| {
        let member = |id: u32| Member {
            zone: Zone { region: "us".into(), name: (id % 3).to_string() },
            peer_address: format!("n{id}:1"),
            client_address: format!("n{id}:2"),
        };
        let (vnode_bits, members) = (VnodeBits::new(bits).unwrap(), (1..=6).map(member).collect());
        let born =
            initial_state(&BootstrapRecord { cluster: CLUSTER, name: "c".into(), vnode_bits, members }, Level::NEWEST)
                .unwrap();
        let keyspace = CreateKeyspace { name: "ks".into(), replication: BTreeMap::new(), if_not_exists: false };
        let taken = applied(&born, &Entry::from(keyspace));

        // Only the last vnode loses two of its replicas.
        let last = Vnode(vnode_bits.count() - 1);
        let withdraw = |state: ClusterState, owners: &Vec<NodeId>| {
            let vnodes = BTreeMap::from([(last, state.ring().placement(last))]);
            applied(&state, &Entry::Withdrawn { node: owners[last.0 as usize], vnodes })
        };
        let withdrawn = taken.ring().owners().values().take(2).fold(taken.clone(), withdraw);
        let shrinking = start(&taken, &[1, 2, 3], Plan::default());
        let vnodes = BTreeMap::from([(last, shrinking.ring().placement(last))]);
        let learning = applied(&shrinking, &Entry::Topology(TopologyChange::Advance { phase: Phase::Learn, vnodes }));

        [&taken, &withdrawn, &learning].map(|state| {
            let (mut cache, coverage) = (ReachCache::default(), coverage(&taken, state));
            for closed in [[1, 2, 3, 4, 5, 6], [9, 7, 8, 9, 9, 6], [20, 20, 20, 10, 11, 12]] {
                let closed: BTreeMap<NodeId, Stamp> = (1..).map(NodeId).zip(closed.map(Stamp)).collect();
                let cursor =
                    |(node, closed): (&NodeId, &Stamp)| (*node, LogCursor { next: None, from: None, closed: *closed });
                let followed =
                    FollowedBackup { backup: BACKUP, scope: Scope::All, logs: closed.iter().map(cursor).collect() };

                let found = cache.restorable(&[followed], &[(BACKUP, coverage.clone())].into(), state);
                let all = KeyspaceReach::covered(state, state.schema().keyspace(SLICE.0).unwrap(), &closed, &coverage);
                assert_eq!(found[0].through(), all.through());
            }
            cache.judged_vnodes()
        })
    });
    assert!(judged.as_flattened().iter().all(|vnodes| *vnodes <= 7), "{judged:?}");
}

#[test]
fn only_a_backup_in_joint_outlasts_the_old_replicas() {
    let learn = advance(&start(&founded(), &[4, 5, 6], Plan::default()), Phase::Learn);
    let joint = advance(&learn, Phase::Joint);
    let done = advance(&joint, Phase::Done);
    for node in [NodeId(1), NodeId(4)] {
        assert_eq!(BackedUp::With(Holding::of(node, &learn)).awaited(node, &joint).len(), 4);
        assert_eq!(BackedUp::With(Holding::of(node, &joint)).awaited(node, &joint).len(), 0);
    }
    // The old replicas stop before their logs are archived up to the end of the move.
    let closed = [10, 10, 10, 20, 20, 20];
    assert_eq!([&joint, &done].map(|state| reach(&learn, state, closed)), [Some(Stamp(10)), None]);
    assert_eq!([&joint, &done].map(|state| reach(&joint, state, closed)), [Some(Stamp(20)); 2]);
    let mut replicas = coverage(&joint, &done).replicas(&done, done.schema().keyspace(SLICE.0).unwrap(), SLICE.1);
    replicas.sort_unstable();
    assert_eq!(replicas, [4, 5, 6].map(|node| (NodeId(node), true)), "former holders are not read");
}

#[test]
fn a_replacement_counts_from_the_backup_that_it_asks_for_once_it_is_filled() {
    let (before, heir) = (founded(), NodeId(4));
    let removed = applied(&before, &Entry::Topology(TopologyChange::Remove { node: NodeId(1), spare: Some(heir) }));
    let filled = TopologyChange::Filled { node: heir, vnodes: placements(&removed) };
    let filled = applied(&removed, &Entry::Topology(filled));
    for old in [BackedUp::Without(Some(Holding::of(heir, &before))), BackedUp::With(Holding::of(heir, &removed))] {
        assert!(!old.is_outdated(heir, &removed) && old.is_outdated(heir, &filled), "{old:?}");
    }
    assert!(!BackedUp::With(Holding::of(heir, &filled)).is_outdated(heir, &filled));
    let closed = [10, 20, 30, 40, 0, 0];
    assert_eq!(reach(&removed, &filled, closed), Some(Stamp(20)));
    assert_eq!(reach(&filled, &filled, closed), Some(Stamp(30)));
}

/// The seconds for which node 1 delays its backup, if the ring stays as it is.
fn delay_s(taken: &ClusterState, state: &ClusterState) -> u64 {
    let node = NodeId(1);
    let backed_up = BackedUp::With(Holding::of(node, taken));
    assert!(backed_up.is_outdated(node, state));

    let mut gathering = Gathering::begin(state, Instant(0));
    (0..).find(|second| !gathering.continues(node, &backed_up, state, Instant(second * 1_000_000))).unwrap()
}

#[test]
fn the_backup_for_a_move_waits_only_for_vnodes_that_are_about_to_advance() {
    let advance_first = |state: &ClusterState, phase, count| {
        let vnodes = placements(state).into_iter().take(count).collect();
        applied(state, &Entry::Topology(TopologyChange::Advance { phase, vnodes }))
    };
    let before = founded();
    let pending = start(&before, &[4, 5, 6], Plan::default());
    let one_joint = advance_first(&advance_first(&pending, Phase::Learn, 1), Phase::Joint, 1);
    let copying = advance_first(&one_joint, Phase::Learn, 4);
    let joint = advance_first(&copying, Phase::Joint, 4);
    assert_eq!([&one_joint, &copying, &joint].map(|state| delay_s(&before, state)), [30, 1_800, 3]);
    assert_eq!(delay_s(&one_joint, &joint), 30, "the first vnode has its backup, and its move is about to end");

    let skipping = applied(&copying, &Entry::Topology(TopologyChange::SkipBackup { plan: Uuid::from_u128(1) }));
    assert_eq!(delay_s(&before, &skipping), 0);

    // Node 1 has received its vnodes since the backup.
    let elsewhere = advance(&advance(&advance(&pending, Phase::Learn), Phase::Joint), Phase::Done);
    assert_eq!(delay_s(&elsewhere, &copying), 0);
}
