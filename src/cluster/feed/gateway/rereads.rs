//! Closes a gap without a reset: the rows that replicas got without a mutation ID are read again, like changes.
//!
//! **Invariant:** a cursor's `settled` does not advance from the start of a doubt until its rereads have ended. So it
//! precedes every note that matters, and the cursor needs no further state.

use trefoil_model::change_log::first_note;
use trefoil_model::{MutationId, Stamp, Vnode};

use super::{Delivery, Gateway};

/// How far a note may precede the write that it copies, because they are by different clocks, in microseconds.
const NOTE_SKEW_US: i64 = 60_000_000;

impl Gateway {
    /// Whether the vnode's counters will ask for rereads.
    pub(super) fn expects_rereads(&self, vnode: Vnode) -> bool {
        self.may_reread && self.outlook.in_doubt.contains(&vnode)
    }

    /// Starts with the first notes of every replica, if the cursor's counters are behind.
    pub(super) fn restart_rereads(&mut self, vnode: Vnode) {
        let progress = &self.vnodes[&vnode].progress;
        let is_behind = progress.resets != self.outlook.resets[vnode.0 as usize];
        let first = first_note(Stamp(progress.settled.0.saturating_sub(NOTE_SKEW_US)));

        // A quorum would miss the rows that only a replaced replica and one other lacked.
        let replicas = self.outlook.route(vnode).nodes.iter().filter(|_| is_behind);
        self.vnode(vnode).unread_notes = replicas.map(|node| (*node, first)).collect();
    }

    /// Advances the rereads after the consumer has got the rows of a delivery.
    pub(super) fn advance_rereads(&mut self, vnode: Vnode, delivery: &Delivery) {
        let resets = self.outlook.resets[vnode.0 as usize];
        let state = self.vnode(vnode);
        let Some(next) = state.unread_notes.get_mut(&delivery.replica) else { return };

        if delivery.is_complete {
            state.unread_notes.remove(&delivery.replica);
        } else if let Some(last) = delivery.changes.last().filter(|last| last.id.origin == next.origin) {
            *next = MutationId { sequence: last.id.sequence.saturating_add(1), ..last.id };
        }

        if state.unread_notes.is_empty() {
            state.progress.resets = resets;
        }
    }
}
