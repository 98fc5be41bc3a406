//! The audit against replicas that silently lose writes, which the whole-cluster simulation never lets happen.
//!
//! A seed chooses one or two regions, narrow and wide partitions, and one kind of damage. Audits then run under load
//! with a hot row, while replicas purge in random order, messages stall, and one fault strikes at a random step.
//!
//! - In a proven unit, every replica has each value that any had at the start, and none that was deleted by then.
//! - Without damage, no audit reports a difference; without a fault or stall either, every audit is a proof.
//! - A dry run writes nothing.
//! - Once calm, one audit heals everything and the next streams nothing. The exception is old data on a minority, which
//!   is reported and never spreads.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use trefoil_cluster::repair::audit::Limits;
use trefoil_cluster::repair::outcome::{AuditOutcome, Finding, Unproven};
use trefoil_meta::metadata::Entry;
use trefoil_model::{Mutation, Stamp, Vnode};
use trefoil_storage::vfs::memory::MemoryVfs;

use crate::random::Random;
use crate::scheduler::Tally;
use crate::shape::node_id;
use crate::soak;
use data::{Fact, Facts, Kind, facts};
use world::{Hook, Replica, VNODES, World};

mod cases;
mod data;
mod incremental;
#[allow(dead_code, reason = "shared with the golden suite")]
#[path = "../../golden/kept.rs"]
mod kept;
mod ties;
mod world;

/// Seeds in the ordinary suite.
const SEEDS: u64 = 60;

/// What the seeds must reach.
const REACHED: [&str; 12] = [
    "units proven under load",
    "rows healed",
    "rows found by dry runs",
    "old rows withheld",
    "waits for writes in flight",
    "lost writes",
    "lost deletions",
    "replicas crashed",
    "drivers crashed",
    "placements changed",
    "disks full",
    "units not proven beside proven ones",
];

/// Limits that a few hundred rows exceed.
const TIGHT: Limits = Limits { tree_bytes: 1 << 10, step_bytes: 2 << 10, span_bytes: 3 << 10, message_bytes: 1 << 10 };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    None,
    /// In each partition one replica loses writes, or is the only one to get some. Replicas purge.
    OneReplica,
    /// Any replicas but one lose any write. Nothing is purged.
    Anywhere,
}

/// The clients, and what they know.
struct Load {
    damage: Damage,
    partitions: u16,
    wide_rows: u16,
    /// Stores that never lose or purge: with every write, and with those that are no longer in flight.
    issued: Replica,
    settled: Replica,
    /// The number of deliveries that each write still waits for.
    in_flight: BTreeMap<i64, usize>,
    /// All writes, by timestamp.
    writes: BTreeMap<i64, Rc<Mutation>>,
    last: Stamp,
    /// Writes to make while audits run.
    budget: u64,
}

type Shared = Rc<RefCell<Load>>;

#[test]
fn random_damage() {
    let mut reached = Tally::new();
    let seeds = soak::parameter("seed").map_or_else(|| soak::seeds(SEEDS), |seed: u64| seed..seed + 1);
    for seed in seeds.clone() {
        let tally = catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|panic| {
            println!("replay with: .ci/run soak divergence seed={seed}");
            resume_unwind(panic)
        });
        tally.into_iter().for_each(|(what, times)| *reached.entry(what).or_default() += times);
    }
    println!("{reached:?}");
    let missing: Vec<_> = REACHED.iter().filter(|what| !reached.contains_key(*what)).collect();
    assert!(missing.is_empty() || seeds.end - seeds.start < SEEDS, "the seeds did not reach {missing:?}");
}

fn run(seed: u64) -> Tally {
    let mut random = Random::new(seed);
    let limits = *random.pick(&[TIGHT, Limits::default()]);
    let mut world = World::at(crate::levels::of_seed(seed), random.next(), 1 + u16::from(random.one_in(3)), limits);
    let reference = || Replica::open(MemoryVfs::new(), 0, &world.state, limits);
    let load = Rc::new(RefCell::new(Load {
        damage: *random.pick(&[Damage::None, Damage::OneReplica, Damage::OneReplica, Damage::Anywhere]),
        partitions: *random.pick(&[4, 40]),
        wide_rows: *random.pick(&[10, 300]),
        issued: reference(),
        settled: reference(),
        in_flight: BTreeMap::new(),
        writes: BTreeMap::new(),
        last: Stamp(0),
        budget: 300,
    }));
    write_on(&mut world, &load, 30_000);
    world.drain();
    for _ in 0..3 {
        audit_under_load(&mut world, &load);
    }
    converge(&mut world, &load.borrow());
    world.tally
}

/// Makes one write, sometimes lets a replica purge, and continues while the budget lasts.
fn write_on(world: &mut World, shared: &Shared, pause_us: u64) {
    let mut load = shared.borrow_mut();
    let oldest = load.in_flight.first_key_value().map_or(i64::MAX, |(write, _)| write - 1);
    world.reconciled = Stamp(oldest.min(world.wall().0 - 500_000));
    if world.random.one_in(25) {
        let (node, compacts) = (world.random.below(world.replicas.len() as u64) as usize, world.random.one_in(2));
        let through =
            if load.damage == Damage::Anywhere { 0 } else { world.reconciled.0 - world.random.between(0, 2_000_000) };
        world.purge(node, Stamp(through), compacts);
    }
    if load.budget == 0 {
        return;
    }
    // Two apart, because replacing a set deletes it one microsecond earlier.
    (load.budget, load.last) = (load.budget - 1, world.wall().max(Stamp(load.last.0 + 2)));
    let (key, row) = match world.random.below(4) {
        0 => (0, 0),
        1 => (world.random.below(u64::from(load.partitions)) as u16, world.random.below(3) as u16),
        _ => (1, world.random.below(u64::from(load.wide_rows)) as u16),
    };
    let kind = Kind::draw(&mut world.random);
    let (mutation, write) = (Rc::new(kind.at(key, row, load.last)), load.last.0);
    let receivers = receivers(world, load.damage, key, kind);
    load.issued.write(&mutation);
    load.writes.insert(write, mutation.clone());
    load.in_flight.insert(write, receivers.len());
    for node in receivers {
        let (mutation, shared, most_us) = (mutation.clone(), shared.clone(), *world.random.pick(&[2_000, 900_000]));
        let delay = world.random.below(most_us);
        world.after(delay, move |world| {
            let mut load = shared.borrow_mut();
            world.replicas[node].write(&mutation);
            load.in_flight.entry(write).and_modify(|left| *left -= 1);
            if load.in_flight[&write] == 0 {
                load.in_flight.remove(&write);
                load.settled.write(&mutation);
            }
        });
    }
    let (shared, delay) = (shared.clone(), world.random.below(2 * pause_us));
    world.after(delay, move |world| write_on(world, &shared, pause_us));
}

/// The one replica that is damaged in a partition, under [`Damage::OneReplica`].
fn victim(world: &World, key: u16) -> usize {
    usize::from(key) % world.replicas.len()
}

/// Whether the victim of this partition gets writes alone, instead of losing them.
fn has_extra_writes(key: u16) -> bool {
    key % 7 == 3
}

fn receivers(world: &mut World, damage: Damage, key: u16, kind: Kind) -> Vec<usize> {
    let (mut nodes, victim): (Vec<usize>, _) = ((0..world.replicas.len()).collect(), victim(world, key));
    match damage {
        _ if !world.random.one_in(8) => return nodes,
        Damage::OneReplica if !has_extra_writes(key) => nodes.retain(|node| *node != victim),
        Damage::OneReplica if kind.only_adds() => nodes = vec![victim],
        Damage::Anywhere => {
            let keeper = *world.random.pick(&nodes);
            nodes.retain(|node| *node == keeper || world.random.one_in(2));
        }
        Damage::None | Damage::OneReplica => return nodes,
    }
    world.count(if kind.only_adds() { "lost writes" } else { "lost deletions" }, 1);
    nodes
}

fn draw_fault(world: &mut World, driver: usize) -> Hook {
    let node = world.random.below(world.replicas.len() as u64) as usize;
    let vnode = Vnode(world.random.below(u64::from(VNODES)) as u32);
    let choice = world.random.below(6);
    Box::new(move |world| match choice {
        0 => world.replicas[node].lost = Some(vnode),
        1 => {
            world.count("placements changed", 1);
            let vnodes = BTreeMap::from([(vnode, world.state.ring().placement(vnode))]);
            world.commit(&Entry::Withdrawn { node: node_id(node), vnodes });
        }
        2 => {
            world.count("disks full", 1);
            world.replicas[node].is_disk_full = true;
        }
        _ => {
            world.count(if node == driver { "drivers crashed" } else { "replicas crashed" }, 1);
            world.replicas[node].is_down = choice == 3;
            world.crash(node);
        }
    })
}

fn audit_under_load(world: &mut World, shared: &Shared) {
    let (driver, heal) = (world.random.below(world.replicas.len() as u64) as usize, !world.random.one_in(4));
    let (is_faulty, pause_us) = (world.random.one_in(2), *world.random.pick(&[5_000, 100_000]));
    world.stalls = *world.random.pick(&[0, 0, 15]);
    if is_faulty {
        let most = *world.random.pick(&[30, 300]);
        world.at_step = Some((world.random.below(most), draw_fault(world, driver)));
    }
    shared.borrow_mut().budget = 150;
    write_on(world, shared, pause_us);
    let before = Snapshot::take(world, &shared.borrow());
    let outcome = world.audit(driver, &World::task(heal));
    assert!(heal || world.cost.records_logged == 0, "a dry run has written");
    if let Some(outcome) = outcome {
        let load = shared.borrow();
        before.check(world, &load, &outcome);
        let total = |count: fn(&Finding) -> u64| outcome.findings.iter().map(count).sum::<u64>();
        let (proven, differing) = (total(|finding| u64::from(finding.is_proven())), total(|finding| finding.differing));
        let is_complete = proven == outcome.findings.len() as u64;
        if load.damage == Damage::None {
            assert!(
                differing == 0 && (is_complete || is_faulty || world.stalls > 0),
                "equal replicas are reported: {outcome:?}"
            );
        }
        world.count("units proven under load", proven);
        world.count("units not proven beside proven ones", u64::from(is_faulty && proven > 0 && !is_complete));
        world.count("rows healed", total(|finding| finding.healed));
        world.count("rows found by dry runs", if heal { 0 } else { differing });
    }
    world.at_step = None;
    world.drain();
    for replica in &mut world.replicas {
        (replica.lost, replica.is_down, replica.is_disk_full) = (None, false, false);
    }
}

/// The data at the start of an audit.
struct Snapshot {
    anywhere: BTreeSet<Fact>,
    settled: Facts,
    /// Writes below this timestamp had arrived wherever they were going to.
    settled_below: i64,
    placements: Vec<u64>,
}

impl Snapshot {
    fn take(world: &World, load: &Load) -> Snapshot {
        Snapshot {
            anywhere: world.replicas.iter().flat_map(|replica| facts(&replica.store, 0).into_keys()).collect(),
            settled: facts(&load.settled.store, 0),
            settled_below: load.in_flight.first_key_value().map_or(load.last.0, |(write, _)| *write),
            placements: world.state.ring().placements().to_vec(),
        }
    }

    fn check(&self, world: &World, load: &Load, outcome: &AuditOutcome) {
        let proven = outcome.findings.iter().filter(|finding| finding.is_proven());
        for finding in proven.clone() {
            assert_eq!(finding.placement, self.placements[finding.vnode.0 as usize]);
            assert_eq!(finding.placement, world.state.ring().placement(finding.vnode), "proven across a change");
        }
        let is_proven = |fact: &&Fact| proven.clone().any(|finding| is_in(world, finding, fact));
        let now_s = world.wall().seconds();
        let truth = facts(&load.issued.store, now_s);
        for (at, replica) in world.replicas.iter().enumerate() {
            let held = facts(&replica.store, now_s);
            let lacking =
                truth.keys().filter(is_proven).find(|it| self.anywhere.contains(it) && !held.contains_key(it));
            assert_eq!(lacking, None, "proven, but n{at} lacks a value");
            let is_dead = |fact: &&Fact| fact.write < self.settled_below && !self.settled.contains_key(fact);
            if held.keys().filter(is_proven).any(|fact| is_dead(&fact)) {
                // A concurrent deletion may have hidden the difference, and is not the audit's to deliver.
                load.writes.range(self.settled_below..).for_each(|(_, mutation)| replica.write(mutation));
                let held = facts(&replica.store, now_s);
                assert_eq!(held.keys().filter(is_proven).find(is_dead), None, "proven, but n{at} has a deleted value");
            }
        }
    }
}

fn is_in(world: &World, finding: &Finding, fact: &Fact) -> bool {
    (finding.table, finding.vnode) == (fact.table, world.state.ring().vnode_bits().vnode(fact.partition.token()))
}

/// Without load or faults, one audit heals what can be healed, and the next has nothing to do.
fn converge(world: &mut World, load: &Load) {
    world.stalls = 0;
    let [first, second] = [0, 1].map(|driver| world.audit(driver, &World::task(true)).unwrap());
    let now_s = world.wall().seconds();
    let truth = facts(&load.issued.store, now_s);
    let mut unequal = Vec::new();
    for (at, replica) in world.replicas.iter().enumerate() {
        let held = facts(&replica.store, now_s);
        let wrong = held.keys().filter(|fact| !truth.contains_key(fact));
        for fact in wrong.chain(truth.keys().filter(|fact| !held.contains_key(fact))) {
            let key = u16::from_be_bytes(fact.partition.bytes()[..].try_into().unwrap());
            let (is_victim, is_extra) = (at == victim(world, key), held.contains_key(fact));
            let is_excused = load.damage == Damage::OneReplica
                && if has_extra_writes(key) { !is_victim } else { is_victim && is_extra };
            assert!(is_excused, "n{at} {} {fact:?}", if is_extra { "shows deleted" } else { "has lost" });
            unequal.push(fact.clone());
        }
    }
    for (before, finding) in first.findings.iter().zip(&second.findings) {
        let is_withheld = finding.unproven == Some(Unproven::MaybeDeleted);
        let is_equal = !unequal.iter().any(|fact| is_in(world, finding, fact));
        assert!(finding.healed == 0 && finding.is_proven() != is_withheld, "no convergence: {before:?}, {finding:?}");
        assert!(is_equal || is_withheld, "proven, but not equal: {finding:?}");
        assert!(!is_withheld || load.damage == Damage::OneReplica, "withheld without a purge: {finding:?}");
        world.count("old rows withheld", u64::from(is_withheld));
    }
    assert!(second.streamed_bytes == 0 || !second.findings.iter().all(Finding::is_proven), "{second:?}");
}
