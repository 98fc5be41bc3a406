//! Audits of replicas that hold different values under one timestamp.

use trefoil_cluster::repair::audit::Limits;
use trefoil_cluster::repair::outcome::{AuditTask, Unproven};
use trefoil_meta::metadata::{ClusterState, Entry, Level, Plan, PlanStart, Target, TopologyChange};
use trefoil_meta::ring::Phase;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Mutation, MutationId, NodeId, Stamp, Vnode};
use trefoil_storage::vfs::memory::MemoryVfs;

use super::cases::summary;
use super::data::{KEYSPACE, Kind, ROWS, damaged, partition};
use super::kept::golden;
use super::world::{Replica, VNODES, World};

/// Two regions, in which node 5 has a damaged copy of the write that is returned.
fn with_odd_replica(level: Level, kind: Kind, change: i8) -> (World, Mutation) {
    // The golden state has the epoch that follows a raised level.
    let mut world = World::at(Level::TWO, 1, 2, Default::default());
    world.commit(&Entry::LevelRaised(level));
    let right = kind.at(1, 1, world.wall());
    let wrong = damaged(right.clone(), change);
    for (at, replica) in world.replicas.iter().enumerate() {
        replica.write(if at == 4 { &wrong } else { &right });
    }
    (world, right)
}

/// The same with a greater odd value, while all vnodes of node 3 are in Joint with node 7, which has copied them.
fn with_odd_replica_in_joint(level: Level) -> World {
    let (mut world, right) = with_odd_replica(level, Kind::Update, 1);
    let zone = world.state.ring().node(NodeId(3)).unwrap().zone.clone();
    let new = world.state.add_node(zone.clone(), "new:7441".to_owned(), "new:7440".to_owned());
    world.replicas.push(Replica::open(MemoryVfs::new(), 6, &world.state, Limits::default()));

    let mut target = Target { owners: world.state.ring().owners().clone(), ..Target::default() };
    target.owners.get_mut(&zone).unwrap().fill(new);
    let start = PlanStart { plan: Plan::default(), target, ring_version: world.state.ring().version() };
    world.commit(&Entry::Topology(TopologyChange::Start(Box::new(start))));

    advance(&mut world, Phase::Learn);
    world.replicas[6].write(&right);
    advance(&mut world, Phase::Joint);
    world
}

fn advance(world: &mut World, phase: Phase) {
    let vnodes = (0..VNODES).map(Vnode).map(|vnode| (vnode, world.state.ring().placement(vnode))).collect();
    world.commit(&Entry::Topology(TopologyChange::Advance { phase, vnodes }));
    assert_eq!(world.state.ring().phase(Vnode(0)), phase);
}

/// Audits a conflict.
fn assert_both_values_stay(mut world: World) {
    let (differing, healed, unproven) = summary(&world.heal());
    assert_eq!((differing, healed, world.cost.records_logged), (1, 0, 0));
    assert_eq!(unproven, [Unproven::Conflict]);
}

#[test]
fn a_new_holder_in_joint_keeps_its_value() {
    for level in [Level::RELEASED, Level::NEWEST] {
        let mut world = with_odd_replica_in_joint(level);
        let (differing, healed, _) = summary(&world.heal());
        assert_eq!((differing, healed, world.cost.records_logged), (1, 0, 0), "level {level}");
    }
}

#[test]
fn after_a_return_from_joint_both_values_stay() {
    for level in [Level::RELEASED, Level::NEWEST] {
        let mut world = with_odd_replica_in_joint(level);
        advance(&mut world, Phase::Pending);
        assert_both_values_stay(world);
    }
}

#[test]
fn a_conflict_is_named_and_neither_value_is_overwritten_until_the_row_is_replaced() {
    let kinds = [Kind::Put, Kind::Static, Kind::Element, Kind::Increment];
    for (kind, change, is_old) in kinds.into_iter().flat_map(|it| [(it, 1, false), (it, -1, false), (it, -1, true)]) {
        let (mut world, right) = with_odd_replica(Level::NEWEST, kind, change);
        if is_old {
            world.age(0..6);
        }
        for _ in 0..2 {
            assert_eq!(summary(&world.heal()), (1, 0, vec![Unproven::Conflict]), "{kind:?} {change}");
            assert_eq!(world.cost.records_logged, 0);
        }

        // The region without the odd replica is equal, which resolves nothing.
        let one_region = AuditTask { regions: vec!["ada".to_owned()], ..World::task(true) };
        assert_eq!(summary(&world.audit(0, &one_region).unwrap()), (0, 0, vec![]));
        let [conflict] = world.state.repairs().conflicts().all() else {
            panic!("{:?}", world.state.repairs().conflicts())
        };
        assert_eq!(conflict.key, Some((partition(1), right.rows.first().map(|(key, _)| key.clone()))));
        assert_eq!(conflict.odd, [NodeId(5)]);

        let deletion = Mutation { table: right.table, ..Kind::DeletePartition.at(1, 1, world.wall()) };
        world.replicas.iter().for_each(|replica| replica.write(&deletion));
        assert_eq!(summary(&world.heal()), (0, 0, vec![]));
        assert_eq!(world.state.repairs().conflicts().all(), []);
    }
}

#[test]
fn a_real_tie_is_no_conflict_and_ends_when_the_write_arrives() {
    let mut world = World::with_regions(1);
    let loser = Kind::Update.at(1, 1, world.wall());
    world.replicas.iter().for_each(|replica| replica.write(&loser));
    let id = RecordKind::Named(MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 });
    let winner = CheckedRecord::encode(id, KEYSPACE, world.wall(), &damaged(loser, 1));
    world.replicas[0].log(&winner);

    let unproven = summary(&world.heal()).2;
    assert!(matches!(unproven[..], [Unproven::Replica { .. }]), "a job would not retry: {unproven:?}");
    assert_eq!(world.state.repairs().conflicts().all(), []);

    world.after(6_000_000, move |world| world.replicas[1..].iter().for_each(|replica| replica.log(&winner)));
    assert_eq!(summary(&world.heal()), (0, 0, vec![]));
}

#[test]
fn after_a_loss_of_mutation_ids_both_values_stay() {
    for (level, is_known) in [(Level::RELEASED, false), (Level::NEWEST, false), (Level::NEWEST, true)] {
        let (mut world, _) = with_odd_replica(level, Kind::Update, 1);
        if is_known {
            world.heal();
        }
        world.commit(&Entry::Withdrawn { node: NodeId(2), vnodes: (0..VNODES).map(|it| (Vnode(it), 1)).collect() });
        assert_both_values_stay(world);
    }
}

#[test]
fn a_conflict_is_found_while_purging_is_suspended_and_other_repairs_omit_its_value() {
    for kind in [Kind::Update, Kind::Static, Kind::Element] {
        let (mut world, right) = with_odd_replica(Level::NEWEST, kind, 1);
        world.commit(&Entry::PurgeSuspended { table: ROWS, until: Stamp(i64::MAX) });
        assert_eq!(summary(&world.heal()), (1, 0, vec![Unproven::Conflict]));

        let conflicts = world.state.repairs().conflicts();
        assert_eq!(conflicts.withhold(damaged(right.clone(), 1)), None);
        for other in [kind.at(1, 1, world.wall()), Mutation { key: partition(2), ..right }] {
            assert_eq!(conflicts.withhold(other.clone()), Some(other));
        }
    }
}

#[test]
fn golden_messages_and_metadata_of_a_conflict() {
    let (mut world, _) = with_odd_replica(Level::FOUR, Kind::Update, 1);
    world.transcript = Some(Default::default());
    world.heal();

    let [calls, replies] = world.transcript.unwrap();
    golden("v4/audit-conflict-calls", &calls);
    golden("v4/audit-conflict-replies", &replies);

    let entry = world.proposed.unwrap();
    let bytes = golden("v4/metadata-repair-conflicts", &entry.encode());
    assert!((0..bytes.len()).all(|length| Entry::decode(bytes.slice(..length)).is_err()));
    assert_eq!((entry.level(), Entry::decode(bytes).unwrap()), (Level::FOUR, entry));
    assert_eq!(ClusterState::decode(golden("v4/cluster-state-conflict", &world.state.encode())).unwrap(), world.state);
}
