//! The timestamps that a client gives its writes; see docs/decisions/0168-clients-follow-the-clusters-time.md.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tonic::metadata::MetadataMap;
use trefoil_model::catch_up::{AHEAD_MAX_US, CatchUp};
use trefoil_proto::CATCH_UP_HEADER;

/// How far the clock is assumed to lag until a node has answered, in microseconds.
const FIRST_LAG_US: i64 = 60_000_000;

/// The source of a client's timestamps.
#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    history: Mutex<History>,
    /// [`CatchUp::end_us`], as the cluster has reported it.
    catch_up_end_us: AtomicI64,
}

impl Timestamps {
    /// See [`History::next`].
    pub(crate) fn next(&self) -> i64 {
        let now_us = self.now_us();
        self.history.lock().next(now_us)
    }

    /// The highest credible HLC timestamp in a response.
    pub(crate) fn observed(&self) -> i64 {
        self.history.lock().observed
    }

    /// See [`History::observe`].
    pub(crate) fn observe(&self, stamp: i64, timestamp_us: i64) {
        let now_us = self.now_us();
        self.history.lock().observe(now_us, stamp, timestamp_us);
    }

    /// Makes all later timestamps higher than `stamp`, whatever the clocks say.
    pub(crate) fn follow(&self, stamp: i64) {
        let mut history = self.history.lock();
        history.written = history.written.max(stamp);
        history.observed = history.observed.max(stamp);
    }

    /// Reads the end of the clock catch-up from the headers of a topology watch.
    pub(crate) fn learn(&self, headers: &MetadataMap) {
        if let Some(end_us) = headers.get(CATCH_UP_HEADER).and_then(|value| value.to_str().ok()?.parse().ok()) {
            self.catch_up_end_us.fetch_max(end_us, Relaxed);
        }
    }

    /// The wall clock on the scale of the cluster's timestamps, which run ahead of it during a catch-up.
    fn now_us(&self) -> i64 {
        let wall_us = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64);
        CatchUp { end_us: self.catch_up_end_us.load(Relaxed) }.stamp_us(wall_us)
    }
}

/// The times that a client has given and seen.
#[derive(Debug)]
struct History {
    last: i64,
    /// The highest credible HLC timestamp in any response.
    observed: i64,
    /// The highest HLC timestamp of an acknowledged write. Replicas have checked it against their clocks.
    written: i64,
    /// How far the clock is behind the cluster. Any answer can lower it, but only a write can raise it.
    lag_us: i64,
}

impl Default for History {
    fn default() -> History {
        History { last: 0, observed: 0, written: 0, lag_us: FIRST_LAG_US }
    }
}

impl History {
    /// The next timestamp. It is later than the observed one, and than the previous one unless that came from a clock
    /// that was ahead: continuing from there would hide the writes of other clients.
    fn next(&mut self, now_us: i64) -> i64 {
        if !self.is_credible(self.observed, now_us) {
            self.observed = self.written;
        }

        let lowest = now_us.max(self.observed.saturating_add(1));
        let is_continued = (lowest..=lowest.saturating_add(AHEAD_MAX_US)).contains(&self.last);
        self.last = if is_continued { self.last.saturating_add(1) } else { lowest };
        self.last
    }

    /// Takes the two times of a response. `timestamp_us` is 0 unless it acknowledges a write.
    fn observe(&mut self, now_us: i64, stamp: i64, timestamp_us: i64) {
        if stamp == 0 {
            return;
        }

        let lag_us = stamp.saturating_sub(now_us).max(0);
        if timestamp_us == 0 {
            self.lag_us = self.lag_us.min(lag_us);
        } else {
            self.written = self.written.max(stamp);
            self.lag_us = lag_us;
            // The node may have raised the timestamp above that of a conditional write.
            if timestamp_us <= stamp.saturating_add(AHEAD_MAX_US) {
                self.last = self.last.max(timestamp_us);
            }
        }

        if self.is_credible(stamp, now_us) {
            self.observed = self.observed.max(stamp);
        }
    }

    fn is_credible(&self, stamp: i64, now_us: i64) -> bool {
        stamp <= now_us.saturating_add(self.lag_us).max(self.written).saturating_add(AHEAD_MAX_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: i64 = 1_800_000_000_000_123;
    const SECOND_US: i64 = 1_000_000;
    const DAY_US: i64 = 86_400 * SECOND_US;

    /// These take the times of the client and of the node, relative to `NOW_US`.
    impl History {
        fn read(&mut self, clock_us: i64, node_us: i64) {
            self.observe(NOW_US + clock_us, NOW_US + node_us, 0);
        }

        fn write(&mut self, clock_us: i64, node_us: i64) -> i64 {
            let timestamp_us = self.next(NOW_US + clock_us);
            self.observe(NOW_US + clock_us, NOW_US + node_us, timestamp_us);
            timestamp_us - NOW_US
        }
    }

    #[test]
    fn timestamps_rise_when_the_clock_stands_or_steps_back() {
        let mut history = History::default();
        assert_eq!([0, 0, -DAY_US, 7].map(|us| history.write(us, -1)), [0, 1, 2, 7]);
    }

    #[test]
    fn timestamps_return_with_a_corrected_clock() {
        for ahead_us in [2 * SECOND_US, DAY_US] {
            let mut history = History::default();
            assert_eq!([history.write(ahead_us, 0), history.write(10, 10)], [ahead_us, 10]);
        }
    }

    #[test]
    fn one_node_that_is_ahead_does_not_drag_the_client() {
        let mut history = History::default();
        history.read(0, DAY_US);
        assert_eq!(history.write(10, 10), 10);

        history.read(20, 5 * SECOND_US);
        history.read(20, 100);
        assert_eq!(history.write(30, 110), 101);
    }

    #[test]
    fn a_second_node_corrects_the_first_answer() {
        let mut history = History::default();
        history.read(0, 5 * SECOND_US);
        history.read(10, 10);
        assert_eq!(history.write(20, 20), 20);
    }

    #[test]
    fn a_client_that_lags_writes_after_what_it_has_seen() {
        let mut history = History::default();
        history.read(-5 * SECOND_US, 0);
        assert_eq!([history.write(-5 * SECOND_US, 10), history.write(-DAY_US, 20)], [1, 11]);

        history.read(-DAY_US + 9 * SECOND_US, 9 * SECOND_US);
        assert_eq!(history.write(-DAY_US + 9 * SECOND_US, 9 * SECOND_US), 9 * SECOND_US + 1);
    }

    #[test]
    fn a_timestamp_that_the_node_has_raised_is_continued() {
        let mut history = History::default();
        history.observe(NOW_US, NOW_US + 10, NOW_US + 500);
        assert_eq!(history.write(20, 20), 501);
    }
}
