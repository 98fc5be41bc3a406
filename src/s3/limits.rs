//! Limits on concurrency and bandwidth, and request timeouts.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use trefoil_model::pacing::backoff;

use crate::ByteRate;

/// The limits and timeouts of an object store client. The defaults are those of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The limit on object bytes per second, uploads and downloads together. `None` means no limit.
    pub bytes_per_s: Option<NonZeroU64>,
    /// The maximum number of concurrent requests; at least 1.
    pub requests_at_once: usize,
    /// How long one attempt of a request may take to connect.
    pub connect: Duration,
    /// How long one attempt may take beyond the time that its bytes need at [`Limits::slowest_bytes_per_s`]. It also
    /// limits a pause in the middle of a response.
    pub attempt: Duration,
    /// A transfer slower than this is considered stalled.
    pub slowest_bytes_per_s: NonZeroU64,
    /// The maximum number of attempts per request; at least 1.
    pub attempts: u32,
    /// The pause before the first retry. Each further pause is twice as long, and all are shortened by random jitter.
    pub pause: Duration,
    /// The longest pause between two attempts.
    pub pause_max: Duration,
    /// An object whose hash is known is uploaded with a single request up to this size, because some stores complete a
    /// multipart upload by copying its parts.
    pub streamed_bytes: u64,
    /// Any other object larger than this is uploaded in parts of this size. S3 requires at least 5 MiB per part, and
    /// allows at most 10,000 parts.
    pub part_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            bytes_per_s: None,
            requests_at_once: 16,
            connect: Duration::from_secs(5),
            attempt: Duration::from_secs(30),
            slowest_bytes_per_s: NonZeroU64::new(64 << 10).unwrap_or(NonZeroU64::MIN),
            attempts: 5,
            pause: Duration::from_millis(100),
            pause_max: Duration::from_secs(20),
            streamed_bytes: 256 << 20,
            part_bytes: 16 << 20,
        }
    }
}

/// The maximum number of parts that S3 allows in one upload.
const PARTS_MAX: u64 = 10_000;

/// CompleteMultipartUpload may take as long as this many ordinary attempts: 15 minutes by default.
const COMPLETION_ATTEMPTS: u32 = 30;

impl Limits {
    /// How long the store may take to join the parts of an upload.
    pub(crate) fn completion_deadline(&self) -> Duration {
        self.attempt.saturating_mul(COMPLETION_ATTEMPTS)
    }

    /// How long an attempt to transfer `bytes` may take.
    pub(crate) fn deadline(&self, bytes: u64) -> Duration {
        self.attempt + Duration::from_secs(bytes / self.slowest_bytes_per_s)
    }

    /// The part size for an upload of `bytes`, raised if necessary to stay within `PARTS_MAX` parts.
    pub(crate) fn part_bytes(&self, bytes: u64) -> u64 {
        self.part_bytes.max(bytes.div_ceil(PARTS_MAX))
    }

    /// The pause before attempt number `attempt` (from 1). The random value `chance`, in 0..1, scales it to between
    /// half and all of the backoff.
    pub(crate) fn pause_before(&self, attempt: u32, chance: f64) -> Duration {
        backoff(self.pause, attempt.saturating_sub(1), self.pause_max).mul_f64(0.5 + chance / 2.0)
    }
}

/// Enforces the concurrency and bandwidth of [`Limits`].
pub(crate) struct Gate {
    requests: Semaphore,
    rate: Arc<ByteRate>,
    /// The rate limiter of the gate that this one overtakes, which is charged for this gate's bytes too.
    overtaken: Option<Arc<ByteRate>>,
}

impl Gate {
    pub(crate) fn new(limits: &Limits) -> Gate {
        Gate {
            requests: Semaphore::new(limits.requests_at_once.max(1)),
            rate: Arc::new(ByteRate::new(limits.bytes_per_s.map_or(u64::MAX, NonZeroU64::get))),
            overtaken: None,
        }
    }

    /// A gate whose requests never wait for those of this one. Their bytes count against both rates.
    pub(crate) fn overtaking(&self, limits: &Limits) -> Gate {
        Gate { overtaken: Some(self.rate.clone()), ..Gate::new(limits) }
    }

    /// Waits until a request that transfers `bytes` may start. The request counts as in flight while the permit is
    /// held.
    pub(crate) async fn enter(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        let permit = self.requests.acquire().await.ok();
        self.rate.wait(|| self.moved(bytes)).await;
        permit
    }

    /// Changes the rate.
    pub(crate) fn set_rate(&self, bytes_per_s: Option<NonZeroU64>) {
        self.rate.set(bytes_per_s.map_or(u64::MAX, NonZeroU64::get));
    }

    /// Charges `bytes` to the rate limit. Returns when their transfer may start, or `None` if there is no limit.
    pub(crate) fn moved(&self, bytes: u64) -> Option<Instant> {
        let charge = |rate: &ByteRate| rate.charge(bytes, self.rate.get(), Duration::ZERO);
        if let Some(overtaken) = &self.overtaken {
            charge(overtaken);
        }
        Some(charge(&self.rate)?.start)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn an_overtaking_gate_waits_only_for_itself_and_the_other_one_pays() {
        let limits = Limits { bytes_per_s: NonZeroU64::new(1), ..Limits::default() };
        let bulk = Gate::new(&limits);
        let log = bulk.overtaking(&limits);
        let (backlog, chunk) = (bulk.moved(90_000).unwrap(), log.moved(1_000).unwrap());
        assert!(chunk <= Instant::now());
        assert_eq!(log.moved(0).unwrap() - chunk, Duration::from_secs(1_000));
        assert_eq!(bulk.moved(0).unwrap() - backlog, Duration::from_secs(91_000));
    }

    #[tokio::test]
    async fn a_higher_rate_releases_a_request_that_waits() {
        let gate = Gate::new(&Limits { bytes_per_s: NonZeroU64::new(1), ..Limits::default() });
        gate.moved(90_000);
        let mut waiting = std::pin::pin!(gate.enter(1));
        assert!(waiting.as_mut().now_or_never().is_none());
        gate.set_rate(NonZeroU64::new(1 << 30));
        assert!(tokio::time::timeout(Duration::from_secs(60), waiting).await.is_ok());
    }
}
