//! Counters and a latency histogram of a client's requests. Recording takes no lock and allocates nothing.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Each power of two has 2^5 buckets, so a bucket spans at most 1/32 of its values.
const PRECISION_BITS: u32 = 5;
/// Enough for every 64-bit number of microseconds.
const BUCKETS: usize = bucket_of(u64::MAX) + 1;

/// The finished requests of a client and its clones; see [`Client::metrics`](crate::Client::metrics).
///
/// A request is one write, batch, page or preparation, with all its attempts. Administrative calls, and requests whose
/// future was dropped, are not counted.
#[derive(Clone)]
#[non_exhaustive]
pub struct Metrics {
    /// The requests that have succeeded or failed.
    pub requests: u64,
    /// The requests that have failed, including batches in which any write failed.
    pub errors: u64,
    /// The failed writes that may have been applied.
    pub unknown_outcomes: u64,
    /// The attempts that followed a transient failure.
    pub retries: u64,
    total_us: u64,
    buckets: Vec<u64>,
}

impl Metrics {
    /// The mean latency; `None` if there are no requests.
    pub fn mean(&self) -> Option<Duration> {
        self.total_us.checked_div(self.requests).map(Duration::from_micros)
    }

    /// The latency that `percent` of the requests did not exceed, at most 3.2% too high. `None` if there are no
    /// requests, or if `percent` is not from 0 to 100.
    pub fn percentile(&self, percent: f64) -> Option<Duration> {
        if !(0.0..=100.0).contains(&percent) {
            return None;
        }

        let rank = ((self.requests as f64 * percent / 100.0).ceil() as u64).max(1);
        let mut seen: u64 = 0;
        let bucket = self.buckets.iter().position(|count| {
            seen += count;
            seen >= rank
        })?;
        Some(Duration::from_micros(highest_of(bucket)))
    }

    /// The metrics of the interval since an earlier snapshot of the same client.
    pub fn since(&self, earlier: &Metrics) -> Metrics {
        Metrics {
            requests: self.requests.saturating_sub(earlier.requests),
            errors: self.errors.saturating_sub(earlier.errors),
            unknown_outcomes: self.unknown_outcomes.saturating_sub(earlier.unknown_outcomes),
            retries: self.retries.saturating_sub(earlier.retries),
            total_us: self.total_us.wrapping_sub(earlier.total_us),
            buckets: self.buckets.iter().zip(&earlier.buckets).map(|(now, then)| now.saturating_sub(*then)).collect(),
        }
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics")
            .field("requests", &self.requests)
            .field("errors", &self.errors)
            .field("unknown_outcomes", &self.unknown_outcomes)
            .field("retries", &self.retries)
            .field("mean", &self.mean())
            .field("p99", &self.percentile(99.0))
            .finish()
    }
}

/// The live counters behind [`Metrics`].
pub(crate) struct Recorder {
    errors: AtomicU64,
    unknown_outcomes: AtomicU64,
    retries: AtomicU64,
    total_us: AtomicU64,
    buckets: Box<[AtomicU64]>,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        Recorder {
            errors: AtomicU64::new(0),
            unknown_outcomes: AtomicU64::new(0),
            retries: AtomicU64::new(0),
            total_us: AtomicU64::new(0),
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    pub(crate) fn count_request(&self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.total_us.fetch_add(micros, Relaxed);
        self.buckets[bucket_of(micros)].fetch_add(1, Relaxed);
    }

    pub(crate) fn count_error(&self, may_be_applied: bool) {
        self.errors.fetch_add(1, Relaxed);
        self.unknown_outcomes.fetch_add(u64::from(may_be_applied), Relaxed);
    }

    pub(crate) fn count_retry(&self) {
        self.retries.fetch_add(1, Relaxed);
    }

    /// Reads the counters. A request that ends meanwhile may be counted in only some of them.
    pub(crate) fn snapshot(&self) -> Metrics {
        let buckets: Vec<u64> = self.buckets.iter().map(|count| count.load(Relaxed)).collect();
        Metrics {
            requests: buckets.iter().sum(),
            errors: self.errors.load(Relaxed),
            unknown_outcomes: self.unknown_outcomes.load(Relaxed),
            retries: self.retries.load(Relaxed),
            total_us: self.total_us.load(Relaxed),
            buckets,
        }
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.snapshot(), f)
    }
}

const fn bucket_of(micros: u64) -> usize {
    let shift = (micros | 1).ilog2().saturating_sub(PRECISION_BITS);
    ((shift as usize) << PRECISION_BITS) + (micros >> shift) as usize
}

/// The highest number in a bucket.
fn highest_of(bucket: usize) -> u64 {
    let shift = (bucket >> PRECISION_BITS).saturating_sub(1);
    let leading = (bucket - (shift << PRECISION_BITS)) as u64;
    (leading << shift) | ((1_u64 << shift) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buckets_are_adjacent_and_narrow() {
        for bucket in 1..BUCKETS {
            let lowest = highest_of(bucket - 1) + 1;
            let highest = highest_of(bucket);
            assert_eq!([lowest, highest].map(bucket_of), [bucket; 2]);
            assert!(highest - lowest <= lowest / 32, "{lowest} to {highest}");
        }
        assert_eq!(highest_of(BUCKETS - 1), u64::MAX);
    }

    #[test]
    fn an_interval_has_its_own_mean_and_percentiles() {
        let recorder = Recorder::new();
        assert_eq!((recorder.snapshot().mean(), recorder.snapshot().percentile(50.0)), (None, None));
        recorder.count_request(Duration::from_secs(9));
        let earlier = recorder.snapshot();
        for micros in [10, 20, 30, 1_000] {
            recorder.count_request(Duration::from_micros(micros));
        }

        let metrics = recorder.snapshot().since(&earlier);
        assert_eq!((metrics.requests, metrics.mean()), (4, Some(Duration::from_micros(265))));
        let micros = |percent: f64| metrics.percentile(percent).map(|latency| latency.as_micros());
        assert_eq!([0.0, 50.0, 51.0, 100.0].map(micros), [10, 20, 30, 1_007].map(Some));
        assert_eq!([-1.0, 101.0, f64::NAN].map(micros), [None; 3]);
    }
}
