//! The trusted time: the time by which a node removes expired data, hints and snapshots.
//!
//! It advances with the steady clock, also across restarts, and is never ahead of the node's own time. It gains on the
//! steady clock only up to the time that a majority of the nodes has reached. A gain of more than
//! [`GAIN_TRUSTED_MAX_US`] (a step of all clocks, or a start long after the last stop) counts only after
//! [`PROBATION_US`]. A trusted time that lags costs disk space and nothing else: reads go by the node's time.
//!
//! Times are given as offsets from the steady clock, in microseconds.

use trefoil_model::Instant;

use super::PeerClock;

/// The largest gain on the steady clock that is trusted at once, in microseconds.
pub const GAIN_TRUSTED_MAX_US: i64 = 60_000_000;

/// How long a larger gain must last before it is trusted, in microseconds.
pub const PROBATION_US: u64 = 3_600_000_000;

/// The trusted time of one node.
#[derive(Debug, Clone)]
pub struct TrustedTime {
    offset_us: i64,
    /// The offset that is on probation, and since when.
    probation: Option<(i64, Instant)>,
}

/// The minimum by which the clocks of a majority of the `members` are ahead of this node's time, in microseconds.
/// `None` if no majority is reachable.
pub fn majority_ahead_us(peers: &[PeerClock], members: usize) -> Option<i64> {
    let mut clocks: Vec<i64> = peers.iter().map(|peer| peer.ahead_us).chain([0]).collect();
    clocks.sort_unstable_by(|a, b| b.cmp(a));
    clocks.get(members / 2).copied()
}

impl TrustedTime {
    /// Continues from the trusted time of the previous run.
    pub fn new(offset_us: i64) -> TrustedTime {
        TrustedTime { offset_us, probation: None }
    }

    /// Updates the trusted time from the node's own time and [`majority_ahead_us`], and returns it.
    pub fn advance(&mut self, own_offset_us: i64, majority_ahead_us: Option<i64>, now: Instant) -> i64 {
        self.offset_us = self.offset_us.min(own_offset_us);
        let Some(ahead_us) = majority_ahead_us else { return self.offset_us };

        let confirmed_us = own_offset_us.saturating_add(ahead_us.min(0));
        let is_near = |offset_us: i64| confirmed_us.saturating_sub(offset_us) <= GAIN_TRUSTED_MAX_US;
        let (first_us, since) = self.probation.take().filter(|(us, _)| is_near(*us)).unwrap_or((confirmed_us, now));

        if is_near(self.offset_us) || now.since_us(since) >= PROBATION_US {
            self.offset_us = confirmed_us;
        } else {
            self.probation = Some((first_us, since));
        }
        self.offset_us
    }

    /// Whether a system clock at `system_offset_us` takes back a gain that is on probation. Such a step need not be held.
    pub fn is_correction(&self, system_offset_us: i64) -> bool {
        let is_between = |low_us: i64, high_us: i64| {
            (low_us..high_us).contains(&system_offset_us.saturating_add(GAIN_TRUSTED_MAX_US))
        };
        self.probation.is_some_and(|(gained_us, _)| is_between(self.offset_us, gained_us))
    }

    /// Whether a gain is on probation.
    pub fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: i64 = 1_000_000;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000)
    }

    fn majority(peers_ahead_s: &[i64], members: usize) -> Option<i64> {
        let peer = |ahead_s: &i64| PeerClock { ahead_us: ahead_s * S, held_step_us: 0 };
        majority_ahead_us(&peers_ahead_s.iter().map(peer).collect::<Vec<_>>(), members)
    }

    #[test]
    fn the_majority_is_one_of_all_members() {
        assert_eq!(majority(&[], 1), Some(0));
        assert_eq!(majority(&[], 2), None);
        assert_eq!(majority(&[-20], 3), Some(-20 * S));
        assert_eq!(majority(&[-20, 0], 3), Some(0));
        assert_eq!(majority(&[20, 20], 3), Some(20 * S));
        assert_eq!(majority(&[0], 5), None);
    }

    #[test]
    fn a_clock_that_no_majority_confirms_is_never_trusted() {
        let mut trusted = TrustedTime::new(0);
        for now in [at(0), at(100_000)] {
            assert_eq!(trusted.advance(20 * S, None, now), 0);
            assert_eq!(trusted.advance(7_200 * S, Some(-7_200 * S), now), 0);
        }
        assert_eq!(trusted.advance(20 * S, Some(5 * S), at(100_001)), 20 * S, "not beyond the node's own time");
    }

    #[test]
    fn a_large_gain_is_trusted_after_its_probation() {
        let mut trusted = TrustedTime::new(0);
        assert_eq!(trusted.advance(7_200 * S, Some(0), at(0)), 0);
        assert_eq!(trusted.advance(7_200 * S, Some(0), at(3_599)), 0);
        assert_eq!(trusted.advance(90_000 * S, Some(0), at(3_600)), 0, "a further step begins a new probation");
        assert!(trusted.is_on_probation());
        assert_eq!(trusted.advance(90_000 * S, Some(0), at(7_200)), 90_000 * S);
        assert!(!trusted.is_on_probation());
    }

    #[test]
    fn a_correction_ends_the_probation_and_lowers_the_trusted_time() {
        let mut trusted = TrustedTime::new(0);
        trusted.advance(7_200 * S, Some(0), at(0));
        assert_eq!([-500, 5, 9_000].map(|s| trusted.is_correction(s * S)), [false, true, false]);
        assert_eq!(trusted.advance(0, Some(0), at(6)), 0);
        assert_eq!(trusted.advance(7_200 * S, Some(0), at(4_000)), 0);
        assert_eq!(trusted.advance(-500 * S, None, at(4_001)), -500 * S);
    }
}
