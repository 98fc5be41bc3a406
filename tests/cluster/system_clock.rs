//! A system clock that a test can step while the node runs: a preloaded library shifts that one process's real-time clock.

#![cfg(target_os = "linux")]

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;

use crate::process::Process;

const SOURCE: &str = include_str!("system_clock.c");

/// The system clock of one node.
pub struct SystemClock {
    file: File,
}

impl SystemClock {
    /// Takes effect at the node's next start. It is compiled with `cc`, which Rust needs for linking anyway.
    pub fn install(node: &mut Process) -> SystemClock {
        let path = |name: &str| node.settings_file().with_file_name(name).to_str().unwrap().to_owned();
        let (source, library, offset) = (path("system_clock.c"), path("system_clock.so"), path("system_clock"));
        fs::write(&source, SOURCE).unwrap();
        let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source, "-ldl"]).output().unwrap();
        assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
        node.set_variable("LD_PRELOAD", &library);
        node.set_variable("STEPPED_CLOCK", &offset);
        let clock = SystemClock { file: File::create(offset).unwrap() };
        clock.set_ahead(0);
        clock
    }

    /// From now on the clock is so many seconds ahead of the real time.
    pub fn set_ahead(&self, seconds: i64) {
        self.file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }
}
