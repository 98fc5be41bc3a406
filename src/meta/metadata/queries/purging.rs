//! The queries of a [`ClusterState`] about the purging of tombstones.

use std::collections::BTreeSet;

use trefoil_model::codec::CheckedRecord;
use trefoil_model::{NodeId, Result, Stamp, Table, TableId, Timestamp};

use crate::metadata::{ClusterState, Epoch, Suspensions};

impl ClusterState {
    /// The suspensions of purging.
    pub fn suspensions(&self) -> &Suspensions {
        &self.suspensions
    }

    /// The tables whose purging waits for a change of `lateness` or `purge_by`, each with the nodes that must confirm
    /// it.
    pub fn unconfirmed_rules(&self) -> impl Iterator<Item = (TableId, &BTreeSet<NodeId>)> {
        self.purge_rules.unconfirmed()
    }

    /// Whether a confirmation by `node` of the metadata at `epoch` would count.
    pub fn awaits_confirmation(&self, node: NodeId, epoch: Epoch) -> bool {
        self.purge_rules.awaits_confirmation(node, epoch)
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

    /// Whether a mutation at `stamp` may have been admitted under a former rule.
    pub fn precedes_purge_rule(&self, table: TableId, stamp: Stamp) -> bool {
        self.purge_rules.precedes_purge_rule(table, stamp)
    }
}
