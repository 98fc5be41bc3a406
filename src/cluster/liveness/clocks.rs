//! Detects a wrong clock: one from which a majority of all nodes differ in the same direction.

/// A clock is off once it differs by more than this, in microseconds. That is less than the offset at which its HLC
/// timestamps are rejected.
pub const OFF_US: i64 = 400_000;

/// A clock that was off counts as right again within this offset, in microseconds.
pub const RIGHT_US: i64 = 250_000;

/// The number of recent measurements of which the median is taken.
const RECENT: usize = 5;

/// Recent measurements of how far a peer's clock is ahead of this node's, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Offsets {
    recent: [i64; RECENT],
    count: usize,
}

/// A node's verdict on its own clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OwnClock {
    /// No majority of the nodes disagrees with the clock.
    #[default]
    Right,
    /// The clock is ahead of the others by this many microseconds, or behind if the value is negative.
    Off(i64),
}

impl Offsets {
    /// Records a measurement of how far the peer's clock is ahead.
    pub fn measured(&mut self, offset_us: i64) {
        self.recent[self.count % RECENT] = offset_us;
        self.count += 1;
    }

    pub(super) fn own_clock_stepped(&mut self, step_us: i64) {
        for offset_us in &mut self.recent {
            *offset_us = offset_us.saturating_sub(step_us);
        }
    }

    /// The median of the recent measurements, which tolerates one or two delayed heartbeats. `None` before the first
    /// measurement.
    pub fn now(&self) -> Option<i64> {
        let mut recent = self.recent;
        let recent = &mut recent[..self.count.min(RECENT)];
        recent.sort_unstable();
        recent.get(recent.len() / 2).copied()
    }
}

impl OwnClock {
    /// The next verdict, given how far the other nodes' clocks are ahead.
    ///
    /// The clock is off if more than half of all nodes, counting this one, differ from it in the same direction. So of
    /// two nodes, neither can tell which is wrong. That verdict stands until a majority agrees with the clock, because
    /// losing its peers does not make a wrong clock right.
    pub fn judge(self, offsets: &[i64]) -> OwnClock {
        let nodes = offsets.len() + 1;
        let is_majority = |count: usize| count * 2 > nodes;

        let mut sorted = offsets.to_vec();
        sorted.sort_unstable();
        let off_us = sorted.get(sorted.len() / 2).map(|median| median.saturating_neg());

        let ahead = offsets.iter().filter(|offset| **offset < -OFF_US).count();
        let behind = offsets.iter().filter(|offset| **offset > OFF_US).count();
        let agree = offsets.iter().filter(|offset| offset.unsigned_abs() <= RIGHT_US as u64).count();

        match (self, off_us) {
            (_, Some(off_us)) if is_majority(ahead) || is_majority(behind) => OwnClock::Off(off_us),
            (OwnClock::Off(_), Some(off_us)) if agree == 0 || !is_majority(agree + 1) => OwnClock::Off(off_us),
            (OwnClock::Off(off_us), None) => OwnClock::Off(off_us),
            _ => OwnClock::Right,
        }
    }
}
