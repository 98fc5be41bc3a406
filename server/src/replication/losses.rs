//! The state of keyspace vnodes that this replica has lost and that await a rebuild.

use std::collections::BTreeMap;
use std::fmt::Display;

use trefoil_cluster::repair::{Failure, Waiting};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::KeyspaceId;
use trefoil_storage::received::Slice;
use trefoil_storage::store::{Adoption, Store};

use super::Replication;
use crate::clock;

impl Replication {
    /// The vnodes that cannot be rebuilt for lack of replicas, in one keyspace or in all.
    pub fn waiting(&self, keyspace: Option<KeyspaceId>) -> Vec<Waiting> {
        let mut waiting = self.losses.lock().waiting(keyspace);
        waiting.retain(|waiting| !self.is_learning(waiting.slice));
        waiting
    }

    /// The keyspace vnodes awaiting rebuild whose latest attempt failed, in ascending order.
    pub(crate) fn rebuild_failures(&self) -> Vec<Failure> {
        let (mut failures, withdrawn) = (self.losses.lock().failures(), self.store.withdrawn());
        failures.retain(|failure| withdrawn.contains_key(&failure.slice) && !self.is_learning(failure.slice));
        failures
    }

    /// The message of the alarm for stuck rebuilds, with the cause of the first one; `None` if none is stuck.
    pub(crate) fn stuck_rebuild(&self, state: &ClusterState) -> Option<String> {
        let failures = self.rebuild_failures();
        let stuck = failures.iter().filter(|failure| failure.is_stuck());
        let mut stuck = stuck.filter_map(|failure| Some((state.schema().keyspace(failure.slice.0)?, failure)));
        let (keyspace, first) = stuck.next()?;
        Some(format!(
            "the rebuild of {} vnodes keeps failing; vnode {} of keyspace {}: {}; see `trefoil rebuild`",
            1 + stuck.count(),
            first.slice.1.0,
            keyspace.name,
            first.reason
        ))
    }

    /// Why this node keeps failing to copy vnodes that are moving to it, unless it only waits for their sources.
    pub(crate) fn stuck_copy(&self) -> Option<String> {
        let failures = self.losses.lock().failures();
        let withdrawn = self.store.withdrawn();
        let mut stuck = failures.into_iter().filter(|failure| failure.is_stuck() && !failure.lacks_replicas);
        let first = stuck.find(|failure| withdrawn.contains_key(&failure.slice) && self.is_learning(failure.slice))?;
        Some(format!("copying vnodes keeps failing: {}", first.reason))
    }

    pub(crate) fn rebuild_failed(&self, slices: impl Iterator<Item = Slice>, reason: &dyn Display) {
        let reason = reason.to_string();
        let mut losses = self.losses.lock();
        for slice in slices {
            losses.failed(slice, &reason);
        }
    }

    /// Accepts that the missing replicas' data is lost: the next attempt rebuilds from the remaining ones.
    pub fn accept_loss(&self, keyspace: Option<KeyspaceId>) -> Vec<Waiting> {
        self.losses.lock().accept(keyspace)
    }

    /// Marks keyspace vnodes as awaiting rebuild. Until then, this node does not report them, read them or accept their
    /// writes. Blocks the calling thread.
    pub(crate) fn withdraw(&self, lost: &BTreeMap<Slice, u64>) -> trefoil_model::Result<()> {
        let _followed = self.followed.lock();
        if !lost.is_empty() {
            let mut exchange = self.exchange.lock();
            let now = clock::now();
            for slice in lost.keys() {
                exchange.withdraw(*slice, now);
            }
            drop(exchange);
            self.store.ownership().withdraw(lost)?;
        }
        self.refresh_withheld();
        Ok(())
    }

    /// Returns vnodes to service: `commit` does so in the store, and returns their state. Blocks.
    pub(crate) fn refilled(
        &self,
        commit: impl FnOnce(&Store) -> trefoil_model::Result<Vec<Adoption>>,
    ) -> trefoil_model::Result<Vec<Slice>> {
        let _followed = self.followed.lock();
        let adoptions = commit(&self.store)?;
        let now = clock::now();
        for adoption in &adoptions {
            self.known.lock().include_purged(adoption.slice, adoption.purged);
        }

        let slices = adoptions.iter().map(|adoption| adoption.slice).collect();
        let mut exchange = self.exchange.lock();
        for Adoption { slice, reported, purged } in adoptions {
            exchange.rebuilt(slice, reported, purged, now);
        }
        drop(exchange);

        self.refresh_withheld();
        Ok(slices)
    }
}
