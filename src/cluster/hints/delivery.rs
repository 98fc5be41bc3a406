//! Schedules hint delivery to one node: which hint to send next, how fast, and when to give up. It does no I/O.
//!
//! ```text
//!   log ──load──► read-ahead ──► window:  done | sent | sent | waiting | waiting     in log order; bounded in size
//!                                  └─ acknowledged up to here        sends wait for the node, backoff and the throttle
//!
//!   batch:  send a full window ──► all replies after time t ──► pause for 2t ──► the next batch
//! ```
//!
//! A node that has returned also serves requests, and the time it takes for a batch shows how busy it is. An idle node
//! receives thousands of hints per second; a busy one keeps two thirds of its time for clients. A cap on the pause
//! bounds the total delivery time.
//!
//! **Invariants:**
//!
//! - The window bounds memory use (tests `b119_*`).
//! - The acknowledged hints are a prefix of the log. A hint that is retried repeatedly delays the removal of later
//!   files, but is never lost.
//! - A hint rejected by an overloaded node is retried later, not sooner.
//! - A hint rejected as too late is not retried, since it would only be later still. The sender handles it before
//!   reporting that outcome ([`late`](super::late)).

use std::collections::VecDeque;

use trefoil_model::Instant;
use trefoil_model::pacing::{RateLimiter, backoff};

use super::{Hint, Place, Stored};

/// The minimum size that the throttle charges for a hint. A small hint costs the target more than its bytes suggest.
const HINT_COST_MIN_BYTES: usize = 1 << 10;

/// The memory that a hint occupies in addition to its record.
const HINT_BYTES: usize = 96;

/// After a batch, delivery pauses for this multiple of the time that the target took to answer it.
const BATCH_PAUSE_FACTOR: u64 = 2;

/// The limits of hint delivery to one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of hints in flight.
    pub window_hints: usize,
    /// The maximum bytes of hints in memory. A single hint may be larger.
    pub window_bytes: usize,
    /// The maximum rate, in record bytes per second. Each record counts as at least 1 KiB.
    pub bytes_per_s: u64,
    /// The age in microseconds after which a hint expires and is not delivered.
    pub kept_us: i64,
    /// The backoff after the first refusal, in microseconds. It doubles with each further refusal.
    pub pause_min_us: u64,
    /// The longest backoff, in microseconds.
    pub pause_max_us: u64,
    /// The longest pause between two batches, in microseconds.
    pub throttle_max_us: u64,
}

/// The current readings of the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The monotonic time, which drives pauses and the throttle.
    pub instant: Instant,
    /// The wall clock time in microseconds since 1970, which determines the age of hints.
    pub wall_us: i64,
}

/// Whether the target node can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The target is considered alive.
    Alive,
    /// The target is down, or delivery is suspended. Hints only expire.
    Away,
}

/// The result of sending a hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The target has stored the hint's mutation.
    Acknowledged,
    /// The target rejected the hint as too late. It gets the mutation by another route, if there is one.
    TooLate,
    /// The target can never accept the hint.
    Unacceptable,
    /// A temporary refusal: the target has no capacity, or does not yet agree on the placement version or the schema.
    NotNow,
    /// The result is unknown, because the connection broke or no reply arrived.
    Lost,
}

/// The next action for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Read about this many bytes of hints from this position, and pass them to [`Delivery::loaded`].
    Load(Place, usize),
    /// Send this hint, and report the result to [`Delivery::outcome`] with this position.
    Send(Place, Hint),
    /// Wait until this instant or, if it is `None`, until the next event.
    Wait(Option<Instant>),
}

/// The number of hints per outcome since the delivery began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Hints that the target acknowledged.
    pub delivered: u64,
    /// Hints that were too old to be sent.
    pub expired: u64,
    /// Hints that the target rejected as too late, and that were left to other mechanisms.
    pub too_late: u64,
    /// Hints that the target can never accept.
    pub unacceptable: u64,
}

/// The state machine that delivers the hints for one node.
#[derive(Debug)]
pub struct Delivery {
    limits: Limits,
    window: VecDeque<Slot>,
    /// Hints that were read but are not yet in the window. One read of the log may return thousands of small hints.
    ahead: VecDeque<Stored>,
    /// The memory used by the hints in `window` and `ahead`.
    held_bytes: usize,
    /// The position at which the next read starts.
    next: Place,
    /// Every hint before this position is finished.
    acknowledged: Place,
    /// The end of the current backoff. Nothing is sent before it.
    not_before: Instant,
    pause_us: u64,
    limiter: RateLimiter,
    batch: Option<Batch>,
    /// The end of the pause after the last batch.
    throttled_until: Instant,
    counts: Counts,
}

/// Hints that were sent back to back, and whose replies are awaited together.
#[derive(Debug, Clone, Copy)]
struct Batch {
    began: Instant,
    sent: usize,
    /// The number of sent hints that have no outcome yet.
    waiting: usize,
}

#[derive(Debug)]
struct Slot {
    end: Place,
    state: State,
}

#[derive(Debug)]
enum State {
    Waiting(Hint),
    Sent(Hint),
    Done,
}

impl Delivery {
    /// Starts delivering the hints after position `from`.
    pub fn new(limits: Limits, from: Place) -> Delivery {
        Delivery {
            limits,
            window: VecDeque::new(),
            ahead: VecDeque::new(),
            held_bytes: 0,
            next: from,
            acknowledged: from,
            not_before: Instant(0),
            pause_us: 0,
            limiter: RateLimiter::default(),
            batch: None,
            throttled_until: Instant(0),
            counts: Counts::default(),
        }
    }

    /// Restarts the delivery at position `from`, without waiting for the hints in flight.
    pub fn restart(&mut self, from: Place) {
        self.window.clear();
        self.ahead.clear();
        (self.held_bytes, self.batch) = (0, None);
        (self.next, self.acknowledged) = (from, from);
    }

    /// Changes [`Limits::bytes_per_s`], and forgives the debt of the old rate.
    pub fn set_rate(&mut self, bytes_per_s: u64) {
        if std::mem::replace(&mut self.limits.bytes_per_s, bytes_per_s) != bytes_per_s {
            self.limiter = RateLimiter::default();
        }
    }

    /// Cancels the backoff, because the target is reachable again.
    pub fn came_back(&mut self) {
        (self.not_before, self.pause_us) = (Instant(0), 0);
    }

    /// Returns the next action. `end` is the end of the log.
    pub fn step(&mut self, end: Place, reach: Reach, now: Now) -> Step {
        let next = self.next_waiting(now.wall_us);
        if reach == Reach::Away {
            // Keep one hint loaded, to notice when it expires.
            let may_load = self.next < end && self.window.is_empty();
            return if may_load { Step::Load(self.next, 1) } else { Step::Wait(None) };
        }

        let not_before = self.not_before.max(self.throttled_until);
        if now.instant < not_before {
            return Step::Wait(Some(not_before));
        }
        if self.batch.is_some_and(|batch| batch.sent >= self.limits.window_hints) {
            return Step::Wait(None);
        }

        let Some(at) = next else {
            let room = self.limits.window_bytes.saturating_sub(self.held_bytes);
            let may_load = self.next < end && room > 0 && self.window.len() < self.limits.window_hints;
            return if may_load { Step::Load(self.next, room) } else { Step::Wait(None) };
        };
        if let Some(later) = self.throttled_until(now.instant) {
            return Step::Wait(Some(later));
        }

        let slot = &mut self.window[at];
        let State::Waiting(hint) = std::mem::replace(&mut slot.state, State::Done) else {
            return Step::Wait(None);
        };
        slot.state = State::Sent(hint.clone());

        let batch = self.batch.get_or_insert(Batch { began: now.instant, sent: 0, waiting: 0 });
        (batch.sent, batch.waiting) = (batch.sent + 1, batch.waiting + 1);
        self.limiter.charge(now.instant, hint.record.len().max(HINT_COST_MIN_BYTES) as u64, self.limits.bytes_per_s);
        Step::Send(slot.end, hint)
    }

    /// Accepts hints that were read from the log, and the position at which to continue. Hints that exceed the memory
    /// limit are dropped, and read again later.
    pub fn loaded(&mut self, hints: Vec<Stored>, next: Place) {
        self.next = next;
        for stored in hints {
            if self.held_bytes >= self.limits.window_bytes {
                // The next read starts after the last hint that was kept.
                let window = || self.window.back().map(|slot| slot.end);
                self.next = self.ahead.back().map(|last| last.end).or_else(window).unwrap_or(next);
                return;
            }

            self.held_bytes += memory_bytes(&stored.hint);
            self.ahead.push_back(stored);
        }

        self.advance();
    }

    /// Records the outcome of the hint that ends at `place`. It is ignored if that hint is not in flight.
    pub fn outcome(&mut self, place: Place, outcome: Outcome, now: Instant) {
        let Ok(at) = self.window.binary_search_by(|slot| slot.end.cmp(&place)) else { return };
        let slot = &mut self.window[at];
        // A hint that is waiting to be resent ignores a late outcome of its earlier attempt.
        if !matches!(slot.state, State::Sent(_)) {
            return;
        }
        let State::Sent(hint) = std::mem::replace(&mut slot.state, State::Done) else { return };

        self.count_batch_reply(now);
        match outcome {
            Outcome::Acknowledged => {
                self.counts.delivered += 1;
                self.pause_us = 0;
            }
            Outcome::TooLate => self.counts.too_late += 1,
            Outcome::Unacceptable => self.counts.unacceptable += 1,
            Outcome::NotNow | Outcome::Lost => {
                self.window[at].state = State::Waiting(hint);
                return self.back_off(now);
            }
        }

        self.held_bytes -= memory_bytes(&hint);
        self.advance();
    }

    /// The position before which every hint is finished.
    pub fn acknowledged(&self) -> Place {
        self.acknowledged
    }

    /// The number of hints per outcome so far.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The memory used by loaded hints, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Starts the next, longer backoff. Hints that were in flight together and fail during it do not extend it.
    fn back_off(&mut self, now: Instant) {
        if now < self.not_before {
            return;
        }
        self.pause_us = backoff(self.pause_us, 1, self.limits.pause_max_us).max(self.limits.pause_min_us);
        self.not_before = now.plus_us(self.pause_us);
    }

    /// Counts one reply in the current batch. After the last reply, pauses so that the target has time for other
    /// requests.
    fn count_batch_reply(&mut self, now: Instant) {
        let Some(batch) = &mut self.batch else { return };
        batch.waiting -= 1;
        if batch.waiting == 0 {
            let throttle_us =
                now.since_us(batch.began).saturating_mul(BATCH_PAUSE_FACTOR).min(self.limits.throttle_max_us);
            (self.throttled_until, self.batch) = (now.plus_us(throttle_us), None);
        }
    }

    /// Fills the window, discards expired hints at its front, and returns the index of the first hint that waits to be
    /// sent. Hints are ordered by age, so no later hint can have expired.
    fn next_waiting(&mut self, wall_us: i64) -> Option<usize> {
        loop {
            while self.window.len() < self.limits.window_hints
                && let Some(Stored { end, hint }) = self.ahead.pop_front()
            {
                self.window.push_back(Slot { end, state: State::Waiting(hint) });
            }

            let is_waiting = |slot: &Slot| matches!(slot.state, State::Waiting(_));
            let at = self.window.iter().position(is_waiting)?;
            match &self.window[at].state {
                State::Waiting(hint) if wall_us.saturating_sub(hint.written_at_us) > self.limits.kept_us => {
                    self.held_bytes -= memory_bytes(hint);
                    self.counts.expired += 1;
                    self.window[at].state = State::Done;
                    self.advance();
                }
                _ => return Some(at),
            }
        }
    }

    fn advance(&mut self) {
        while let Some(Slot { end, state: State::Done, .. }) = self.window.front() {
            self.acknowledged = *end;
            self.window.pop_front();
        }
        if self.window.is_empty() && self.ahead.is_empty() {
            self.acknowledged = self.next;
        }
    }

    /// When the throttle allows the next send, or `None` if it does so now. Bursts of one second's worth of bytes are
    /// allowed.
    fn throttled_until(&self, now: Instant) -> Option<Instant> {
        self.limiter.paid_at().since_us(now).checked_sub(1_000_000).map(|excess_us| now.plus_us(excess_us + 1))
    }
}

/// The memory that a hint occupies, in bytes.
fn memory_bytes(hint: &Hint) -> usize {
    HINT_BYTES + hint.record.len()
}
