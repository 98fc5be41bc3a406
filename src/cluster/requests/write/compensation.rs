//! The writes of a revert. Their timestamps are just above those of the data that they replace, so they are often
//! backdated.
//!
//! A revert finds the deletions up to some time in the archive. Later deletions must still have their tombstones when
//! the revert's write arrives. So a backdated write is accepted only under the suspension of purging that began before
//! that time.

use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::Reversal;
use trefoil_model::{PurgeBy, Stamp, TableId, Timestamp, wire_struct};

/// The data that a write of a revert carries besides its mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compensation {
    /// The tag of the write's record.
    pub reversal: Reversal,
    /// The table's suspension count when the revert suspended its purging; 0 if it has not.
    pub suspension: u32,
}

wire_struct!(Compensation { reversal, suspension });

impl Compensation {
    /// Whether a write with this lowest timestamp cannot bring back a row whose deletion was purged.
    pub fn is_safe(&self, state: &ClusterState, table: TableId, oldest: Timestamp, now: Stamp) -> bool {
        let Some(known) = state.schema().table(table).filter(|it| it.options.purge_by == PurgeBy::Timestamp) else {
            return false;
        };
        let is_held = state.suspensions().suspended(table).is_some()
            && state.suspensions().suspension_count(table) == self.suspension;
        is_held || state.backdated_below(known, now).is_some_and(|limit| oldest >= limit)
    }
}
