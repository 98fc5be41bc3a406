//! Runs the steps of a restore task concurrently, within a memory budget.
//!
//! ```text
//!   the logs ──────────────────────────────► ┐
//!   files of all tables, one queue ─► workers ┴─► all done, or the first failure ends all
//! ```
//!
//! The steps need no order: the data merges to the same result whichever comes first, because nothing is purged from a
//! table while it is being loaded.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use trefoil_backup::restore::Step;

use super::budget::{Budget, STEP_BYTES_MAX, STEPS_MAX};
use super::failure::Failure;
use super::files::Files;
use super::job::Job;
use super::logs::Logs;

/// One unit of a job's work.
pub(super) enum Work<'a> {
    Logs(Logs<'a>),
    Files(&'a Files<'a>, Step),
}

impl Job {
    /// Runs the units of `work` on several threads. The first failure stops all of them.
    pub(super) fn all(&self, work: &[Work<'_>]) -> Result<(), Failure> {
        let next = AtomicUsize::new(0);
        let budget = Budget::default();
        let failure: Mutex<Option<Failure>> = Mutex::default();
        let go_on = || {
            while !self.has_failed.load(Ordering::Relaxed)
                && let Some(next) = work.get(next.fetch_add(1, Ordering::Relaxed))
            {
                let _reservation = budget.reserve(self.bytes_held(next));
                let done = match next {
                    Work::Logs(logs) => logs.load(),
                    Work::Files(files, step) => files.load(step).map_err(Failure::from),
                };

                match done {
                    Ok(()) if matches!(next, Work::Files(..)) => {
                        self.task.progress.steps_done.fetch_add(1, Ordering::Relaxed);
                    }
                    Ok(()) => {}
                    Err(error) => {
                        // Keep the first failure. Steps that stop because of it find the slot filled.
                        failure.lock().get_or_insert(error);
                        self.has_failed.store(true, Ordering::Relaxed);
                    }
                }
            }
        };

        std::thread::scope(|scope| {
            for _ in 1..STEPS_MAX.min(work.len()) {
                scope.spawn(go_on);
            }
            go_on();
        });
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// The memory that a step is charged, in bytes. With a rate limit or while the task is throttled, every step counts
    /// as large, so that few run at once.
    fn bytes_held(&self, work: &Work<'_>) -> u64 {
        let is_at_full_speed = self.order.bytes_per_s.is_none() && !self.context.foreground.is_busy();
        match work {
            Work::Files(_, Step::Copy(extract)) if is_at_full_speed => extract.file.meta.bytes,
            _ => STEP_BYTES_MAX,
        }
    }
}
