//! Measures how long a change stream has waited, without the time that the application spends elsewhere.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// Waits are measured in steps of this length, so an application that stops polling in the middle of a wait adds at
/// most one step.
const STEP: Duration = Duration::from_millis(500);

/// The total time of a series of waits.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    pub(super) waited: Duration,
}

impl Stopwatch {
    /// Awaits `future`, or returns `None` after waiting for `limit`.
    pub(super) async fn within<F: Future>(&mut self, limit: Duration, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        let end = self.waited + limit;
        while self.waited < end {
            let started = Instant::now();
            let result = timeout(STEP, future.as_mut()).await;
            self.waited += started.elapsed().min(STEP);
            if let Ok(output) = result {
                return Some(output);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_absence_of_the_application_is_not_silence() {
        let mut stopwatch = Stopwatch::default();
        let mut wait = pin!(stopwatch.within(STEP * 20, std::future::pending::<()>()));
        assert!(timeout(STEP / 2, wait.as_mut()).await.is_err());
        tokio::time::advance(Duration::from_secs(3_600)).await;

        let returned = Instant::now();
        assert_eq!(wait.await, None);
        assert!((STEP * 19..STEP * 20).contains(&returned.elapsed()));
    }
}
