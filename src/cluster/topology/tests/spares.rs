//! Replacing and removing dead nodes.

use trefoil_meta::metadata::{Applied, TopologyChange};
use trefoil_meta::ring::{NodeState, Phase};
use trefoil_model::{KeyspaceId, NodeId, Vnode};

use super::{VNODES, World, adding, ids};
use crate::topology::{Step, Wait, Waiting};

fn overdue(founders: &[&str], spares: &[&str], silent: &[u32]) -> World {
    let mut world = World::new(founders, spares);
    (world.absent, world.now_ms) = (ids(silent.iter().copied()), world.limits.replace_after_ms);
    world
}

fn held_back(step: &Step, node: u32, reason: Wait) {
    assert!(step.entries.is_empty() && step.waiting.contains(&Waiting { node: NodeId(node), reason }), "{step:?}");
}

fn remove(node: u32, spare: Option<u32>) -> TopologyChange {
    TopologyChange::Remove { node: NodeId(node), spare: spare.map(NodeId) }
}

#[test]
fn a_spare_replaces_a_node_that_most_voters_have_not_heard_for_long_enough() {
    let mut world = overdue(&["a", "b", "c"], &["a", "c"], &[3]);
    world.now_ms -= 2_000;
    assert_eq!(world.step(), Step::default());
    assert_eq!(world.step_with(|all| all.get_mut(&NodeId(2)).unwrap().silent_ms.clear()), Step::default());
    let after_ms = std::mem::take(&mut world.limits.replace_after_ms);
    assert_eq!(world.step(), Step::default());
    world.limits.replace_after_ms = after_ms;
    world.step();
    let slice = (KeyspaceId(1), Vnode(0));
    assert_eq!((world.state_of(3), world.state.unfilled_since(NodeId(5), slice)), (NodeState::Down, Some(2)));
    assert!(!world.state.ids_imply_data(slice) && world.change(TopologyChange::Retire { node: NodeId(3) }).is_err());
    world.create_keyspace("later", &[]).unwrap();
    assert_eq!(world.state.unfilled_since(NodeId(5), (KeyspaceId(2), Vnode(0))), None);
    world.settle();
    assert_eq!((world.state_of(3), world.owned(5), world.state_of(4)), (NodeState::Gone, VNODES, NodeState::Joining));
    assert_eq!(world.change(remove(3, Some(4))), Ok(Applied::AlreadySo));
}

#[test]
fn no_spare_steps_in_while_that_is_unsafe() {
    held_back(&overdue(&["a", "b", "c"], &["a", "c"], &[3, 5]).step(), 3, Wait::Spare);
    held_back(&overdue(&["a", "b", "c", "d", "e"], &["c"], &[2, 3]).step(), 3, Wait::Safety);
    let mut world = overdue(&["a", "b", "c"], &["c"], &[3]);
    held_back(&world.step_with(|all| all.get_mut(&NodeId(1)).unwrap().withdrawn = 1), 3, Wait::Safety);
    world.create_keyspace("single", &[("eu", 1)]).unwrap();
    held_back(&world.step(), 3, Wait::SoleCopy);
}

#[test]
fn one_node_is_replaced_at_a_time() {
    let founders = ["a", "b", "c", "a", "b", "c", "a", "b", "c"];
    let mut world = overdue(&founders, &["a", "a"], &[4, 7]);
    world.step();
    let unfilled = |all: &mut crate::topology::Observations| all.values_mut().for_each(|seen| seen.vnodes.clear());
    held_back(&world.step_with(unfilled), 7, Wait::Safety);
    world.run_until(|world| [4, 7].map(|node| world.state_of(node)) == [NodeState::Gone; 2]);
}

#[test]
fn the_survivors_of_a_zone_share_the_vnodes_but_its_last_node_needs_a_spare() {
    let mut world = World::new(&["a", "b", "c", "a", "a"], &["a"]);
    for (change, expected) in
        [(remove(2, None), "join a node in that zone"), (remove(2, Some(6)), "it is in zone eu/a")]
    {
        assert!(world.change(change).unwrap_err().explanation.contains(expected));
    }
    world.change(remove(4, None)).unwrap();
    world.settle();
    assert_eq!((world.owned(1), world.owned(5)), (VNODES / 2, VNODES / 2));
}

#[test]
fn a_plan_goes_on_after_its_source_or_its_target_is_replaced() {
    for dead in [1, 4] {
        let mut world = World::new(&["a", "b", "c"], &["a", "b", "c", "a"]);
        world.start(&adding(4..=6));
        world.run_until(|world| world.count(Phase::Done) > VNODES / 2);
        (world.absent, world.now_ms) = (ids([dead]), world.limits.replace_after_ms);
        world.settle();
        assert_eq!((world.state_of(dead), world.owned(7), world.owned(5)), (NodeState::Gone, VNODES / 2, VNODES / 2));
    }
}
