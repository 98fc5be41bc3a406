//! Persists the reconciled and purge watermarks, and releases commit log that no replica needs any more.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Instant, KeyspaceId, NodeId, Stamp};
use trefoil_storage::received::Slice;

use super::Replication;
use crate::clock;

impl Replication {
    /// Persists the purge watermarks in `raising` and the new reconciled watermarks. Returns the purge watermarks to
    /// pass to the next call, by which time no operation that was admitted before them is still in flight.
    pub(crate) fn save(
        &self,
        raising: &[(Slice, Stamp)],
        held: &BTreeSet<KeyspaceId>,
        now: Instant,
    ) -> Vec<(Slice, Stamp)> {
        let raising: Vec<_> = raising.iter().map(|((keyspace, vnode), stamp)| (*keyspace, *vnode, *stamp)).collect();
        if !raising.is_empty()
            && let Err(error) = self.store.purge_rules().raise_purged_through(&raising)
        {
            tracing::error!(%error, "cannot save the purge watermarks in the manifest; retrying");
            return raising.into_iter().map(|(keyspace, vnode, stamp)| ((keyspace, vnode), stamp)).collect();
        }

        match self.save_peer_clocks() {
            Ok(()) => self.exchange.lock().raise_stable(Stamp(clock::stamp_us())),
            Err(error) => tracing::warn!(%error, "cannot save the latest timestamps of the other nodes; retrying"),
        }

        let raised = self.exchange.lock().raised();
        match self.store.replication_state().save_reconciled(&raised) {
            Ok(()) => self.exchange.lock().saved(&raised, now),
            Err(error) => tracing::error!(%error, "cannot save the reconciled watermarks in the manifest; retrying"),
        }
        self.known.lock().rotate(&raised);

        if let Err(error) = self.store.log_writer().void_refused_appends() {
            // The failed write was reported already.
            tracing::debug!(%error, "cannot seal the commit log after a failed write; retrying");
        }

        self.release_log();
        let with_proposals = self.store.purge_rules().keyspaces_with_proposals();
        self.exchange.lock().purgeable(held, &with_proposals, now)
    }

    /// Saves the highest timestamp that each other node has reported, for its handshake when it starts again.
    fn save_peer_clocks(&self) -> trefoil_model::Result<()> {
        let heard: Vec<NodeId> = self.heard.lock().keys().copied().collect();
        let clocks: Vec<_> = {
            let exchange = self.exchange.lock();
            heard.into_iter().filter_map(|node| Some((node, exchange.clock_of(node)?))).collect()
        };
        self.heard_clocks.learn(clocks)
    }

    fn release_log(&self) {
        let shared = |status: &trefoil_storage::received::exchange::SliceStatus| !status.lacking.is_empty();
        let everywhere: BTreeMap<Slice, Stamp> = self
            .status()
            .iter()
            .filter(|status| shared(status))
            .map(|status| (status.slice, status.reconciled))
            .collect();

        let released = self
            .store
            .replication_log()
            .read_kept_log()
            .and_then(|_| self.store.replication_log().held_everywhere(everywhere));
        if let Err(error) = released {
            tracing::warn!(%error, "cannot release commit log segments that all replicas have; retrying");
        }
    }
}
