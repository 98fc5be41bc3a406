//! Decides when a gap in a node's archived log calls for a backup. Restores cannot cross the gap, and a checkpoint
//! would bridge it only until it expires.

use trefoil_model::{NodeId, Stamp};

use super::{IndexEntry, Intent, Manifest, Scope, satisfying_schedule};

/// The tag of the backup that follows a gap.
pub const GAP_TAG: &str = "archive-gap";

/// The latest gap in one node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogGap {
    /// When the node last found it.
    pub found_at: Stamp,
    /// The number of the chunk after it.
    pub chunk: u64,
}

impl LogGap {
    /// Whether the log of `node` after a full backup is free of the gap.
    pub fn is_covered_by(&self, full: &Manifest, node: NodeId) -> bool {
        // The chunks that a manifest lists of one log have no gap between them.
        full.began_at > self.found_at || full.chunks.iter().any(|it| it.node == node && it.number >= self.chunk)
    }

    /// Whether to start a backup now. After one for a gap has ended, the next waits for `pause_us`: gaps keep coming
    /// while uploads are too slow. During an outage, a partial backup suffices.
    pub fn needs_backup(
        &self,
        (entries, intents): (&[IndexEntry], &[Intent]),
        is_outage: bool,
        pause_us: u64,
        now: Stamp,
    ) -> bool {
        let delays = |intent: &Intent| match intent.tag == GAP_TAG {
            true => intent.may_complete(now) || now.0.abs_diff(intent.driven_at.0) < pause_us,
            // An operator's backup waits out an outage.
            false => intent.may_complete(now) && !intent.is_checkpoint() && !is_outage,
        };
        !intents.iter().filter(|intent| intent.scope == Scope::All).any(delays)
            && satisfying_schedule(entries, is_outage).iter().all(|began_at| *began_at <= self.found_at)
    }
}
