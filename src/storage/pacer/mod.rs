//! Decides how much of its time a node's background work may run, from the delays of commit log syncs and requests.
//!
//! ```text
//!   a delay exceeds its limit:  the share halves, down to the floor; near the floor, the limit rises too
//!   none does:                  the share grows by one step
//!   hardly any load:            the share rises to its maximum at once
//! ```
//!
//! Decision 0131 gives the reasons.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use crate::vfs::TRICKLE_BYTES;

/// The time between two calls of [`Pacer::observe`], in microseconds.
pub const WINDOW_US: u64 = 250_000;

/// The minimum of the share, and its growth per window.
const SHARE_MIN: f64 = 1.0 / 8.0;
const SHARE_STEP: f64 = 1.0 / 64.0;

/// A delay that persists at this share has another cause. Its limit then grows by one part in [`LIMIT_GROWTH_PARTS`].
const BLAMELESS_SHARE: f64 = 1.0 / 4.0;
const LIMIT_GROWTH_PARTS: u64 = 20;

/// A limit is at most this multiple of the delay that nine in ten of the last [`HISTORY_WINDOWS`] stayed within.
const TOLERANCE: u64 = 2;
const HISTORY_WINDOWS: usize = 32;

/// The first limit is at most this multiple of a fast operation, because background work may be running already.
const FIRST_TOLERANCE: u64 = 8;

/// The lowest limit, in microseconds. Shorter delays are noise.
const LIMIT_MIN_US: u64 = 1_000;

/// A kind of operation with a lower rate per second than this is ignored.
const LOAD_MIN_PER_S: u64 = 30;

/// The maximum number of operations that a window counts, so that the end of any load is noticed within three seconds.
const COUNTED_MAX: u64 = 100;

/// The number of windows for which bursts stay small after a limit was exceeded.
const CAUTIOUS_WINDOWS: u32 = 1_200;

/// The size of a small burst per microsecond of a sync: as much as a modest disk writes during one sync. Syncs then
/// cost a slow disk no more than a fast one.
const BURST_BYTES_PER_US: u64 = 256;

/// The maximum allowance of work that needs no pause, and how much of it each window restores, in microseconds. Short
/// jobs are not worth delaying.
const ALLOWANCE_MAX_US: u64 = 500_000;
const ALLOWANCE_STEP_US: u64 = 1_000;

/// Pauses below the minimum are accumulated. Pauses above the maximum are cut, so that a job can stop soon and its
/// peers do not time out.
const PAUSE_MIN_US: u64 = 2_000;
const PAUSE_MAX_US: u64 = 250_000;

/// How long the operations of one kind took in one window.
#[derive(Debug, Clone, Copy)]
pub struct Delays {
    count: u64,
    fast_us: u64,
    tail_us: u64,
}

impl Delays {
    /// Summarizes `count` operations. `percentile_us` takes a fraction between 0 and 1.
    pub fn new(count: u64, percentile_us: impl Fn(f64) -> u64) -> Delays {
        Delays { count, fast_us: percentile_us(0.1), tail_us: percentile_us(0.99) }
    }
}

/// The recent delays of one kind of operation, and their limit.
#[derive(Debug, Default)]
struct Signal {
    /// The rate of operations per second, as a moving average.
    per_s: u64,
    /// The time of an operation that waits for nothing else.
    fast_us: u64,
    tails_us: VecDeque<u64>,
    limit_us: Option<u64>,
}

impl Signal {
    fn has_load(&self) -> bool {
        self.per_s >= LOAD_MIN_PER_S
    }

    /// Returns whether the window exceeds the limit.
    fn observe(&mut self, delays: Delays, share: f64) -> bool {
        self.per_s = self.per_s * (1_000_000 - WINDOW_US) / 1_000_000 + delays.count.min(COUNTED_MAX);
        if delays.count == 0 || !self.has_load() {
            return false;
        }

        // Beside much background work even fast syncs wait, and larger bursts would make that worse.
        let is_blameless = share <= BLAMELESS_SHARE;
        if is_blameless || self.limit_us.is_none() || delays.fast_us < self.fast_us {
            self.fast_us = delays.fast_us;
        }

        self.tails_us.push_front(delays.tail_us);
        self.tails_us.truncate(HISTORY_WINDOWS);
        let mut tails_us = Vec::from(self.tails_us.clone());
        tails_us.sort_unstable();
        let usual_us = tails_us[tails_us.len() * 9 / 10];

        let limit_us = self.limit_us.unwrap_or(delays.fast_us.saturating_mul(FIRST_TOLERANCE));
        let limit_us = limit_us.min(usual_us.saturating_mul(TOLERANCE)).max(LIMIT_MIN_US);
        let is_exceeded = delays.tail_us > limit_us;
        let growth_us = if is_exceeded && is_blameless { limit_us / LIMIT_GROWTH_PARTS } else { 0 };
        self.limit_us = Some(limit_us.saturating_add(growth_us));
        is_exceeded
    }
}

/// The controller of one node.
#[derive(Debug)]
pub struct Pacer {
    syncs: Signal,
    requests: Signal,
    share: f64,
    cautious_windows: u32,
    allowance_us: u64,
    /// Pauses that were too short to take.
    owed_us: u64,
}

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer {
            syncs: Signal::default(),
            requests: Signal::default(),
            share: 1.0,
            cautious_windows: 0,
            allowance_us: ALLOWANCE_MAX_US,
            owed_us: 0,
        }
    }
}

impl Pacer {
    /// Ends a window. It must also be called while no background work runs, to learn the limits.
    pub fn observe(&mut self, syncs: Delays, requests: Delays) {
        let are_syncs_late = self.syncs.observe(syncs, self.share);
        let are_requests_late = self.requests.observe(requests, self.share);
        self.allowance_us = (self.allowance_us + ALLOWANCE_STEP_US).min(ALLOWANCE_MAX_US);
        self.cautious_windows = self.cautious_windows.saturating_sub(1);

        if are_syncs_late || are_requests_late {
            self.share = (self.share / 2.0).max(SHARE_MIN);
            self.cautious_windows = CAUTIOUS_WINDOWS;
        } else if self.syncs.has_load() || self.requests.has_load() {
            self.share = (self.share + SHARE_STEP).min(1.0);
        } else {
            self.share = 1.0;
        }
    }

    /// The fraction of its time that a background thread may work.
    pub fn share(&self) -> f64 {
        self.share
    }

    /// How much of a file background work may write between two syncs.
    pub fn burst_bytes(&self) -> u64 {
        if self.cautious_windows == 0 || !self.syncs.has_load() {
            return TRICKLE_BYTES;
        }
        self.syncs.fast_us.saturating_mul(BURST_BYTES_PER_US).min(TRICKLE_BYTES)
    }

    /// Counts a step of work, and returns the pause after it. Work that is behind has a higher floor, `share_min`.
    pub fn pause_us(&mut self, worked_us: u64, share_min: f64) -> u64 {
        let share = self.share.max(share_min);
        if share >= 1.0 {
            return 0;
        }

        let allowed_us = worked_us.min(self.allowance_us);
        self.allowance_us -= allowed_us;
        let pause_us = ((worked_us - allowed_us) as f64 * (1.0 / share - 1.0)) as u64;
        self.owed_us = self.owed_us.saturating_add(pause_us).min(PAUSE_MAX_US);
        if self.owed_us < PAUSE_MIN_US { 0 } else { std::mem::take(&mut self.owed_us) }
    }
}
