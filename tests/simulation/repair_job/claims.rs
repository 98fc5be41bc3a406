//! Jobs must not claim what they have not compared: rewound tables, new replicas, and times from wrong clocks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_meta::metadata::{
    Entry, Level, Plan, PlanStart, RepairChange, RepairMode, RepairScope, RepairSpec, RepairStarter, RepairState,
    RepairSummary, Rewind, RewoundTable, Target, TopologyChange,
};
use trefoil_meta::ring::Phase;
use trefoil_model::{Stamp, Vnode};
use uuid::Uuid;

use super::nights::{begin_night, overdue, set_window};
use super::world::{SECOND, VNODES, World, table_id};
use super::{UNITS, changes_verified, pause, spec, start_incremental, summary, verified};

const YEAR_US: i64 = 365 * 86_400 * SECOND as i64;
const REWIND: Uuid = Uuid::from_u128(77);

/// The index of the table that replaces `whole.a`.
const SUCCESSOR: usize = 9;

fn begin_rewind(world: &mut World) {
    let old = world.state.schema().table(table_id(0)).unwrap();
    let table = RewoundTable {
        keyspace: old.keyspace,
        keyspace_name: "whole".into(),
        name: "a".into(),
        old: old.id,
        version: old.version,
        new: table_id(SUCCESSOR),
        next_column: 2,
    };
    let at = world.time();
    let rewind = Rewind { id: REWIND, began_at: at, at, undoes: None, undo_backup: None, tables: vec![table] };
    world.commit(Entry::RewindBegun { rewind, plan: Bytes::from_static(b"a plan") }).unwrap();
}

#[test]
fn a_table_that_a_rewind_is_loading_is_not_verified() {
    for mode in [RepairMode::Audit, RepairMode::Reconcile] {
        let mut world = World::new(1, Level::RELEASED);
        begin_rewind(&mut world);
        let job = world.start_job(spec(mode));
        assert_eq!(world.finish(job).state, RepairState::Proven);

        world.commit(Entry::Restored(REWIND)).unwrap();
        let record = world.state.repairs().verification(table_id(SUCCESSOR)).unwrap();
        assert_eq!((record.verified_at, record.reconciled_at), (None, None));
    }
}

#[test]
fn a_table_that_is_rewound_during_a_job_is_not_proven() {
    for is_loading_at_start in [false, true] {
        let mut world = World::new(1, Level::NEWEST);
        if is_loading_at_start {
            begin_rewind(&mut world);
        }
        let job = world.start_job(spec(RepairMode::Audit));
        world.run(30);
        if !is_loading_at_start {
            begin_rewind(&mut world);
        }
        world.commit(Entry::Restored(REWIND)).unwrap();

        let job = world.finish(job);
        let [finding] = &summary(&job).findings[..] else { panic!("{job:?}") };
        assert!(finding.object == "whole.a" && finding.reason.contains("rewound"), "{finding:?}");
        assert_eq!((job.state, summary(&job).vnodes), (RepairState::NotProven, UNITS));
        assert_eq!(verified(&world), [false, true, true]);
    }
}

/// Starts a plan that changes the replication of `part`, and completes it for the first `moved` vnodes.
fn replicate_part(world: &mut World, copies: &[(&str, u32)], moved: u32) {
    let part = world.state.schema().keyspace_named("part").unwrap().id;
    let copies = copies.iter().map(|(region, count)| ((*region).to_owned(), *count)).collect();
    let target = Target { owners: world.state.ring().owners().clone(), replication: BTreeMap::from([(part, copies)]) };
    let id = Uuid::from_u128(u128::from(world.state.epoch().index));
    let start = PlanStart { plan: Plan { id, ..Plan::default() }, target, ring_version: world.state.ring().version() };
    world.commit(Entry::Topology(TopologyChange::Start(start.into()))).unwrap();

    for phase in [Phase::Learn, Phase::Joint, Phase::Done] {
        let vnodes = (0..moved).map(Vnode).map(|vnode| (vnode, world.state.ring().placement(vnode))).collect();
        world.commit(Entry::Topology(TopologyChange::Advance { phase, vnodes })).unwrap();
    }
}

fn part_in_eu(mode: RepairMode) -> RepairSpec {
    let scope = RepairScope::Keyspace { keyspace: "part".into() };
    RepairSpec { scope, regions: ["eu".to_owned()].into(), ..spec(mode) }
}

#[test]
fn an_audit_of_one_region_does_not_verify_a_table_that_is_spreading_to_another() {
    let mut world = World::new(1, Level::RELEASED);
    replicate_part(&mut world, &[("eu", 2), ("us", 2)], VNODES / 2);
    let job = world.start_job(part_in_eu(RepairMode::Audit));
    assert_eq!((world.finish(job).state, verified(&world)), (RepairState::Proven, [false; 3]));
}

#[test]
fn a_job_whose_region_has_lost_all_replicas_proves_nothing() {
    let mut world = World::new(1, Level::RELEASED);
    let job = world.start_job(part_in_eu(RepairMode::Reconcile));
    replicate_part(&mut world, &[("us", 2)], VNODES);
    let job = world.finish(job);
    assert_eq!((job.state, summary(&job).findings.len()), (RepairState::NotProven, 1));
}

#[test]
fn a_paused_incremental_audit_does_not_replace_a_later_proof() {
    let mut world = World::new(1, Level::NEWEST);
    let older = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
    pause(&mut world, older, true);
    world.run(10);
    let newer = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
    let newer = world.finish(newer);

    pause(&mut world, older, false);
    assert_eq!(world.finish(older).state, RepairState::Proven);
    assert_eq!(changes_verified(&world), [Some(newer.started_at); 3]);
}

/// Ends a job with an entry that has neither a coverage nor an extent.
fn end_as_proven(world: &mut World, job: u64) {
    let end = RepairChange::End {
        job,
        state: RepairState::Proven,
        at: world.time(),
        placement_sum: world.state.placement_sum(),
        unproven: BTreeSet::new(),
        summary: RepairSummary { tables: 3, vnodes: 3, vnodes_checked: 3, ..RepairSummary::default() },
        coverage: None,
        extent: None,
    };
    world.commit(Entry::Repair(end)).unwrap();
}

#[test]
fn the_incremental_proofs_of_level_5_are_forgotten() {
    let mut world = World::new(1, Level::FIVE);
    let job = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
    world.assume_audited();
    end_as_proven(&mut world, job);
    assert_eq!(changes_verified(&world), [Some(world.job(job).started_at); 3]);

    let open = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
    world.commit(Entry::LevelRaised(Level::NEWEST)).unwrap();
    assert_eq!(world.finish(open).state, RepairState::Cancelled);
    assert_eq!(changes_verified(&world), [None; 3]);
}

#[test]
fn a_plain_end_of_a_partial_night_verifies_nothing() {
    let mut world = World::new(1, Level::NEWEST);
    let job = begin_night(&mut world);
    end_as_proven(&mut world, job);
    assert_eq!(verified(&world), [false; 3]);
}

#[test]
fn a_start_in_the_future_neither_dates_a_proof_nor_silences_the_alarm() {
    for level in [Level::RELEASED, Level::NEWEST] {
        let mut world = World::new(1, level);
        world.commit(Entry::Repair(RepairChange::Observe { at: world.time() })).unwrap();
        let at = Stamp(world.time().0 + YEAR_US);
        let start = RepairChange::Start {
            key: "early".into(),
            spec: spec(RepairMode::Audit),
            starter: RepairStarter::Operator,
            at,
        };
        world.commit(Entry::Repair(start)).unwrap();

        assert_eq!(world.finish(1).state, RepairState::Proven);
        assert_eq!((verified(&world), overdue(&world, 73)), ([false; 3], [true; 3]));
    }
}

#[test]
fn a_night_that_is_dated_in_the_future_obeys_the_window_and_lends_no_date_to_the_cycle() {
    let mut world = World::new(1, Level::NEWEST);
    world.vnode_us = 100 * SECOND;
    world.tick_us = 10 * SECOND;
    set_window(&mut world, 2_400).unwrap();
    world.commit(Entry::Repair(RepairChange::Observe { at: world.time() })).unwrap();
    world.commit(Entry::Repair(RepairChange::NightlyIncremental { enabled: false })).unwrap();
    world.commit(world.state.scheduled_repair(Stamp(world.time().0 + YEAR_US)).unwrap()).unwrap();
    assert!(summary(&world.finish(2)).vnodes < UNITS);

    // The world checks that no table is verified later than its oldest vnode was compared.
    for is_verified in [false, true] {
        let job = begin_night(&mut world);
        world.finish(job);
        assert_eq!(verified(&world), [is_verified; 3]);
    }
}
