//! Adapts the length of one flow's queue to its queueing delay.
//!
//! The limit starts at the ceiling, so that a burst is queued and not refused. A queue that would take more than an
//! interval to drain proves overload: the limit drops to the number of requests that the flow starts within the target
//! delay. It doubles after every interval in which the flow refused nothing or ran out of requests.

use crate::metadata::AdaptiveLimit;
use crate::model::Instant;

/// The interval, in target delays: 100 ms by default.
const INTERVAL_TARGETS: u64 = 50;

/// A flow that is idle for more than this fraction of an interval has capacity to spare.
const IDLE_DIVISOR: u64 = 64;

/// The interval between adjustments, in microseconds.
fn interval_us(settings: AdaptiveLimit) -> u64 {
    INTERVAL_TARGETS * u64::from(settings.target_us)
}

#[derive(Debug)]
pub(super) struct QueueLimit {
    /// `u64::MAX` until the first overload, so that a new ceiling applies at once.
    length: u64,
    /// When the current interval began.
    began: Instant,
    has_refused: bool,
    current: Work,
    last: Work,
    /// Set while the flow has requests that wait or are being started.
    busy_since: Option<Instant>,
}

/// What a flow did during an interval.
#[derive(Debug, Default, Clone, Copy)]
struct Work {
    started: u64,
    busy_us: u64,
}

impl QueueLimit {
    pub(super) fn new(now: Instant) -> QueueLimit {
        let none = Work::default();
        QueueLimit { length: u64::MAX, began: now, has_refused: false, current: none, last: none, busy_since: None }
    }

    /// The most requests that may wait.
    pub(super) fn length(&self, settings: AdaptiveLimit) -> usize {
        self.length.min(settings.ceiling.into()).max(settings.floor.into()) as usize
    }

    pub(super) fn set_busy(&mut self, is_busy: bool, now: Instant) {
        self.current.busy_us += self.busy_since.map_or(0, |since| now.since_us(since));
        self.busy_since = is_busy.then_some(now);
    }

    pub(super) fn on_start(&mut self, requests: usize) {
        self.current.started += requests as u64;
    }

    pub(super) fn on_refusal(&mut self) {
        self.has_refused = true;
    }

    /// Lowers the limit if `waiting` requests, whose oldest arrived at `oldest`, are an overload. Returns whether so.
    pub(super) fn detect(&mut self, settings: AdaptiveLimit, waiting: usize, oldest: Instant, now: Instant) -> bool {
        // After half an interval of waiting, the drain rate is that of a busy flow.
        let waited_us = now.since_us(oldest);
        if waited_us <= interval_us(settings) / 2 {
            return false;
        }
        self.set_busy(true, now);
        let is_overloaded = waited_us > interval_us(settings) || waiting as u64 > self.drained(interval_us(settings));
        if is_overloaded {
            (self.length, self.has_refused) = (self.drained(settings.target_us.into()), true);
        }
        is_overloaded
    }

    /// Adjusts the limit if the interval has ended.
    pub(super) fn advance(&mut self, settings: AdaptiveLimit, now: Instant) {
        let elapsed_us = now.since_us(self.began);
        if elapsed_us < interval_us(settings) {
            return;
        }
        self.set_busy(self.busy_since.is_some(), now);
        let (length, idle_us) = (self.length(settings) as u64, elapsed_us.saturating_sub(self.current.busy_us));
        if !self.has_refused || idle_us > elapsed_us / IDLE_DIVISOR {
            let doublings = (elapsed_us / interval_us(settings)).min(32);
            self.length = self.length.max(length).saturating_mul(1 << doublings);
        } else {
            // Gradually, because clients that send in bursts need a longer queue to keep the flow busy.
            let wanted = self.drained(settings.target_us.into());
            self.length = wanted + length.saturating_sub(wanted) * 3 / 4;
        }
        (self.began, self.has_refused, self.last) = (now, false, std::mem::take(&mut self.current));
    }

    /// How many requests the flow starts in `duration_us` while it is busy.
    fn drained(&self, duration_us: u64) -> u64 {
        (self.last.started + self.current.started) * duration_us / (self.last.busy_us + self.current.busy_us).max(1)
    }
}
