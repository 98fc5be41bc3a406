//! Spreads the bytes of all SSTable uploads evenly while background work yields to requests.
//!
//! The S3 client's limit only spaces the starts of requests, and concurrent uploads fill each other's pauses.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_model::Instant;
use trefoil_model::pacing::RateLimiter;

/// Uploads keep this fraction of their limit, because they must also follow flushes, which are not paced.
const SHARE_MIN: f64 = 0.25;

/// They also keep this rate, so that no request in progress misses its deadline.
const BYTES_PER_S_MIN: u64 = 8 << 20;

#[derive(Default)]
pub(super) struct UploadPace {
    /// The configured limit; 0 for none.
    bytes_per_s: AtomicU64,
    limiter: Mutex<RateLimiter>,
}

impl UploadPace {
    pub(super) fn set_limit(&self, bytes_per_s: Option<NonZeroU64>) {
        self.bytes_per_s.store(bytes_per_s.map_or(0, NonZeroU64::get), Ordering::Relaxed);
    }

    /// Counts `bytes`, and returns how long to wait before reading them.
    pub(super) fn charge(&self, now: Instant, bytes: u64, share: f64) -> Duration {
        let limit = self.bytes_per_s.load(Ordering::Relaxed);
        if share >= 1.0 || limit == 0 {
            return Duration::ZERO;
        }

        let mut limiter = self.limiter.lock();
        let wait_us = limiter.paid_at().since_us(now);
        limiter.charge(now, bytes, BYTES_PER_S_MIN.max((limit as f64 * share.max(SHARE_MIN)) as u64));
        Duration::from_micros(wait_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_get_their_share_of_the_limit_down_to_a_floor() {
        for (mib_per_s, share, seconds) in [(64, 1.0, 0), (64, 0.5, 2), (64, 0.125, 4), (1, 0.5, 8), (0, 0.5, 0)] {
            let pace = UploadPace::default();
            pace.set_limit(NonZeroU64::new(mib_per_s << 20));
            assert_eq!(pace.charge(Instant(0), 64 << 20, share), Duration::ZERO);
            assert_eq!(pace.charge(Instant(0), 1, share), Duration::from_secs(seconds));
        }
    }
}
