//! Waiting for conditions.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

/// For anything that faults can delay.
pub const PATIENCE: Duration = Duration::from_secs(600);

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Repeats `attempt` until it succeeds. After [`PATIENCE`] the history fails with the last error.
pub async fn until<T, E: Display>(what: &str, attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    within(PATIENCE, attempt).await.unwrap_or_else(|last| panic!("waited {PATIENCE:?} until {what}; last: {last}"))
}

/// Repeats `attempt` until it succeeds, or returns its last error.
pub async fn within<T, E: Display>(
    patience: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, String> {
    let deadline = Instant::now() + patience;
    let mut last = "the first attempt hung".to_owned();
    let mut pause = PAUSE_MIN;

    while Instant::now() < deadline {
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(error)) => last = error.to_string(),
            Err(_) => break,
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 3 / 2);
    }
    Err(last)
}
