//! A limit on bytes per second that concurrent tasks share. The server also uses it for streaming and audits.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use trefoil_model::pacing::RateLimiter;

/// Unused time is kept as credit up to this, so that the work between two calls counts towards the wait.
const CREDIT_MAX: Duration = Duration::from_millis(100);

/// A rate limiter on tokio's clock, whose rate can change while tasks wait.
pub struct ByteRate {
    bytes_per_s: AtomicU64,
    changed: Notify,
    origin: Instant,
    limiter: Mutex<RateLimiter>,
}

impl ByteRate {
    /// Creates a limiter. `u64::MAX` means no limit.
    pub fn new(bytes_per_s: u64) -> ByteRate {
        let bytes_per_s = AtomicU64::new(bytes_per_s.max(1));
        ByteRate { bytes_per_s, changed: Notify::new(), origin: Instant::now(), limiter: Mutex::default() }
    }

    /// The limit, in bytes per second.
    pub fn get(&self) -> u64 {
        self.bytes_per_s.load(Ordering::Relaxed)
    }

    /// Changes the limit. Tasks that wait are charged again, because the old rate may have put them hours ahead.
    pub fn set(&self, bytes_per_s: u64) {
        let rate = bytes_per_s.max(1);
        if self.bytes_per_s.swap(rate, Ordering::Relaxed) != rate {
            *self.limiter.lock() = RateLimiter::default();
            self.charge(0, rate, Duration::ZERO); // starts without credit
            self.changed.notify_waiters();
        }
    }

    /// Waits until these bytes are within the limit.
    pub async fn pass(&self, bytes: u64) {
        self.wait(|| (bytes > 0).then_some(self.charge(bytes, self.get(), CREDIT_MAX)?.end)).await;
    }

    /// Waits until the time that `schedule` returns, and calls it again if the limit changes.
    pub(crate) async fn wait(&self, schedule: impl Fn() -> Option<Instant>) {
        loop {
            let changed = self.changed.notified();
            let Some(due) = schedule().filter(|due| *due > Instant::now()) else { return };
            if timeout_at(due, changed).await.is_err() {
                return;
            }
        }
    }

    /// Reserves the time that `bytes` take, if there is a limit. A length that would take over a century is bogus, and
    /// is not charged.
    pub(crate) fn charge(&self, bytes: u64, per_s: u64, credit: Duration) -> Option<Range<Instant>> {
        (per_s < u64::MAX && bytes / per_s <= u64::from(u32::MAX)).then(|| {
            let mut limiter = self.limiter.lock();
            let since = trefoil_model::Instant(self.origin.elapsed().saturating_sub(credit).as_micros() as u64);
            let start = limiter.paid_at().max(since);
            limiter.charge(since, bytes, per_s);
            self.origin + Duration::from_micros(start.0)..self.origin + Duration::from_micros(limiter.paid_at().0)
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn charges_add_up_and_idle_time_gives_little_credit() {
        let rate = ByteRate::new(2 << 20);
        tokio::time::advance(Duration::from_secs(60)).await;
        let wait = |bytes| rate.charge(bytes, rate.get(), CREDIT_MAX).map(|it| (it.end - Instant::now()).as_millis());
        assert_eq!([1 << 20, u64::MAX, 3 << 20].map(wait), [Some(400), None, Some(1_900)]);
    }

    #[tokio::test]
    async fn a_higher_rate_releases_a_task_that_waits() {
        let rate = ByteRate::new(1);
        let mut waiting = std::pin::pin!(rate.pass(90_000));
        assert!(waiting.as_mut().now_or_never().is_none());
        rate.set(1 << 30);
        assert!(tokio::time::timeout(Duration::from_secs(60), waiting).await.is_ok());
    }
}
