//! Converts the timestamps that drivers take from their clock, while the cluster's timestamps run ahead of it.
//!
//! After `trefoil clock --resume` such a timestamp would lose against earlier writes. The result depends only on the
//! timestamp and the end of the catch-up, so a retry gets the same one on every node.

use trefoil_model::Timestamp;
use trefoil_model::catch_up::CatchUp;

use crate::clock;

/// A timestamp that is more than this many microseconds from the node's clock was chosen by the application.
const SKEW_MAX_US: u64 = 300_000_000;

/// Drivers with a millisecond clock count up within each millisecond. This many of those timestamps stay distinct.
const COUNTED_US: i64 = 250;

/// The default timestamp of a request that arrives now from a client.
pub(super) fn adapt(timestamp: Timestamp) -> Timestamp {
    let catch_up = clock::catch_up();
    if timestamp.0 >= catch_up.end_us { timestamp } else { Timestamp(convert(timestamp.0, catch_up, clock::wall_us())) }
}

fn convert(timestamp_us: i64, catch_up: CatchUp, wall_us: i64) -> i64 {
    let skew_us = timestamp_us.abs_diff(wall_us);
    // A client that knows of the catch-up has converted the timestamp itself.
    if skew_us > SKEW_MAX_US || skew_us >= timestamp_us.abs_diff(catch_up.stamp_us(wall_us)) {
        return timestamp_us;
    }

    // At half speed, a millisecond has 500 timestamps: 250 for its first quarter, and 250 for the other three.
    let within_us = timestamp_us.rem_euclid(1_000);
    catch_up.stamp_us(timestamp_us - within_us) + within_us.min(COUNTED_US) + (within_us - COUNTED_US).max(0) / 3
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: i64 = 1_800_000_000_000_000;
    const DAY_US: i64 = 86_400_000_000;
    const CATCH_UP: CatchUp = CatchUp { end_us: NOW_US + 2 * DAY_US };

    #[test]
    fn converted_timestamps_keep_their_order_and_do_not_depend_on_the_time_of_arrival() {
        let at = |us: i64| convert(NOW_US + us, CATCH_UP, NOW_US);
        assert_eq!([at(0), at(2_000)], [NOW_US + DAY_US, NOW_US + DAY_US + 1_000]);
        for us in -2_000..2_000_i64 {
            let step = if us.rem_euclid(1_000) < 250 { 1 } else { 3 };
            assert!(at(us) <= at(us + 1) && at(us) < at(us + step), "{us}");
            assert_eq!(convert(NOW_US + us, CATCH_UP, NOW_US + 60_000_000), at(us));
        }
    }

    #[test]
    fn other_timestamps_are_unchanged() {
        for timestamp_us in [i64::MIN, 0, NOW_US - DAY_US, NOW_US + DAY_US, i64::MAX] {
            assert_eq!(convert(timestamp_us, CATCH_UP, NOW_US), timestamp_us);
        }
        let end_us = CATCH_UP.end_us;
        assert_eq!(convert(end_us - 1_000_000, CATCH_UP, end_us - 2_000_000), end_us - 1_000_000);
        assert_eq!(convert(end_us - 1_000_000, CATCH_UP, end_us + 1), end_us - 1_000_000);
    }
}
