//! Runs seeds, and reports their failures and their reach.

mod child;
mod gate;
mod host;
mod matrix;
mod options;
mod shrink;

use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::thread::sched_getcpu;

use self::child::Launcher;
pub use self::child::run_as_child;
use self::matrix::Matrix;
use self::options::Options;
use crate::excuses::Tally;
use crate::swarm::{Pairs, Swarm, Switch};

/// No seed starts after so many failures, each of which keeps its files.
const FAILURES_MAX: usize = 20;

/// With `reach`, a slow machine runs beyond `seconds` while pairs are missing, until so many seeds have passed.
const REACH_SEEDS: u64 = 80;

#[derive(Default)]
struct Results {
    passed: u64,
    failures: Vec<Failure>,
    matrix: Matrix,
    excuses: Tally,
    /// The real time that each seed which passed has taken.
    durations: Vec<Duration>,
}

struct Failure {
    swarm: Swarm,
    message: String,
}

pub fn run_seeds() {
    let options = Options::read();
    let launcher = Launcher::new(&options);
    let results = Mutex::new(Results::default());

    let began = Instant::now();
    let seeds = Mutex::new(options.seeds.clone());
    let next_seed = || {
        let has_time = options.duration.is_none_or(|duration| began.elapsed() < duration);
        let Results { passed, failures, matrix, .. } = &*results.lock();
        let lacks_reach = options.requires_reach && *passed < REACH_SEEDS && !matrix.missing().is_empty();
        seeds.lock().next().filter(|_| (has_time || lacks_reach) && failures.len() < FAILURES_MAX)
    };
    let work = |cpu| {
        while let Some(seed) = next_seed() {
            run_seed(seed, cpu, &options, &launcher, &results);
        }
    };
    thread::scope(|scope| {
        for cpu in host::cpus().take(options.threads as usize) {
            scope.spawn(move || work(cpu));
        }
    });

    let Results { passed, failures, matrix, excuses, mut durations } = results.into_inner();
    if passed > 1 {
        println!("{matrix}");
    }
    println!("excuses: {excuses}");

    durations.sort();
    if let Some(median) = durations.get(durations.len() / 2) {
        let mean = durations.iter().sum::<Duration>() / durations.len() as u32;
        println!("a seed took {median:.1?} in the median, and {mean:.1?} on average");
    }
    println!("{passed} seeds passed and {} failed in {:.0?}", failures.len(), began.elapsed());

    if let Some(failure) = failures.first().filter(|_| options.shrinks) {
        print_shrunk(failure, &launcher);
    }

    let failed: Vec<u64> = failures.iter().map(|failure| failure.swarm.seed).collect();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; repeat one with the keys that it printed, and add shrink=true"
    );
    assert!(passed > 0, "no seed ran");
    assert!(!options.requires_reach || matrix.missing().is_empty(), "these pairs never met: {:?}", matrix.missing());
}

fn run_seed(seed: u64, cpu: usize, options: &Options, launcher: &Launcher, results: &Mutex<Results>) {
    let began = Instant::now();
    let mut swarm = options.swarm(seed);
    if options.steers && seed.is_multiple_of(2) {
        // Such a history takes as long as five others.
        let avoided = (!options.requires_reach).then_some(Switch::ManyNodes);
        results.lock().matrix.steer(&mut swarm, avoided);
    }
    let outcome = launcher.run(&swarm, cpu);

    let mut results = results.lock();
    let unused = Pairs(&swarm.meet.0 - &outcome.pairs.0);
    let misses_coverage = options.is_gate && !unused.0.is_empty();
    match outcome.failure.clone().or_else(|| misses_coverage.then(|| format!("it has not exercised {unused}"))) {
        Some(message) => {
            println!("seed {seed} FAILED after {:.0?} with {swarm}\n{message}", began.elapsed());
            results.failures.push(Failure { swarm, message });
        }
        None => {
            println!("seed {seed} passed in {:.1?}", began.elapsed());
            results.durations.push(began.elapsed());
            results.excuses.add(&outcome.excuses);
            results.passed += 1;
            results.matrix.add(&outcome.pairs.0);
        }
    }

    if outcome.failure.is_some() || options.keeps_files {
        println!("the trace and the logs of seed {seed} are in {}", outcome.directory.keep().display());
    }
}

fn print_shrunk(failure: &Failure, launcher: &Launcher) {
    let is_same = |message: String| message.lines().next() == failure.message.lines().next();
    let smallest = shrink::shrink(failure.swarm.clone(), |swarm| {
        let still_fails = launcher.run(swarm, sched_getcpu()).failure.is_some_and(is_same);
        if still_fails {
            println!("it also fails with only={}", swarm.on);
        }
        still_fails
    });
    println!("shrunk to {smallest}");
}

/// Checks that two runs of the first seed have the same events, and the same hash of the order of all threads.
pub fn run_twice() {
    let options = Options::read();
    if options.is_real {
        return;
    }

    let launcher = Launcher::new(&options);
    let swarm = if options.is_gate { gate::short_swarm() } else { options.swarm(options.seeds.start) };
    let [first, second] = [(); 2].map(|()| launcher.run(&swarm, sched_getcpu()));
    assert!(first.trace.contains("schedule: "), "the simulation did not end: {:?}", first.failure);

    if let Some((one, other)) = events(&first.trace).zip(events(&second.trace)).find(|(one, other)| one != other) {
        let directories = [first.directory.keep(), second.directory.keep()];
        panic!("two runs of seed {} differ, see {directories:?}:\n{one}\n{other}", swarm.seed);
    }
}

/// Omits the output of commands, which can show the host's free disk space.
fn events(trace: &str) -> impl Iterator<Item = &str> {
    trace.lines().filter(|line| [" client: ", " fault: ", " $ ", "schedule: "].iter().any(|mark| line.contains(mark)))
}
