//! Notices a link or a disk that has stopped delivering.

use trefoil_model::Instant;

use super::Fault;

/// At most this many microseconds count between two checks, so that a paused or overloaded observer does not blame its
/// peers.
const LAP_US_MAX: u64 = 250_000;

/// A heartbeat should be echoed within this many microseconds: twice the longest supported round trip.
const ECHO_US_MAX: u64 = 1_000_000;

/// A link is late after this many microseconds without a prompt echo.
const LATE_AFTER_US: u64 = 700_000;

/// A link has stalled once it has been late for this many microseconds. Short delays add up, because packet loss causes
/// many of them.
const LINK_STALL_US: u64 = 800_000;

/// The ratio of time without delay that is needed to cancel accumulated lateness.
const RECOVERY_RATIO: u64 = 20;

/// A disk has stalled once one write has taken this many microseconds.
const DISK_STALL_US: u64 = 3_000_000;

/// A disk has hung once one write has taken this many microseconds.
const DISK_HUNG_US: u64 = 5_000_000;

/// Measures the time for which its owner has been running.
#[derive(Debug, Default)]
pub(super) struct Stopwatch(Option<Instant>);

/// Detects stalls of one link.
#[derive(Debug, Default)]
pub struct LinkWatch {
    clock: Stopwatch,
    late_us: u64,
    waited_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    clock: Stopwatch,
    waited_us: u64,
}

impl Stopwatch {
    /// The microseconds since the last call.
    pub(super) fn lap_us(&mut self, now: Instant) -> u64 {
        self.0.replace(now).map_or(0, |before| now.since_us(before).min(LAP_US_MAX))
    }
}

impl LinkWatch {
    /// Records a heartbeat from the peer. `unechoed_us` is the age of this node's oldest heartbeat that the peer has
    /// not received. If the peer `is_receiving` other bytes, that heartbeat may wait longer in the queue after them.
    pub fn heartbeat(&mut self, unechoed_us: u64, is_receiving: bool) {
        if !is_receiving {
            self.waited_us = unechoed_us;
        } else if unechoed_us <= ECHO_US_MAX {
            self.waited_us = 0;
        }
    }

    /// Returns a fault for each further period of a stall. Call it ten times a second.
    pub fn look(&mut self, now: Instant) -> Option<Fault> {
        let lap_us = self.clock.lap_us(now);
        self.waited_us += lap_us;
        if self.waited_us <= LATE_AFTER_US {
            self.late_us = self.late_us.saturating_sub(lap_us / RECOVERY_RATIO);
        } else if lap_us < LAP_US_MAX {
            self.late_us += lap_us;
        }

        (self.late_us > LINK_STALL_US).then(|| {
            (self.waited_us, self.late_us) = (0, 0);
            Fault::Stalled
        })
    }
}

impl DiskWatch {
    /// Records the age of the oldest unfinished write. A long wait becomes a fault when it ends, so that the probation
    /// starts then.
    pub(super) fn look(&mut self, age_us: u64, now: Instant) -> Option<Fault> {
        let before_us = self.waited_us;
        self.waited_us = (before_us + self.clock.lap_us(now)).min(age_us);

        let has_ended = |limit_us: u64| before_us >= limit_us && self.waited_us < limit_us;
        has_ended(DISK_HUNG_US).then_some(Fault::DiskHung).or(has_ended(DISK_STALL_US).then_some(Fault::DiskStalled))
    }

    pub(super) fn hung_for_s(&self) -> Option<u64> {
        (self.waited_us >= DISK_HUNG_US).then_some(self.waited_us / 1_000_000)
    }
}
