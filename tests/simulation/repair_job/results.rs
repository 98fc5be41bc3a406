//! What the metadata keeps of ended jobs: the extent of each audit, and the totals.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{
    Entry, Level, REPAIR_HISTORY_MAX, RepairChange, RepairMode, RepairSpec, RepairState, RepairSummary,
};
use trefoil_model::{NodeId, Vnode};

use super::world::{UNIT_BYTES, VNODES, World, create_table, table_id};
use super::{DAMAGE, UNITS, damaged, renumber, spec, start_incremental};

fn cancel(world: &mut World, job: u64, summary: RepairSummary) {
    let state = RepairState::Cancelled;
    let end = RepairChange::End {
        job,
        state,
        at: world.time(),
        placement_sum: 0,
        unproven: BTreeSet::new(),
        summary,
        coverage: None,
        extent: None,
    };
    world.commit(Entry::Repair(end)).unwrap();
}

#[test]
fn an_audit_records_its_bytes_the_oldest_proof_that_it_built_on_and_the_largest_tables_in_full() {
    let mut world = World::new(1, Level::NEWEST);
    world.undecidable.insert((table_id(1), Vnode(3)));
    let full = world.start_job(spec(RepairMode::Audit));
    let full = world.finish(full);
    let extent = world.state.repairs().extent(full.id).unwrap();
    assert_eq!((extent.read_bytes, extent.since, extent.tables_in_full), ((UNITS - 1) * UNIT_BYTES, None, 0));

    world.undecidable.clear();
    let changes = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
    world.finish(changes);
    let extent = world.state.repairs().extent(changes).unwrap();
    assert_eq!((extent.read_bytes, extent.since), (UNITS * UNIT_BYTES, Some(full.started_at)));
    assert_eq!((extent.tables_in_full, &extent.in_full[..]), (1, &[("whole.b".to_owned(), 1)][..]));

    world.records.remove(&(table_id(2), Vnode(0)));
    for index in 10..30 {
        world.commit(create_table(index, ("whole", &format!("t{index}")))).unwrap();
    }
    let changes = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
    world.finish(changes);
    let extent = world.state.repairs().extent(changes).unwrap();
    assert_eq!(extent.tables_in_full, 21);
    assert_eq!(extent.in_full, Vec::from_iter((10..26).map(|index| (format!("whole.t{index}"), VNODES))));
}

#[test]
fn a_vnode_counts_once_as_compared_in_full_however_often_it_is_repeated() {
    for seed in 0..20 {
        let mut world = World::new(seed, Level::NEWEST);
        world.is_lossy = true;
        let job = start_incremental(&mut world, spec(RepairMode::Audit)).unwrap();
        for tick in 0..80 {
            // No replica keeps a record, so every attempt is in full.
            world.records.clear();
            world.tick();
            match tick {
                20 | 50 => renumber(&mut world, 0),
                30 => world.crash(NodeId(1)),
                40 => world.start_node(NodeId(1)),
                _ => {}
            }
        }
        while world.job(job).state.is_open() {
            world.records.clear();
            world.tick();
        }

        assert!(world.audits.len() as u64 > UNITS, "seed {seed}");
        let in_full = ["part.c", "whole.a", "whole.b"].map(|name| (name.to_owned(), VNODES));
        assert_eq!(world.state.repairs().extent(job).unwrap().in_full, in_full, "seed {seed}");
    }
}

#[test]
fn totals_outlive_the_history() {
    let run = |world: &mut World, spec| {
        let job = world.start_job(spec);
        let state = world.finish(job).state;
        let totals = world.state.repairs().totals();
        (state, totals.healed_rows, totals.failed_jobs)
    };
    let audit = spec(RepairMode::Audit);
    let mut world = damaged(1);
    let damage = world.damage.clone();
    assert_eq!(run(&mut world, RepairSpec { dry_run: true, ..audit.clone() }), (RepairState::Differing, 0, 0));
    world.undecidable.insert((table_id(2), Vnode(3)));
    assert_eq!(run(&mut world, audit.clone()), (RepairState::NotProven, DAMAGE, 1));

    world.damage = damage;
    let job = world.start_job(audit.clone());
    world.run(30);
    let so_far = world.with_driver(NodeId(1), |driver, view| driver.progress(view, job)).unwrap().summary;
    let healed = so_far.counts.healed;
    cancel(&mut world, job, so_far);
    world.run(10);
    assert!(healed > 0 && world.state.repairs().extent(job).unwrap().read_bytes > 0);

    for _ in 0..REPAIR_HISTORY_MAX {
        let job = world.start_job(audit.clone());
        cancel(&mut world, job, RepairSummary::default());
    }
    let totals = world.state.repairs().totals();
    assert_eq!((totals.healed_rows, totals.failed_jobs, world.state.repairs().extent(job)), (DAMAGE + healed, 1, None));
}
