//! Runs a process and its children deterministically, on virtual time.
//!
//! A preloaded library lets one thread of all these processes run at a time. Where a thread would block, it passes the
//! turn to one that the seed chooses. If none can run, the clock jumps to the next deadline. Random bytes come from the
//! seed too. Files, pipes and epoll are the kernel's own. See `docs/decisions/0126`.
//!
//! The root starts its children with `std::process::Command`, and these start none. A thread that blocks in a call
//! which the library does not replace stops the whole simulation.

use std::ffi::{c_char, c_void};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

mod tests;

pub const IS_AVAILABLE: bool = cfg!(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"));

const SEED_VARIABLE: &str = "SIMULATOR_SEED";

/// Hides the instruction RDRAND from AWS-LC, which would mix its output into keys and signatures, whose sizes vary.
const WITHOUT_RDRAND: &str = "~0x4000000000000000";

const SOURCES: [(&str, &str); 7] = [
    ("simulator.h", include_str!("simulator.h")),
    ("clocks.c", include_str!("clocks.c")),
    ("io.c", include_str!("io.c")),
    ("processes.c", include_str!("processes.c")),
    ("scheduler.c", include_str!("scheduler.c")),
    ("sockets.c", include_str!("sockets.c")),
    ("threads.c", include_str!("threads.c")),
];

pub struct Simulator {
    library: PathBuf,
}

impl Simulator {
    /// Builds the library in `directory` with `cc`, which Rust needs for linking anyway.
    pub fn compile(directory: &Path) -> Simulator {
        for (name, text) in SOURCES {
            fs::write(directory.join(name), text).unwrap();
        }

        let library = directory.join("simulator.so");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-U_FORTIFY_SOURCE", "-o"]).arg(&library);
        cc.args(SOURCES[1..].iter().map(|(name, _)| directory.join(name))).args(["-ldl", "-pthread"]);
        let compiled = cc.output().unwrap();
        assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
        Simulator { library }
    }

    /// Makes `command` the root of a simulation. When it exits, it prints `schedule: STEPS HASH` to standard error.
    pub fn prepare(&self, command: &mut Command, seed: u64) {
        command.env("LD_PRELOAD", &self.library).env(SEED_VARIABLE, seed.to_string());
        command.env("OPENSSL_ia32cap", WITHOUT_RDRAND);
    }
}

/// Whether this process runs in a simulation.
pub fn is_active() -> bool {
    env::var_os(SEED_VARIABLE).is_some()
}

/// `LD_PRELOAD` for a child that needs further libraries. Their calls reach the simulator as if it were the C library.
pub fn preload(libraries: &[&Path]) -> String {
    let own = libraries.iter().map(|library| library.display().to_string());
    own.chain(env::var("LD_PRELOAD").ok()).collect::<Vec<_>>().join(":")
}

#[derive(Debug, Clone, Copy)]
pub enum Signal {
    Stop,
    Continue,
    Terminate,
}

#[allow(unsafe_code, reason = "rustix would bypass the C library, and with it the simulator")]
unsafe extern "C" {
    safe fn kill(pid: i32, signal: i32) -> i32;
    fn dlsym(library: *mut c_void, name: *const c_char) -> Option<extern "C" fn(i64)>;
}

/// Moves all clocks forward, without running what is due on the way. It needs a simulation.
#[allow(unsafe_code, reason = "the function is in a preloaded library")]
pub fn skip(duration: Duration) {
    // SAFETY: the name ends with a null byte, and clocks.c defines the function with this signature.
    let skip = unsafe { dlsym(std::ptr::null_mut(), c"simulator_skip".as_ptr()) };
    skip.expect("the simulator is loaded")(duration.as_nanos() as i64);
}

/// Signals a child that has not been reaped, in a simulation or outside.
pub fn signal(pid: u32, signal: Signal) {
    let signal = match signal {
        Signal::Stop => rustix::process::Signal::STOP,
        Signal::Continue => rustix::process::Signal::CONT,
        Signal::Terminate => rustix::process::Signal::TERM,
    };
    assert_eq!(kill(pid as i32, signal.as_raw()), 0, "cannot signal process {pid}");
}
