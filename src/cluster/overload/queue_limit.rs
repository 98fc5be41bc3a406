//! Adapts the length of one flow's queue to its queueing delay.
//!
//! The limit starts at the ceiling, so that a burst is queued and not refused. A queue that would take more than an
//! interval to drain is a backlog. One that a stall has left shrinks by itself. Any other proves overload: the limit
//! drops to the number of requests that the flow starts within the target delay. It doubles after every interval in
//! which the flow refused nothing or ran out of requests.
//!
//! Clients that batch, as on a Pipe, send in bursts. Their queue may also hold the work for the pause between two.

use trefoil_meta::metadata::AdaptiveLimit;
use trefoil_model::Instant;

/// The interval, in target delays: 100 ms by default.
const INTERVAL_TARGETS: u64 = 50;

/// A flow that is idle for more than this fraction of an interval has capacity to spare.
const IDLE_DIVISOR: u64 = 64;

/// A backlog must shrink within this many intervals, and may grow by this fraction meanwhile.
const SHRINK_INTERVALS: u64 = 2;
const GROWTH_DIVISOR: usize = 4;

/// A wait of more than this many intervals is an overload, whatever its cause.
const WAIT_INTERVALS_MAX: u64 = 4;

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
    last_arrival: Instant,
    /// When the present backlog was last measured, and its length then.
    backlog: Option<(Instant, usize)>,
    /// Whether the flow's last attempt to start requests started any.
    is_moving: bool,
    current: Work,
    last: Work,
    /// Set while the flow has requests that wait or are being started.
    busy_since: Option<Instant>,
}

/// The work of a flow during one interval.
#[derive(Debug, Default, Clone, Copy)]
struct Work {
    started: u64,
    has_refused: bool,
    /// The longest time between two arrivals.
    pause_us: u64,
    busy_us: u64,
}

impl QueueLimit {
    pub(super) fn new(now: Instant) -> QueueLimit {
        let none = Work::default();
        QueueLimit {
            length: u64::MAX,
            began: now,
            last_arrival: now,
            backlog: None,
            is_moving: false,
            current: none,
            last: none,
            busy_since: None,
        }
    }

    /// The maximum number of requests that may wait.
    pub(super) fn length(&self, settings: AdaptiveLimit) -> usize {
        self.length.min(settings.ceiling.into()).max(settings.floor.into()) as usize
    }

    pub(super) fn set_busy(&mut self, is_busy: bool, now: Instant) {
        self.current.busy_us += self.busy_since.map_or(0, |since| now.since_us(since));
        self.busy_since = is_busy.then_some(now);
    }

    pub(super) fn on_arrival(&mut self, settings: AdaptiveLimit, now: Instant) {
        let pause_us = now.since_us(std::mem::replace(&mut self.last_arrival, now));
        if pause_us < interval_us(settings) {
            self.current.pause_us = self.current.pause_us.max(pause_us);
        }
    }

    pub(super) fn on_start(&mut self, requests: usize) {
        self.current.started += requests as u64;
        self.is_moving = requests > 0;
    }

    pub(super) fn on_refusal(&mut self) {
        self.current.has_refused = true;
    }

    /// Whether the flow has refused a request in this interval or the last.
    pub(super) fn is_refusing(&self) -> bool {
        self.last.has_refused || self.current.has_refused
    }

    /// Lowers the limit if `waiting` requests, whose oldest arrived at `oldest`, are an overload. Returns whether they
    /// are.
    pub(super) fn detect(&mut self, settings: AdaptiveLimit, waiting: usize, oldest: Instant, now: Instant) -> bool {
        // After half an interval of waiting, the drain rate is that of a busy flow.
        let waited_us = now.since_us(oldest);
        if waited_us <= interval_us(settings) / 2 {
            self.backlog = None;
            return false;
        }
        self.set_busy(true, now);
        if waited_us <= interval_us(settings) && waiting as u64 <= self.drained(interval_us(settings)) {
            self.backlog = None;
            return false;
        }

        let is_overloaded = waiting >= settings.ceiling as usize
            || waited_us > WAIT_INTERVALS_MAX * interval_us(settings)
            || self.backlog_persists(settings, waiting, now);
        if is_overloaded {
            self.length = self.wanted(settings);
            self.backlog = None;
            self.on_refusal();
        }
        is_overloaded
    }

    /// Whether a backlog of `waiting` requests fails to shrink. Its growth during a stall proves nothing.
    fn backlog_persists(&mut self, settings: AdaptiveLimit, waiting: usize, now: Instant) -> bool {
        if !self.is_moving {
            return false;
        }
        let (measured, length) = *self.backlog.get_or_insert((now, waiting));
        if now.since_us(measured) < SHRINK_INTERVALS * interval_us(settings) {
            return waiting > length + length / GROWTH_DIVISOR;
        }

        self.backlog = Some((now, waiting));
        waiting >= length
    }

    /// Adjusts the limit if the interval has ended.
    pub(super) fn advance(&mut self, settings: AdaptiveLimit, now: Instant) {
        let elapsed_us = now.since_us(self.began);
        if elapsed_us < interval_us(settings) {
            return;
        }

        self.set_busy(self.busy_since.is_some(), now);
        let length = self.length(settings) as u64;
        let idle_us = elapsed_us.saturating_sub(self.current.busy_us);
        if !self.current.has_refused || idle_us > elapsed_us / IDLE_DIVISOR {
            let doublings = (elapsed_us / interval_us(settings)).min(32);
            self.length = self.length.max(length).saturating_mul(1 << doublings);
        } else {
            // The limit falls gradually, because clients that send in bursts need a longer queue to keep the flow busy.
            let wanted = self.wanted(settings);
            self.length = wanted + length.saturating_sub(wanted) * 3 / 4;
        }

        (self.began, self.last) = (now, std::mem::take(&mut self.current));
    }

    /// The limit under overload.
    fn wanted(&self, settings: AdaptiveLimit) -> u64 {
        self.drained(self.last.pause_us.max(self.current.pause_us).max(settings.target_us.into()))
    }

    /// How many requests the flow starts in `duration_us` while it is busy.
    fn drained(&self, duration_us: u64) -> u64 {
        (self.last.started + self.current.started) * duration_us / (self.last.busy_us + self.current.busy_us).max(1)
    }
}
