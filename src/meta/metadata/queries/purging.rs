//! The queries of a [`ClusterState`] about the purging of tombstones.

use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Result, Stamp, Table, Timestamp};

use crate::metadata::{ClusterState, PurgeRules, Suspensions};

impl ClusterState {
    /// The changes of the tables' purge rules.
    pub fn purge_rules(&self) -> &PurgeRules {
        &self.purge_rules
    }

    /// The suspensions of purging.
    pub fn suspensions(&self) -> &Suspensions {
        &self.suspensions
    }

    /// How far a timestamp may lie before `stamp` without reaching tombstones that any node may have purged, in
    /// seconds.
    pub fn lateness_at(&self, table: &Table, stamp: Stamp) -> u32 {
        self.purge_rules.lateness_at(&self.schema, table, stamp)
    }

    /// A mutation at `stamp` is backdated if it has a timestamp below this.
    pub fn backdated_below(&self, table: &Table, stamp: Stamp) -> Option<Timestamp> {
        self.purge_rules.backdated_below(&self.schema, table, stamp)
    }

    /// Whether a record may get a new mutation ID at `stamp`: no tombstone that covers it can have been purged.
    pub fn allows_new_id(&self, table: &Table, record: &CheckedRecord, stamp: Stamp) -> Result<bool> {
        self.purge_rules.allows_new_id(&self.schema, table, record, stamp)
    }

    /// The bound of digests for a watermark above the purge gate.
    pub fn digest_bound(&self, table: &Table, watermark: Stamp) -> Timestamp {
        self.purge_rules.digest_bound(&self.schema, table, watermark)
    }
}
