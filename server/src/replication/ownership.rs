//! Applies this node's [`Duties`] as the cluster state changes.

use std::sync::Arc;

use trefoil_cluster::requests::StampGuard;
use trefoil_cluster::topology::Duties;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Stamp;
use trefoil_storage::received::Slice;

use super::Replication;
use crate::clock;

impl Replication {
    /// Prepares the store and the exchange for a state, before requests use it. Ignores an older state. Blocks.
    pub(crate) fn take_up(&self, state: &ClusterState) -> trefoil_model::Result<()> {
        let mut followed = self.followed.lock();
        if *followed >= Some(state.epoch()) {
            return Ok(());
        }

        let own = self.identity.node;
        let time = Stamp(clock::stamp_us());
        let duties = Duties::of(state, own, &self.store.marks());
        self.learning.store(Arc::new(duties.learning().clone()));
        duties.take_up(&self.store, || self.exchange.lock(), clock::now(), time)?;
        *followed = Some(state.epoch());
        self.forget_dropped(state);
        self.refresh_withheld();

        if duties.acquired() > 0 {
            tracing::info!(vnodes = duties.acquired(), "copying vnodes that are moving to this node");
        }
        if duties.lost() > 0 {
            tracing::error!(
                vnodes = duties.lost(),
                "the data directory lacks vnodes that have moved to this node: it is an older copy; rebuilding them"
            );
        }
        Ok(())
    }

    /// Releases the vnodes that this node does not hold in the state that requests use. `stamp` issues a timestamp.
    /// Returns false if it must be called again. Blocks.
    pub(crate) fn let_go<'a>(
        &self,
        state: &ClusterState,
        stamp: impl FnOnce() -> Option<StampGuard<'a>>,
    ) -> trefoil_model::Result<bool> {
        self.take_up(state)?;
        let followed = self.followed.lock();
        if *followed != Some(state.epoch()) {
            return Ok(false);
        }

        Duties::of(state, self.identity.node, &self.store.marks()).let_go(&self.store)?;
        let marks = self.store.marks();
        self.known.lock().forget(|slice| marks.is_foreign(*slice));

        // Once per plan, and never on a ring that has not changed.
        if state.topology().plan().is_none() && state.topology().ended_plan().is_some() {
            let Some(stamp) = stamp() else { return Ok(false) };
            if let Some(incarnation) = stamp.renew(|slice| marks.is_foreign(slice)) {
                self.exchange.lock().renew(incarnation);
            }
        }
        Ok(true)
    }

    /// Whether this node holds a keyspace vnode as a learner. Its missing data is then part of a move, and not a fault.
    pub(crate) fn is_learning(&self, slice: Slice) -> bool {
        self.learning.load().contains(&slice)
    }
}
