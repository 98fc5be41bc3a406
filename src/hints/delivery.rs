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

use super::{Hint, Place, Stored};
use crate::model::Instant;
use crate::model::pacing::{RateLimiter, backoff};

/// What the smallest hint counts as by the throttle: taking it in costs the node more than its bytes do.
const COST_LEAST_BYTES: usize = 1 << 10;

/// What a hint takes in memory beside its record.
const HINT_BYTES: usize = 96;

/// So many times as long as a node took over a turn it is left alone.
const REST: u64 = 2;

/// Bounds of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Hints under way at once.
    pub window_hints: usize,
    /// Bytes of hints in memory at once; a single one may be larger.
    pub window_bytes: usize,
    /// Bytes of records in a second; each counts as a KiB at least.
    pub bytes_per_s: u64,
    /// Hints older than this are not delivered any more, in microseconds.
    pub kept_us: i64,
    /// The pause after a first refusal, in microseconds; it doubles with each further one.
    pub pause_min_us: u64,
    /// The longest pause.
    pub pause_max_us: u64,
    /// The longest rest between two turns, in microseconds.
    pub rest_max_us: u64,
}

/// The clocks as they stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Drives pauses and the throttle.
    pub instant: Instant,
    /// Tells how old hints are, in microseconds since 1970.
    pub wall_us: i64,
}

/// Whether the node that is to have the hints can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// It is seen alive.
    Alive,
    /// It is not, or nothing is to be sent: hints only grow old.
    Away,
}

/// What became of a hint that was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The node has it.
    Acknowledged,
    /// It came too late for the node, which gets it otherwise, if there is a way.
    TooLate,
    /// The node can never take it.
    Unacceptable,
    /// Not now: the node has no room, or does not agree on the placement or the schema yet.
    NotNow,
    /// Nobody knows: the connection broke, or no answer came.
    Lost,
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Read about so many bytes of hints from here on, and tell by [`Delivery::loaded`].
    Load(Place, usize),
    /// Send this hint, and tell by [`Delivery::outcome`] of the place what became of it.
    Send(Place, Hint),
    /// Nothing before this; `None`: before something happens.
    Wait(Option<Instant>),
}

/// What was done, in hints, since the delivery began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// The node has them.
    pub delivered: u64,
    /// They were too old to be sent.
    pub expired: u64,
    /// They came too late, and were left to other ways.
    pub too_late: u64,
    /// The node could not take them, ever.
    pub unacceptable: u64,
}

/// The delivery of the hints for one node.
#[derive(Debug)]
pub struct Delivery {
    limits: Limits,
    window: VecDeque<Slot>,
    /// Read, and not in the window yet: a log is read in pieces that hold thousands of small hints.
    ahead: VecDeque<Stored>,
    /// Bytes of the hints in both.
    held_bytes: usize,
    /// Where to read on.
    next: Place,
    /// What is done before this.
    acknowledged: Place,
    /// Nothing is sent before.
    not_before: Instant,
    pause_us: u64,
    limiter: RateLimiter,
    turn: Option<Batch>,
    /// The node is left alone until then.
    rests_until: Instant,
    counts: Counts,
}

/// Hints that were sent one after the other, and are waited for together.
#[derive(Debug, Clone, Copy)]
struct Batch {
    began: Instant,
    sent: usize,
    /// Those that nothing is known of yet.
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
    /// A delivery of what is behind `from`.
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
            turn: None,
            rests_until: Instant(0),
            counts: Counts::default(),
        }
    }

    /// Begins again behind `from`: what is under way is not waited for.
    pub fn restart(&mut self, from: Place) {
        self.window.clear();
        self.ahead.clear();
        (self.held_bytes, self.turn) = (0, None);
        (self.next, self.acknowledged) = (from, from);
    }

    /// Changes [`Limits::bytes_per_s`], and forgives the debt of the old rate.
    #[doc(hidden)]
    pub fn set_rate(&mut self, bytes_per_s: u64) {
        if std::mem::replace(&mut self.limits.bytes_per_s, bytes_per_s) != bytes_per_s {
            self.limiter = RateLimiter::default();
        }
    }

    /// The node has come back: there is no reason to wait any longer.
    pub fn came_back(&mut self) {
        (self.not_before, self.pause_us) = (Instant(0), 0);
    }

    /// What to do next; `end` is where the log ends.
    pub fn step(&mut self, end: Place, reach: Reach, now: Now) -> Step {
        let next = self.next_waiting(now.wall_us);
        if reach == Reach::Away {
            // One hint is looked at, to see when it grows too old.
            let may_load = self.next < end && self.window.is_empty();
            return if may_load { Step::Load(self.next, 1) } else { Step::Wait(None) };
        }
        let not_before = self.not_before.max(self.rests_until);
        if now.instant < not_before {
            return Step::Wait(Some(not_before));
        }
        if self.turn.is_some_and(|turn| turn.sent >= self.limits.window_hints) {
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
        let turn = self.turn.get_or_insert(Batch { began: now.instant, sent: 0, waiting: 0 });
        (turn.sent, turn.waiting) = (turn.sent + 1, turn.waiting + 1);
        self.limiter.charge(now.instant, hint.record.len().max(COST_LEAST_BYTES) as u64, self.limits.bytes_per_s);
        Step::Send(slot.end, hint)
    }

    /// Takes in hints that were read, and where to read on. What there is no memory for is left in the log.
    pub fn loaded(&mut self, hints: Vec<Stored>, next: Place) {
        self.next = next;
        for stored in hints {
            if self.held_bytes >= self.limits.window_bytes {
                // Read again from here.
                let window = || self.window.back().map(|slot| slot.end);
                self.next = self.ahead.back().map(|last| last.end).or_else(window).unwrap_or(next);
                return;
            }
            self.held_bytes += held(&stored.hint);
            self.ahead.push_back(stored);
        }
        self.advance();
    }

    /// What became of the hint that ends at `place`. One that is not under way is not known any more.
    pub fn outcome(&mut self, place: Place, outcome: Outcome, now: Instant) {
        let Ok(at) = self.window.binary_search_by(|slot| slot.end.cmp(&place)) else { return };
        let slot = &mut self.window[at];
        // Whoever waits to be sent again does not care what became of the time before.
        if !matches!(slot.state, State::Sent(_)) {
            return;
        }
        let State::Sent(hint) = std::mem::replace(&mut slot.state, State::Done) else { return };
        self.rest_behind_turn(now);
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
        self.held_bytes -= held(&hint);
        self.advance();
    }

    /// Everything before this is done.
    pub fn acknowledged(&self) -> Place {
        self.acknowledged
    }

    /// What was done.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Bytes of records in memory.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// One pause for all that were under way together.
    fn back_off(&mut self, now: Instant) {
        if now < self.not_before {
            return;
        }
        self.pause_us = backoff(self.pause_us, 1, self.limits.pause_max_us).max(self.limits.pause_min_us);
        self.not_before = now.plus_us(self.pause_us);
    }

    /// One hint of the turn is answered. Behind the last one the node has time for others.
    fn rest_behind_turn(&mut self, now: Instant) {
        let Some(turn) = &mut self.turn else { return };
        turn.waiting -= 1;
        if turn.waiting == 0 {
            let rest_us = now.since_us(turn.began).saturating_mul(REST).min(self.limits.rest_max_us);
            (self.rests_until, self.turn) = (now.plus_us(rest_us), None);
        }
    }

    /// The first hint that waits to be sent, now that those before it that are too old are done with. They lie in the order of their
    /// age, so that none behind it is.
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
                    self.held_bytes -= held(hint);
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

    /// When bytes may be sent again; `None`: now. What was not used is kept for a second.
    fn throttled_until(&self, now: Instant) -> Option<Instant> {
        self.limiter.paid_at().since_us(now).checked_sub(1_000_000).map(|excess_us| now.plus_us(excess_us + 1))
    }
}

/// Bytes that a hint holds.
fn held(hint: &Hint) -> usize {
    HINT_BYTES + hint.record.len()
}
