//! Limits how many requests of a flow have started and not finished.
//!
//! If a disk or a replica is the bottleneck, requests would start at once and wait there, unseen by the adaptive limit.
//! The window is the number that finished during the last period, so by Little's law it is full when requests take
//! longer than a period. Further requests then wait in the flow's queue.
//!
//! Reads have a smaller window of their own. They wait for no sync, and most of their work comes after their start: a
//! thread could start far more than it can finish, and the requests of all other tenants would wait behind those.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::metadata::AdaptiveLimit;
use crate::model::Instant;

/// The period, in target delays: 50 ms by default.
const PERIOD_TARGETS: u64 = 25;

/// The window of a flow that has finished nothing recently, in requests.
pub(super) const WINDOW_MIN: u64 = 32;

/// The window of reads is this many requests, and those that finish in this many target delays.
pub(super) const READS_MIN: u64 = 16;
const READ_TARGETS: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Window {
    is_for_reads: bool,
    started: u64,
    finished: Arc<AtomicU64>,
    /// When the current period began, and the value of `finished` then.
    period: (Instant, u64),
    finished_in_last_period: u64,
}

/// A started request. Dropping it, on any thread, frees its place in the window.
#[derive(Debug)]
pub struct Running(Arc<AtomicU64>);

impl Window {
    pub(super) fn for_reads() -> Window {
        Window { is_for_reads: true, ..Window::default() }
    }

    /// How many more requests may start.
    pub(super) fn room(&mut self, settings: AdaptiveLimit, now: Instant) -> u64 {
        let (finished, period_us) = (self.finished(), PERIOD_TARGETS * u64::from(settings.target_us));
        let elapsed_us = now.since_us(self.period.0);
        if elapsed_us >= period_us {
            self.finished_in_last_period = (finished - self.period.1) * period_us / elapsed_us;
            self.period = (now, finished);
        }
        let recent = self.finished_in_last_period.max(finished - self.period.1);
        let size = match self.is_for_reads {
            true => READS_MIN + recent * READ_TARGETS / PERIOD_TARGETS,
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

    fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}
