//! Makes background work yield to requests: feeds the node's [`Pacer`] with delays, and applies its decisions.
//!
//! Jobs call this module between their steps. A call pauses the calling thread, and sets how often it syncs the
//! SSTables that it writes. Flushes, the log archive and reads for requests are never throttled.

use std::sync::{Arc, Weak};
use std::time::Duration;

use metrics::gauge;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil_model::Instant;
use trefoil_storage::pacer::{Delays, Pacer, WINDOW_US};
use trefoil_storage::vfs::TRICKLE_BYTES;
use trefoil_storage::vfs::burst::set_burst_bytes;

use crate::clock;
use crate::metrics::disk::take_awaited_syncs;
use crate::metrics::{latency, request_activity};

pub(crate) const BACKGROUND_SHARE: &str = "trefoil_background_share";

/// Work shorter than this, in microseconds, is not worth taking the pacer's lock.
const STEP_MIN_US: u64 = 2_000;

/// Throttles a node's background work according to the delays of its requests.
pub struct Foreground {
    pacer: Arc<Mutex<Pacer>>,
}

impl Foreground {
    /// Samples the delays of this process on the first of these runtimes. Without one, nothing is ever paused.
    pub fn new(lanes: Vec<Handle>) -> Foreground {
        let pacer = Arc::new(Mutex::new(Pacer::default()));
        if let Some(lane) = lanes.first() {
            gauge!(BACKGROUND_SHARE).set(1.0);
            lane.spawn(sample(Arc::downgrade(&pacer), take_awaited_syncs, || request_activity().latency_counts));
        }
        Foreground { pacer }
    }

    /// Pauses a thread that has worked since `since`, and then sets `since` to the current time.
    pub fn give_way(&self, since: &mut Instant) {
        let worked_us = clock::now().since_us(*since);
        if worked_us < STEP_MIN_US {
            return;
        }
        std::thread::sleep(self.pause_after(worked_us, 0.0));
        *since = clock::now();
    }

    /// Returns a function that long work, starting now, calls regularly in order to be throttled.
    pub(crate) fn throttle(&self) -> impl Fn() {
        let since = Mutex::new(clock::now());
        move || self.give_way(&mut since.lock())
    }

    /// Runs one blocking step of background work, and then pauses.
    pub(crate) fn step<T>(&self, work: impl FnOnce() -> T) -> T {
        // The previous step may have run on another thread.
        set_burst_bytes(self.pacer.lock().burst_bytes());
        let began = clock::now();
        let result = work();
        std::thread::sleep(self.pause_after(clock::now().since_us(began), 0.0));
        result
    }

    /// Returns the pause after `worked_us` of work, for a thread that does its own waiting. With a `share_min` of 1 or
    /// more, the thread runs as on an idle node.
    pub(crate) fn pause_after(&self, worked_us: u64, share_min: f64) -> Duration {
        let mut pacer = self.pacer.lock();
        set_burst_bytes(if share_min < 1.0 { pacer.burst_bytes() } else { TRICKLE_BYTES });
        Duration::from_micros(pacer.pause_us(worked_us, share_min))
    }

    /// The fraction of its time that a background thread may work.
    pub(crate) fn share(&self) -> f64 {
        self.pacer.lock().share()
    }

    /// Whether background work is being slowed down.
    pub(crate) fn is_busy(&self) -> bool {
        self.share() < 1.0
    }
}

/// Reports each window to the pacer, for as long as that exists. Both functions return latency histograms.
async fn sample(pacer: Weak<Mutex<Pacer>>, take_syncs: impl Fn() -> Vec<u64>, all_requests: impl Fn() -> Vec<u64>) {
    let mut before = all_requests();
    loop {
        tokio::time::sleep(Duration::from_micros(WINDOW_US)).await;
        let Some(shared) = pacer.upgrade() else { return };
        // A lane must not wait for a thread of low priority. The next window then includes this one.
        let Some(mut locked) = shared.try_lock() else { continue };

        let totals = all_requests();
        let requests: Vec<u64> = totals.iter().zip(&before).map(|(now, then)| now.saturating_sub(*then)).collect();
        before = totals;
        locked.observe(delays(&take_syncs()), delays(&requests));
        gauge!(BACKGROUND_SHARE).set(locked.share());
    }
}

fn delays(counts: &[u64]) -> Delays {
    Delays::new(latency::total(counts), |fraction| latency::percentile_us(counts, fraction).unwrap_or(0))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_syncs_or_requests_lower_the_share_until_the_load_ends() {
        let buckets = request_activity().latency_counts.len();
        for signal in 0..2 {
            let pacer = Arc::new(Mutex::new(Pacer::default()));
            let counts = [(); 2].map(|()| Arc::new(Mutex::new(vec![0; buckets])));
            let [syncs, requests] = counts.clone();
            let take_syncs = move || std::mem::replace(&mut *syncs.lock(), vec![0; buckets]);
            let sampler = tokio::spawn(sample(Arc::downgrade(&pacer), take_syncs, move || requests.lock().clone()));
            tokio::time::sleep(Duration::from_micros(WINDOW_US / 2)).await;

            for (bucket, per_window, share) in [(0, 100, 1.0), (buckets - 2, 100, 0.125), (0, 0, 1.0)] {
                for _ in 0..16 {
                    counts[signal].lock()[bucket] += per_window;
                    tokio::time::sleep(Duration::from_micros(WINDOW_US)).await;
                }
                assert_eq!(pacer.lock().share(), share, "signal {signal}, {per_window} in bucket {bucket}");
            }

            drop(pacer);
            sampler.await.unwrap();
        }
    }
}
