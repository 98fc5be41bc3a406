//! Audits that compare only the rows that have changed since the last proof.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use trefoil_cluster::repair::audit::{Limits, reencode};
use trefoil_cluster::repair::outcome::{AuditOutcome, AuditTask, Unproven};
use trefoil_meta::metadata::{Entry, Level};
use trefoil_model::codec::varint::Cursor;
use trefoil_model::{Stamp, Vnode};
use trefoil_storage::store::{decode_key_file, decode_proofs};
use trefoil_storage::vfs::{self, Vfs};

use super::TIGHT;
use super::cases::summary;
use super::data::{COUNTERS, Kind, ROWS, facts};
use super::kept::{golden, kept};
use super::world::{Replica, VNODES, World};
use crate::soak;

const DIRECTORY: &str = "/node/changed";

const EQUAL: (u64, u64, Vec<Unproven>) = (0, 0, vec![]);

/// A cluster whose audits are incremental jobs.
fn cluster(seed: u64, regions: u16, limits: Limits) -> World {
    // The golden messages have the epoch that follows a raised level.
    let mut world = World::at(Level::RELEASED, seed, regions, limits);
    world.commit(&Entry::LevelRaised(Level::NEWEST));
    world.is_incremental = Some(true);
    world
}

/// Six replicas whose `rows` rows, in ten partitions, are proven equal.
fn proven(rows: u16) -> World {
    let mut world = cluster(1, 2, Limits::default());
    (0..rows).for_each(|row| world.plant(0..6, Kind::Put, row % 10, row));
    assert_eq!(summary(&full_audit(&mut world)), EQUAL);
    world
}

fn full_audit(world: &mut World) -> AuditOutcome {
    world.is_incremental = Some(false);
    let outcome = world.heal();
    world.is_incremental = Some(true);
    outcome
}

fn compared(outcome: &AuditOutcome) -> u64 {
    outcome.findings.iter().map(|finding| finding.compared).sum()
}

fn in_full(world: &World) -> u32 {
    world.extent.in_full.values().sum()
}

fn key_files(world: &World, node: usize) -> Vec<PathBuf> {
    let names = world.replicas[node].disk.list(Path::new(DIRECTORY)).unwrap();
    names.iter().filter(|name| name.ends_with(".keys")).map(|name| Path::new(DIRECTORY).join(name)).collect()
}

fn read(world: &World, node: usize, path: &Path) -> Bytes {
    vfs::read_if_present(&world.replicas[node].disk, path).unwrap().unwrap()
}

#[test]
fn the_cost_follows_the_changes_through_compactions_restarts_and_backdated_writes() {
    let costs = [300, 3_000].map(|rows| {
        let mut world = proven(rows);
        let proven_at = world.wall();
        (0..18).for_each(|row| world.plant(0..6, Kind::Update, row % 10, row));
        world.plant(0..6, Kind::Increment, 1, 1);
        let backdated = Kind::Update.at(3, 113, Stamp(1));
        world.replicas.iter().for_each(|replica| replica.write(&backdated));
        world.age(0..6);
        (0..6).for_each(|node| world.crash(node));

        let outcome = world.heal();
        assert_eq!((summary(&outcome), compared(&outcome), in_full(&world)), (EQUAL, 20, 0));
        assert!(world.extent.since.is_some_and(|since| since < proven_at));
        let read_bytes = world.extent.read_bytes;
        assert!((world.cost.read_bytes..world.cost.read_bytes * 11 / 10).contains(&read_bytes), "{:?}", world.cost);
        let wan_bytes = world.cost.wan_bytes;

        assert_eq!((compared(&world.heal()), world.extent.read_bytes), (0, 0));
        assert!(world.extent.since > Some(proven_at));
        assert_eq!(key_files(&world, 0), Vec::<PathBuf>::new());
        (read_bytes, wan_bytes)
    });
    let [(small_read, small_wan), (large_read, large_wan)] = costs;
    assert!(large_read < small_read * 101 / 100 && large_wan <= small_wan, "{costs:?}");
}

#[test]
fn only_a_full_audit_finds_damage_to_rows_that_have_not_changed() {
    let mut world = proven(100);
    world.plant(4..5, Kind::Update, 2, 12);
    world.replicas[4].store.flush(None).unwrap();
    let [path] = &key_files(&world, 4)[..] else { panic!("one flush, one file") };
    world.replicas[4].disk.remove(path).unwrap();
    world.replicas[4].disk.sync_dir(Path::new(DIRECTORY)).unwrap();
    world.crash(4);

    assert_eq!(summary(&world.heal()), EQUAL);
    assert_eq!(summary(&full_audit(&mut world)), (1, 1, vec![]));
}

#[test]
fn a_lost_deletion_of_old_rows_is_found_also_after_the_others_have_purged_it() {
    for kind in [Kind::DeleteRow, Kind::DeleteRange, Kind::DeletePartition, Kind::DeleteCell] {
        for (is_purged, lacking) in [(false, 0), (true, 0), (false, 5), (true, 5)] {
            let mut world = cluster(1, 2, Limits::default());
            (0..20).for_each(|row| world.plant(0..6, Kind::Update, 1, row));
            world.age(0..6);
            full_audit(&mut world);
            world.plant(if lacking == 0 { 1..6 } else { 0..5 }, kind, 1, 5);
            world.age(if is_purged { 0..6 } else { 0..0 });

            let (differing, healed, unproven) = summary(&world.heal());
            assert!(differing > 0, "{kind:?}");
            if is_purged {
                assert_eq!((healed, unproven), (0, vec![Unproven::MaybeDeleted]), "{kind:?}");
                assert_eq!(summary(&world.heal()).2, [Unproven::MaybeDeleted], "the next audit finds it again");
            } else {
                assert_eq!((healed, unproven), (differing, vec![]), "{kind:?}");
                let now_s = world.wall().seconds();
                assert_eq!(facts(&world.replicas[0].store, now_s), facts(&world.replicas[5].store, now_s));
            }
        }
    }
}

#[test]
fn vnodes_without_a_proof_on_all_replicas_are_compared_in_full() {
    let mut world = cluster(1, 2, Limits::default());
    (0..200).for_each(|key| world.plant(0..6, Kind::Put, key, 1));

    // Neither an audit outside a job, nor one of a single region, nor one that misses a replica counts.
    world.is_incremental = None;
    world.heal();
    world.is_incremental = Some(false);
    let region = world.state.ring().region_names().next().unwrap().to_owned();
    world.audit(0, &AuditTask { regions: vec![region], ..World::task(true) }).unwrap();
    world.replicas[5].is_down = true;
    world.heal();
    world.replicas[5].is_down = false;

    let partial = world.audit(0, &AuditTask { vnodes: vec![Vnode(1)], ..World::task(true) }).unwrap();
    world.is_incremental = Some(true);
    assert_eq!(compared(&world.heal()), 200 - compared(&partial));
    assert_eq!(world.extent.in_full, [(ROWS, VNODES - 1), (COUNTERS, VNODES - 1)].into());
    assert_eq!((compared(&world.heal()), in_full(&world)), (0, 0));
}

#[test]
fn a_dry_run_that_finds_a_difference_proves_nothing() {
    let mut world = proven(20);
    world.plant(2..3, Kind::Update, 1, 1);

    assert_eq!(summary(&world.audit(0, &World::task(false)).unwrap()), (1, 0, vec![]));
    assert_eq!(summary(&world.heal()), (1, 1, vec![]));
}

#[test]
fn a_damaged_record_on_one_replica_causes_a_full_comparison() {
    for damages_proofs in [false, true] {
        let mut world = proven(100);
        world.plant(3..4, Kind::Update, 1, 1);
        world.replicas[3].store.flush(None).unwrap();

        let path = if damages_proofs { Path::new(DIRECTORY).join("PROOFS") } else { key_files(&world, 3).remove(0) };
        let file = world.replicas[3].disk.open(&path).unwrap();
        file.write_at(b"?", 17).unwrap();
        file.sync().unwrap();
        world.crash(3);

        let outcome = world.heal();
        assert_eq!((summary(&outcome), compared(&outcome)), ((1, 1, vec![]), 100));
        assert_eq!((compared(&world.heal()), in_full(&world)), (1, 0), "only the healed row is new");
    }
}

#[test]
fn a_replica_that_is_rolled_back_to_before_its_healing_is_compared_in_full() {
    for node in [0, 4] {
        let mut world = proven(20);
        world.plant(if node == 0 { 1..6 } else { 0..4 }, Kind::Update, 1, 1);
        let image = world.replicas[node].disk.image();
        assert_eq!(summary(&world.heal()), (1, 1, vec![]));
        assert_eq!(summary(&world.heal()), EQUAL);

        world.replicas[node] = Replica::open(image, node, &world.state, Limits::default());
        assert_eq!(summary(&world.heal()), (1, 1, vec![]));
        assert_eq!(in_full(&world), 2 * VNODES);
    }
}

/// Writes of every kind, while replicas flush, compact and crash at different times. `is_lossy` leaves some out.
fn write_randomly(world: &mut World, count: u64, is_lossy: bool) {
    let nodes = world.replicas.len();
    for _ in 0..count {
        let kind = Kind::draw(&mut world.random);
        let node = world.random.below(nodes as u64) as usize;
        let key = if world.random.one_in(2) { world.random.below(4) } else { world.random.below(60) };
        let row = world.random.below(20);
        let receivers = if is_lossy && world.random.one_in(10) { node..nodes } else { 0..nodes };
        world.plant(receivers, kind, key as u16, row as u16);

        if world.random.one_in(30) {
            let compacts = world.random.one_in(2);
            world.purge(node, world.reconciled, compacts);
        }
        if world.random.one_in(100) {
            world.crash(node);
        }
    }
}

#[test]
fn it_heals_all_new_differences_and_sees_none_in_how_replicas_have_compacted() {
    let mut healed = 0;
    let mut partial_comparisons = 0;
    for seed in soak::seeds(20) {
        let mut world = cluster(seed, 1 + (seed % 2) as u16, if seed % 3 == 0 { Limits::default() } else { TIGHT });
        write_randomly(&mut world, 200, false);
        world.age(0..1);
        assert_eq!(summary(&world.heal()), EQUAL, "seed {seed}");
        write_randomly(&mut world, 100, false);
        assert_eq!((summary(&world.heal()), in_full(&world)), (EQUAL, 0), "seed {seed}");

        // An audit that a crash interrupts must leave its unfinished work to the next.
        write_randomly(&mut world, 100, true);
        let victim = world.random.below(world.replicas.len() as u64) as usize;
        world.at_step = Some((world.random.below(400), Box::new(move |world| world.crash(victim))));
        healed += world.audit(0, &World::task(true)).map_or(0, |outcome| summary(&outcome).1);
        world.at_step = None;
        world.drain();

        let (differing, made_equal, unproven) = summary(&world.heal());
        partial_comparisons += u64::from(in_full(&world) == 0);
        assert_eq!((made_equal, unproven), (differing, vec![]), "seed {seed}");
        healed += made_equal;

        let all: Vec<_> = world.replicas.iter().map(|replica| facts(&replica.store, world.wall().seconds())).collect();
        assert!(all.iter().all(|facts| *facts == all[0]), "seed {seed}");
        assert_eq!(summary(&full_audit(&mut world)), EQUAL, "seed {seed}");
    }
    assert!(healed > 0 && partial_comparisons > 0);
}

#[test]
fn golden_messages_and_files_of_an_incremental_audit() {
    let mut world = proven(10);
    for (key, kind) in (1..).zip([Kind::Update, Kind::Static, Kind::DeleteRange, Kind::DeletePartition]) {
        world.plant(0..6, kind, key, 1);
    }
    world.plant(0..1, Kind::Put, 1, 7);
    world.replicas[0].store.flush(None).unwrap();

    let keys = golden("v6/changed-rows-keys", &read(&world, 0, &key_files(&world, 0)[0]));
    let proofs = golden("v6/changed-rows-proofs", &read(&world, 0, &Path::new(DIRECTORY).join("PROOFS")));
    type Decode = fn(&Bytes) -> trefoil_model::Result<usize>;
    for (file, decode, entries) in [(keys, decode_key_file as Decode, 4), (proofs, decode_proofs, 2)] {
        assert_eq!(decode(&file).unwrap(), entries);
        for at in 0..file.len() {
            let mut flipped = file.to_vec();
            flipped[at] ^= 0x10;
            assert!(decode(&flipped.into()).is_err() && decode(&file.slice(..at)).is_err(), "byte {at}");
        }
    }

    world.transcript = Some(Default::default());
    assert_eq!(summary(&world.audit(3, &World::task(true)).unwrap()), (1, 1, vec![]));
    let [calls, replies] = world.transcript.unwrap();
    golden("v6/audit-calls", &calls);
    golden("v6/audit-replies", &replies);
}

#[test]
fn the_messages_of_a_level_5_incremental_audit_are_read_and_its_start_is_refused() {
    let world = World::with_regions(2);
    let mut refusals = Vec::new();
    for (name, is_reply) in [("v5/audit-calls", false), ("v5/audit-replies", true)] {
        let transcript = kept(name, &[]);
        let mut cursor = Cursor::new("transcript", &transcript);
        while let Ok(message) = cursor.bytes().map(Bytes::copy_from_slice) {
            assert_eq!(reencode(message.clone(), is_reply).unwrap(), message);
            if !is_reply {
                refusals.extend(world.refusal_of(message));
            }
        }
    }
    assert!(refusals.iter().any(|reason| reason.contains("0.1.2 can miss differences")), "{refusals:?}");
}
