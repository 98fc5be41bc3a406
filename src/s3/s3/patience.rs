//! Lets a long job outlast a store that throttles it or fails for a while.
//!
//! Its requests are retried for a time instead of a number of attempts, and without the retry budget. To lower the load
//! instead, each throttled request pauses all requests of the client, and backs off further by itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::S3;
use super::failure::Failure;
use crate::Class;

/// How long a request of a long job is retried. Renewing the prune lease takes two, and must end before it expires.
const LONG: Duration = Duration::from_secs(300);

/// How long a request is retried whose caller must stay responsive.
const BRIEF: Duration = Duration::from_secs(10);

/// The longest backoff of such requests, unless the store asks for more.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// How long the requests of one client are retried beyond their usual attempts. The default is not at all.
#[derive(Default)]
pub(super) struct Patience {
    throttled: Duration,
    /// For other transient errors. It applies once the store has answered, so that a wrong endpoint fails quickly.
    failing: Duration,
    has_answered: AtomicBool,
    has_ended: AtomicBool,
    paused_until: Mutex<Option<Instant>>,
}

impl Patience {
    /// Waits out the pause after a throttled request.
    pub(super) async fn pace(&self) {
        let until = *self.paused_until.lock();
        if let Some(until) = until.filter(|until| *until > Instant::now()) {
            sleep_until(until).await;
        }
    }

    /// Records the outcome of an attempt. If it was throttled, no other one starts for `pause`.
    pub(super) fn observe(&self, failure: Option<&Failure>, pause: Duration) {
        if failure.is_none_or(|failure| failure.error.class != Class::Retry) {
            self.has_answered.store(true, Ordering::Relaxed);
        } else if failure.is_some_and(Failure::is_throttled) && !self.throttled.is_zero() {
            *self.paused_until.lock() = Some(Instant::now() + pause);
        }
    }

    /// Whether a request that has been failing for this long is retried.
    pub(super) fn allows(&self, failure: &Failure, failing_for: Duration) -> bool {
        let limit = match failure.is_throttled() {
            true => self.throttled,
            false if self.has_answered.load(Ordering::Relaxed) => self.failing,
            false => Duration::ZERO,
        };
        failure.is_transient() && failing_for < limit && !self.has_ended.load(Ordering::Relaxed)
    }
}

impl S3 {
    /// For a job that a failed request would end: slows down when it is throttled, and retries for five minutes.
    #[must_use]
    pub fn patient(self) -> S3 {
        S3 { patience: Patience { throttled: LONG, failing: LONG, ..Patience::default() }, ..self }
    }

    /// For a short command, or a job that resumes by itself: retries only throttled requests, for ten seconds.
    #[must_use]
    pub fn briefly_patient(self) -> S3 {
        S3 { patience: Patience { throttled: BRIEF, ..Patience::default() }, ..self }
    }

    /// Returns to the usual attempts, because the job is to stop.
    pub fn end_patience(&self) {
        self.patience.has_ended.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{BRIEF, Class, Duration, Failure, LONG, Patience};
    use crate::Error;
    use crate::s3::failure::Origin;

    fn response(class: Class, status: u16) -> Failure {
        Failure { error: Error::new(class, "GET", "a", ""), origin: Origin::Response { status, code: String::new() } }
    }

    #[test]
    fn only_transient_errors_of_a_reachable_store_are_retried_for_minutes() {
        let patience = Patience { throttled: LONG, failing: LONG, ..Patience::default() };
        let throttled = response(Class::Retry, 503);
        let unreachable = Failure::from(Error::new(Class::Retry, "GET", "a", "connection refused"));
        assert!(patience.allows(&throttled, Duration::from_secs(240)) && !patience.allows(&throttled, LONG));
        assert!(!patience.allows(&unreachable, Duration::ZERO));

        patience.observe(None, BRIEF);
        assert!(patience.allows(&unreachable, BRIEF) && patience.paused_until.lock().is_none());
        assert!(!patience.allows(&response(Class::Denied, 403), Duration::ZERO));
        patience.observe(Some(&throttled), BRIEF);
        assert!(patience.paused_until.lock().is_some());
    }
}
