//! Keeps a new placement version from counting while the commit log still holds old mutations from the previous one.
//!
//! A replica accepts a mutation below its closed timestamp only if another replica has reported it, and that report
//! holds the reconciled watermark back. Under a new placement version the reporter may be gone, or may have lost the
//! mutation. The replica's own set must then take over, so it counts only once it has everything accepted before.
//!
//! *Draining* is the wait for that. Meanwhile the vnode is reported under its previous placement version, and its
//! reconciled watermark does not advance.

use std::collections::BTreeMap;

use trefoil_model::{Instant, Stamp};

use super::Exchange;
use crate::received::{ReceivedSet, Slice};

/// The keyspace vnodes that wait for the commit log to drain.
#[derive(Debug, Clone, Default)]
pub(super) struct Draining {
    /// The number of calls of [`Exchange::close`] so far.
    closes: u64,
    /// For each waiting vnode, the value of `closes` and the time when its placement version changed.
    since: BTreeMap<Slice, (u64, Instant)>,
}

impl Exchange {
    /// Prepares a keyspace vnode for a higher placement version. `logged_through` and then `set` were read from the store
    /// while this exchange was locked: no mutation at or below `logged_through` is on its way into the set.
    pub fn drain(&mut self, slice: Slice, logged_through: Stamp, set: &ReceivedSet, now: Instant) {
        self.own_changed(slice, set, now);
        if logged_through < self.closed {
            self.draining.since.insert(slice, (self.draining.closes, now));
            self.change(slice, now, |state| state.draining = state.draining.or(Some(state.placement)));
        }
    }

    /// Ends the wait of the vnodes that have drained. The sets contain every accepted mutation up to `logged_through`.
    pub(super) fn end_draining(&mut self, logged_through: Stamp) {
        self.draining.closes += 1;
        let closes = self.draining.closes;
        let is_drained = logged_through >= self.closed;

        // The caller of the first close after the change may have read the store before it.
        let drained = self.draining.since.extract_if(.., |_, (since, _)| is_drained && closes >= *since + 2);
        for (slice, (_, at)) in drained.collect::<Vec<_>>() {
            if self.slices.get(&slice).is_some_and(|state| state.draining.is_some()) {
                self.change(slice, at, |state| state.draining = None);
            }
        }
    }
}
