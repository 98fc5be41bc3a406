//! Whole clusters, simulated: the core's own parts on every node, and around them a network, disks, clocks and clients that a
//! seed decides. Nothing runs by itself and nobody asks what time it is, so that a seed is a history.
//!
//! ```text
//!   seed ─► shape (nodes, zones, speeds, luck)
//!           scheduler ─► event ─┬─► node: requests::Coordinator, Store, Exchange, ...      ─► messages ─► network ─► events
//!                               ├─► workload: clients ─► history: may this answer be?
//!                               └─► faults: power, processes, wires, clocks, disks
//!   nine minutes of that, then calm; a minute later everything must be equal, whole and empty-handed
//! ```
//!
//! A seed chooses three to six nodes in one or two regions, latencies, clock skew, and clients that write, delete and
//! page through reads at every consistency level. Faults: process kills, power loss at or within any disk call,
//! partitions in one or both directions, lost, duplicated and late messages, slow nodes, clock steps, full disks and
//! hanging syncs. In half of the seeds the closed timestamp lags by three seconds instead of sixty, so that late
//! messages exceed every bound. In a third, one disk at a time is corrupted or reverts to an older image. In a
//! quarter, tables take backdated writes (`backdated.rs`), and in some of these their lateness changes (`altering.rs`).
//! One seed in seven runs at the last release's cluster level, and the others at the newest.
//!
//! In the seeds above a billion the ring changes as well (`operator.rs`): plans add and remove nodes, zones, a region and
//! copies, or are aborted, and dead nodes are replaced or removed. `moves.rs` and `fences.rs` have their invariants.
//! Nine in ten of these seeds have two minutes of faults instead of nine.
//!
//! In the seeds above two billion, clients send conditional writes, serial reads and logged batches for one minute
//! (`serial/`).
//!
//! In the seeds above three billion, nodes archive their logs and take backups, which are restored (`backups/`).
//!
//! The invariants:
//!
//! - An acknowledged write is on as many replicas as its level requires, and every later overlapping read sees it.
//! - Reads are monotonic, and deleted data stays deleted, even if only a read has revealed the deletion.
//! - The exception is a backdated write, which may outlive a deletion that could have been purged before it. Once a read
//!   has seen it hidden, it stays hidden, and replicas agree on it before purging resumes.
//! - No read returns data that was never sent, was reported as not applied, or has expired.
//! - A write first crosses to the other region as one copy, and a delegate relays only true acknowledgements.
//! - No HLC timestamp or mutation ID is issued twice.
//! - A reported received set shrinks only if its replica lost data, and is backed by the log after a power loss.
//! - A mutation below a reconciled watermark is on all replicas or on none, and never arrives later.
//! - No replica logs a repair that was read before deletions which it may have purged.
//! - A minute after the last fault, replicas are equal and know it, and no request, log record or hint is pending.
//!
//! A failing seed is run again with its trace, and the failure prints the command that replays it.
//!
//! ```text
//! .ci/run soak simulation seed=17                       one seed, with its trace if it fails
//! .ci/run soak simulation all=true                      list all failing seeds instead of stopping at the first
//! .ci/run soak simulation seeds=100000 seconds=36000    until either limit is reached
//! .ci/run soak simulation backdated=true                only the seeds with backdated writes
//! .ci/run soak simulation regions=true                  only the seeds with two regions
//! .ci/run soak moves seeds=10000                        the seeds in which the ring changes
//! .ci/run soak conditional                              20,000 histories of conditional writes
//! .ci/run soak restores                                 the seeds with backups and restores
//! ```
#![allow(clippy::unwrap_used, reason = "tests")]
#![allow(clippy::print_stdout, reason = "a soak tells how far it is")]
#![allow(clippy::disallowed_methods, reason = "how long a soak takes is real time")]

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cluster::Report;
use scheduler::Tally;
use shape::{ARCHIVING_FROM, DRAINING_FROM, MOVING_FROM, SERIAL_FROM, SHARING_FROM};

mod altering;
mod audit;
mod backdated;
mod backups;
mod cluster;
mod copies;
mod copying;
mod delegation;
mod divergence;
mod driving;
mod event;
mod faults;
mod fences;
mod fetching;
mod filling;
mod floors;
mod hints;
mod history;
mod host;
mod increments;
mod late_records;
#[path = "../levels/mod.rs"]
mod levels;
#[path = "../linearizability/mod.rs"]
mod linearizability;
mod log;
mod merge_audit;
mod metadata;
mod moves;
mod network;
mod node;
mod operator;
mod oracle;
mod overload;
#[allow(dead_code, reason = "shared with the model, which draws more kinds")]
#[path = "../model/random.rs"]
mod random;
mod repair_audits;
mod repair_job;
mod replication;
mod requests;
mod scheduler;
mod schema;
mod search;
mod serial;
mod shape;
#[path = "../soak/mod.rs"]
mod soak;
mod start;
mod streaming;
mod workload;

/// Seeds in the ordinary suite.
const SEEDS: u64 = 100;

/// What so many seeds must have met, or they show little.
const REACHED: &[&str] = &[
    "writes acknowledged",
    "writes unknown",
    "reads",
    "read repairs",
    "speculative reads",
    "filters on replicas",
    "writes forwarded",
    "writes delegated",
    "failed delegates replaced",
    "slow delegates replaced",
    "delegates bypassed",
    "failures relayed",
    "delegates stopped while relaying",
    "requests refused as stale",
    "records given a new ID",
    "increments acknowledged",
    "increments queued",
    "counters deleted",
    "columns added",
    "hints delivered",
    "records fetched",
    "slices filled",
    "rows copied by fills",
    "importers awaited",
    "pages known by digest",
    "reads of replicas that catch up",
    "records too late",
    "bounds of purging raised",
    "processes killed",
    "losses of power",
    "partitions",
    "connections broken",
    "slow nodes",
    "unruly networks",
    "clocks set",
    "full disks",
    "syncs that hang",
    "damaged files",
    "directories that were older",
    "slices streamed after a loss",
    "units proven by audits",
    "units not proven by audits",
    "suspensions",
    "suspensions extended",
    "suspensions ended",
    "rows copied by merges",
    "rollbacks aimed at merges",
    "backdated writes seen hidden",
    "lateness raised",
    "lateness lowered",
    "timestamps altered",
    "purge_by altered",
    "purge rules confirmed",
];

/// What the seeds of each kind must have met, however few they are.
const REACHED_AT_NEWEST_LEVEL: &[&str] = &["seeds at the newest level", "SSTables of the newest format"];

/// Seeds with a changing ring in the ordinary suite.
const MOVING_SEEDS: u64 = 80;

/// What these must have met.
const REACHED_BY_MOVES: &[&str] = &[
    "plans that add nodes",
    "plans that remove nodes",
    "plans that change replication",
    "plans that leave a single copy",
    "plans that add a zone",
    "plans that add a region",
    "plans that remove zones",
    "plans finished",
    "plans aborted",
    "slices learned",
    "slices streamed after a loss",
    "moves ended",
    "moves aborted in Learn",
    "moves aborted in Joint",
    "copies added",
    "copies removed",
    "writes acknowledged in Joint",
    "increments acknowledged",
    "nodes decommissioned",
    "dead nodes removed",
    "dead nodes retired",
];

/// What about one seed in ten meets, so that only a soak must.
const REACHED_BY_MANY_MOVES: &[&str] = &["dead nodes replaced", "merges within moves"];

/// Seeds with conditional writes in the ordinary suite.
const SERIAL_SEEDS: u64 = 60;

/// What these must have met.
const REACHED_BY_SERIAL: &[&str] = &[
    "serial reads",
    "conditional writes applied",
    "conditional writes rejected",
    "conditional writes unknown",
    "reads beside a prepare",
    "ballots failed",
    "proposals adopted",
    "hidden tables purged",
    "conditional deletions compacted",
    "batches acknowledged",
    "batches replayed",
    "unknown batches finished",
    "nodes cut off within a round",
    "losses of power",
    "clocks set",
    "writes delegated",
    "slices streamed after a loss",
    "moves ended",
];

/// Seeds with backups in the ordinary suite.
const ARCHIVING_SEEDS: u64 = 64;

/// What these must have met.
const REACHED_BY_ARCHIVING: &[&str] = &[
    "backups",
    "backups for moves",
    "backups without some node",
    "backups without a quorum",
    "bucket outages",
    "gaps in archived logs",
    "archives without a hole",
    "restores to a cut",
    "restores to a later time",
    "restores to a time within a move",
    "restores to just after a move",
    "restores from one region",
    "restores refused",
    "recovery points past a node that is down",
    "restored files copied",
    "restored vnodes merged",
    "restore tasks resumed",
    "restore tasks resumed within a log",
    "restores opened on a quorum",
    "restores caught up",
    "moves interrupted by restores",
    "plans ended during restores",
    "undos interrupted",
    "instant restores interrupted",
    "reads through a base",
    "reads refused without the bucket",
    "increments of cold rows",
    "conditional writes of cold rows",
    "backups asked for by restores",
    "losses of power",
    "clocks set",
    "moves ended",
];

/// Lines of the trace of a failure that are printed.
const TRACE_LINES: usize = 80;

#[test]
fn seeds() {
    run(soak::seeds(SEEDS), REACHED.iter());
}

#[test]
fn changing_ring() {
    let Range { start, end } = soak::seeds(MOVING_SEEDS);
    let rare = REACHED_BY_MANY_MOVES.iter().filter(|_| end - start >= 5 * MOVING_SEEDS);
    run(MOVING_FROM + start..MOVING_FROM + end, REACHED_BY_MOVES.iter().chain(rare));
}

#[test]
fn conditional_writes() {
    let Range { start, end } = soak::seeds(SERIAL_SEEDS);
    run(SERIAL_FROM + start..SERIAL_FROM + end, REACHED_BY_SERIAL.iter());
}

#[test]
fn backups_and_restores() {
    let Range { start, end } = soak::seeds(ARCHIVING_SEEDS);
    run(ARCHIVING_FROM + start..ARCHIVING_FROM + end, REACHED_BY_ARCHIVING.iter());
}

#[test]
fn backups_and_restores_from_one_zone() {
    let Range { start, end } = soak::seeds(ARCHIVING_SEEDS / 4);
    let expected = [
        "parts that borrow SSTables",
        "parts that cannot borrow",
        "parts that borrow in Joint",
        "backups that wait for further vnodes",
        "vnodes restored from a supplier that has left",
        "backups for moves",
        "restores to a cut",
        "restores to a later time",
        "restored files copied",
    ];
    run(SHARING_FROM + start..SHARING_FROM + end, expected.iter());
}

#[test]
fn backups_and_restores_to_drained_times() {
    let Range { start, end } = soak::seeds(ARCHIVING_SEEDS / 4);
    let expected = ["restores to a drained time", "watermarks held back by writes", "losses of power", "partitions"];
    run(DRAINING_FROM + start..DRAINING_FROM + end, expected.iter());
}

/// For the first tier, `tests/run`. So few seeds need not reach any rare event.
#[test]
fn a_sample_of_each_kind() {
    for from in [0, MOVING_FROM, SERIAL_FROM, ARCHIVING_FROM] {
        run(from + 1..from + 7, std::iter::empty());
    }
}

/// Runs seeds, which must together reach what is `expected`.
fn run<'a>(seeds: Range<u64>, expected: impl Iterator<Item = &'a &'a str>) {
    if let Some(seed) = soak::parameter("seed") {
        return replay(seed);
    }
    let until = soak::parameter("seconds").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let (next, failed, reached) = (AtomicU64::new(seeds.start), Mutex::new(None), Mutex::new(Tally::new()));
    let failures = AtomicU64::new(0);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = soak::count("threads", cores as u64);
    // Each seed is a world of its own; several of them are run side by side.
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while failed.lock().unwrap().is_none() && until.is_none_or(|until| Instant::now() < until) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    if soak::is_set("backdated") && !backdated::is_backdating(seed) {
                        continue;
                    }
                    if soak::is_set("regions") && !shape::has_two_regions(seed) {
                        continue;
                    }
                    let report = attempt(seed, false);
                    let mut reached = reached.lock().unwrap();
                    *reached.entry("seeds").or_default() += 1;
                    report.tally.iter().for_each(|(what, times)| *reached.entry(what).or_default() += times);
                    if let Some(failure) = report.failure.as_ref().filter(|_| soak::is_set("all")) {
                        println!("seed {seed}: {failure}");
                        failures.fetch_add(1, Ordering::Relaxed);
                    } else if report.failure.is_some() {
                        failed.lock().unwrap().get_or_insert(seed);
                    }
                    if reached["seeds"] % 1_000 == 0 {
                        println!("{reached:?}");
                    }
                }
            });
        }
    });
    if let Some(seed) = failed.into_inner().unwrap() {
        replay(seed);
        panic!("seed {seed} failed, and did not when it was run again");
    }
    let reached = reached.into_inner().unwrap();
    println!("{reached:?}");
    assert_eq!(failures.into_inner(), 0, "seeds have failed");
    let missing: Vec<_> = expected.chain(REACHED_AT_NEWEST_LEVEL).filter(|what| !reached.contains_key(*what)).collect();
    assert!(missing.is_empty(), "what the seeds are to reach and did not: {missing:?}");
}

/// A history that cannot be repeated cannot be understood.
#[test]
fn a_seed_is_one_history() {
    for seed in [1, MOVING_FROM + 1, SERIAL_FROM + 1, ARCHIVING_FROM + 1] {
        let (first, second) = (attempt(seed, false), attempt(seed, true));
        assert_eq!((first.events, first.hash, first.failure), (second.events, second.hash, None));
    }
}

/// Runs one seed and tells what happened.
fn replay(seed: u64) {
    let lines = soak::parameter("trace").unwrap_or(TRACE_LINES);
    let report = attempt(seed, true);
    println!("seed {seed}: {} events, hash {:016x}, {:?}", report.events, report.hash, report.tally);
    let Some(failure) = report.failure else { return };
    let skipped = report.trace.len().saturating_sub(lines);
    report.trace[skipped..].iter().for_each(|line| println!("{line}"));
    panic!("{failure}\nreplay with: .ci/run soak simulation seed={seed}");
}

/// Runs one seed. A panic of the core is a failure like any other.
fn attempt(seed: u64, is_traced: bool) -> Report {
    catch_unwind(AssertUnwindSafe(|| cluster::run(seed, is_traced))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let said = panic.downcast_ref::<String>().cloned().or(text).unwrap_or_default();
        Report { failure: Some(format!("panicked: {said}")), ..Report::default() }
    })
}
