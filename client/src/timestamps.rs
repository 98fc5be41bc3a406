//! The timestamps that a client gives its writes.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use tonic::metadata::MetadataMap;
use trefoil::received::catch_up::CatchUp;
use trefoil_proto::CATCH_UP_HEADER;

/// A timestamp this far ahead of the clock and of every acknowledged write came from a clock excursion, in microseconds.
const EXCURSION_US: i64 = 60_000_000;

/// The source of a client's timestamps.
#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    last: AtomicI64,
    /// The highest timestamp of an acknowledged write.
    acknowledged: AtomicI64,
    /// [`CatchUp::end_us`], as the cluster has reported it.
    catch_up_end_us: AtomicI64,
}

impl Timestamps {
    /// The next timestamp, which is later than `observed` and than the previous one. There is one exception: if the
    /// clock was far ahead while no write was acknowledged, the previous timestamp is ignored, because continuing from
    /// it would hide the writes of other clients.
    pub(crate) fn next(&self, wall_us: i64, observed: i64) -> i64 {
        let catch_up = CatchUp { end_us: self.catch_up_end_us.load(Relaxed) };
        let now = catch_up.stamp_us(wall_us).max(observed.saturating_add(1));
        let floor = now.max(self.acknowledged.load(Relaxed).saturating_add(1));

        let next = |last: i64| match last.saturating_sub(floor) > EXCURSION_US {
            true => floor,
            false => now.max(last.saturating_add(1)),
        };

        match self.last.try_update(Relaxed, Relaxed, |last| Some(next(last))) {
            Ok(before) | Err(before) => next(before),
        }
    }

    /// Records that a write with this timestamp was acknowledged.
    pub(crate) fn acknowledged(&self, timestamp_us: i64) {
        self.acknowledged.fetch_max(timestamp_us, Relaxed);
    }

    /// Reads the end of the clock catch-up from the headers of a topology watch.
    pub(crate) fn learn(&self, headers: &MetadataMap) {
        if let Some(end_us) = headers.get(CATCH_UP_HEADER).and_then(|value| value.to_str().ok()?.parse().ok()) {
            self.catch_up_end_us.fetch_max(end_us, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: i64 = 1_800_000_000_000_000;
    const DAY_US: i64 = 86_400_000_000;

    #[test]
    fn timestamps_rise_when_the_clock_stands_or_steps_back() {
        let timestamps = Timestamps::default();
        let given = [0, 0, -5_000_000, 7].map(|us| timestamps.next(NOW_US + us, 0) - NOW_US);
        assert_eq!(given, [0, 1, 2, 7]);
        assert_eq!(timestamps.next(NOW_US, NOW_US + 100), NOW_US + 101);
    }

    #[test]
    fn a_clock_excursion_is_forgotten_unless_a_write_of_it_was_acknowledged() {
        let timestamps = Timestamps::default();
        timestamps.next(NOW_US + DAY_US, 0);
        assert_eq!(timestamps.next(NOW_US, 0), NOW_US);
        timestamps.acknowledged(timestamps.next(NOW_US + DAY_US, 0));
        assert_eq!([0, 0].map(|_| timestamps.next(NOW_US, 0) - NOW_US - DAY_US), [1, 2]);
    }
}
