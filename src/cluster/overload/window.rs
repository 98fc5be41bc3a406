//! Limits how many requests of a flow have started and not finished.
//!
//! If a disk or a replica is the bottleneck, requests would start at once and wait there, unseen by the adaptive limit.
//! The window is the number that finished during the last period, so by Little's law it is full when requests take
//! longer than a period. Further requests then wait in the flow's queue.
//!
//! Reads have a smaller window of their own. They wait for no sync, and most of their work comes after their start: a
//! thread could start far more than it can finish, and the requests of all other tenants would wait behind those.
//! Its fixed part is much work if reads are costly, so an overloaded flow yields most of it to other tenants. It takes
//! that back if its throughput falls: its reads then wait for a disk or the network, not for the thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_meta::metadata::AdaptiveLimit;
use trefoil_model::Instant;

/// The period, in target delays: 50 ms by default.
const PERIOD_TARGETS: u64 = 25;

/// The window of a flow that has finished nothing recently, in requests.
pub(super) const WINDOW_MIN: u64 = 32;

/// The window of reads is this many requests, and those that finish in this many target delays.
pub(super) const READS_MIN: u64 = 16;
const READ_TARGETS: u64 = 2;

/// The largest part of [`READS_MIN`] that a flow yields, in requests.
const YIELDED_MAX: u64 = 14;

/// A period is slow if it finishes at most this percentage of the usual number.
const SLOW_PERCENT: u64 = 70;

#[derive(Debug, Default)]
pub(super) struct Window {
    is_for_reads: bool,
    started: u64,
    finished: Arc<AtomicU64>,
    /// When the current period began, and the value of `finished` then.
    period: (Instant, u64),
    finished_in_last_period: u64,
    /// The number of requests that finish in a good period, measured since the flow last had its whole window.
    usual: u64,
    /// The part of [`READS_MIN`] that the flow leaves unused, while it must yield.
    yielded: Option<u64>,
}

/// A started request. Dropping it, on any thread, frees its place in the window.
#[derive(Debug)]
pub struct Running(Arc<AtomicU64>);

impl Window {
    pub(super) fn for_reads() -> Window {
        Window { is_for_reads: true, ..Window::default() }
    }

    /// How many more requests may start.
    pub(super) fn room(&mut self, settings: AdaptiveLimit, must_yield: bool, now: Instant) -> u64 {
        let finished = self.finished();
        let period_us = PERIOD_TARGETS * u64::from(settings.target_us);
        let elapsed_us = now.since_us(self.period.0);
        if elapsed_us >= period_us {
            self.finished_in_last_period = (finished - self.period.1) * period_us / elapsed_us;
            self.period = (now, finished);
            self.adjust_yield();
        }
        self.yielded = must_yield.then_some(self.yielded.unwrap_or(YIELDED_MAX));

        let recent = self.finished_in_last_period.max(finished - self.period.1);
        let size = match self.is_for_reads {
            true => READS_MIN - self.yielded.unwrap_or(0) + recent * READ_TARGETS / PERIOD_TARGETS,
            false => WINDOW_MIN + recent,
        };
        size.saturating_sub(self.started - finished)
    }

    pub(super) fn start(&mut self) -> Running {
        self.started += 1;
        Running(self.finished.clone())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.started == self.finished()
    }

    /// One slow period may be chance. After another, the flow measures its throughput with the whole window again.
    fn adjust_yield(&mut self) {
        let finished = self.finished_in_last_period;
        self.usual = match self.yielded {
            None | Some(0) => finished,
            Some(_) => self.usual.max(self.usual.midpoint(finished)),
        };

        let is_slow = finished * 100 <= self.usual * SLOW_PERCENT;
        self.yielded = self.yielded.map(|yielded| match is_slow {
            true if yielded == YIELDED_MAX => yielded - 1,
            true => 0,
            false => YIELDED_MAX.min(yielded + 1),
        });
    }

    fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}
