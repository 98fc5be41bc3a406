//! Timestamps that run ahead of the wall clock until it has caught up with them.
//!
//! HLC timestamps, closed timestamps and incarnations never fall. Once clocks that were far ahead have raised them,
//! writes can resume only above them. So timestamps continue from there at half speed, until the wall clock meets them:
//!
//! ```text
//! timestamp = max(wall, (wall + end) / 2)        end = 2 * bound - wall, when writes resume
//! ```
//!
//! The whole state is `end`. It only rises, so nodes and clients agree on it by taking the maximum.

use crate::Stamp;

/// How far an HLC timestamp may be ahead of the local wall clock, in microseconds.
pub const AHEAD_MAX_US: i64 = 500_000;

/// How far a client's timestamp may always lag behind the HLC timestamp of its write, in microseconds.
const LAG_ALLOWED_US: i64 = 5_000_000;

/// Maps wall clock time to timestamps. The default mapping is the identity, as is any mapping whose end has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CatchUp {
    /// When the wall clock meets the timestamps, in microseconds since 1970.
    pub end_us: i64,
}

impl CatchUp {
    /// The mapping under which timestamps are at `bound` when the wall clock shows `wall_us`.
    pub fn from_bound(bound: Stamp, wall_us: i64) -> CatchUp {
        CatchUp { end_us: bound.0.saturating_add(bound.0.saturating_sub(wall_us)) }
    }

    /// The timestamp of the moment at which the wall clock shows `wall_us`.
    pub fn stamp_us(self, wall_us: i64) -> i64 {
        wall_us.saturating_add(self.end_us.saturating_sub(wall_us).max(0) / 2)
    }

    /// The inverse of `stamp_us`, for timestamps that were issued under this mapping. Earlier ones appear older than
    /// they are.
    pub fn wall_us(self, stamp: Stamp) -> i64 {
        stamp.0.saturating_sub(self.end_us.saturating_sub(stamp.0).max(0))
    }

    /// The lowest timestamp that a client may give a write with HLC timestamp `stamp`, while timestamps run ahead. A
    /// lower one comes from a client that uses its wall clock, and would silently lose against earlier writes.
    pub fn lowest_timestamp_us(self, stamp: Stamp) -> Option<i64> {
        let lead_us = stamp.0.saturating_sub(self.wall_us(stamp));
        (lead_us > LAG_ALLOWED_US).then(|| stamp.0.saturating_sub(LAG_ALLOWED_US.max(lead_us / 2)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: i64 = 1_800_000_000_000_000;
    const DAY_US: i64 = 86_400_000_000;

    #[test]
    fn timestamps_continue_at_the_bound_and_meet_the_wall_clock() {
        let catch_up = CatchUp::from_bound(Stamp(NOW_US + DAY_US), NOW_US);
        let stamps = [0, 1, 2, 3].map(|days| catch_up.stamp_us(NOW_US + days * DAY_US) - NOW_US);
        assert_eq!(stamps, [DAY_US, DAY_US * 3 / 2, DAY_US * 2, DAY_US * 3]);
        for wall_us in [0, 1, 2, 3].map(|days| NOW_US + days * DAY_US) {
            assert_eq!(catch_up.wall_us(Stamp(catch_up.stamp_us(wall_us))), wall_us);
        }
    }

    #[test]
    fn the_default_changes_nothing() {
        let none = CatchUp::default();
        assert_eq!((none.stamp_us(NOW_US), none.wall_us(Stamp(NOW_US))), (NOW_US, NOW_US));
        assert_eq!(none.lowest_timestamp_us(Stamp(NOW_US)), None);
    }

    #[test]
    fn wall_clock_timestamps_are_too_low_until_the_lead_is_a_few_seconds() {
        let catch_up = CatchUp::from_bound(Stamp(NOW_US + DAY_US), NOW_US);
        let lowest = |wall_us: i64| catch_up.lowest_timestamp_us(Stamp(catch_up.stamp_us(wall_us)));
        assert_eq!(lowest(NOW_US), Some(NOW_US + DAY_US / 2));
        let late_us = catch_up.end_us - 12_000_000;
        assert_eq!(lowest(late_us), Some(late_us + 1_000_000));
        assert_eq!(lowest(catch_up.end_us - 10_000_000), None);
    }
}
