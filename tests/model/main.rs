//! Compares the store with a naive model on random histories. The model keeps every part of every write, restates the
//! rules of the data model, and shares no code with the engine.
//!
//! A history mixes every kind of write and deletion, TTLs, counters, equal, late and future timestamps, clock jumps,
//! flushes, purging compactions, snapshots, schema changes, restarts, power losses and full disks. Most partitions
//! share a token. These must agree:
//!
//! - a replica's answer, cell by cell with timestamps and tombstones, for partitions, token ranges and slices, in both
//!   directions and wherever a page ends (a tombstone that may have been purged may be missing);
//! - the rows that a client sees through the paging state, with all limits and page sizes from 1;
//! - the data after a power loss: every acknowledged write, no refused one, and no finding by `trefoil check`.
//!
//! The default length was checked by planting 28 bugs in the engine, one at a time. 27 were found, most within a few
//! hundred steps and the slowest after 24,117 (skipping a file whose newest timestamp equals a partition deletion's).
//! Known gap: a compaction that expires cells one second early, in rows that hold other purgeable data.
//!
//! A failing history is shrunk and printed with the command that replays it. `.ci/run soak model` runs more steps.
#![allow(clippy::unwrap_used, reason = "tests")]
#![allow(clippy::print_stdout, reason = "a soak tells how far it is")]

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use run::Run;
use steps::{History, Step};

#[path = "../collisions/mod.rs"]
mod collisions;
mod naive;
mod random;
mod read;
mod run;
mod select;
#[path = "../soak/mod.rs"]
mod soak;
mod source;
mod steps;
mod words;

/// Steps in the ordinary suite.
const STEPS: u64 = 20_000;

/// How often a failing history is run again to make it shorter.
const SHRINKING_RUNS: usize = 3_000;

#[test]
fn the_store_agrees_with_the_model() {
    let (wanted, first_seed) = match soak::parameter::<u64>("seed") {
        Some(seed) => (1, seed),
        None => (soak::count("steps", STEPS), soak::parameter("first").unwrap_or(1)),
    };
    let mut done = 0;
    let mut reported = 0;
    let mut with_newest = 0;
    let mut seed = first_seed;
    while done < wanted {
        let history = source::history(seed);
        match attempt(&history) {
            Ok(has_newest) => with_newest += u64::from(has_newest),
            Err(failure) => fail(seed, done, history, failure),
        }
        done += history.steps.len() as u64;
        seed += 1;
        if done - reported >= 100_000 {
            println!("{done} steps, seeds {first_seed} to {}", seed - 1);
            reported = done;
        }
    }
    println!("{done} steps, seeds {first_seed} to {}", seed - 1);
    assert!(wanted < STEPS || with_newest > (seed - first_seed) / 4, "{with_newest} ended with the newest format");
}

/// Where a history failed, and what was said there.
struct Failure {
    step: usize,
    said: String,
}

/// Runs a history, and returns whether it ends with an SSTable of the newest format. Panics of the engine are failures
/// like any other.
fn attempt(History { width, steps }: &History) -> Result<bool, Failure> {
    let at = Cell::new(0);
    let all = || {
        let mut run = Run::new(*width);
        for step in steps {
            run.step(step);
            at.set(at.get() + 1);
        }
        run.finish(steps.iter().filter_map(Step::now_s).max().unwrap_or(0));
        run.store().has_newest_sstable()
    };
    quietly(|| catch_unwind(AssertUnwindSafe(all))).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
        let said = panic.downcast_ref::<String>().cloned().or(text).unwrap_or_default();
        Failure { step: at.get(), said }
    })
}

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Panics on this thread are not printed meanwhile.
fn quietly<T>(work: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !IS_QUIET.get() {
                usual(panic);
            }
        }));
    });
    IS_QUIET.set(true);
    let done = work();
    IS_QUIET.set(false);
    done
}

fn fail(seed: u64, before: u64, history: History, failure: Failure) -> ! {
    let found_after = before + failure.step as u64;
    let (History { steps, .. }, failure) = shorter(history, failure);
    let listed: Vec<String> = steps.iter().map(|step| format!("    {step:?}")).collect();
    panic!(
        "after {found_after} steps, in the history of seed {seed}, cut to {} steps:\n{}\n{}\n\
         replay with: .ci/run soak model seed={seed}",
        steps.len(),
        listed.join("\n"),
        failure.said,
    );
}

/// The history with as few of its steps as still fail.
fn shorter(mut history: History, mut failure: Failure) -> (History, Failure) {
    history.steps.truncate(failure.step + 1);
    let mut runs = 0;
    let mut size = history.steps.len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        let mut is_shorter = false;
        while at < history.steps.len() && runs < SHRINKING_RUNS {
            let mut candidate = history.clone();
            candidate.steps.drain(at..(at + size).min(history.steps.len()));
            runs += 1;
            match attempt(&candidate) {
                Err(next) => {
                    candidate.steps.truncate(next.step + 1);
                    (history, failure, is_shorter) = (candidate, next, true);
                }
                Ok(_) => at += size,
            }
        }
        if runs >= SHRINKING_RUNS || (size == 1 && !is_shorter) {
            return (history, failure);
        }
        size = (size / 2).max(1);
    }
}
