//! The stable watermark: a reconciled watermark that no undetected rollback of a replica can undo.
//!
//! After its peers have restarted, only its clock reveals that a data directory is an older copy. A copy that is a
//! minute old passes that check, but lacks whatever the replica fetched in that minute, however old those mutations
//! are. It can fetch them again only while its peers list their IDs and keep their tombstones.

use trefoil_model::Stamp;
use trefoil_model::catch_up::AHEAD_MAX_US;

use super::Exchange;
use crate::received::id_allocator::CLOCK_BOUND_STEP_US_MAX;

/// The margin in microseconds that makes a rollback detectable. Once a replica has reported a closed timestamp this far
/// after some moment, that timestamp exceeds the clock bound in any copy of its data directory from before the moment.
pub const ROLLBACK_MARGIN_US: i64 = CLOCK_BOUND_STEP_US_MAX + 2 * AHEAD_MAX_US;

/// The stable watermark of one keyspace vnode.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stable {
    pub(super) through: Stamp,
    /// The next value of `through`, or equal to `through` if none is pending.
    next: Stamp,
    /// `next` takes effect once the saved reconciled watermark is above this.
    due: Stamp,
}

impl Exchange {
    /// Makes incarnation watermarks and purging wait for [`Exchange::raise_stable`].
    pub fn awaiting_stable(self) -> Exchange {
        Exchange { awaits_stable: true, ..self }
    }

    /// Raises the stable watermarks. Call it before [`Exchange::raised`], and only if every peer's
    /// [`Exchange::clock_of`] has been persisted since the last [`Exchange::saved`].
    pub fn raise_stable(&mut self, now: Stamp) {
        let reconciled: Vec<Stamp> = self.slices.keys().map(|slice| self.reconciled(*slice)).collect();

        for (state, reconciled) in self.slices.values_mut().zip(reconciled) {
            // The clock may be behind, or may have been ahead.
            let due = Stamp(now.max(reconciled).0.saturating_add(ROLLBACK_MARGIN_US));
            let stable = &mut state.stable;
            stable.due = stable.due.min(due);
            if state.saved.through > stable.due {
                stable.through = stable.next;
            }

            // A watermark from the manifest may precede a rollback, so only one that has risen counts.
            if stable.next == stable.through && reconciled > state.saved.through.max(stable.through) {
                (stable.next, stable.due) = (reconciled, due);
            }
        }
    }

    /// Whether purging waits for the stable watermark. A purge delay within the margin is for tests, which waive the
    /// protection.
    pub(super) fn purging_awaits_stable(&self) -> bool {
        self.awaits_stable && self.purge_after_us > ROLLBACK_MARGIN_US.unsigned_abs()
    }
}
