//! The nightly incremental audit: when a night has one, how it shares the window, and what it proves.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{Applied, Entry, Level, Reason, RepairChange, RepairJob, RepairMode, RepairState};
use trefoil_model::{NodeId, Vnode};

use super::nights::{begin_night, disturb, overdue, set_window};
use super::world::{SECOND, VNODES, World, table_id};
use super::{UNITS, changes_verified, spec, start_incremental, summary, verified};
use crate::soak;

const WINDOW_S: u32 = 7_200;

/// A full audit takes about three nights: a vnode takes ten minutes in each of two keyspaces.
fn large(seed: u64) -> World {
    let mut world = World::new(seed, Level::NEWEST);
    world.vnode_us = 600 * SECOND;
    set_window(&mut world, WINDOW_S).unwrap();
    world
}

/// Runs the open jobs to their end, and returns them.
fn finish_all(world: &mut World) -> Vec<RepairJob> {
    let open: Vec<u64> = world.state.repairs().open_jobs().map(|job| job.id).collect();
    open.into_iter().map(|job| world.finish(job)).collect()
}

fn night(world: &mut World) -> Vec<RepairJob> {
    begin_night(world);
    finish_all(world)
}

/// The seconds from the start of a night to the end of one of its jobs.
fn ended_after_s(job: &RepairJob) -> u32 {
    ((job.end.as_ref().unwrap().0.0 - job.started_at.0) / SECOND as i64) as u32
}

fn switch(world: &mut World, enabled: bool) -> Result<Applied, Reason> {
    world.commit(Entry::Repair(RepairChange::NightlyIncremental { enabled })).map_err(|refusal| refusal.reason)
}

#[test]
fn a_cluster_whose_cycle_takes_many_nights_proves_all_changes_every_night() {
    for (vnode_s, cycle_nights) in [(120, 3..=4), (1_200, 15..=17)] {
        let mut world = World::new(1, Level::NEWEST);
        world.vnode_us = vnode_s * SECOND;
        set_window(&mut world, 1_800).unwrap();
        let first = world.start_job(spec(RepairMode::Audit));
        world.tick_us = 10 * SECOND;
        world.finish(first);
        assert_eq!(night(&mut world).len(), 2, "the length of the cycle is not known yet");

        for _ in 0..18 {
            world.damage.insert((table_id(1), Vnode(7)), 2);
            let [_, changes, rotation] = &night(&mut world)[..] else { panic!("{:?}", world.state.repairs().jobs()) };
            assert!(
                world.state.repairs().is_incremental(changes.id) && !world.state.repairs().is_incremental(rotation.id)
            );
            assert_eq!((changes.state, rotation.state), (RepairState::Proven, RepairState::Proven));
            assert_eq!((summary(changes).vnodes_checked, summary(changes).counts.healed), (UNITS, 2));
            assert!(summary(rotation).vnodes_checked < UNITS);
            assert_eq!(changes_verified(&world), [Some(changes.started_at); 3]);
        }
        let nights = world.state.repairs().audit_cycle_nights().unwrap();
        assert!(cycle_nights.contains(&nights), "{nights}");
        assert_eq!((verified(&world), overdue(&world, 23)), ([true; 3], [false; 3]));
    }
}

#[test]
fn a_small_cluster_needs_none() {
    let mut world = World::new(1, Level::NEWEST);
    assert_eq!([(); 3].map(|()| night(&mut world).len()), [2; 3]);
}

#[test]
fn one_that_does_not_fit_leaves_the_full_audit_its_time_and_its_next_vnodes() {
    let mut world = large(1);
    world.vnode_us = 300 * SECOND;
    world.changed_percent = 100;
    night(&mut world);

    for _ in 0..6 {
        let before = world.proofs.clone();
        let last_proof = |vnode: &Vnode| before.get(&(table_id(0), *vnode)).map(|at| at.0 / (86_400 * SECOND as i64));
        let full = begin_night(&mut world);
        let changes = world.finish(full - 1);
        assert!(world.state.repairs().is_incremental(changes.id));

        let done: BTreeSet<Vnode> = world.audits.iter().map(|(_, vnode, _)| *vnode).collect();
        let left: Vec<Vnode> = (0..VNODES).map(Vnode).filter(|vnode| !done.contains(vnode)).collect();
        let deferred = world.state.deferred_vnodes(summary(&changes));
        assert_eq!((changes.state, changes_verified(&world)), (RepairState::Proven, [None; 3]));
        assert!(!left.is_empty() && deferred >= 3 * left.len() as u64, "{changes:?}");
        assert!(left.iter().map(last_proof).min() < done.iter().map(last_proof).max(), "{left:?}");
        assert!(left.iter().map(last_proof).min() <= done.iter().map(last_proof).min(), "{left:?}");
        assert!((WINDOW_S / 4 * 3..WINDOW_S / 8 * 7).contains(&ended_after_s(&changes)), "{changes:?}");
        assert_eq!(world.proofs, before);

        // The full audit finishes the vnode that it has begun.
        let full = world.finish(full);
        assert!(ended_after_s(&full) < WINDOW_S + 700 && summary(&full).vnodes_checked >= 6, "{full:?}");
    }
    assert_eq!(verified(&world), [true; 3]);
}

#[test]
fn partial_nights_add_up_to_an_incremental_proof() {
    let mut world = large(1);
    night(&mut world);

    let second = night(&mut world);
    assert!(world.state.deferred_vnodes(summary(&second[1])) > 0, "vnodes without a proof are compared in full");
    assert_eq!(changes_verified(&world), [None; 3]);
    assert!(ended_after_s(&second[2]) < WINDOW_S + 1_300, "{second:?}");

    night(&mut world);
    let fourth = night(&mut world);
    assert_eq!(changes_verified(&world), [Some(fourth[1].started_at); 3]);
}

#[test]
fn one_that_hangs_is_abandoned_within_the_window() {
    let mut world = large(1);
    night(&mut world);
    world.bad = [Vnode(0)].into();
    world.hangs = true;

    let [_, changes, full] = &night(&mut world)[..] else { panic!("{:?}", world.state.repairs().jobs()) };
    assert!(ended_after_s(changes) < WINDOW_S / 8 * 7 + 100, "{changes:?}");
    assert!(world.state.deferred_vnodes(summary(changes)) > 0 && summary(full).vnodes_checked > 0, "{full:?}");
    assert_eq!(changes_verified(&world), [None; 3]);
}

#[test]
fn a_window_of_a_second_stops_both_audits_of_a_running_night() {
    let mut world = large(1);
    night(&mut world);
    let full = begin_night(&mut world);
    world.run(150);

    set_window(&mut world, 1).unwrap();
    let changes = world.finish(full - 1);
    assert!(changes.state == RepairState::Proven && ended_after_s(&changes) < 1_600, "{changes:?}");
    assert_eq!(summary(&world.finish(full)).vnodes_checked, 3, "one vnode of three tables");
    assert_eq!(changes_verified(&world), [None; 3]);
}

#[test]
fn a_cluster_that_fits_into_its_window_recovers_from_short_nights_at_once() {
    for short_nights in [1, 3] {
        let mut world = World::new(1, Level::NEWEST);
        world.vnode_us = 150 * SECOND;
        world.changed_percent = 100;
        set_window(&mut world, 1).unwrap();
        for _ in 0..short_nights {
            night(&mut world);
        }
        assert!(world.state.repairs().audit_cycle_nights() > Some(1));

        set_window(&mut world, WINDOW_S).unwrap();
        let [_, full] = &night(&mut world)[..] else { panic!("{:?}", world.state.repairs().jobs()) };
        assert_eq!((summary(full).vnodes_checked, world.state.repairs().audit_cycle_nights()), (UNITS, Some(1)));
    }
}

#[test]
fn the_incremental_audit_does_not_keep_itself_necessary() {
    let mut world = large(1);
    world.changed_percent = 100;
    night(&mut world);

    // The full audit now needs three quarters of the window, and so does the incremental one.
    world.vnode_us = 150 * SECOND;
    let slow = night(&mut world);
    assert!(slow.len() == 3 && summary(&slow[2]).vnodes_checked < UNITS, "{slow:?}");

    let [_, full] = &night(&mut world)[..] else { panic!("{:?}", world.state.repairs().jobs()) };
    assert_eq!(summary(full).vnodes_checked, UNITS);
}

#[test]
fn it_can_be_switched_off_and_needs_a_window() {
    let mut world = large(1);
    night(&mut world);
    assert_eq!([false, false].map(|on| switch(&mut world, on)), [Ok(Applied::Changed), Ok(Applied::AlreadySo)]);
    assert_eq!((world.state.repairs().allows_nightly_incremental(), night(&mut world).len()), (false, 2));

    let by_hand = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
    assert_eq!(summary(&world.finish(by_hand)).vnodes_checked, UNITS);

    switch(&mut world, true).unwrap();
    assert_eq!(night(&mut world).len(), 3);
    set_window(&mut world, 0).unwrap();
    assert_eq!(night(&mut world).len(), 2);
}

#[test]
fn one_that_is_started_by_hand_verifies_only_the_changes_of_the_tables_that_it_proves() {
    let audit = spec(RepairMode::Audit);
    let mut world = World::new(1, Level::NEWEST);
    assert_eq!(start_incremental(&mut world, spec(RepairMode::Reconcile)), Err(Reason::BadOption));

    let first = start_incremental(&mut world, audit.clone()).unwrap();
    let first = world.finish(first);
    assert_eq!((first.state, verified(&world)), (RepairState::Proven, [false; 3]));

    world.undecidable.insert((table_id(1), Vnode(3)));
    let second = start_incremental(&mut world, audit).unwrap();
    let second = world.finish(second);
    assert_eq!(second.state, RepairState::NotProven);
    assert_eq!(changes_verified(&world), [&second, &first, &second].map(|job| Some(job.started_at)));
}

#[test]
fn after_random_faults_and_changes_the_nights_prove_the_changes_again() {
    for seed in soak::seeds(8) {
        println!("seed {seed}");
        let mut world = large(seed);
        world.is_lossy = true;
        for first in (10..70).step_by(10) {
            begin_night(&mut world);
            for number in first..first + 5 {
                let ticks = world.random.below(250);
                world.run(ticks);
                disturb(&mut world, number);
            }
            for node in (1..=6).map(NodeId) {
                if !world.node(node).is_up {
                    world.start_node(node);
                }
            }
            finish_all(&mut world);
        }

        world.is_lossy = false;
        let calm_since = Some(world.time());
        for _ in 0..6 {
            assert!(night(&mut world).iter().skip(1).all(|job| job.state == RepairState::Proven));
        }
        assert!(
            world.state.schema().tables().all(|table| world.state.repairs().changes_verified_at(table.id) > calm_since)
        );
    }
}
