//! Finds the mutation IDs of a cursor that no replica has.
//!
//! The cursor got each ID from a replica, so that replica has lost it, or has left. If all disks are rolled back, no
//! node notices, and this is the only evidence. It lasts while the replicas still list those incarnations.
//!
//! **Invariant:** every answer that counts is from a pull that began after the cursor had the IDs.

use std::collections::BTreeSet;

use trefoil_model::NodeId;
use trefoil_storage::received::reported_state::ReportedState;

use super::Delivery;

/// A comparison of one vnode's cursor with the received sets of its replicas. The first answer usually ends it.
#[derive(Default)]
pub(super) struct Inventory {
    /// The IDs from before the call, unless the consumer has discarded their rows since.
    resumed: ReportedState,
    /// The IDs to find.
    wanted: ReportedState,
    /// The IDs in all answers.
    held: ReportedState,
    /// The replicas whose whole sets are in `held`.
    answered: BTreeSet<NodeId>,
}

/// The result of an inventory in which all replicas lack some IDs.
pub(super) struct Shortfall {
    /// The IDs that the cursor keeps.
    pub(super) held: ReportedState,
    /// Whether a missing ID is from before the call. A loss during a call is known to the metadata, or is that of a
    /// write which only a replica had that has left in a move.
    pub(super) needs_reset: bool,
}

impl Inventory {
    /// The inventory of a call that starts with the IDs `resumed`.
    pub(super) fn of_cursor(resumed: ReportedState) -> Inventory {
        Inventory { resumed, ..Inventory::default() }
    }

    /// Forgets all answers, and also looks for the IDs `delivered`.
    pub(super) fn restart(&mut self, delivered: &ReportedState) {
        let mut wanted = delivered.clone();
        wanted.join(&self.resumed);
        *self = Inventory { wanted, ..Inventory::of_cursor(std::mem::take(&mut self.resumed)) };
    }

    /// Takes a delivered answer of one of `replicas`.
    pub(super) fn count(&mut self, delivery: &Delivery, replicas: &[NodeId]) -> Option<Shortfall> {
        if self.wanted == ReportedState::default() {
            return None;
        }
        self.held.join(&delivery.reported);
        if delivery.is_complete {
            self.answered.insert(delivery.replica);
        }

        let has_found_all = self.held.covers(&self.wanted);
        if !has_found_all && !replicas.iter().all(|node| self.answered.contains(node)) {
            return None;
        }

        let Inventory { resumed, held, .. } = std::mem::take(self);
        (!has_found_all).then(|| Shortfall { needs_reset: !held.covers(&resumed), held })
    }
}
