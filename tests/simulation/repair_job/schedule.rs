//! The nightly schedule, the alarm, and the limits of starting jobs.

use trefoil_meta::metadata::{
    Applied, Entry, Level, OPEN_REPAIRS_MAX, REPAIR_HISTORY_MAX, Reason, RepairChange, RepairMode, RepairSchedule,
    RepairScope, RepairSpec, RepairStarter, RepairState,
};
use trefoil_model::{NodeId, Stamp};

use super::spec;
use super::world::{MIDNIGHT, SECOND, World, table_id};

const HOUR: u64 = 3_600 * SECOND;

/// Runs until this many hours after the first midnight, in large steps while no job is open.
fn run_until(world: &mut World, hours: u64) {
    while world.now.0 < hours * HOUR {
        world.tick_us = if world.state.repairs().open_jobs().next().is_some() { SECOND } else { 300 * SECOND };
        world.tick();
    }
}

/// The hour in which each audit started.
fn starts(world: &World) -> Vec<u64> {
    let audits = world.state.repairs().jobs().iter().filter(|job| job.spec.mode == RepairMode::Audit);
    audits.map(|job| (job.started_at.0 - MIDNIGHT) as u64 / HOUR).collect()
}

#[test]
fn one_job_starts_every_night_but_the_first_and_missed_nights_are_made_up_once() {
    let mut world = World::new(1, Level::RELEASED);
    let epoch = world.state.epoch();
    world.run(3_500);
    assert_eq!(world.state.epoch(), epoch, "a young cluster writes nothing by itself");
    run_until(&mut world, 60);
    assert_eq!(starts(&world), [26, 50]);
    assert!(world.state.repairs().jobs().iter().all(|job| job.scheduled && job.state == RepairState::Proven));

    // The cluster is off for three nights. Then each node first takes itself for the driver.
    world.now.0 = 130 * HOUR;
    assert!(world.state.repairs().is_verification_overdue(table_id(0), world.time()));
    (1..=6).for_each(|node| world.start_node(NodeId(node)));
    run_until(&mut world, 150);
    assert_eq!(starts(&world), [26, 50, 130, 146]);
    assert!(!world.state.repairs().is_verification_overdue(table_id(0), world.time()));
}

#[test]
fn a_changed_schedule_applies_from_now_on_and_the_alarm_outlives_it() {
    let mut world = World::new(1, Level::RELEASED);
    let set = |world: &mut World, schedule| {
        world.commit(Entry::Repair(RepairChange::Schedule { schedule, window_s: None, at: world.time() }))
    };
    let off = RepairSchedule { enabled: false, ..RepairSchedule::default() };
    run_until(&mut world, 5);
    set(&mut world, off).unwrap();
    let is_overdue = |world: &World| world.state.repairs().is_verification_overdue(table_id(0), world.time());
    run_until(&mut world, 72);
    assert!(!is_overdue(&world), "the table is younger than the limit");
    run_until(&mut world, 80);
    assert!(is_overdue(&world) && starts(&world).is_empty());
    let morning = RepairSchedule { time_of_day_s: 7 * 3_600, ..RepairSchedule::default() };
    set(&mut world, morning).unwrap();
    run_until(&mut world, 110);
    assert_eq!(starts(&world), [103]);
    assert_eq!(set(&mut world, RepairSchedule { time_of_day_s: 86_400, ..off }).unwrap_err().reason, Reason::BadOption);

    // A clock that was a year ahead does not suspend the schedule for a year.
    let at = Stamp(world.time().0 + (8_760 * HOUR) as i64);
    world
        .commit(Entry::Repair(RepairChange::Schedule { schedule: RepairSchedule::default(), window_s: None, at }))
        .unwrap();
    run_until(&mut world, 160);
    assert_eq!(starts(&world), [103, 146]);
}

fn start(world: &mut World, key: &str, spec: RepairSpec) -> Result<Applied, Reason> {
    let start = RepairChange::Start { key: key.to_owned(), spec, starter: RepairStarter::Operator, at: world.time() };
    world.commit(Entry::Repair(start)).map_err(|refusal| refusal.reason)
}

#[test]
fn starts_are_idempotent_checked_and_bounded() {
    let mut world = World::new(1, Level::RELEASED);
    let audit = spec(RepairMode::Audit);
    assert_eq!(start(&mut world, "key", audit.clone()), Ok(Applied::Changed));
    assert_eq!(start(&mut world, "key", audit.clone()), Ok(Applied::AlreadySo));
    assert_eq!(start(&mut world, "key", spec(RepairMode::Reconcile)), Err(Reason::Exists));
    assert_eq!(start(&mut world, &"k".repeat(129), audit.clone()), Err(Reason::BadOption));
    for (keyspace, region, reason) in [
        ("none", "us", Reason::UnknownKeyspace),
        ("part", "moon", Reason::UnknownRegion),
        ("part", "us", Reason::UnknownTable),
    ] {
        let (scope, regions) = (RepairScope::Keyspace { keyspace: keyspace.into() }, [region.to_owned()].into());
        assert_eq!(start(&mut world, "other", RepairSpec { scope, regions, ..audit.clone() }), Err(reason));
    }
    for _ in 0..2 * REPAIR_HISTORY_MAX {
        let (job, state, at) = (world.start_job(audit.clone()), RepairState::Cancelled, world.time());
        let (placement_sum, unproven, summary) = Default::default();
        world
            .commit(Entry::Repair(RepairChange::End {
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
    }
    assert_eq!((world.state.repairs().jobs().len(), world.job(1).state), (REPAIR_HISTORY_MAX + 1, RepairState::Active));
    for _ in 1..OPEN_REPAIRS_MAX {
        world.start_job(audit.clone());
    }
    assert_eq!(start(&mut world, "other", audit), Err(Reason::TooMany));
}
