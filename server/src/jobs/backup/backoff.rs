//! Exponential backoff with jitter between the attempts of a backup step.

use std::time::Duration;

/// The first pause after something failed; each further one is twice as long.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest pause after something failed: so soon after the bucket can be reached again everything goes on.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Pauses that grow as long as something fails.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failed: u32,
}

impl Backoff {
    /// Something failed: waits, each time longer.
    pub(super) async fn wait(&mut self) {
        let pause = PAUSE.saturating_mul(1_u32.checked_shl(self.failed).unwrap_or(u32::MAX)).min(PAUSE_MAX);
        self.failed = (self.failed + 1).min(16);
        tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
    }

    pub(super) fn end(&mut self) {
        self.failed = 0;
    }
}
