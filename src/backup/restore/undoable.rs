//! Decides whether a backup, with the logs that will follow it, could undo a rewind.
//!
//! The archive lags, so the backup is also judged by the present metadata. That is the state in which the rewind has
//! begun: no vnode moves from then until the swap, and the undo ignores later metadata.

use trefoil_meta::metadata::{ClusterState, Rewind, RewoundTable};
use trefoil_model::{Stamp, TableId};

use super::reached::Reached;
use crate::objects::{Incomplete, KeyspaceReach, Scope};

/// Why a backup could not undo a rewind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotUndoable {
    /// Too few of the present replicas have a part in the backup and a log without gaps.
    #[error("the newest backup lacks a quorum of the present replicas; run `trefoil backup create`")]
    NoQuorum,
    /// A live table has data that is neither in the backup nor in the logs.
    #[error(
        "no backup holds table {keyspace}.{table} since a restore, rewind or undo loaded it; wait for the one tagged \
         `restored` in `trefoil backup status`"
    )]
    UnprotectedTable {
        /// The keyspace's name.
        keyspace: String,
        /// The table's name.
        table: String,
    },
}

impl Reached {
    /// Whether some data of the table is only in its origins.
    pub fn follows_origins(&self, table: TableId) -> bool {
        self.loads.recoverable.contains(&table)
    }

    /// Fails unless the backup has a quorum of the replicas that `begun` has for the keyspaces that an undo judges.
    pub fn check_undo_quorums(&self, rewind: &Rewind, begun: &ClusterState) -> Result<(), NotUndoable> {
        // A log with a gap will never reach the swap.
        let mut closed = self.closed();
        for log in self.logs.iter().filter(|log| matches!(log.chain, Err(Incomplete::Gap { .. }))) {
            closed.remove(&log.part.node);
        }

        let mut coverage = self.coverage.clone();
        coverage.observe(begun);
        for keyspace in begun.schema().keyspaces() {
            let is_judged = self.scope == Scope::All || rewind.tables.iter().any(|table| table.keyspace == keyspace.id);
            let reach = || KeyspaceReach::covered(begun, keyspace, &closed, &coverage);
            if is_judged && reach().required(&self.required).any(|reach| reach.is_none()) {
                return Err(NotUndoable::NoQuorum);
            }
        }
        Ok(())
    }

    /// Fails unless the backup and the logs hold all data of the rewind's live tables. `unprotected` has the tables
    /// that await a backup, each with the time at which a restore, rewind or undo had loaded it.
    pub fn check_undo_tables(
        &self,
        rewind: &Rewind,
        begun: &ClusterState,
        unprotected: &[(TableId, Stamp)],
    ) -> Result<(), NotUndoable> {
        let latest = self.latest();
        for RewoundTable { keyspace_name, name, old, .. } in &rewind.tables {
            let loaded_at = unprotected.iter().find(|(table, _)| table == old).map(|(_, at)| *at);
            let is_loaded_since = match self.state.schema().table(*old) {
                // The logs will record every load, and the undo follows it to its origin.
                _ if self.loads.are_tracked() => self.loading.contains(old) && !self.loads.recoverable.contains(old),
                Some(_) => self.loading.contains(old) || loaded_at.is_some_and(|at| at >= latest),
                // The table is newer than the archived metadata. Unless it was loaded, all its data will be in the
                // logs.
                None => {
                    let mut rewound = begun.rewinds().all().iter().flat_map(|(other, _)| &other.tables);
                    loaded_at.is_some() || rewound.any(|other| other.new == *old)
                }
            };

            if is_loaded_since || !self.manifest.scope.covers(Scope::Table(*old), begun) {
                return Err(NotUndoable::UnprotectedTable { keyspace: keyspace_name.clone(), table: name.clone() });
            }
        }
        Ok(())
    }
}
