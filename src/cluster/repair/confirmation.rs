//! Decides when a node confirms that it has applied changes of `lateness` and `purge_by`.
//!
//! The node first serves by the new metadata, and then waits until its closed timestamp has passed that time by a
//! margin. By then no request uses a former rule, and the startup handshake detects a data directory that is rolled
//! back to before the change. A restart repeats the wait.

use trefoil_meta::metadata::{ClusterState, Entry, Epoch};
use trefoil_model::{NodeId, Stamp};
use trefoil_storage::received::exchange::ROLLBACK_MARGIN_US;

/// The confirmation that a node owes.
#[derive(Debug, Default)]
pub struct Confirmation {
    /// The metadata to confirm, and a time at which the node served by it.
    served: Option<(Epoch, Stamp)>,
}

impl Confirmation {
    /// The entry that node `own` should propose, if any. It serves by `state`, `now` is at or after every HLC timestamp
    /// that it has issued or seen, and `closed` is its closed timestamp.
    pub fn due(&mut self, own: NodeId, state: &ClusterState, now: Stamp, closed: Stamp) -> Option<Entry> {
        if self.served.is_none_or(|(epoch, _)| !state.purge_rules().awaits_confirmation(own, epoch)) {
            self.served = state.purge_rules().awaits_confirmation(own, state.epoch()).then_some((state.epoch(), now));
        }
        let (epoch, since) = self.served?;
        let has_passed = closed.0 > since.0.saturating_add(ROLLBACK_MARGIN_US);
        has_passed.then_some(Entry::PurgeRuleConfirmed { node: own, epoch, at: closed })
    }
}
