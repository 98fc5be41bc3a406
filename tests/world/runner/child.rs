//! One history in a process of its own: how the runner starts and watches it, and what it does.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{env, thread};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};
use tempfile::TempDir;

use super::host;
use super::options::Options;
use crate::cluster::{Bucket, Setup, compile_preload};
use crate::excuses::{Tally, near_misses};
use crate::reach::Reach;
use crate::simulator::Simulator;
use crate::swarm::{Pairs, Swarm};
use crate::trace::trace;
use crate::{history, soak};

/// In real time. Every wait of a history has a deadline, so these catch only a busy loop or a stuck simulator.
const SILENCE_MAX: Duration = Duration::from_secs(1_000);
const DURATION_MAX: Duration = Duration::from_secs(3_600);
const DURATION_PER_DAY_MAX: Duration = Duration::from_secs(200);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const TRACE_FILE: &str = "trace.txt";
const PAIRS_FILE: &str = "pairs.txt";
const EXCUSES_FILE: &str = "excuses.txt";
const FAILURE_FILE: &str = "failure.txt";

pub struct Launcher<'a> {
    options: &'a Options,
    simulator: Option<Simulator>,
    /// The soak keys that all children get.
    keys: String,
    _libraries: TempDir,
}

pub struct Outcome {
    /// Its first line is the place of the panic.
    pub failure: Option<String>,
    pub pairs: Pairs,
    pub excuses: Tally,
    pub trace: String,
    pub directory: TempDir,
}

impl Launcher<'_> {
    pub fn new(options: &Options) -> Launcher<'_> {
        let libraries = host::directory_on_disk();
        let simulator = (!options.is_real).then(|| Simulator::compile(libraries.path()));

        let preload = compile_preload(libraries.path());
        let mut keys = format!("binaries={}\npreload={}", options.binaries.display(), preload.display());
        keys.extend(options.s3.map(|s3| format!("\ns3={s3}")));
        Launcher { options, simulator, keys, _libraries: libraries }
    }

    pub fn run(&self, swarm: &Swarm, cpu: usize) -> Outcome {
        let directory = if self.options.is_real { host::directory_on_disk() } else { host::directory_in_memory() };
        let trace = File::options().create(true).append(true).open(directory.path().join(TRACE_FILE)).unwrap();

        // The user's variables could change a history, or point it at another cluster or bucket.
        let mut command = Command::new(env::current_exe().unwrap());
        command.env_clear().envs(Bucket::CREDENTIALS).env("HOME", ".").env("TMPDIR", ".");
        // Selects a fault in the programs that plants.py builds.
        command.envs(env::var_os("PLANT").map(|number| ("PLANT", number)));
        command.env("TREFOIL_SOAK", format!("{}\n{}", swarm.to_string().replace(' ', "\n"), self.keys));
        command.args(["child_process", "--exact", "--ignored", "--nocapture", "--quiet", "--test-threads=1"]);
        command.stdin(Stdio::null()).stdout(trace.try_clone().unwrap()).stderr(trace.try_clone().unwrap());
        command.current_dir(&directory).process_group(0);
        if let Some(simulator) = &self.simulator {
            host::pin_to(cpu);
            simulator.prepare(&mut command, swarm.seed);
        }
        let status = watch(command.spawn().unwrap(), &trace, DURATION_MAX + swarm.days * DURATION_PER_DAY_MAX);

        let read = |name| fs::read_to_string(directory.path().join(name)).ok();
        let trace = read(TRACE_FILE).unwrap();
        if self.options.prints_trace {
            println!("{trace}");
        }

        let pairs = read(PAIRS_FILE);
        let last_line = trace.lines().last().unwrap_or_default();
        let failure = match status {
            Some(status) if status.success() && pairs.is_some() => None,
            Some(status) => read(FAILURE_FILE).or(Some(format!("the history ended with {status}\n{last_line}"))),
            None => Some(format!("the history exceeded its limit of real time\n{last_line}")),
        };
        let excuses = read(EXCUSES_FILE).unwrap_or_default().parse().unwrap();
        Outcome { failure, pairs: pairs.unwrap_or_default().parse().unwrap(), excuses, trace, directory }
    }
}

/// Waits for the end of a history, and then kills what it has left running. Returns `None` if it did not end.
fn watch(mut child: Child, trace: &File, duration_max: Duration) -> Option<ExitStatus> {
    let pid = Pid::from_child(&child);
    // Until the child is reaped, no other process group can get its ID.
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let has_ended = || rustix::process::waitid(WaitId::Pid(pid), peek).unwrap().is_some();

    let began = Instant::now();
    let mut last_growth = began;
    let mut last_size = 0;
    while !has_ended() && began.elapsed() < duration_max && last_growth.elapsed() < SILENCE_MAX {
        thread::sleep(POLL_INTERVAL);
        let size = trace.metadata().unwrap().len();
        if size > last_size {
            last_growth = Instant::now();
            last_size = size;
        }
    }

    let is_in_time = has_ended();
    rustix::process::kill_process_group(pid, Signal::KILL).unwrap();
    let status = child.wait().unwrap();
    is_in_time.then_some(status)
}

/// Runs the history that [`Launcher::run`] has asked for, in the current directory.
pub fn run_as_child() {
    let Some(preload) = soak::parameter("preload") else { return };
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).unwrap();

    // A runtime would swallow the panic of a task.
    std::panic::set_hook(Box::new(|panic| {
        trace!("FAILED: {panic}");
        fs::write(FAILURE_FILE, format!("{panic}{}", near_misses())).unwrap();
        std::process::exit(1);
    }));

    let swarm = Swarm {
        seed: soak::parameter("seed").unwrap(),
        on: soak::parameter("only").unwrap(),
        meet: soak::parameter("meet").unwrap_or_default(),
        days: soak::parameter("days").unwrap_or(0),
    };
    trace!("{swarm}");
    trace!("the Unix time is {:?}", UNIX_EPOCH.elapsed().unwrap());

    let reach = Reach::new(&swarm);
    let binaries = soak::parameter("binaries").unwrap();
    let setup =
        Setup { swarm, reach: reach.clone(), directory: ".".into(), binaries, preload, s3: soak::parameter("s3") };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let tasks = tokio::task::LocalSet::new();
    tasks.block_on(&runtime, Box::pin(history::run(setup)));

    fs::write(EXCUSES_FILE, Tally::of_this_process().to_string()).unwrap();
    fs::write(PAIRS_FILE, reach.pairs().to_string()).unwrap();
    trace!("passed");
    std::process::exit(0);
}
