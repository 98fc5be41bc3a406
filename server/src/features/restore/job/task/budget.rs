//! Limits the memory of a task's concurrent steps. Small SSTables take little and mostly wait for the bucket, so more
//! of them are copied at once.

use parking_lot::{Condvar, Mutex};

/// The maximum number of prefetched bytes that one step holds.
pub(super) const STEP_BYTES_MAX: u64 = 16 << 20;

/// The minimum number of bytes that a step is charged.
const STEP_BYTES_MIN: u64 = 4 << 20;

/// The number of steps of the largest size that run at once.
pub(super) const LARGE_STEPS: usize = 8;

/// The number of steps of the smallest size that run at once.
pub(super) const STEPS_MAX: usize = LARGE_STEPS * (STEP_BYTES_MAX / STEP_BYTES_MIN) as usize;

/// The bytes that running steps have taken.
#[derive(Default)]
pub(super) struct Budget {
    taken: Mutex<u64>,
    freed: Condvar,
}

/// One step's part of the budget, until it is dropped.
pub(super) struct Reservation<'a> {
    budget: &'a Budget,
    bytes: u64,
}

impl Budget {
    /// Blocks until there is room for a step that reads `bytes`.
    pub(super) fn reserve(&self, bytes: u64) -> Reservation<'_> {
        let bytes = bytes.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
        let mut taken = self.taken.lock();
        while *taken + bytes > LARGE_STEPS as u64 * STEP_BYTES_MAX {
            self.freed.wait(&mut taken);
        }
        *taken += bytes;
        Reservation { budget: self, bytes }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        *self.budget.taken.lock() -= self.bytes;
        self.budget.freed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    /// Every step waits until as many run as should fit, and none may find more than that.
    #[test]
    fn more_small_steps_run_at_once_than_large_ones() {
        for (bytes, at_once) in [(1, STEPS_MAX), (u64::MAX, LARGE_STEPS)] {
            let (budget, together) = (Budget::default(), Barrier::new(at_once));
            let step = || {
                let _reservation = budget.reserve(bytes);
                together.wait();
                assert!(*budget.taken.lock() <= 128 << 20);
            };
            std::thread::scope(|scope| {
                for _ in 0..2 * at_once {
                    scope.spawn(step);
                }
            });
            assert_eq!(*budget.taken.lock(), 0);
        }
    }
}
