//! Stops a node's rewind or revert once its caller has switched to another node.
//!
//! A caller leaves a frozen or unreachable node within seconds, and finishes on another one. The first node learns of
//! that much later, and would discard what was written after the command ended. So it uses a timestamp only if the
//! caller has answered a question that was asked at about that time.

use parking_lot::Mutex;
use tokio::sync::mpsc;
use trefoil_model::Stamp;

/// An answer covers timestamps up to this many microseconds after its question. With the distance between two clocks,
/// that is less than the second for which a caller pauses before its next call.
const LEASE_US: i64 = 250_000;

/// The caller's permission to write.
pub(super) struct Lease {
    /// The latest timestamp that is covered, and the caller's answers.
    state: Mutex<(Stamp, mpsc::Receiver<()>)>,
}

impl Lease {
    pub(super) fn new(answers: mpsc::Receiver<()>) -> Lease {
        Lease { state: Mutex::new((Stamp(i64::MIN), answers)) }
    }

    /// Returns whether a write may use `stamp`, which is in the past. If the lease does not cover it yet, calls `ask`
    /// and blocks until the caller answers or disconnects. `ask` returns whether it has sent the question.
    pub(super) fn covers(&self, stamp: Stamp, ask: impl FnOnce() -> bool) -> bool {
        let mut state = self.state.lock();
        let (until, answers) = &mut *state;
        if stamp > *until && ask() && answers.blocking_recv().is_some() {
            *until = Stamp(stamp.0.saturating_add(LEASE_US));
        }
        stamp <= *until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_timestamp_needs_another_answer() {
        let (caller, answers) = mpsc::channel(1);
        let (lease, mut questions) = (Lease::new(answers), 0);
        for stamp in [0, LEASE_US, LEASE_US + 1, 5] {
            assert!(lease.covers(Stamp(stamp), || {
                questions += 1;
                caller.try_send(()).is_ok()
            }));
        }
        assert_eq!(questions, 2);
        drop(caller);
        assert!(lease.covers(Stamp(2 * LEASE_US + 1), || true));
        assert!(!lease.covers(Stamp(2 * LEASE_US + 2), || true));
    }
}
