//! No change of a plan discards the last live copy of a vnode.

use std::collections::BTreeMap;

use trefoil_meta::metadata::{Entry, ForcedRecovery, Refusal, Survivor, TopologyChange};
use trefoil_meta::ring::Phase;
use trefoil_model::{KeyspaceId, NodeId, Stamp, Vnode};

use super::{Goal, VNODES, World, factors, ids};
use crate::repair::Setback;
use crate::topology::Observations;
use crate::topology::last_copies::{LastCopies, check_recovery, unrecorded_before};
use crate::topology::withdrawal::{Copies, Decision, Withdrawal};

const ONE: KeyspaceId = KeyspaceId(2);

/// Nodes 1 to 3, their spares 4 to 6, and the keyspace `one`. All vnodes that `goal` affects are in `phase`.
fn moving(goal: &Goal, phase: Phase) -> World {
    let mut world = World::new(&["a", "b", "c"], &["a", "b", "c"]);
    world.create_keyspace("one", &[("eu", 1)]).unwrap();
    advance(&mut world, goal, phase);
    world
}

fn advance(world: &mut World, goal: &Goal, phase: Phase) {
    world.start(goal);
    for next in [Phase::Learn, Phase::Joint].into_iter().filter(|next| *next <= phase) {
        let ring = world.state.ring();
        let vnodes = ring.vnodes().map(|vnode| (vnode, ring.placement(vnode))).collect();
        world.change(TopologyChange::Advance { phase: next, vnodes }).unwrap();
    }
    assert_eq!(world.count(phase), VNODES);
}

fn to_three_replicas() -> Goal {
    Goal { replication: [(ONE, factors(&[("eu", 3)]))].into(), ..Goal::default() }
}

/// Moves both keyspaces from node 1 to node 4.
fn handing_over() -> Goal {
    Goal { add: ids([4]), remove: ids([1]), ..Goal::default() }
}

fn only_on_node_1(world: &World) -> Vec<Vnode> {
    let ring = world.state.ring();
    let keyspace = world.state.schema().keyspace(ONE).unwrap();
    let vnodes: Vec<_> = ring.vnodes().filter(|it| ring.old_replicas_of(keyspace, *it).contains(NodeId(1))).collect();
    assert!(!vnodes.is_empty() && vnodes.len() < VNODES);
    vnodes
}

/// Removes node 1 as the server does, and returns the warnings.
fn remove_node_1(
    world: &mut World,
    spare: Option<u32>,
    accepts_loss: bool,
    edit: impl FnOnce(&mut Observations),
) -> Result<Vec<String>, Refusal> {
    world.absent.insert(NodeId(1));
    let mut observations = world.observations();
    edit(&mut observations);

    let removal = Entry::Topology(TopologyChange::Remove { node: NodeId(1), spare: spare.map(NodeId) });
    let alive = observations.keys().copied().collect();
    let last = LastCopies::discarded_by(&world.state, &removal, &alive, &observations).unwrap();
    let forward = last.roll_forward(&observations, accepts_loss)?;

    for entry in forward.entries.iter().chain([&removal]) {
        world.apply(entry).unwrap();
    }
    Ok(forward.warnings)
}

/// Whether `node` holds these vnodes of `one` with the data that it has copied.
fn keeps(world: &World, node: u32, vnodes: &[Vnode]) -> bool {
    let (state, node) = (&world.state, NodeId(node));
    vnodes.iter().all(|vnode| {
        state.ring().is_replica(state.schema().keyspace(ONE).unwrap(), *vnode, node)
            && state.unfilled_since(node, (ONE, *vnode)).is_none()
    })
}

#[test]
fn the_new_replicas_keep_their_copies_when_the_only_old_one_is_replaced() {
    for phase in [Phase::Learn, Phase::Joint] {
        let mut world = moving(&to_three_replicas(), phase);
        let vnodes = only_on_node_1(&world);

        let warnings = remove_node_1(&mut world, Some(4), false, |_| {}).unwrap();
        assert!(keeps(&world, 2, &vnodes) && keeps(&world, 3, &vnodes));
        assert_eq!((world.count(Phase::Done), warnings.len()), (vnodes.len(), 1));
        assert!(warnings[0].ends_with("keyspace one; writes that reached only node 1 are lost"), "{warnings:?}");

        world.settle();
        assert_eq!(world.copies(ONE.0), 3);
    }
}

#[test]
fn a_learner_that_has_not_begun_its_copy_does_not_become_a_replica() {
    let mut world = moving(&to_three_replicas(), Phase::Learn);
    let lag = |observations: &mut Observations| observations.get_mut(&NodeId(2)).unwrap().vnodes.clear();
    assert!(remove_node_1(&mut world, Some(4), false, lag).is_err());
}

#[test]
fn vnodes_that_no_learner_has_copied_return_to_their_heir() {
    let mut world = moving(&to_three_replicas(), Phase::Learn);
    let vnodes = only_on_node_1(&world);

    // The first is not copied. The second is, but lacks a write that the dead node has reported.
    let unfilled = |observations: &mut Observations| {
        for seen in observations.values_mut() {
            for (vnode, reconciled) in [(vnodes[0], Stamp::default()), (vnodes[1], Stamp(1))] {
                seen.vnodes.entry(vnode).and_modify(|it| (it.is_filled, it.reconciled) = (false, reconciled));
            }
        }
    };
    assert!(remove_node_1(&mut world, Some(4), false, unfilled).is_err());
    remove_node_1(&mut world, Some(4), true, unfilled).unwrap();

    assert_eq!(world.state.ring().phase(vnodes[0]), Phase::Pending);
    assert!(keeps(&world, 2, &vnodes[1..]));
}

#[test]
fn no_vnode_advances_from_live_replicas_to_a_dead_one() {
    let mut world = World::new(&["a", "b", "c"], &["a"]);
    world.create_keyspace("one", &[("eu", 1)]).unwrap();
    let mut goal = to_three_replicas();
    goal.replication.insert(KeyspaceId(1), factors(&[("eu", 1)]));
    advance(&mut world, &goal, Phase::Joint);

    remove_node_1(&mut world, Some(4), true, |_| {}).unwrap();
    assert_eq!(world.count(Phase::Done), 0, "keyspace `all` would be left on node 1 alone");
}

#[test]
fn a_move_that_other_keyspaces_share_needs_consent_and_complete_copies() {
    let mut world = moving(&handing_over(), Phase::Joint);
    let vnodes = only_on_node_1(&world);
    let refusal = remove_node_1(&mut world, None, false, |_| {}).unwrap_err().to_string();
    assert!(refusal.contains("keyspace one,") && refusal.contains("--accept-loss"), "{refusal}");

    let lag = |observations: &mut Observations| {
        observations.get_mut(&NodeId(4)).unwrap().vnodes.get_mut(&vnodes[0]).unwrap().is_filled = false;
    };
    let warnings = remove_node_1(&mut world, None, true, lag).unwrap();
    assert!(keeps(&world, 4, &vnodes[1..]) && !keeps(&world, 4, &vnodes[..1]));
    assert!(warnings[2].starts_with("1 moving vnodes are not copied completely"), "{warnings:?}");

    // Node 1 no longer owned them when it was removed, and their replicas must be compared all the same.
    assert!(vnodes.iter().all(|vnode| !world.state.may_move(*vnode)));
    world.settle();
}

#[test]
fn an_abort_discards_last_copies_only_if_all_old_replicas_of_a_keyspace_are_down() {
    let world = moving(&handing_over(), Phase::Joint);
    let abort = Entry::Topology(TopologyChange::Abort { plan: world.state.topology().plan().unwrap().id });
    let refusal = |dead| {
        let alive = &ids(1..=6) - &ids([dead]);
        LastCopies::discarded_by(&world.state, &abort, &alive, &Observations::new())
            .map(|last| last.refusal("abort").to_string())
    };

    assert_eq!((refusal(2), refusal(4)), (None, None));
    assert!(refusal(1).unwrap().contains("node 1 is down"));
}

#[test]
fn the_driver_returns_no_vnode_whose_old_replicas_are_down() {
    let mut world = moving(&to_three_replicas(), Phase::Joint);
    let vnodes = only_on_node_1(&world);
    world.limits.replace_after_ms = 0;
    world.absent = ids([1, 3]);

    world.step();
    world.now_ms += world.limits.abort_after_ms;
    world.step();

    assert!(world.count(Phase::Pending) > 0);
    assert!(vnodes.iter().all(|vnode| world.state.ring().phase(*vnode) == Phase::Joint));
}

#[test]
fn no_spare_replaces_a_dead_learner_while_the_old_replicas_are_down() {
    let mut world = World::new(&["a", "b", "c"], &["a", "b", "a"]);
    world.create_keyspace("one", &[("eu", 1)]).unwrap();
    world.start(&Goal { add: ids([4, 5]), remove: ids([1, 2]), ..Goal::default() });
    world.run_until(|world| world.count(Phase::Joint) >= 3);

    // Node 4 replicates nothing yet, but its removal would return the vnodes that node 5 has copied from node 2.
    world.absent = ids([2, 4]);
    world.now_ms += world.limits.replace_after_ms;
    world.step();
    assert!(world.state.ring().is_member(NodeId(4)));
}

/// The decision of `node`, which has lost `keyspace` in these vnodes. `has_copy` gives the answers of the others.
fn withdraw(
    world: &World,
    (node, keyspace, vnodes): (u32, KeyspaceId, &[Vnode]),
    has_copy: impl Fn(u32) -> Option<bool>,
    is_accepted: bool,
) -> Decision {
    let ring = world.state.ring();
    let withdrawn: BTreeMap<_, _> = vnodes.iter().map(|vnode| ((keyspace, *vnode), ring.placement(*vnode))).collect();
    let withdrawal = Withdrawal::new(&world.state, NodeId(node), &withdrawn);

    let questions = withdrawal.questions().into_iter();
    let copies: Copies = questions.filter_map(|(node, slice)| Some(((node, slice), has_copy(node.0)?))).collect();
    withdrawal.decide(&copies, |_| is_accepted)
}

fn commit(world: &mut World, entries: &[Entry]) {
    for entry in entries {
        world.apply(entry).unwrap();
    }
}

fn await_comparison(world: &World, vnodes: &[Vnode]) -> bool {
    vnodes.iter().all(|vnode| !world.state.ids_imply_data((ONE, *vnode)))
}

#[test]
fn the_only_old_replica_completes_a_switch_when_it_loses_its_data() {
    let mut world = moving(&to_three_replicas(), Phase::Joint);
    let vnodes = only_on_node_1(&world);
    let decision = withdraw(&world, (1, ONE, &vnodes[..]), |_| Some(true), false);
    assert!(decision.held.is_empty());

    // The node crashes after the first entry. Its store has withdrawn the vnodes under the earlier placement version.
    let withdrawn: BTreeMap<_, _> = vnodes.iter().map(|it| ((ONE, *it), world.state.ring().placement(*it))).collect();
    commit(&mut world, &decision.entries[..1]);
    let again = Withdrawal::new(&world.state, NodeId(1), &withdrawn).decide(&Copies::new(), |_| false);
    assert_eq!(again.entries, decision.entries[1..]);

    commit(&mut world, &again.entries);
    assert!(keeps(&world, 2, &vnodes) && keeps(&world, 3, &vnodes) && await_comparison(&world, &vnodes));
}

#[test]
fn other_moves_from_a_replica_without_data_are_held_until_the_loss_is_accepted() {
    for (goal, phase, learner) in
        [(to_three_replicas(), Phase::Learn, 2), (handing_over(), Phase::Learn, 4), (handing_over(), Phase::Joint, 4)]
    {
        let mut world = moving(&goal, phase);
        let vnodes = only_on_node_1(&world);
        let lost = (1, ONE, &vnodes[..]);

        let blocked = withdraw(&world, lost, |_| Some(true), false);
        assert!(blocked.entries.is_empty() && blocked.held.len() == vnodes.len());
        assert!(blocked.held.values().all(|setback| matches!(setback, Setback::Sources(_))));

        // Consent does not help while the new replicas are down.
        let silent = withdraw(&world, lost, |_| None, true);
        assert!(silent.entries.is_empty() && matches!(silent.held[&(ONE, vnodes[0])], Setback::Error(_)));

        let accepted = withdraw(&world, lost, |_| Some(true), true);
        commit(&mut world, &accepted.entries);
        assert!(accepted.held.is_empty() && keeps(&world, learner, &vnodes) && await_comparison(&world, &vnodes));
    }
}

#[test]
fn a_loss_returns_the_vnodes_that_no_learner_has_copied() {
    let mut world = moving(&to_three_replicas(), Phase::Learn);
    let vnodes = only_on_node_1(&world);
    let decision = withdraw(&world, (1, ONE, &vnodes[..]), |_| Some(false), false);

    commit(&mut world, &decision.entries);
    assert_eq!(world.count(Phase::Pending), vnodes.len());
}

#[test]
fn a_loss_on_another_node_waits_for_the_only_old_replica() {
    for copy_of_node_1 in [None, Some(false)] {
        let mut world = moving(&to_three_replicas(), Phase::Joint);
        let (vnodes, all) = (only_on_node_1(&world), Vec::from_iter(world.state.ring().vnodes()));
        let has_copy = |node: u32| if node == 1 { copy_of_node_1 } else { Some(true) };
        let decision = withdraw(&world, (2, KeyspaceId(1), &all[..]), has_copy, false);

        commit(&mut world, &decision.entries);
        assert_eq!(Vec::from_iter(decision.held.keys().map(|slice| slice.1)), vnodes);
        assert_eq!(world.count(Phase::Pending), VNODES - vnodes.len());
    }
}

#[test]
fn neither_an_abort_nor_the_driver_relies_on_an_old_replica_without_data() {
    let mut world = moving(&to_three_replicas(), Phase::Joint);
    let vnode = only_on_node_1(&world)[0];
    let lose = |observations: &mut Observations| {
        let seen = observations.get_mut(&NodeId(1)).unwrap();
        seen.withdrawn = 1;
        seen.vnodes.entry(vnode).and_modify(|it| (it.is_filled, it.reconciled) = (false, Stamp::default()));
    };

    let mut observations = world.observations();
    lose(&mut observations);
    let abort = Entry::Topology(TopologyChange::Abort { plan: world.state.topology().plan().unwrap().id });
    assert!(LastCopies::discarded_by(&world.state, &abort, &ids(1..=6), &observations).is_some());

    world.limits.replace_after_ms = 0;
    world.absent = ids([3]);
    world.step_with(lose);
    world.now_ms += world.limits.abort_after_ms;
    world.step_with(lose);
    assert!(world.count(Phase::Pending) > 0 && world.state.ring().phase(vnode) == Phase::Joint);
}

#[test]
fn a_repeated_removal_records_the_loss_that_an_interrupted_one_has_not() {
    let mut world = moving(&handing_over(), Phase::Joint);
    let vnodes = only_on_node_1(&world);
    let (removal, alive) = (Entry::Topology(TopologyChange::Remove { node: NodeId(1), spare: None }), ids(2..=6));
    assert!(unrecorded_before(&world.state, &removal, &alive).is_empty());

    let observations = world.observations();
    let last = LastCopies::discarded_by(&world.state, &removal, &alive, &observations).unwrap();
    let entries = last.roll_forward(&observations, true).unwrap().entries;
    commit(&mut world, &entries[..1]);
    assert_eq!(unrecorded_before(&world.state, &removal, &alive), entries[1..]);

    commit(&mut world, &entries[1..]);
    assert!(await_comparison(&world, &vnodes) && unrecorded_before(&world.state, &removal, &alive).is_empty());
}

fn recover_without_node_1(world: &World) -> ForcedRecovery {
    ForcedRecovery::plan(&[2, 3, 4].map(|node| Survivor { node: NodeId(node), state: world.state.clone() })).unwrap()
}

#[test]
fn a_forced_recovery_completes_the_switches_to_the_last_copies() {
    for (goal, learner) in [(to_three_replicas(), 2), (handing_over(), 4)] {
        let mut world = moving(&goal, Phase::Joint);
        let (vnodes, recovery) = (only_on_node_1(&world), recover_without_node_1(&world));
        let warnings = check_recovery(&world.state, &recovery, false).unwrap();
        assert!(warnings.len() == 1 && warnings[0].contains("last copies of keyspace one;"), "{warnings:?}");

        world.state = recovery.state().clone();
        assert_eq!(world.count(Phase::Done), vnodes.len());
        assert!(keeps(&world, learner, &vnodes) && await_comparison(&world, &vnodes));
    }
}

#[test]
fn a_forced_recovery_discards_the_copies_of_learners_only_with_consent() {
    let world = moving(&to_three_replicas(), Phase::Learn);
    let recovery = recover_without_node_1(&world);

    let refusal = check_recovery(&world.state, &recovery, false).unwrap_err().to_string();
    assert!(refusal.contains("keyspace one;") && refusal.contains("--accept-loss"), "{refusal}");
    assert!(check_recovery(&world.state, &recovery, true).unwrap()[0].contains("discard"));
}
