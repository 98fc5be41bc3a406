//! Repair jobs under crashes, pauses and metadata changes.
//!
//! In every history, `world.rs` checks that a table counts as proven only if it is, and that no node is in two batches.

mod claims;
mod incremental;
mod nights;
mod results;
mod schedule;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{
    Entry, Level, Reason, RepairChange, RepairCounts, RepairJob, RepairMode, RepairScope, RepairSpec, RepairStarter,
    RepairState, RepairSummary,
};
use trefoil_model::{DropTable, NodeId, Stamp, Vnode};

use crate::soak;
use RepairMode::{Audit, Reconcile};
use world::{SECOND, TABLES, VNODES, World, table_id};

/// Each vnode of each table.
const UNITS: u64 = VNODES as u64 * TABLES.len() as u64;

/// The differing rows of [`damaged`].
const DAMAGE: u64 = 12;

fn spec(mode: RepairMode) -> RepairSpec {
    RepairSpec { scope: RepairScope::All, regions: BTreeSet::new(), mode, dry_run: false, give_up_after_s: 120 }
}

/// A world with differences in the first two tables, and with writes that only one replica has.
fn damaged(seed: u64) -> World {
    let mut world = World::new(seed, crate::levels::of_seed(seed));
    world.damage = (0..4).map(|at| ((table_id(at % 2), Vnode(at as u32 * 5)), DAMAGE / 4)).collect();
    (0..20).for_each(|_| world.write());
    world
}

fn summary(job: &RepairJob) -> &RepairSummary {
    &job.end.as_ref().unwrap().1
}

/// Whether an audit has verified each table.
fn verified(world: &World) -> [bool; 3] {
    [0, 1, 2]
        .map(|index| world.state.repairs().verification(table_id(index)).is_some_and(|it| it.verified_at.is_some()))
}

fn start_incremental(world: &mut World, spec: RepairSpec) -> Result<u64, Reason> {
    let key = format!("incremental {}", world.state.epoch());
    let start = RepairChange::Start { key, spec, starter: RepairStarter::OperatorIncremental, at: world.time() };
    world.commit(Entry::Repair(start)).map_err(|refusal| refusal.reason)?;
    Ok(world.state.repairs().jobs().last().unwrap().id)
}

/// When an incremental audit last proved each table.
fn changes_verified(world: &World) -> [Option<Stamp>; 3] {
    [0, 1, 2].map(|index| world.state.repairs().changes_verified_at(table_id(index)))
}

fn pause(world: &mut World, job: u64, paused: bool) {
    world.commit(Entry::Repair(RepairChange::Pause { job, paused })).unwrap();
}

/// Raises the placement version of a vnode, as when a replica has lost it.
fn renumber(world: &mut World, vnode: u32) {
    let vnodes = BTreeMap::from([(Vnode(vnode), world.state.ring().placement(Vnode(vnode)))]);
    world.commit(Entry::Withdrawn { node: NodeId(4), vnodes }).unwrap();
}

#[test]
fn a_job_survives_the_crash_of_any_node_at_any_step() {
    for mode in [Audit, Reconcile] {
        let mut calm = damaged(1);
        let job = calm.start_job(spec(mode));
        calm.finish(job);
        for (step, node) in (0..calm.now.0 / SECOND).flat_map(|step| (1..=6).map(move |node| (step, NodeId(node)))) {
            let mut world = damaged(1);
            let job = world.start_job(spec(mode));
            world.run(step);
            world.crash(node);
            world.run(1 + step % 12);
            world.start_node(node);
            let job = world.finish(job);
            assert_eq!(job.state, RepairState::Proven, "{mode:?}: {node} crashed at step {step}: {job:?}");
            if mode == Audit {
                // At most the batch that ran when the driver changed is repeated.
                assert!(world.audits.len() as u64 <= UNITS + 8, "{node} at step {step}: {}", world.audits.len());
                assert_eq!((summary(&job).counts.healed, verified(&world)), (DAMAGE, [true; 3]));
            }
        }
    }
}

#[test]
fn an_audit_continues_after_a_crash_of_all_nodes() {
    let mut world = damaged(1);
    let job = world.start_job(spec(Audit));
    while world.audits.len() < 20 {
        world.tick();
    }
    (1..=6).for_each(|node| world.start_node(NodeId(node)));
    let job = world.finish(job);
    assert_eq!(summary(&job).counts, RepairCounts { compared: 10 * UNITS, differing: DAMAGE, healed: DAMAGE });
    assert_eq!((job.state, world.audits.len() as u64), (RepairState::Proven, UNITS));
}

/// One random fault or change.
fn disturb(world: &mut World, job: u64) {
    let (node, vnode) = (NodeId(1 + world.random.below(6) as u32), world.random.below(u64::from(VNODES)) as u32);
    match world.random.below(10) {
        0 | 1 => world.crash(node),
        2..=5 if !world.node(node).is_up => world.start_node(node),
        2 => world.node(node).file = None,
        3 => renumber(world, vnode),
        4 => world.has_quorum = !world.has_quorum,
        5 => {
            let (keyspace, name) = *world.random.pick(&TABLES);
            let table = DropTable { keyspace: keyspace.into(), name: name.into(), if_exists: true };
            world.commit(Entry::DropTable(table)).unwrap();
        }
        6 | 7 => pause(world, job, vnode % 2 == 0),
        _ => world.write(),
    }
}

#[test]
fn random_histories_prove_only_what_is_equal() {
    let mut verdicts = BTreeSet::new();
    for seed in soak::seeds(200) {
        println!("seed {seed}");
        let mut world = damaged(seed);
        let mode = if seed % 2 == 0 { Audit } else { Reconcile };
        let regions = world.random.maybe(4, |_| "eu".to_owned()).into_iter().collect();
        let dry_run = world.random.one_in(4);
        let job = world.start_job(RepairSpec { regions, dry_run, give_up_after_s: 30, ..spec(mode) });
        world.is_lossy = world.random.one_in(2);
        world.stuck = world.random.maybe(6, |random| NodeId(1 + random.below(6) as u32));
        world.bad.extend(world.random.maybe(6, |random| Vnode(random.below(u64::from(VNODES)) as u32)));
        for _ in 0..world.random.below(30) {
            let ticks = world.random.below(if mode == Audit { 12 } else { 3 });
            world.run(ticks);
            disturb(&mut world, job);
        }
        world.has_quorum = true;
        pause(&mut world, job, false);
        for node in (1..=6).map(NodeId) {
            if !world.node(node).is_up && (node.0 == 6 || !world.random.one_in(4)) {
                world.start_node(node);
            }
        }
        let job = world.finish(job);
        assert_eq!(job.state == RepairState::NotProven, !summary(&job).findings.is_empty(), "{job:?}");
        verdicts.insert(format!("{mode:?} {:?}", job.state));
    }
    assert!(soak::parameter::<u64>("seed").is_some() || verdicts.len() == 5, "{verdicts:?}");
}

/// Reaper kept retrying segments that it had planned before a topology change. Here the job plans again, audits the
/// moved vnodes under their new placement and the others once, and a result from before the change is not recorded.
#[test]
fn b071_a_placement_change_replans_the_audit() {
    let mut world = damaged(1);
    let job = world.start_job(spec(Audit));
    while world.audits.len() < 16 {
        world.tick();
    }
    let repeated = world.audits.iter().filter(|(_, vnode, _)| *vnode == Vnode(0)).count() as u64;
    assert!(repeated > 0);
    let (state, placement_sum) = (RepairState::Proven, world.state.placement_sum());
    [0, 15].into_iter().for_each(|vnode| renumber(&mut world, vnode));
    let (unproven, summary) = Default::default();
    world
        .commit(Entry::Repair(RepairChange::End {
            job,
            state,
            at: world.time(),
            placement_sum,
            unproven,
            summary,
            coverage: None,
            extent: None,
        }))
        .unwrap();
    assert_eq!((world.job(job).state, verified(&world)), (RepairState::Active, [false; 3]));
    assert_eq!(world.finish(job).state, RepairState::Proven);
    assert_eq!((world.audits.len() as u64, verified(&world)), (UNITS + repeated, [true; 3]));
}

#[test]
fn a_move_abandons_only_the_batches_of_its_vnodes() {
    for changes_per_batch in [2, 20] {
        let mut world = damaged(1);
        world.vnode_us = 100 * SECOND;
        let job = world.start_job(spec(Audit));
        let others = |world: &World| world.audits.iter().filter(|(_, vnode, _)| *vnode != Vnode(15)).count() as u64;

        while others(&world) < UNITS - 3 {
            assert!(world.now.0 < 4 * u64::from(VNODES) * world.vnode_us, "{} units", others(&world));
            renumber(&mut world, 15);
            world.run(100 / changes_per_batch);
        }
        assert_eq!((world.finish(job).state, others(&world)), (RepairState::Proven, UNITS - 3));
    }
}

#[test]
fn a_vnode_that_fails_or_hangs_does_not_hold_up_the_others() {
    for hangs in [false, true] {
        let mut world = damaged(1);
        (world.bad, world.hangs) = ([Vnode(2)].into(), hangs);
        let job =
            world.start_job(RepairSpec { scope: RepairScope::Keyspace { keyspace: "whole".into() }, ..spec(Audit) });
        world.tick_us = if hangs { 20 * SECOND } else { SECOND };
        let job = world.finish(job);
        let RepairSummary { vnodes, vnodes_checked, findings, counts, .. } = summary(&job);
        assert_eq!((job.state, vnodes - vnodes_checked, counts.healed), (RepairState::NotProven, 2, DAMAGE));
        assert_eq!((findings.len(), findings[0].vnodes, findings[0].first), (1, 1, Vnode(2)), "{findings:?}");
        assert_eq!(verified(&world), [false; 3]);
    }
}

#[test]
fn a_region_that_stays_away_leaves_only_its_keyspaces_unproven() {
    for mode in [Audit, Reconcile] {
        let mut world = World::new(1, Level::NEWEST);
        (1..=3).for_each(|node| world.crash(NodeId(node)));
        world.has_quorum = false;
        let job = world.start_job(spec(mode));
        world.run(200);
        let progress = world.with_driver(NodeId(4), |driver, view| driver.progress(view, job)).unwrap();
        assert_eq!(progress.unrecorded_end.unwrap().1, RepairState::NotProven);
        world.has_quorum = true;
        let job = world.finish(job);
        let [finding] = &summary(&job).findings[..] else { panic!("{job:?}") };
        assert_eq!(
            (&*finding.object, finding.vnodes, &*finding.reason),
            ("whole", VNODES, "node 1 is down or unreachable")
        );
        assert_eq!(verified(&world), [false, false, mode == Audit]);
    }
}

#[test]
fn a_verdict_that_could_not_be_recorded_is_dropped_when_nodes_return() {
    let mut world = damaged(1);
    let job = world.start_job(spec(Audit));
    (4..=6).for_each(|node| world.crash(NodeId(node)));
    world.has_quorum = false;
    world.run(200);
    (4..=6).for_each(|node| world.start_node(NodeId(node)));
    world.run(10);
    world.has_quorum = true;
    assert_eq!(world.finish(job).state, RepairState::Proven);
}

#[test]
fn a_job_whose_only_table_is_dropped_proves_nothing() {
    let mut world = damaged(1);
    let job = world.start_job(RepairSpec { scope: RepairScope::Keyspace { keyspace: "part".into() }, ..spec(Audit) });
    world.commit(Entry::DropTable(DropTable { keyspace: "part".into(), name: "c".into(), if_exists: false })).unwrap();
    assert_eq!(world.finish(job).state, RepairState::NotProven);
}

#[test]
fn only_complete_proofs_move_verified_at() {
    let mut world = damaged(1);
    let run = |world: &mut World, spec| {
        let job = world.start_job(spec);
        (world.finish(job).state, verified(world))
    };
    assert_eq!(run(&mut world, spec(Reconcile)), (RepairState::Proven, [false; 3]));
    let dry_run = RepairSpec { dry_run: true, ..spec(Audit) };
    assert_eq!(run(&mut world, dry_run.clone()), (RepairState::Differing, [false, false, true]));
    let one_region = RepairSpec { regions: ["us".to_owned()].into(), ..spec(Audit) };
    assert_eq!(run(&mut world, one_region), (RepairState::Proven, [false, false, true]));
    assert_eq!(run(&mut world, dry_run), (RepairState::Proven, [true; 3]));
}

#[test]
fn reconcile_says_where_ids_prove_nothing() {
    let mut world = damaged(1);
    renumber(&mut world, 3);
    world.commit(Entry::PurgeSuspended { table: table_id(2), until: Stamp(i64::MAX) }).unwrap();
    let job = world.start_job(spec(Reconcile));
    let job = world.finish(job);
    let [backdated, rebuilt] = &summary(&job).findings[..] else { panic!("{job:?}") };
    assert!(backdated.object == "part.c" && backdated.reason.contains("backdated"), "{backdated:?}");
    assert!(rebuilt.first == Vnode(3) && rebuilt.reason.contains("--mode audit"), "{rebuilt:?}");
    assert!(world.now.0 < 60 * SECOND, "it does not wait for what cannot come");
}

#[test]
fn a_paused_job_keeps_its_progress_and_lets_the_next_one_run() {
    let mut world = damaged(1);
    let (first, second) = (world.start_job(spec(Audit)), world.start_job(spec(Audit)));
    world.run(30);
    let checked = |world: &mut World, job| {
        world.with_driver(NodeId(1), |driver, view| driver.progress(view, job)).unwrap().summary.vnodes_checked
    };
    assert_eq!(checked(&mut world, second), 0);
    pause(&mut world, first, true);
    world.run(10);
    let before = checked(&mut world, first);
    assert_eq!(world.finish(second).state, RepairState::Proven);
    // Longer than the job's patience, with a replica and the driver away.
    world.crash(NodeId(1));
    world.run(300);
    world.start_node(NodeId(1));
    world.run(20);
    assert!(before > 0 && checked(&mut world, first) == before);
    pause(&mut world, first, false);
    assert_eq!((world.finish(first).state, world.audits.len() as u64), (RepairState::Proven, 2 * UNITS));
}
