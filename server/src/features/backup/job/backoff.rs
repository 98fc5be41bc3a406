//! Exponential backoff with jitter between the attempts of a backup step.

use std::time::Duration;

use trefoil_model::pacing::backoff;

/// The pause after the first failure; each further pause is twice as long.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest pause, which bounds the delay until work resumes once the bucket is reachable again.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Counts a failure and sleeps, for longer with each consecutive failure.
pub(super) async fn back_off(failures: &mut u32) {
    tokio::time::sleep(backoff(PAUSE, *failures, PAUSE_MAX).mul_f64(rand::random_range(0.5..1.0))).await;
    *failures = failures.saturating_add(1);
}
