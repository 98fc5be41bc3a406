//! A limit on bytes per second that concurrent tasks share.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Unused time is kept as credit up to this, so that the work between two calls counts towards the wait.
const CREDIT_MAX: Duration = Duration::from_millis(100);

pub(crate) struct ByteRate {
    bytes_per_s: u64,
    /// When all bytes so far have been paid for.
    paid_at: Mutex<Instant>,
}

impl ByteRate {
    pub(crate) fn new(bytes_per_s: u64) -> ByteRate {
        ByteRate { bytes_per_s: bytes_per_s.max(1), paid_at: Mutex::new(Instant::now()) }
    }

    /// Waits until these bytes are within the limit.
    pub(crate) async fn pass(&self, bytes: u64) {
        let now = Instant::now();
        let due = self.charge(bytes, now);
        if bytes > 0 && due > now {
            tokio::time::sleep_until(due).await;
        }
    }

    fn charge(&self, bytes: u64, now: Instant) -> Instant {
        let mut paid_at = self.paid_at.lock();
        let start = now.checked_sub(CREDIT_MAX).unwrap_or(now).max(*paid_at);
        *paid_at = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
        *paid_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_add_up_and_idle_time_gives_little_credit() {
        let rate = ByteRate::new(2 << 20);
        let now = Instant::now() + Duration::from_secs(60);
        let waits = [1 << 20, 3 << 20].map(|bytes| (rate.charge(bytes, now) - now).as_millis());
        assert_eq!(waits, [400, 1_900]);
    }
}
