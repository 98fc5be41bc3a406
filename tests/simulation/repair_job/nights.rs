//! The nightly audit, over many nights: its window, the order of vnodes, and the alarm.
//!
//! After every night, `world.rs` checks that no table counts as verified later than its oldest vnode was compared.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{
    Applied, AuditCoverage, ClusterState, Entry, Epoch, Level, Reason, RepairChange, RepairJob, RepairMode,
    RepairSchedule, RepairState, RepairSummary, apply,
};
use trefoil_model::{CreateKeyspace, NodeId, Stamp, TruncateTable, Vnode};

use super::world::{MIDNIGHT, SECOND, VNODES, World, create_table, first_state, table_id};
use super::{UNITS, renumber, spec, summary, verified};
use crate::soak;

const HOUR_US: i64 = 3_600 * SECOND as i64;
const DAY_US: i64 = 24 * HOUR_US;

pub(super) fn set_window(world: &mut World, window_s: u32) -> Result<Applied, Reason> {
    let change =
        RepairChange::Schedule { schedule: RepairSchedule::default(), window_s: Some(window_s), at: world.time() };
    world.commit(Entry::Repair(change)).map_err(|refusal| refusal.reason)
}

fn no_incremental_audits() -> Entry {
    Entry::Repair(RepairChange::NightlyIncremental { enabled: false })
}

/// A vnode takes ten minutes in each of two keyspaces, and the window has thirty. So it ends amid the second vnode,
/// and a cycle takes eight nights.
fn large(seed: u64) -> World {
    let mut world = World::new(seed, Level::RELEASED);
    world.commit(no_incremental_audits()).unwrap();
    world.vnode_us = 600 * SECOND;
    set_window(&mut world, 1_800).unwrap();
    world
}

fn newest_job(state: &ClusterState) -> u64 {
    state.repairs().jobs().last().map_or(0, |job| job.id)
}

/// Runs until the next nightly audit has started.
pub(super) fn begin_night(world: &mut World) -> u64 {
    let (known, deadline) = (newest_job(&world.state), world.time().0 + 2 * DAY_US);
    world.tick_us = 600 * SECOND;
    while newest_job(&world.state) == known {
        assert!(world.time().0 < deadline, "no night begins");
        world.tick();
    }
    world.tick_us = 10 * SECOND;
    world.audits.clear();
    newest_job(&world.state)
}

/// Runs until a nightly audit and its reconcile job have ended, and returns the audit.
fn end_night(world: &mut World, audit: u64) -> RepairJob {
    assert_eq!(world.finish(audit - 1).spec.mode, RepairMode::Reconcile);
    world.finish(audit)
}

fn night(world: &mut World) -> RepairJob {
    let audit = begin_night(world);
    end_night(world, audit)
}

/// Whether each table is overdue after this many more hours without a job.
pub(super) fn overdue(world: &World, hours: i64) -> [bool; 3] {
    [0, 1, 2].map(|index| {
        world.state.repairs().is_verification_overdue(table_id(index), Stamp(world.time().0 + hours * HOUR_US))
    })
}

#[test]
fn a_small_cluster_proves_everything_every_night() {
    let mut world = World::new(1, Level::RELEASED);
    for _ in 0..3 {
        world.damage.insert((table_id(1), Vnode(7)), 2);
        let job = night(&mut world);
        let RepairSummary { vnodes_checked, counts, .. } = summary(&job);
        assert_eq!((job.state, *vnodes_checked, counts.healed), (RepairState::Proven, UNITS, 2));
        assert_eq!((world.state.repairs().audit_cycle_nights(), world.audits.len() as u64), (Some(1), UNITS));
        for record in [0, 1, 2].map(|index| world.state.repairs().verification(table_id(index)).unwrap()) {
            assert_eq!([record.verified_at, record.reconciled_at], [Some(job.started_at); 2]);
        }
    }
}

#[test]
fn the_window_is_checked_and_can_be_lifted() {
    let mut world = World::new(1, Level::RELEASED);
    world.commit(no_incremental_audits()).unwrap();
    world.vnode_us = 600 * SECOND;

    assert_eq!((set_window(&mut world, 86_401), world.state.audit_window_s()), (Err(Reason::BadOption), Some(14_400)));
    assert!(summary(&night(&mut world)).vnodes < UNITS);
    assert_eq!([0, 0].map(|window_s| set_window(&mut world, window_s)), [Ok(Applied::Changed), Ok(Applied::AlreadySo)]);
    assert_eq!(summary(&night(&mut world)).vnodes_checked, UNITS);
}

#[test]
fn a_cycle_of_many_nights_wastes_nothing_and_raises_no_alarm_until_it_stalls() {
    let mut world = large(1);
    for number in 1..=18 {
        let job = night(&mut world);
        let found = summary(&job);
        assert_eq!((job.state, found.vnodes_checked), (RepairState::Proven, found.vnodes), "{job:?}");
        assert_eq!((found.vnodes, world.state.deferred_vnodes(found)), (6, UNITS - 6), "two vnodes of three tables");
        assert_eq!(world.audits.len(), 6, "the batches that outlast the window count");
        assert!((8..=10).contains(&world.state.repairs().audit_cycle_nights().unwrap()), "night {number}");
        assert_eq!(overdue(&world, 23), [false; 3], "night {number}");
        for table in [0, 1, 2].map(table_id) {
            let (record, oldest) = (world.state.repairs().verification(table).unwrap(), world.oldest_proof(table));
            assert_eq!(record.reconciled_at, Some(job.started_at));
            assert_eq!(record.verified_at.map(|at| at.0 / DAY_US), oldest.map(|at| at.0 / DAY_US));
            assert!(number < 10 || oldest.is_some_and(|at| job.started_at.0 - at.0 < 10 * DAY_US), "night {number}");
        }
    }
    assert_eq!(overdue(&world, 72), [true; 3]);

    let by_hand = world.start_job(spec(RepairMode::Audit));
    let by_hand = world.finish(by_hand);
    assert_eq!((by_hand.state, summary(&by_hand).vnodes_checked), (RepairState::Proven, UNITS));
    night(&mut world);
    assert_eq!(world.state.repairs().verification(table_id(0)).unwrap().verified_at, Some(by_hand.started_at));
}

#[test]
fn a_window_that_is_too_short_still_advances_but_raises_the_alarm_after_a_month() {
    let mut world = large(1);
    set_window(&mut world, 1).unwrap();
    for _ in 0..4 {
        assert_eq!((night(&mut world).state, overdue(&world, 23)), (RepairState::Proven, [false; 3]));
    }
    assert!(world.proofs.len() >= 4 * 3 && verified(&world) == [false; 3], "{:?}", world.proofs);
    world.now.0 += 30 * 24 * 3_600 * SECOND;
    assert_eq!((night(&mut world).state, overdue(&world, 0)), (RepairState::Proven, [true; 3]));
}

#[test]
fn a_difference_that_stays_unhealed_raises_the_alarm_for_its_table_alone() {
    let mut world = large(1);
    world.undecidable.insert((table_id(0), Vnode(5)));
    let mut failures = 0;
    for number in 1..=14 {
        let job = night(&mut world);
        if job.state != RepairState::Proven {
            let [finding] = &summary(&job).findings[..] else { panic!("{job:?}") };
            assert_eq!((job.state, &*finding.object, finding.first), (RepairState::NotProven, "whole.a", Vnode(5)));
            failures += 1;
        }
        let [a, b, c] = overdue(&world, 0);
        assert!((a || number < 8) && !b && !c, "night {number}: {a} {b} {c}");
    }
    assert!(failures >= 3, "the vnode is retried before its next turn");
    assert_eq!(verified(&world), [false, true, true]);

    world.undecidable.clear();
    assert!((0..6).any(|_| night(&mut world).state == RepairState::Proven && verified(&world) == [true; 3]));
    assert_eq!(overdue(&world, 0), [false; 3]);
}

#[test]
fn a_vnode_that_hangs_for_whole_nights_does_not_keep_the_others_from_their_turn() {
    let mut world = large(1);
    (world.bad, world.hangs) = ([Vnode(2)].into(), true);
    for _ in 0..20 {
        night(&mut world);
    }
    assert_eq!(world.proofs.len() as u64, UNITS - 3, "{:?}", world.proofs);
    assert_eq!((verified(&world), overdue(&world, 0)), ([false; 3], [true; 3]));
}

#[test]
fn a_node_that_stays_down_holds_up_only_its_keyspaces() {
    let mut world = large(1);
    world.crash(NodeId(1));
    for _ in 0..8 {
        let job = night(&mut world);
        let [finding] = &summary(&job).findings[..] else { panic!("{job:?}") };
        assert_eq!((job.state, &*finding.object, finding.vnodes), (RepairState::NotProven, "whole", VNODES));
    }
    assert_eq!((verified(&world), overdue(&world, 0)), ([false, false, true], [true, true, false]));
    world.start_node(NodeId(1));
    assert_eq!((night(&mut world).state, overdue(&world, 0)), (RepairState::Proven, [false; 3]));
}

/// One random fault or change. `number` is new each time.
pub(super) fn disturb(world: &mut World, number: usize) {
    let (node, vnode) = (NodeId(1 + world.random.below(6) as u32), world.random.below(u64::from(VNODES)) as u32);
    match world.random.below(7) {
        0 => world.crash(node),
        1 => world.start_node(node),
        2 => world.start_node(NodeId(1)),
        3 => world.node(node).file = None,
        4 => renumber(world, vnode),
        5 => {
            let table = TruncateTable { keyspace: "whole".into(), name: "a".into() };
            world.commit(Entry::TruncateTable { id: table_id(number), table }).unwrap();
        }
        _ => {
            world.commit(create_table(number, ("part", format!("t{number}").as_str()))).unwrap();
        }
    }
}

#[test]
fn after_random_faults_and_changes_one_cycle_verifies_every_table() {
    for seed in soak::seeds(8) {
        println!("seed {seed}");
        let mut world = large(seed);
        world.is_lossy = true;
        for first in (10..70).step_by(10) {
            let audit = begin_night(&mut world);
            for number in first..first + 5 {
                let ticks = world.random.below(60);
                world.run(ticks);
                disturb(&mut world, number);
            }
            for node in (1..=6).map(NodeId) {
                if !world.node(node).is_up {
                    world.start_node(node);
                }
            }
            end_night(&mut world, audit);
        }
        world.is_lossy = false;
        let calm_since = world.time();
        for _ in 0..11 {
            assert_eq!(night(&mut world).state, RepairState::Proven);
        }
        for table in world.state.schema().tables() {
            assert!(
                world.state.repairs().verification(table.id).unwrap().verified_at > Some(calm_since),
                "{}",
                table.name
            );
            assert!(!world.state.repairs().is_verification_overdue(table.id, world.time()), "{}", table.name);
        }
    }
}

fn commit(state: &mut ClusterState, entry: &Entry) {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(verdict, Ok(Applied::Changed));
    *state = next;
}

/// Runs a cycle of four nights over 4,096 vnodes, in which each table but the first fails in a vnode of its own.
/// Returns the bytes of the largest entry, and those that the state has grown by.
fn stored_bytes(tables: usize) -> (usize, usize) {
    let mut state = first_state(Level::RELEASED, 4_096);
    let keyspace = CreateKeyspace { name: "whole".into(), replication: Default::default(), if_not_exists: false };
    commit(&mut state, &Entry::from(keyspace));
    (0..tables).for_each(|index| commit(&mut state, &create_table(index, ("whole", format!("t{index}").as_str()))));
    commit(&mut state, &Entry::Repair(RepairChange::Observe { at: Stamp(MIDNIGHT) }));
    commit(&mut state, &no_incremental_audits());
    let (before, mut largest) = (state.encode().len(), 0);
    for quarter in 0..4_u32 {
        let at = Stamp(MIDNIGHT + i64::from(quarter + 2) * DAY_US);
        let start = state.scheduled_repair(at).unwrap();
        commit(&mut state, &start);
        let (job, placement_sum) = (newest_job(&state), state.placement_sum());
        let cancel = RepairChange::End {
            job: job - 1,
            state: RepairState::Cancelled,
            at,
            placement_sum,
            unproven: BTreeSet::new(),
            summary: RepairSummary::default(),
            coverage: None,
            extent: None,
        };
        commit(&mut state, &Entry::Repair(cancel));
        let result = |index: usize| (table_id(index), move |vnode: Vnode| index == 0 || vnode.0 as usize != 4 * index);
        let end = Entry::Repair(RepairChange::End {
            job,
            state: RepairState::NotProven,
            at,
            placement_sum,
            unproven: (1..tables).filter(|index| index / 256 == quarter as usize).map(table_id).collect(),
            summary: RepairSummary::default(),
            coverage: Some(AuditCoverage::new(&state, |vnode| vnode.0 / 1_024 == quarter, (0..tables).map(result))),
            extent: Some(Box::default()),
        });
        largest = end.encode().len().max(largest);
        commit(&mut state, &end);
    }
    let verified_at = |index| state.repairs().verification(table_id(index)).unwrap().verified_at;
    assert_eq!(verified_at(0), Some(Stamp(MIDNIGHT + 2 * DAY_US)));
    assert!((1..tables).all(|index| verified_at(index).is_none()), "merged classes claim no more than their parts");
    (largest, state.encode().len() - before)
}

#[test]
fn a_night_stores_a_few_bytes_per_table_however_the_tables_fail() {
    for tables in [100, 1_000] {
        let (entry, state) = stored_bytes(tables);
        assert!(entry <= 1_000 + 40 * tables && state <= 2_000 + 56 * tables, "{tables} tables: {entry}, {state}");
    }
}
