//! Waiting for conditions, with deadlines.
//!
//! An attempt may have side effects, so it is never cancelled and then repeated. One that hangs ends the wait.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(10);

/// For everything that a healthy cluster does, on a machine that is busy with other tests.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// For the progress of a load while a soak kills one node after another.
pub const SOAK_PATIENCE: Duration = Duration::from_secs(600);

/// Repeats `attempt` until it succeeds. After [`PATIENCE`] the test fails with the last error.
pub async fn until<T, E: Display>(what: &str, attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    until_within(PATIENCE, what, attempt).await
}

/// Like [`until`], with another deadline.
pub async fn until_within<T, E: Display>(
    patience: Duration,
    what: &str,
    attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    until_or_last_within(patience, what, attempt).await.unwrap_or_else(|last| panic!("{last}"))
}

/// Like [`until`], but returns the failure.
pub async fn until_or_last<T, E: Display>(what: &str, attempt: impl AsyncFnMut() -> Result<T, E>) -> Result<T, String> {
    until_or_last_within(PATIENCE, what, attempt).await
}

async fn until_or_last_within<T, E: Display>(
    patience: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, String> {
    let deadline = Instant::now() + patience;
    loop {
        let last = match timeout(patience, attempt()).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(error)) => error.to_string(),
            Err(_) => return Err(format!("waited until {what}; an attempt hung for {patience:?}")),
        };
        if Instant::now() > deadline {
            return Err(format!("waited {patience:?} until {what}; last: {last}"));
        }
        sleep(PAUSE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_attempt_is_not_repeated_and_a_hung_one_fails() {
    for (duration, expected) in [(PATIENCE / 2, true), (PATIENCE * 2, false)] {
        let mut attempts = 0;
        let waited = until_or_last("it ends", async || {
            attempts += 1;
            sleep(duration).await;
            Ok::<_, String>(())
        });
        assert_eq!((waited.await.is_ok(), attempts), (expected, 1));
    }
}
