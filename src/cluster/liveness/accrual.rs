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

use trefoil_model::Instant;

/// How often each side sends a heartbeat, in microseconds.
pub const HEARTBEAT_US: u64 = 500_000;

/// The silence after which a connection counts as dead however irregular its heartbeats are, in microseconds.
pub const SILENCE_MAX_US: u64 = 3_000_000;

/// The most time that counts as silence between two checks of a connection, in microseconds. Its reader checks more
/// often than this.
pub const LOOK_MAX_US: u64 = 1_000_000;

/// The length of a normal pause, as when a process waits for its disk or for a processor.
const PAUSE_US: f64 = 1_200_000.0;

/// The minimum standard deviation assumed for heartbeat intervals.
const DEVIATION_MIN_US: f64 = 150_000.0;

/// The value of phi above which a connection counts as silent.
const PHI_MAX: f64 = 8.0;

/// The weight of one interval in the moving averages.
const STEP: f64 = 1.0 / 16.0;

/// The failure detector of one connection.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Accrual {
    mean_us: f64,
    variance: f64,
    beat: Option<Instant>,
    /// The time of the last check or received message.
    looked: Instant,
    /// The length of the silence at that time.
    silent_us: u64,
}

impl Accrual {
    /// Creates the detector for a connection that was established at `now`.
    pub fn new(now: Instant) -> Accrual {
        let variance = DEVIATION_MIN_US * DEVIATION_MIN_US;
        Accrual { mean_us: HEARTBEAT_US as f64, variance, beat: None, looked: now, silent_us: 0 }
    }

    /// Records that a message arrived.
    pub fn heard(&mut self, now: Instant) {
        (self.looked, self.silent_us) = (self.looked.max(now), 0);
    }

    /// Records a check that found no message.
    pub fn looked(&mut self, now: Instant) {
        (self.looked, self.silent_us) = (self.looked.max(now), self.silence_us(now));
    }

    /// Records that a heartbeat arrived.
    pub fn heartbeat(&mut self, now: Instant) {
        if let Some(before) = self.beat {
            let off = now.since_us(before) as f64 - self.mean_us;
            self.mean_us += off * STEP;
            self.variance = (1.0 - STEP) * (self.variance + off * off * STEP);
        }
        self.beat = Some(now);
        self.heard(now);
    }

    /// The length of the silence in microseconds, without the time during which this node was not checking.
    pub fn silence_us(&self, now: Instant) -> u64 {
        self.silent_us + now.since_us(self.looked).min(LOOK_MAX_US)
    }

    /// The suspicion level: the negative base-10 logarithm of the probability that a heartbeat will still arrive.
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

    /// Whether the connection has been silent for so long that it counts as broken.
    pub fn is_silent(&self, now: Instant) -> bool {
        self.silence_us(now) > SILENCE_MAX_US || self.phi(now) > PHI_MAX
    }
}
