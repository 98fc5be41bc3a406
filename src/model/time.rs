//! Points in time, as plain numbers that callers pass in. The core has no clock.
//!
//! There are three kinds, which must never be mixed up. A [`Timestamp`] is a write timestamp: it decides which of two
//! writes wins, and a client may choose it. A [`Stamp`] is an HLC (hybrid logical clock) timestamp assigned by the
//! origin, and orders mutations causally. An [`Instant`] drives timers and is meaningless outside its process. Seconds
//! since 1970 (expiry, local deletion time, a request's "now") are `i64` fields whose names end in `_s`.

use std::fmt;

/// A write timestamp, in microseconds since 1970. It decides between two versions of a cell, and may be any `i64` from
/// [`Timestamp::MIN`] on.
///
/// Absence is always an `Option`, never a special number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// The smallest timestamp that a request may carry: the two below it are refused, so that "one before" always exists.
    pub const MIN: Timestamp = Timestamp(i64::MIN + 2);
}

/// A Paxos commit may get its mutation ID until this long after its ballot, in microseconds. Once that time is
/// reconciled, the commit is on all replicas or will never be.
pub const COMMIT_WINDOW_US: i64 = 10_000_000;

/// A Paxos round gives up this long after it has proposed a write, in microseconds. Much later, another proposer might
/// have finished the write, and its proposal might be purged.
pub const DOUBT_US_MAX: i64 = 60_000_000;

/// The margin for comparing times from the clocks of two nodes, in microseconds. It is twice the 500 ms by which those
/// clocks may differ.
pub const CLOCKS_APART_US: i64 = 1_000_000;

/// An HLC timestamp: microseconds of an origin's hybrid logical clock. It strictly rises with the sequence numbers of
/// the origin's mutation IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Stamp(pub i64);

impl Stamp {
    /// Whole seconds since 1970, from which expiry and local deletion time are counted.
    pub fn seconds(self) -> i64 {
        self.0.div_euclid(1_000_000)
    }

    /// The last microsecond of the millisecond `ms` since 1970. A user's "at" a millisecond includes all HLC timestamps
    /// up to this one.
    pub fn last_of_ms(ms: i64) -> Stamp {
        Stamp(ms.saturating_mul(1_000).saturating_add(999))
    }

    /// The default cell timestamp of a mutation with this HLC timestamp.
    pub fn timestamp(self) -> Timestamp {
        Timestamp(self.0)
    }
}

impl Stamp {
    /// A text that `--at` reads as exactly this time. That option rounds a time in milliseconds up to the end of the
    /// millisecond, which the archived logs may not cover.
    pub fn exact(self) -> String {
        match jiff::Timestamp::from_microsecond(self.0) {
            Ok(timestamp) if self.0 % 1_000 != 0 => format!("{timestamp:.6}"),
            _ => self.0.to_string(),
        }
    }

    /// As [`Stamp::exact`], but the end of a millisecond is shown as a user would have typed it.
    pub fn pasteable(self) -> String {
        if self.0 > 0 && self.0 % 1_000 == 999 { self.to_string() } else { self.exact() }
    }
}

/// Formats the time in UTC, to the millisecond.
impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match jiff::Timestamp::from_millisecond(self.0.div_euclid(1_000)) {
            Ok(time) => write!(f, "{time:.3}"),
            Err(_) => write!(f, "{} µs", self.0),
        }
    }
}

/// Microseconds on a monotonic clock of this process. Drives deadlines and timers, decides nothing about data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// This instant, `micros` later; saturates.
    pub fn plus_us(self, micros: u64) -> Instant {
        Instant(self.0.saturating_add(micros))
    }

    /// Microseconds from `earlier` to `self`, 0 if `earlier` is not earlier.
    pub fn since_us(self, earlier: Instant) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Largest time to live of a cell, in seconds: 20 years.
pub const TTL_MAX_S: u32 = 630_720_000;

/// Largest expiry and local deletion time, in seconds since 1970: what fits an unsigned 32-bit number (year 2106).
pub const EXPIRY_MAX_S: i64 = u32::MAX as i64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_read_dates() {
        let shown = [1_767_225_600_250_999, -1, i64::MAX].map(|us| Stamp(us).to_string());
        assert_eq!(shown, ["2026-01-01T00:00:00.250Z", "1969-12-31T23:59:59.999Z", "9223372036854775807 µs"]);
    }
}
