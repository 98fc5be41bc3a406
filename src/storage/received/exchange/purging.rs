//! Turns saved reconciled watermarks into purge watermarks.
//!
//! Until the reconciled watermark passes an open proposal, the proposal can be committed with its old timestamps. The
//! watermark says nothing about such a commit. So in a keyspace with proposals, a value is used only after all replicas
//! have also received everything that was written while it aged.

use std::collections::BTreeSet;

use trefoil_model::{Instant, KeyspaceId, Stamp};

use super::Exchange;
use super::slice::SliceState;
use crate::received::Slice;

/// A purge watermark that is old enough, and waits for late commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NextPurged {
    through: Stamp,
    /// This node's closed timestamp when the wait began. A higher reconciled watermark rests on later reports.
    closed: Stamp,
}

impl Exchange {
    /// Raises the purge watermarks that are due, and returns them. From this call on, older mutations are not applied
    /// ([`Exchange::arrival`]). The caller makes the watermarks durable, and may then purge by them.
    ///
    /// The `held` keyspaces wait for a later call, and the keyspaces `with_proposals` wait for late commits.
    pub fn purgeable(
        &mut self,
        held: &BTreeSet<KeyspaceId>,
        with_proposals: &BTreeSet<KeyspaceId>,
        now: Instant,
    ) -> Vec<(Slice, Stamp)> {
        while self.aging.front().is_some_and(|(at, _)| now.since_us(*at) >= self.purge_after_us) {
            for (slice, through) in self.aging.pop_front().into_iter().flat_map(|(_, batch)| batch) {
                let pinned = self.pinned.entry(slice).or_insert(through);
                *pinned = through.max(*pinned);
            }
        }

        let mut raised = Vec::new();
        let awaits_stable = self.purging_awaits_stable();
        self.pinned.retain(|slice, aged| {
            let Some(state) = self.slices.get_mut(slice) else { return false };
            if state.pins > 0 || state.awaits_comparison || held.contains(&slice.0) {
                return true;
            }

            let stable = if awaits_stable { state.stable.through } else { Stamp(i64::MAX) };
            let through = match with_proposals.contains(&slice.0) {
                true => after_late_commits(state, NextPurged { through: *aged, closed: self.published }, stable),
                false => *aged,
            };
            let through = through.min(stable);
            if through > state.purged {
                state.purged = through;
                raised.push((*slice, through));
            }
            state.purged < *aged
        });
        raised
    }
}

/// The purge watermark that is safe now. `latest` begins to wait unless an earlier value still does.
fn after_late_commits(state: &mut SliceState, latest: NextPurged, stable: Stamp) -> Stamp {
    let ready = state.next_purged.take_if(|next| next.closed < state.saved.through.min(stable));
    state.next_purged.get_or_insert(latest);
    ready.map_or(state.purged, |next| next.through.min(latest.through))
}
