//! Each condition of the driver holds a move back, and names its node.

use std::collections::BTreeMap;

use trefoil_meta::metadata::{Entry, Plan, PlanOutcome, RepairChange, RepairStarter, RepairState, TopologyChange};
use trefoil_meta::ring::{NodeState, Phase};
use trefoil_model::{
    ColumnDefinition, ColumnKind, CreateTable, KeyspaceId, NodeId, Stamp, TableId, TableOptions, Type,
};
use uuid::Uuid;

use super::{VNODES, World, adding, factors, ids};
use crate::topology::{Goal, Observations, Step, VnodeProgress, Wait, Waiting, plan};

/// Three nodes that have begun to double, with the first batch in `phase`.
fn doubling(phase: Phase) -> World {
    let mut world = World::new(&["a", "b", "c"], &["a", "b", "c"]);
    world.start(&adding(4..=6));
    world.run_until(|world| world.count(phase) > 0);
    world
}

fn progress_of(node: u32, edit: impl Fn(&mut VnodeProgress)) -> impl Fn(&mut Observations) {
    move |all| all.get_mut(&NodeId(node)).unwrap().vnodes.values_mut().for_each(&edit)
}

/// Ten seconds, and the last step.
fn linger(world: &mut World, edit: impl Fn(&mut Observations)) -> Step {
    (0..10).map(|_| world.step_with(&edit)).collect::<Vec<_>>().pop().unwrap()
}

fn waits_only_for(step: &Step, node: u32, reason: Wait) {
    assert_eq!(Vec::from_iter(&step.waiting), [&Waiting { node: NodeId(node), reason }]);
}

#[test]
fn joint_waits_for_every_holder_under_the_present_placement() {
    let mut world = doubling(Phase::Learn);
    waits_only_for(&linger(&mut world, progress_of(5, |it| it.is_filled = false)), 5, Wait::Copy);
    waits_only_for(&linger(&mut world, progress_of(2, |it| it.placement -= 1)), 2, Wait::Metadata);
    world.absent = ids([3]);
    waits_only_for(&linger(&mut world, |_| {}), 3, Wait::Unreachable);
    assert_eq!((world.count(Phase::Learn), world.count(Phase::Joint)), (world.limits.learning_max, 0));
}

#[test]
fn barriers_overlap_and_hold_until_the_latest_clock_is_reconciled() {
    let mut world = doubling(Phase::Joint);
    let ahead = |all: &mut Observations| all.get_mut(&NodeId(1)).unwrap().clock = Stamp(60_000_000);
    let step = linger(&mut world, ahead);
    assert!(step.waiting.iter().all(|waiting| waiting.reason == Wait::Barrier), "{step:?}");
    assert_eq!(world.count(Phase::Joint), VNODES / 2);
    world.now_ms = 60_000;
    assert_eq!(world.step().entries, []);
    waits_only_for(&linger(&mut world, progress_of(6, |it| it.reconciled = Stamp(0))), 6, Wait::Barrier);
    waits_only_for(&linger(&mut world, progress_of(4, |it| it.awaits_backup = true)), 4, Wait::Backup);
    assert_eq!(world.count(Phase::Joint), VNODES / 2);
    world.change(TopologyChange::SkipBackup { plan: world.state.topology().plan().unwrap().id }).unwrap();
    linger(&mut world, progress_of(4, |it| it.awaits_backup = true));
    assert_eq!(world.state.topology().ended_plan().unwrap().outcome, PlanOutcome::Finished);
}

#[test]
fn the_vnodes_of_an_absent_learner_return_to_pending_until_it_is_back() {
    let mut world = doubling(Phase::Joint);
    world.absent = ids([4]);
    linger(&mut world, |_| {});
    assert!(world.count(Phase::Joint) > 0);
    world.now_ms += world.limits.abort_after_ms;
    waits_only_for(&linger(&mut world, |_| {}), 4, Wait::Unreachable);
    assert_eq!(world.count(Phase::Pending), VNODES / 2);
    world.absent.clear();
    world.settle();
}

#[test]
fn a_loss_stops_a_move_until_the_replicas_are_compared() {
    let mut world = doubling(Phase::Joint);
    let ring = world.state.ring().clone();
    let vnode = ring.vnodes().find(|vnode| ring.phase(*vnode) == Phase::Joint).unwrap();
    // The first report was overtaken by Joint.
    let vnodes = BTreeMap::from([(vnode, ring.placement(vnode) - 1)]);
    world.apply(&Entry::Withdrawn { node: NodeId(5), vnodes }).unwrap();
    let vnodes = world.state.unrecorded_losses(NodeId(5), &[(KeyspaceId(1), vnode)]);
    world.apply(&Entry::Withdrawn { node: NodeId(5), vnodes }).unwrap();
    assert!(world.state.unrecorded_losses(NodeId(1), &[(KeyspaceId(1), vnode)]).is_empty());
    linger(&mut world, |_| {});
    waits_only_for(&linger(&mut world, |_| {}), 1, Wait::Comparison);
    assert_eq!((world.count(Phase::Pending), world.state.ring().phase(vnode)), (1, Phase::Pending));
    world.settle();
}

#[test]
fn a_leaving_node_delivers_its_hints_and_hands_over_its_vote() {
    let mut world = World::new(&["a", "b", "c"], &["a"]);
    world.start(&Goal { remove: ids([1]), retire: true, ..adding([4]) });
    while world.count(Phase::Done) < VNODES {
        world.step();
    }
    waits_only_for(&linger(&mut world, |all| all.get_mut(&NodeId(1)).unwrap().hints = 1), 1, Wait::Hints);
    waits_only_for(&linger(&mut world, |_| {}), 1, Wait::Vote);
    world.settle();
    assert_eq!((world.state_of(1), world.owned(4)), (NodeState::Gone, VNODES));
}

#[test]
fn an_abort_keeps_the_vnodes_that_have_moved() {
    let mut world = doubling(Phase::Joint);
    world.abort();
    assert_eq!((world.owned(1), world.state_of(4)), (VNODES, NodeState::Joining));
    world.start(&adding(4..=6));
    world.run_until(|world| world.count(Phase::Done) > VNODES / 2);
    let moved = world.count(Phase::Done) - VNODES / 2;
    world.abort();
    assert_eq!((world.state.topology().plan(), world.owned(4), world.state_of(4)), (None, moved, NodeState::Serving));
}

#[test]
fn an_abort_reverses_a_change_of_zones_and_replication() {
    let mut world = World::new(&["a", "b", "c"], &["us/x"]);
    let before = world.state.clone();
    let replication = BTreeMap::from([(KeyspaceId(1), factors(&[("eu", 2), ("us", 1)]))]);
    world.start(&Goal { replication, ..adding([4]) });
    world.run_until(|world| world.count(Phase::Done) > 0);
    world.abort();
    assert!(world.state.topology().plan().unwrap().is_reversed);
    world.settle();
    assert_eq!(world.state.ring().owners(), before.ring().owners());
    assert!(world.state.schema().keyspaces().eq(before.schema().keyspaces()));
    assert_eq!(
        (world.state.topology().ended_plan().unwrap().outcome, world.state_of(4)),
        (PlanOutcome::Aborted, NodeState::Joining)
    );
}

#[test]
fn a_seeded_region_learns_all_vnodes_at_once_and_can_be_cut() {
    let mut world = World::new(&["a", "b", "c"], &["us/x"]);
    let proposal = plan(&world.state, &adding([4]), &Observations::new(), &world.limits).unwrap();
    let seeded = Plan { id: Uuid::from_u128(1), seeded: ["us".to_owned()].into(), ..Plan::default() };
    world.apply(&proposal.start(seeded)).unwrap();
    world.step();
    assert_eq!(world.count(Phase::Learn), VNODES);
    assert!(world.change(TopologyChange::CutRegion { region: "eu".into() }).is_err());
    world.change(TopologyChange::CutRegion { region: "us".into() }).unwrap();
    world.settle();
    assert_eq!((world.copies(1), world.state_of(4)), (3, NodeState::Gone));
}

#[test]
fn a_seeded_region_is_audited_locally_then_globally_before_it_counts() {
    let mut world = World::new(&["a", "b", "c"], &["us/x"]);
    let key = ColumnDefinition { name: "k".into(), ty: Type::Text, kind: ColumnKind::PartitionKey };
    let (keyspace, name, options) = ("all".into(), "t".into(), TableOptions::default());
    let table = CreateTable { keyspace, name, columns: vec![key], options, if_not_exists: false };
    world.apply(&Entry::CreateTable { id: TableId(Uuid::from_u128(1)), table }).unwrap();
    let proposal = plan(&world.state, &adding([4]), &Observations::new(), &world.limits).unwrap();
    let seeded = Plan { id: Uuid::from_u128(1), seeded: ["us".to_owned()].into(), ..Plan::default() };
    world.apply(&proposal.start(seeded)).unwrap();
    let waits = |world: &mut World, reason: Wait| {
        world.step();
        world.step();
        assert_eq!(world.step().waiting, [Waiting { reason, node: NodeId(4) }].into());
        assert_eq!(world.count(Phase::Learn), VNODES);
    };
    let end = |world: &mut World, state: RepairState| {
        let (job, placement_sum) = (world.state.repairs().open_jobs().next().unwrap().id, world.state.placement_sum());
        let (at, unproven, summary) = Default::default();
        world
            .apply(&Entry::Repair(RepairChange::End {
                job,
                state,
                at,
                placement_sum,
                unproven,
                summary,
                coverage: None,
                extent: None,
            }))
            .unwrap();
    };
    waits(&mut world, Wait::LocalAudit);
    end(&mut world, RepairState::Proven);
    for state in [RepairState::Differing, RepairState::Cancelled, RepairState::NotProven] {
        waits(&mut world, Wait::GlobalAudit);
        end(&mut world, state);
    }
    waits(&mut world, Wait::Unproven);
    let spec = world.state.repairs().jobs().last().unwrap().spec.clone();
    let by_hand =
        RepairChange::Start { key: "by hand".into(), spec, starter: RepairStarter::Operator, at: Default::default() };
    world.apply(&Entry::Repair(by_hand)).unwrap();
    end(&mut world, RepairState::Proven);
    world.step();
    assert_eq!(world.count(Phase::Joint), VNODES);
}
