//! The union of all workers' ledgers, so that choosing a batch costs the same however many workers there are.

use std::collections::BTreeMap;

use trefoil_meta::metadata::{ClusterState, RepairJob};
use trefoil_model::{KeyspaceId, TableId};

use super::{Ledger, VnodeSet, plan};

/// The checked vnodes of each table.
#[derive(Debug, Default)]
pub(super) struct Checked(BTreeMap<TableId, VnodeSet>);

impl Checked {
    pub(super) fn add(&mut self, ledger: &Ledger) {
        for (table, (vnodes, _)) in &ledger.tables {
            self.0.entry(*table).or_default().add(vnodes);
        }
    }

    /// The vnodes that are not checked, for each of the job's tables in a keyspace.
    pub(super) fn unchecked(
        &self,
        state: &ClusterState,
        job: &RepairJob,
        keyspace: KeyspaceId,
    ) -> Vec<(TableId, VnodeSet)> {
        let tables = state.schema().keyspace(keyspace).map(|keyspace| plan::tables(state, job, keyspace));
        self.unchecked_in(state, tables.unwrap_or_default())
    }

    /// Like `unchecked`, for the job's tables in all keyspaces.
    pub(super) fn all_unchecked(&self, state: &ClusterState, job: &RepairJob) -> Vec<(TableId, VnodeSet)> {
        self.unchecked_in(
            state,
            job.tables.iter().copied().filter(|table| state.schema().table(*table).is_some()).collect(),
        )
    }

    /// The vnodes in which any table is not checked.
    pub(super) fn incomplete(&self, state: &ClusterState, job: &RepairJob) -> VnodeSet {
        let mut any = VnodeSet::default();
        for (_, vnodes) in &self.all_unchecked(state, job) {
            any.add(vnodes);
        }
        any
    }

    fn unchecked_in(&self, state: &ClusterState, tables: Vec<TableId>) -> Vec<(TableId, VnodeSet)> {
        let all = plan::all_vnodes(state);
        let none = VnodeSet::default();
        tables.into_iter().map(|table| (table, all.without(self.0.get(&table).unwrap_or(&none)))).collect()
    }
}
