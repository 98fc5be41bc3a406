//! Incremental audits at level 5: when the schedule adds one, what it proves, and which tables get a floor.

use trefoil::metadata::{Entry, Level, Reason, RepairChange, RepairJob, RepairMode, RepairState};
use trefoil::model::{Stamp, TableId, Timestamp, Vnode};

use super::nights::{begin_night, overdue, set_window};
use super::world::{SECOND, World, create_table, table_id};
use super::{UNITS, spec, summary, verified};

/// Runs a night, and returns its jobs.
fn night(world: &mut World) -> Vec<RepairJob> {
    begin_night(world);
    let open: Vec<u64> = world.state.open_repairs().map(|job| job.id).collect();
    open.into_iter().map(|job| world.finish(job)).collect()
}

fn start(world: &mut World, mode: RepairMode) -> Result<RepairJob, Reason> {
    let start = RepairChange::StartIncremental { key: world.now.0.to_string(), spec: spec(mode), at: world.time() };
    world.commit(Entry::Repair(start)).map_err(|refusal| refusal.reason)?;
    Ok(world.state.repair_jobs().last().unwrap().clone())
}

fn floors(world: &World, job: &RepairJob) -> Vec<(TableId, Timestamp)> {
    world.state.audit_floors(job, &Vec::from_iter(job.tables.iter().copied())).into_iter().collect()
}

#[test]
fn a_cluster_whose_cycle_takes_many_nights_proves_all_changes_every_night() {
    for (vnode_s, cycle_nights) in [(120, 3..=4), (1_200, 15..=17)] {
        let mut world = World::new(1, Level::FIVE);
        world.vnode_us = vnode_s * SECOND;
        set_window(&mut world, 1_800).unwrap();
        assert_eq!(night(&mut world).len(), 2, "the length of the cycle is not known yet");

        for _ in 0..18 {
            world.damage.insert((table_id(1), Vnode(7)), 2);
            let [_, changes, rotation] = &night(&mut world)[..] else { panic!("{:?}", world.state.repair_jobs()) };
            assert!(world.state.is_incremental(changes.id) && !world.state.is_incremental(rotation.id));
            assert_eq!((changes.state, rotation.state), (RepairState::Proven, RepairState::Proven));
            assert_eq!((summary(changes).vnodes_checked, summary(changes).counts.healed), (UNITS, 2));
            assert!(summary(rotation).vnodes_checked < UNITS);

            for table in [0, 1, 2].map(table_id) {
                assert_eq!(world.state.changes_verified_at(table), Some(changes.started_at));
            }
        }
        let nights = world.state.audit_cycle_nights().unwrap();
        assert!(cycle_nights.contains(&nights), "{nights}");
        assert_eq!((verified(&world), overdue(&world, 23)), ([true; 3], [false; 3]));
    }
}

#[test]
fn a_small_cluster_needs_none() {
    let mut world = World::new(1, Level::FIVE);
    assert_eq!([(); 3].map(|()| night(&mut world).len()), [2; 3]);
}

#[test]
fn a_floor_follows_the_last_proof_of_a_table_unless_it_has_backdated_writes() {
    assert_eq!(start(&mut World::new(1, Level::FOUR), RepairMode::Audit), Err(Reason::Level));
    let mut world = World::new(1, Level::FIVE);
    assert_eq!(start(&mut world, RepairMode::Reconcile), Err(Reason::BadOption));

    let first = start(&mut world, RepairMode::Audit).unwrap();
    assert_eq!(floors(&world, &first), [], "nothing is proven yet");
    assert_eq!((world.finish(first.id).state, verified(&world)), (RepairState::Proven, [false; 3]));

    // A table that fails keeps its floor.
    world.undecidable.insert((table_id(1), Vnode(3)));
    let second = start(&mut world, RepairMode::Audit).unwrap();
    assert_eq!(world.finish(second.id).state, RepairState::NotProven);

    world.commit(create_table(3, ("part", "new"), Level::FIVE)).unwrap();
    world.commit(Entry::PurgeSuspended { table: table_id(2), until: Stamp(i64::MAX) }).unwrap();
    let third = start(&mut world, RepairMode::Audit).unwrap();
    let lateness_s = i64::from(world.state.table(table_id(0)).unwrap().options.lateness_s);
    let below = |job: &RepairJob| Timestamp(job.started_at.0 - (lateness_s + 60) * SECOND as i64);
    assert_eq!(floors(&world, &third), [(table_id(0), below(&second)), (table_id(1), below(&first))]);
}
