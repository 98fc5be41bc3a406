//! Times of the test's own clock, in microseconds since 1970.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

pub const SECOND_US: i64 = 1_000_000;

/// The end of what has not ended. There is room to add to it.
pub(super) const OPEN: i64 = i64::MAX / 2;

pub fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970").as_micros() as i64
}

/// A time or a timestamp that is only known to lie between two bounds, both inclusive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub from: i64,
    pub to: i64,
}

impl Span {
    pub(super) fn at(time: i64) -> Span {
        Span { from: time, to: time }
    }

    pub(super) fn since(from: i64) -> Span {
        Span { from, to: OPEN }
    }

    pub(super) fn widened(self, margin: i64) -> Span {
        Span { from: self.from - margin, to: self.to + margin }
    }

    pub(super) fn precedes(self, other: Span) -> bool {
        self.to < other.from
    }

    pub(super) fn overlaps(self, other: Span) -> bool {
        !self.precedes(other) && !other.precedes(self)
    }
}

/// Prints times of day in UTC, as in the logs of the nodes.
impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clock = |us: i64| {
            let s = us / SECOND_US;
            format!("{:02}:{:02}:{:02}.{:06}", s / 3600 % 24, s / 60 % 60, s % 60, us % SECOND_US)
        };
        write!(f, "{}..{}", clock(self.from), if self.to < OPEN { clock(self.to) } else { String::new() })
    }
}
