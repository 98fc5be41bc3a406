//! Decides whether a node follows a step of its system clock.
//!
//! A node's time is a steady clock plus an offset. A large step of the system clock changes that offset only once it
//! is accepted, so a short excursion never reaches timestamps, closed timestamps or expiry:
//!
//! ```text
//! step of at most STEP_FOLLOWED_MAX_US                          followed at once
//! the time of a majority of the nodes equals the new time       followed at once: this node's time was wrong
//! the system clocks of a majority stay there for STEP_HELD_US   followed then
//! otherwise                                                     held: the node's time runs on unchanged
//! ```
//!
//! A majority is one of all members and includes this node, so a single node is its own majority.

use trefoil_model::Instant;

/// The largest step that is followed without confirmation, in microseconds.
pub const STEP_FOLLOWED_MAX_US: u64 = 10_000_000;

/// How long the system clocks of a majority must agree on a larger step before it is followed, in microseconds.
pub const STEP_HELD_US: u64 = 30_000_000;

/// Two clocks agree on a step if they differ by no more than this, in microseconds.
const AGREE_US: u64 = 2_000_000;

/// The clock of a live peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerClock {
    /// How far its time is ahead of this node's, in microseconds.
    pub ahead_us: i64,
    /// The step of its system clock that it is holding back, in microseconds, or 0.
    pub held_step_us: i64,
}

/// A node's decision about a difference between its system clock and its own time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepVerdict {
    /// Follow the system clock: the step is small, or the other nodes already have the new time.
    Follow,
    /// Follow the system clock: the step has lasted for [`STEP_HELD_US`].
    Lasted,
    /// Hold: a majority shares the step, but it may still be corrected.
    Pending,
    /// Hold: no majority shares the step.
    Unshared,
}

/// Remembers since when a step has been shared by a majority.
#[derive(Debug, Clone, Default)]
pub struct StepGuard {
    shared: Option<(i64, Instant)>,
}

impl StepGuard {
    /// Judges a system clock that is `step_us` ahead of the node's time, in a cluster of `members` nodes.
    pub fn judge(&mut self, step_us: i64, peers: &[PeerClock], members: usize, now: Instant) -> StepVerdict {
        let agrees = |other_us: i64| other_us.abs_diff(step_us) <= AGREE_US;
        let is_majority = |others: usize| (others + 1) * 2 > members;

        let before = self.shared.take();
        let confirming = peers.iter().filter(|peer| agrees(peer.ahead_us)).count();
        if step_us.unsigned_abs() <= STEP_FOLLOWED_MAX_US || (confirming > 0 && is_majority(confirming)) {
            return StepVerdict::Follow;
        }

        let sharing = peers.iter().filter(|peer| agrees(peer.ahead_us.saturating_add(peer.held_step_us))).count();
        if !is_majority(sharing) {
            return StepVerdict::Unshared;
        }

        let (first_us, since) = before.filter(|(first_us, _)| agrees(*first_us)).unwrap_or((step_us, now));
        if now.since_us(since) >= STEP_HELD_US {
            return StepVerdict::Lasted;
        }

        self.shared = Some((first_us, since));
        StepVerdict::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::StepVerdict::{Follow, Lasted, Pending, Unshared};
    use super::*;

    const DAY_US: i64 = 86_400_000_000;
    const UNSTEPPED: PeerClock = PeerClock { ahead_us: 300, held_step_us: 0 };
    const STEPPED: PeerClock = PeerClock { ahead_us: -300, held_step_us: DAY_US };

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000)
    }

    #[test]
    fn a_step_of_one_node_is_never_followed() {
        for peers in [&[UNSTEPPED, UNSTEPPED][..], &[UNSTEPPED], &[]] {
            let mut guard = StepGuard::default();
            assert_eq!(guard.judge(DAY_US, peers, 3, at(0)), Unshared);
            assert_eq!(guard.judge(DAY_US, peers, 3, at(1_000_000)), Unshared);
            assert_eq!(guard.judge(-DAY_US, peers, 3, at(2_000_000)), Unshared);
        }
        assert_eq!(StepGuard::default().judge(DAY_US, &[UNSTEPPED], 2, at(0)), Unshared);
    }

    #[test]
    fn a_shared_step_is_followed_only_after_it_has_lasted() {
        for (peers, members) in [(&[STEPPED, UNSTEPPED][..], 3), (&[], 1)] {
            let mut guard = StepGuard::default();
            assert_eq!(guard.judge(DAY_US, peers, members, at(0)), Pending);
            assert_eq!(guard.judge(0, peers, members, at(6)), Follow, "it was corrected");
            assert_eq!(guard.judge(DAY_US, peers, members, at(20)), Pending);
            assert_eq!(guard.judge(DAY_US, peers, members, at(49)), Pending, "the first six seconds do not count");
            assert_eq!(guard.judge(DAY_US, peers, members, at(50)), Lasted);
        }
    }

    #[test]
    fn another_step_restarts_the_wait() {
        let mut guard = StepGuard::default();
        assert_eq!(guard.judge(DAY_US, &[], 1, at(0)), Pending);
        assert_eq!(guard.judge(2 * DAY_US, &[], 1, at(31)), Pending);
        assert_eq!(guard.judge(2 * DAY_US, &[], 1, at(61)), Lasted);
    }

    #[test]
    fn small_steps_and_corrections_are_followed_at_once() {
        let mut guard = StepGuard::default();
        assert_eq!(guard.judge(-10_000_000, &[UNSTEPPED, UNSTEPPED], 3, at(0)), Follow);
        let right = PeerClock { ahead_us: DAY_US, held_step_us: 0 };
        assert_eq!(guard.judge(DAY_US, &[right], 3, at(0)), Follow);
        assert_eq!(guard.judge(DAY_US, &[right, UNSTEPPED, UNSTEPPED], 5, at(0)), Unshared);
    }
}
