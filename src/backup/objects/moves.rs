//! Decides when a change of the ring needs a backup, and which part may seed a new replica.
//!
//! ```text
//!   seeded plan   Learn ─► backup ─► the new replicas load it
//!   every plan    Joint ─► backup ─► Done         so that later times can be restored from the new replicas
//!   replacement   the heir is filled ─► backup
//! ```

use std::collections::BTreeSet;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Phase;
use trefoil_model::{NodeId, Vnode};
use trefoil_storage::received::Slice;

use super::coverage::Holding;

/// Whether one node has a part in the newest full backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackedUp {
    /// The cluster has no backup, and so no restorable time to lose.
    Never,
    /// The node has no part. The holding is that of the backup's cut, or of no backup if there is no full one.
    Without(Option<Holding>),
    /// The node's part.
    With(Holding),
}

impl BackedUp {
    /// The vnodes of `node` whose move must not end yet.
    pub fn awaited(&self, node: NodeId, state: &ClusterState) -> BTreeSet<Vnode> {
        if *self == BackedUp::Never || state.topology().plan().is_none() {
            return BTreeSet::new();
        }
        let held = Holding::of(node, state);
        held.slices().map(|(_, vnode)| vnode).filter(|vnode| self.predates(Phase::Joint, state, *vnode)).collect()
    }

    /// Whether `node` should have a backup taken now.
    pub fn is_outdated(&self, node: NodeId, state: &ClusterState) -> bool {
        let held = Holding::of(node, state);
        let is_seeding = state.topology().plan().is_some_and(|plan| !plan.seeded.is_empty());
        if is_seeding && held.slices().any(|(_, vnode)| self.predates(Phase::Learn, state, vnode)) {
            return true;
        }

        let is_gained = |slice: Slice| match self {
            BackedUp::Never | BackedUp::Without(None) => false,
            BackedUp::Without(Some(before)) | BackedUp::With(before) => {
                !before.has(slice).unwrap_or_else(|| before.is_current(state, slice.1))
            }
        };
        held.slices().any(is_gained) || !self.awaited(node, state).is_empty()
    }

    /// Whether the backup lacks a copy that restores need from `node` even if no running move ends, as after a
    /// replacement.
    pub(super) fn lacks_counted_copy(&self, node: NodeId, state: &ClusterState) -> bool {
        let (BackedUp::Without(Some(before)) | BackedUp::With(before)) = self else { return false };
        let ring = state.ring();
        let is_old = |(keyspace, vnode): Slice| {
            state.schema().keyspace(keyspace).is_some_and(|keyspace| ring.holders_of(keyspace, vnode).is_old(node))
        };

        Holding::of(node, state).slices().any(|slice| match before.has(slice) {
            Some(is_copy) => !is_copy && is_old(slice),
            None => !ring.phase(slice.1).is_moving() && !before.is_current(state, slice.1),
        })
    }

    /// Whether the vnode is in `phase`, and the node has no part that was taken since.
    fn predates(&self, phase: Phase, state: &ClusterState, vnode: Vnode) -> bool {
        state.ring().phase(vnode) == phase && !matches!(self, BackedUp::With(part) if part.is_current(state, vnode))
    }
}

impl Holding {
    /// Whether a learner may load the keyspace vnode from this part.
    ///
    /// The snapshot must be from after the vnode entered Learn. Since then the learner's silence has held the reconciled
    /// watermark back, so the part has every mutation that any replica has purged or dropped from its sets. From an
    /// older part, deleted rows would return, and missing ones would go unnoticed.
    pub fn seeds(&self, state: &ClusterState, slice: Slice) -> bool {
        state.ring().phase(slice.1) == Phase::Learn && self.is_current(state, slice.1) && self.has(slice) == Some(true)
    }
}
