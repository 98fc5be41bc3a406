//! The data losses that an operator has accepted on this node, until an audit proves the replicas equal again.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Keyspace, KeyspaceId, Stamp};

/// When a loss was last accepted in each keyspace that awaits its audit.
#[derive(Default)]
pub(crate) struct AcceptedLosses(Mutex<BTreeMap<KeyspaceId, Stamp>>);

impl AcceptedLosses {
    pub(crate) fn add(&self, keyspace: KeyspaceId, now: Stamp) {
        self.0.lock().insert(keyspace, now);
    }

    /// Whether the automatic comparison after a loss, or a later repair job, has proven the keyspace.
    pub(crate) fn is_audited(&self, state: &ClusterState, keyspace: &Keyspace) -> bool {
        let mut pending = self.0.lock();
        let Some(accepted_at) = pending.get(&keyspace.id).copied() else { return true };
        let verified_at = |table| state.repairs().verification(table).and_then(|record| record.verified_at);
        let is_audited = state.ring().vnodes().all(|vnode| state.ids_imply_data((keyspace.id, vnode)))
            || state.schema().tables_in(keyspace).all(|table| verified_at(table.id) > Some(accepted_at));
        if is_audited {
            pending.remove(&keyspace.id);
        }
        is_audited
    }
}
