//! The phi accrual failure detector, for one connection (Hayashibara, Défago, Yared, Katayama, 2004).
//!
//! Heartbeat intervals are assumed to be normally distributed. `phi` is the negative base-10 logarithm of the
//! probability that the next heartbeat will still arrive: at 8, one in a hundred million. A connection with irregular
//! heartbeats therefore gets more time. The mean and deviation are moving averages, so no sample window is kept.
//!
//! Silence counts only while this node is running. If it was paused, by a busy machine or a debugger, the peer's
//! heartbeats wait in the socket and the elapsed time says nothing about the peer. At most [`LOOK_MAX_US`] is therefore
//! counted between two checks.
//!
//! The caller passes in monotonic time, so changes to the wall clock have no effect.

use crate::model::Instant;

/// How often each side sends a heartbeat, in microseconds.
pub const HEARTBEAT_US: u64 = 500_000;

/// Silence after which nobody is taken for alive, however irregular its heartbeats, in microseconds.
pub const SILENCE_MAX_US: u64 = 3_000_000;

/// From one look at a connection to the next so much counts as silence at most, in microseconds. Whoever listens looks more often.
pub const LOOK_MAX_US: u64 = 1_000_000;

/// A pause that is nothing unusual: a process that waits for its disk or its turn.
const PAUSE_US: f64 = 1_200_000.0;

/// Even the most regular heartbeats are taken to vary so much.
const DEVIATION_MIN_US: f64 = 150_000.0;

/// The doubt at which a connection counts as silent.
const PHI_MAX: f64 = 8.0;

/// How much one interval moves what is known.
const STEP: f64 = 1.0 / 16.0;

/// What is known of one connection.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Accrual {
    mean_us: f64,
    variance: f64,
    beat: Option<Instant>,
    /// When it was looked at last, or something came.
    looked: Instant,
    /// How long nothing had come by then.
    silent_us: u64,
}

impl Accrual {
    /// A connection that is made now.
    pub fn new(now: Instant) -> Accrual {
        let variance = DEVIATION_MIN_US * DEVIATION_MIN_US;
        Accrual { mean_us: HEARTBEAT_US as f64, variance, beat: None, looked: now, silent_us: 0 }
    }

    /// Something came.
    pub fn heard(&mut self, now: Instant) {
        (self.looked, self.silent_us) = (self.looked.max(now), 0);
    }

    /// Somebody listened, and nothing had come.
    pub fn looked(&mut self, now: Instant) {
        (self.looked, self.silent_us) = (self.looked.max(now), self.silence_us(now));
    }

    /// A heartbeat came.
    pub fn heartbeat(&mut self, now: Instant) {
        if let Some(before) = self.beat {
            let off = now.since_us(before) as f64 - self.mean_us;
            self.mean_us += off * STEP;
            self.variance = (1.0 - STEP) * (self.variance + off * off * STEP);
        }
        self.beat = Some(now);
        self.heard(now);
    }

    /// How long nothing has come, as far as anybody listened, in microseconds.
    pub fn silence_us(&self, now: Instant) -> u64 {
        self.silent_us + now.since_us(self.looked).min(LOOK_MAX_US)
    }

    /// The doubt that anything comes any more.
    pub fn phi(&self, now: Instant) -> f64 {
        let deviation = self.variance.sqrt().max(DEVIATION_MIN_US);
        let late = (self.silence_us(now) as f64 - self.mean_us - PAUSE_US) / deviation;
        if late <= 0.0 {
            return 0.0;
        }
        // The tail of the normal distribution, by its logistic approximation.
        let odds = (-late * (1.597_6 + 0.070_566 * late * late)).exp();
        -(odds / (1.0 + odds)).max(f64::MIN_POSITIVE).log10()
    }

    /// Whether it is silent for so long that it must be taken for broken.
    pub fn is_silent(&self, now: Instant) -> bool {
        self.silence_us(now) > SILENCE_MAX_US || self.phi(now) > PHI_MAX
    }
}
