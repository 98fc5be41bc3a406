//! The tables for which backdated writes have asked to suspend tombstone purging. A job proposes the entries.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::{Stamp, TableId};

use super::Replication;

/// The shortest suspension: long enough to be committed and applied before it ends.
const LEASE_MIN: Duration = Duration::from_secs(6);

/// The HLC timestamp of each table's latest backdated write that needs a new or longer suspension.
#[derive(Default)]
pub(super) struct WantedSuspensions {
    tables: Mutex<BTreeMap<TableId, Stamp>>,
    changed: Notify,
}

impl Replication {
    /// The entry that a backdated write at `stamp` needs, if any. A suspension lasts as long as the purge delay.
    pub(crate) fn suspension_needed(&self, state: &ClusterState, table: TableId, stamp: Stamp) -> Option<Entry> {
        let lease_us = i64::try_from(self.settings.purge_after.max(LEASE_MIN).as_micros()).unwrap_or(i64::MAX);
        state.suspensions().suspension_needed(table, stamp, lease_us)
    }

    /// Notes a backdated write. Does not block.
    pub(crate) fn on_backdated(&self, state: &ClusterState, table: TableId, stamp: Stamp) {
        if self.suspension_needed(state, table, stamp).is_some() {
            self.wanted_suspensions.tables.lock().insert(table, stamp);
            self.wanted_suspensions.changed.notify_one();
        }
    }

    /// Waits for backdated writes that need a suspension.
    pub(crate) async fn next_wanted_suspensions(&self) -> BTreeMap<TableId, Stamp> {
        self.wanted_suspensions.changed.notified().await;
        std::mem::take(&mut *self.wanted_suspensions.tables.lock())
    }
}
