//! Every call of the file system fails, one after the other, while a store works through a script.
//!
//! The script writes to two tables in both modes, flushes, compacts, purges, makes and removes snapshots, drops a table
//! for another, closes and opens again. It runs once to count the calls, then once for every call and every way in
//! which that call can fail. What must hold:
//!
//! - The step that met the fault fails or has done its work. Tried again, it succeeds without a restart; only after a
//!   failed sync the log takes nothing more until the store is opened again.
//! - At each moment reads answer exactly what was inserted, and what is told as received is durable and inserted.
//! - After a restart or a loss of power everything that was acknowledged is there, nothing that was refused for certain,
//!   and the data is that of the received set. What was deleted is not back, although the deletion is nowhere any more.
//!
//! - A snapshot that was made holds what was seen when it was, whatever happened since; so does the one of the dropped table.
//!
//! Random workloads of the same steps lose their power at every call in turn: what must hold is the same.
//!
//! The ordinary suite tries a sample of the calls; `.ci/run soak faults` tries all of them.

mod run;
mod script;

use trefoil_model::Error;
use trefoil_storage::vfs::faulty::{Fault, Operation};

use super::*;
use run::Run;
use script::{Step, script, workload};

/// One in so many faults is tried unless all are asked for; a prime, so that no kind of call is left out.
const SLICE: u64 = 67;

/// Workloads that lose their power at every call, and one in so many of these that is tried unless all are asked for.
const WORKLOADS: u64 = 100;
const POINTS_SLICE: u64 = 61;

const OPERATIONS: [Operation; 17] = [
    Operation::Create,
    Operation::Open,
    Operation::Exists,
    Operation::List,
    Operation::CreateDir,
    Operation::SyncDir,
    Operation::Rename,
    Operation::Link,
    Operation::Remove,
    Operation::RemoveDir,
    Operation::Lock,
    Operation::Read,
    Operation::Write,
    Operation::Sync,
    Operation::Len,
    Operation::SetLen,
    Operation::Map,
];

/// How one call fails.
#[derive(Debug, Clone, Copy)]
enum Failure {
    Planned(Fault),
    /// As page caches fail: the seed says what is on the disk, and reads see all of it.
    LostSync(u64),
}

impl Failure {
    fn all_of(operation: Operation, nth: u64) -> Vec<Failure> {
        let mut failures = vec![Failure::Planned(Fault::Device), Failure::Planned(Fault::Full)];
        match operation {
            Operation::Write => failures.push(Failure::Planned(Fault::ShortWrite)),
            Operation::Sync => failures.extend([nth, !nth, nth << 20].map(Failure::LostSync)),
            _ => {}
        }
        failures
    }
}

/// What happens as soon as the fault was met.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    GoesOn,
    Restarts,
    LosesPower,
    /// It goes on for a while first.
    LosesPowerLater,
}

const ENDINGS: [Then; 4] = [Then::GoesOn, Then::Restarts, Then::LosesPower, Then::LosesPowerLater];

/// Lets the calls of a script fail in turn, in one of `slice` ways.
fn fail_in_turn(script: &[Step], seed: u64, operations: &[Operation], slice: u64) {
    let mut clean = Run::new(seed, None, Then::GoesOn);
    clean.work(script);
    let mut at = 0;
    for operation in operations {
        for nth in 1..=clean.vfs.calls(*operation) {
            for failure in Failure::all_of(*operation, nth) {
                for then in ENDINGS {
                    at += 1;
                    if at % slice == 0 {
                        fail_once(script, seed, (*operation, nth, failure), then);
                    }
                }
            }
        }
    }
}

fn fail_once(script: &[Step], seed: u64, fault: (Operation, u64, Failure), then: Then) {
    let outcome = std::panic::catch_unwind(|| Run::new(seed, Some(fault), then).work(script));
    if let Err(panic) = outcome {
        let said = panic.downcast_ref::<String>().cloned().unwrap_or_default();
        let (operation, nth, failure) = fault;
        panic!("seed {seed}: call {nth} of {operation:?} fails as {failure:?}, then the store {then:?}: {said}");
    }
}

fn tries_all() -> bool {
    soak::is_set("exhaustive")
}

#[test]
fn every_call_may_fail_once() {
    fail_in_turn(&script(), 7, &OPERATIONS, if tries_all() { 1 } else { SLICE });
}

/// The script does purge: else nothing here would say anything of it.
#[test]
fn the_script_leaves_no_deletion_where_it_purges() {
    let mut run = Run::new(7, None, Then::GoesOn);
    run.step(Step::Restart);
    let mut purged = Vec::new();
    for step in script() {
        if !matches!(step, Step::Purge) {
            run.step(step);
            continue;
        }
        run.step(Step::Flush);
        purged.push(run.tombstones());
        run.step(step);
        assert_eq!(run.tombstones(), 0);
        run.check();
    }
    assert!(purged.len() == 2 && !purged.contains(&0), "{purged:?} deletions were there to purge");
}

/// The power goes at each call of random workloads, with everything in them that changes a file.
#[test]
fn every_call_of_a_workload_may_be_the_last() {
    let (slice, mut at) = (if tries_all() { 1 } else { POINTS_SLICE }, 0);
    for seed in 0..WORKLOADS {
        let steps = workload(seed);
        let mut clean = Run::new(seed, None, Then::GoesOn);
        clean.step(Step::Restart);
        steps.iter().for_each(|step| clean.step(*step));
        for call in 1..=clean.memory.operations() {
            at += 1;
            if at % slice == 0
                && let Err(panic) = std::panic::catch_unwind(|| Run::losing_power(seed, call).work(&steps))
            {
                let said = panic.downcast_ref::<String>().cloned().unwrap_or_default();
                panic!("seed {seed}: the power goes at call {call}: {said}");
            }
        }
    }
}

/// Nothing but manifest edits, one after the other: what an edit that failed has left must not get into the next one's
/// way, and no file may go that it may have listed.
#[test]
fn every_change_may_fail_once_between_flushes() {
    let script = [Step::Commit, Step::Flush, Step::Commit, Step::Flush, Step::Commit, Step::Flush];
    let changes = [Operation::Write, Operation::Sync, Operation::SyncDir, Operation::Rename, Operation::Remove];
    let (seeds, slice) = if tries_all() { (20, 1) } else { (1, 3) };
    for seed in 0..seeds {
        fail_in_turn(&script, seed, &changes, slice);
    }
}

/// A disk that is full for a while: writes, flushes and compactions are refused and change nothing, reads go on, and with
/// room again everything does, without a restart.
#[test]
fn a_full_disk_refuses_writes_keeps_reads_and_resumes() {
    let script = script();
    let (first, every) = if tries_all() { (0, 1) } else { (3, 8) };
    for at in (first..script.len()).step_by(every) {
        if matches!(script[..at].last(), Some(Step::Close)) {
            continue; // A log that was closed takes nothing, whatever the disk.
        }
        let mut run = Run::new(at as u64, None, Then::GoesOn);
        run.step(Step::Restart);
        script[..at].iter().for_each(|step| run.step(*step));
        run.vfs.fill();
        for step in [Step::Commit, Step::Periodic, Step::Flush, Step::FlushNext, Step::Compact, Step::Commit] {
            match run.attempt(step) {
                Err(Error::Io { source, .. }) => assert_eq!(source.kind(), std::io::ErrorKind::StorageFull),
                Err(error) => panic!("{error}"),
                Ok(()) => assert!(!matches!(step, Step::Commit | Step::Periodic), "{step:?} needs room"),
            }
            run.check();
        }
        let held = run.files();
        run.attempt(Step::Flush).ok();
        run.attempt(Step::Commit).ok();
        assert_eq!(run.files(), held, "what fails leaves nothing on a disk that is full");
        run.vfs.make_room();
        for step in [Step::Commit, Step::Periodic, Step::Flush, Step::Compact] {
            run.step(step);
            run.check();
        }
        run.work(&script[at..]);
    }
}
