//! How long the operator waits for something that faults can delay.

use tokio::time::Instant;

use crate::faults::{Calm, Faults};
use crate::wait::PATIENCE;

/// A deadline of [`PATIENCE`]. No fault begins in its second half, because a row of them can leave no time for progress.
pub struct Patience<'a> {
    faults: &'a Faults,
    began: Instant,
    calm: Option<Calm>,
}

impl Patience<'_> {
    pub fn new(faults: &Faults) -> Patience<'_> {
        Patience { faults, began: Instant::now(), calm: None }
    }

    /// Call it after each failed attempt.
    pub fn allows_retry(&mut self) -> bool {
        let waited = self.began.elapsed();
        if waited >= PATIENCE / 2 {
            self.calm.get_or_insert_with(|| self.faults.begin_calm());
        }
        waited < PATIENCE
    }
}
