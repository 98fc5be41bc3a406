//! Delays the backup for a move while other vnodes are still being copied, so that one backup serves them all.
//!
//! Replicas share no SSTables for a vnode that is in Learn, or that changes its phase during the backup. Each of them
//! then uploads every file that has a row of it. A backup that starts while all moving vnodes are in Joint has no such
//! vnode, because their moves wait for it.
//!
//! The delay loses no restorable time: a move cannot end without the backup, and the old replicas count until it does.

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Phase;
use trefoil_model::{Instant, NodeId};

use super::BackedUp;

/// The longest delay. It bounds the copying that an abort or a lost node can waste.
const DELAY_MAX_US: u64 = 30 * 60 * 1_000_000;

/// How long after a change of the ring the next batch of vnodes is expected to begin or to end its move.
const NEXT_BATCH_US: u64 = 30_000_000;

/// How long after a change of the ring all nodes are expected to have applied it.
const APPLIED_US: u64 = 3_000_000;

/// The wait of a node that needs a backup for a change of the ring.
#[derive(Debug, Clone, Copy)]
pub struct Gathering {
    began: Instant,
    /// The latest version of the ring, and when it was first seen.
    ring_version: u64,
    ring_changed: Instant,
}

impl Gathering {
    /// Begins the wait, when the backup becomes necessary.
    pub fn begin(state: &ClusterState, now: Instant) -> Gathering {
        Gathering { began: now, ring_version: state.ring().version(), ring_changed: now }
    }

    /// Whether `node` should not start the backup yet.
    pub fn continues(&mut self, node: NodeId, backed_up: &BackedUp, state: &ClusterState, now: Instant) -> bool {
        let ring = state.ring();
        if ring.version() != self.ring_version {
            self.ring_version = ring.version();
            self.ring_changed = now;
        }

        // A seeded plan copies from the backup, and one that skips it leaves times that cannot be restored.
        let is_ordinary = state.topology().plan().is_some_and(|plan| plan.seeded.is_empty() && !plan.skips_backup);
        if !is_ordinary || now.since_us(self.began) >= DELAY_MAX_US || backed_up.lacks_counted_copy(node, state) {
            return false;
        }

        let awaited = backed_up.awaited(node, state);
        let quiet_us = now.since_us(self.ring_changed);
        let may_advance = |vnode| match ring.phase(vnode) {
            Phase::Learn => true,
            Phase::Pending => quiet_us < NEXT_BATCH_US,
            Phase::Joint => quiet_us < NEXT_BATCH_US && ring.owns(node, vnode) && !awaited.contains(&vnode),
            Phase::Done => false,
        };
        quiet_us < APPLIED_US || ring.vnodes().any(may_advance)
    }
}
