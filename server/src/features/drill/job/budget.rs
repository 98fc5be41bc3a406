//! Throttles a drill, and stops it when it exceeds its disk budget or the node stops.

use std::fs::{self, DirEntry};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use trefoil_model::{Error, Instant};

use crate::clock;
use crate::foreground::Foreground;

/// How often the scratch directory is measured, in microseconds. The budget can be exceeded by what is written
/// meanwhile.
const MEASURE_EVERY_US: u64 = 1_000_000;

/// Watches one drill.
pub(super) struct Budget<'a> {
    foreground: &'a Foreground,
    is_stopping: &'a AtomicBool,
    directory: &'a Path,
    disk_bytes: u64,
    working_since: Instant,
    measured_at: Instant,
    /// Whether the disk budget was exceeded.
    pub(super) is_exceeded: bool,
}

impl<'a> Budget<'a> {
    pub(super) fn new(
        foreground: &'a Foreground,
        is_stopping: &'a AtomicBool,
        directory: &'a Path,
        disk_bytes: u64,
    ) -> Budget<'a> {
        let now = clock::now();
        Budget {
            foreground,
            is_stopping,
            directory,
            disk_bytes,
            working_since: now,
            measured_at: now,
            is_exceeded: false,
        }
    }

    /// Fails with [`Error::Stopped`] if the drill must end.
    pub(super) fn check(&mut self) -> trefoil_model::Result<()> {
        self.check_at(clock::now())
    }

    fn check_at(&mut self, now: Instant) -> trefoil_model::Result<()> {
        if now.since_us(self.measured_at) >= MEASURE_EVERY_US {
            self.is_exceeded |= size_of_directory(self.directory) > self.disk_bytes;
            self.measured_at = clock::now();
        }
        if self.is_exceeded || self.is_stopping.load(Ordering::Relaxed) { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Like `check`, for a thread that is doing work: it first yields to requests.
    pub(super) fn pace(&mut self) -> trefoil_model::Result<()> {
        self.foreground.give_way(&mut self.working_since);
        self.check()
    }
}

/// Counts unfinished files too. A file that disappears meanwhile counts as empty.
fn size_of_directory(directory: &Path) -> u64 {
    let size = |entry: DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size_of_directory(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(size).sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn a_drill_ends_above_its_disk_budget_and_when_the_node_stops() {
        let (directory, foreground) = (tempfile::tempdir().unwrap(), Foreground::new(Vec::new()));
        let (nested, is_stopping) = (directory.path().join("restored/data"), AtomicBool::new(false));
        let later = || clock::now().plus_us(MEASURE_EVERY_US);
        let mut budget = Budget::new(&foreground, &is_stopping, directory.path(), 100);
        fs::create_dir_all(&nested).unwrap();
        fs::write(directory.path().join("one"), [0_u8; 60]).unwrap();
        fs::write(nested.join("two"), [0_u8; 40]).unwrap();
        assert!(budget.check_at(later()).is_ok());
        is_stopping.store(true, Ordering::Relaxed);
        assert!(budget.pace().is_err() && !budget.is_exceeded);
        is_stopping.store(false, Ordering::Relaxed);
        fs::write(nested.join("three"), [0_u8]).unwrap();
        assert!(budget.check_at(later()).is_err() && budget.is_exceeded);
        // The loader removes its unfinished files when it is stopped.
        fs::remove_dir_all(&nested).unwrap();
        assert!(budget.check_at(later()).is_err());
    }
}
