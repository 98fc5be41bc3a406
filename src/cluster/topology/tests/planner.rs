//! The planner's targets, estimates and refusals.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::{ProptestConfig, prop_assert_eq, proptest};
use trefoil_meta::metadata::{Applied, Entry, Level, Reason, RestoreBegun};
use trefoil_meta::ring::NodeState;
use trefoil_model::{DropKeyspace, KeyspaceId, NodeId, Vnode};
use uuid::Uuid;

use super::{VNODES, World, adding, factors, ids, zone};
use crate::topology::{Goal, Observations, plan};

const MIB: u64 = 1 << 20;

/// Every replica of keyspace 1 has 64 MiB, on a disk of 4,000 MiB.
fn sized(world: &World, used_mib: u64) -> Observations {
    let mut observations = world.observations();
    for (node, seen) in &mut observations {
        let owned = world.state.ring().vnodes().filter(|vnode| world.state.ring().owns(*node, *vnode));
        seen.bytes = owned.map(|vnode| ((KeyspaceId(1), vnode), 64 * MIB)).collect();
        (seen.disk_total, seen.disk_free) = (4_000 * MIB, (4_000 - used_mib) * MIB);
    }
    observations
}

fn refusal(world: &World, goal: &Goal) -> String {
    world.start_entry(goal).unwrap_err().to_string()
}

fn altering(keyspace: u32, copies: &[(&str, u32)]) -> Goal {
    Goal { replication: BTreeMap::from([(KeyspaceId(keyspace), factors(copies))]), ..Goal::default() }
}

#[test]
fn a_doubling_moves_half_and_a_shrink_parks_the_nodes_for_the_next() {
    let mut world = World::new(&["a", "b", "c"], &["a", "b", "c"]);
    for _ in 0..2 {
        let proposal = plan(&world.state, &adding(4..=6), &sized(&world, 0), &world.limits).unwrap();
        assert_eq!((proposal.vnodes, proposal.bytes, proposal.seconds), (8, 3 * 8 * 64 * MIB, 8 + 60));
        let (old, new) = (proposal.nodes[&NodeId(1)], proposal.nodes[&NodeId(4)]);
        assert_eq!((old.vnodes_before, old.vnodes_after, old.bytes_out), (16, 8, new.bytes_in));
        world.start(&adding(4..=6));
        world.settle();
        assert_eq!((1..=6).map(|node| world.owned(node)).collect::<Vec<_>>(), [8; 6]);
        assert!(plan(&world.state, &Goal::default(), &Observations::new(), &world.limits).unwrap().is_empty());
        world.start(&Goal { remove: ids(4..=6), ..Goal::default() });
        world.settle();
        assert_eq!(world.state.ring().spares().count(), 3);
    }
    assert!(world.state.ring().vnodes().all(|vnode| world.state.ids_imply_data((KeyspaceId(1), vnode))));
}

#[test]
fn the_estimate_of_a_shrink_follows_the_node_that_sends_everything() {
    for nodes in [2, 8] {
        let world = World::new(&vec!["a"; nodes], &[]);
        let goal = Goal { remove: ids([1]), ..Goal::default() };
        let proposal = plan(&world.state, &goal, &sized(&world, 0), &world.limits).unwrap();

        let vnodes = (VNODES / nodes) as u64;
        assert_eq!((proposal.nodes[&NodeId(1)].bytes_sent, proposal.seconds), (vnodes * 64 * MIB, vnodes + 60));
    }
}

#[test]
fn copies_change_by_the_same_mechanism() {
    let mut world = World::new(&["a", "b", "c"], &[]);
    world.create_keyspace("ks", &[("eu", 1)]).unwrap();
    for (before, after) in [(1, 3), (3, 2)] {
        let goal = altering(2, &[("eu", after)]);
        let proposal = plan(&world.state, &goal, &Observations::new(), &world.limits).unwrap();
        assert_eq!(proposal.copies, BTreeMap::from([(KeyspaceId(2), (before, after))]));
        world.start(&goal);
        world.settle();
        assert_eq!((world.copies(1), world.copies(2)), (3, after as usize));
    }
}

#[test]
fn zones_and_regions_come_and_go() {
    let mut world = World::new(&["a", "b", "c"], &["d", "us/x"]);
    world.create_keyspace("two", &[("eu", 2)]).unwrap();
    world.start(&Goal { add: ids([4, 5]), ..altering(2, &[("eu", 2), ("us", 1)]) });
    let early = world.create_keyspace("early", &[("us", 1)]).unwrap_err();
    assert!(early.explanation.contains("a plan is running"), "{early}");
    world.settle();
    assert_eq!((world.copies(1), world.copies(2)), (5, 3));
    world.create_keyspace("far", &[("us", 1)]).unwrap();
    let goal = Goal { remove_zones: [zone("us/x"), zone("a")].into(), retire: true, ..Goal::default() };
    assert!(refusal(&world, &goal).starts_with("keyspace far: it would have no replica left"));
    world.apply(&Entry::DropKeyspace(DropKeyspace { name: "far".into(), if_exists: false })).unwrap();
    world.start(&goal);
    world.settle();
    assert_eq!(world.state.schema().keyspace(KeyspaceId(2)).unwrap().replication, factors(&[("eu", 2)]));
    assert_eq!((world.copies(1), world.state_of(1), world.state_of(5)), (3, NodeState::Gone, NodeState::Gone));
}

#[test]
fn refusals_name_cause_and_remedy() {
    let mut world = World::new(&["a", "b", "c"], &["a"]);
    world.create_keyspace("three", &[("eu", 3)]).unwrap();
    for (goal, expected) in [
        (Goal { remove: ids([2]), ..Goal::default() }, "zone eu/b: it would have no node left"),
        (Goal { remove_zones: [zone("b")].into(), ..Goal::default() }, "lower its replication first"),
        (Goal { remove_zones: [zone("z")].into(), ..Goal::default() }, "zone eu/z: no zone of this name"),
        (Goal { remove: ids([4]), ..adding([4]) }, "both added and removed"),
        (adding([9]), "no such node"),
        (altering(2, &[("eu", 4)]), "between 1 and the number of zones, 3"),
        (altering(2, &[("mars", 1)]), "does not exist"),
        (altering(7, &[]), "no such keyspace"),
    ] {
        assert!(refusal(&world, &goal).contains(expected), "{}", refusal(&world, &goal));
    }
    // The spare receives 512 MiB.
    assert!(plan(&world.state, &adding([4]), &sized(&world, 2_688), &world.limits).is_ok());
    let full = plan(&world.state, &adding([4]), &sized(&world, 2_689), &world.limits).unwrap_err();
    assert!(full.explanation.contains("would fill its disk to 81 %"), "{full}");
}

/// Two nodes that bootstrapped at once computed their ranges from rings without each other (CASSANDRA-7069).
#[test]
fn b058_plans_exclude_each_other_and_restores() {
    let mut world = World::at(Level::TWO, &["a", "b", "c"], &["a", "a"]);
    let first = world.start_entry(&adding([4])).unwrap();
    world.create_keyspace("between", &[]).unwrap();
    let second = world.start_entry(&adding([5])).unwrap();
    let (restore, plan) = (Uuid::from_u128(9), Bytes::new());
    let begun = Entry::from(RestoreBegun { restore, plan, keyspaces: vec![], types: vec![], tables: vec![] });
    world.apply(&begun).unwrap();
    assert!(refusal(&world, &adding([4])).contains("a restore is running"));
    world.apply(&Entry::Restored(restore)).unwrap();
    world.apply(&first).unwrap();
    for entry in [&second, &begun] {
        assert!(world.apply(entry).unwrap_err().explanation.contains("a plan is running (a test)"));
    }
    world.settle();
    assert_eq!(world.apply(&first), Ok(Applied::AlreadySo));
    assert_eq!(world.apply(&second).unwrap_err().reason, Reason::OtherVersion);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// No balanced layout keeps more vnodes in place.
    #[test]
    fn a_plan_moves_the_fewest_vnodes(before in 1..6usize, added in 0..5u32, removed in 0..5u32) {
        let world = World::new(&vec!["a"; before], &["a"; 4]);
        let (before, removed) = (before as u32, removed.min(before as u32 + added - 1).min(before as u32));
        let goal = Goal { remove: ids(1..=removed), ..adding(before + 1..=before + added) };
        let proposal = plan(&world.state, &goal, &Observations::new(), &world.limits).unwrap();
        let nodes = (before + added - removed) as usize;
        let held = || (removed + 1..=before).map(|node| world.owned(node));
        let above_quota = held().filter(|held| *held > VNODES / nodes).count();
        let kept = held().map(|held| held.min(VNODES / nodes)).sum::<usize>() + above_quota.min(VNODES % nodes);
        prop_assert_eq!(proposal.vnodes as usize, VNODES - kept);
        let owners = &proposal.target.owners[&zone("a")];
        let moved = (0..).zip(owners).filter(|(vnode, node)| !world.state.ring().owns(**node, Vnode(*vnode)));
        prop_assert_eq!(moved.count(), VNODES - kept);
    }
}
