//! Decides which nodes must know of a TRUNCATE, a DROP or a rewind's switch before it is reported as done.
//!
//! A replica that has applied the removal refuses writes to the old table or column. The *fence* holds once the other
//! replicas are no majority of any vnode in any region: every quorum, local or not, then includes a refusal.

use std::collections::BTreeSet;

use trefoil_meta::cql::Statement;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Phase;
use trefoil_model::{DdlStatement, Keyspace, KeyspaceId, NodeId};

/// The quorums that could acknowledge writes to data that is removed.
#[derive(Debug, Default)]
pub struct RemovalFence {
    /// The distinct sets of one vnode's replicas in one region.
    groups: BTreeSet<Vec<NodeId>>,
}

impl RemovalFence {
    /// Whether a statement is of a kind that removes data.
    pub fn is_needed_by(statement: &Statement) -> bool {
        match statement {
            Statement::Plain(
                DdlStatement::TruncateTable(_) | DdlStatement::DropTable(_) | DdlStatement::DropKeyspace(_),
            ) => true,
            Statement::Plain(DdlStatement::AlterTable(alter)) | Statement::AlterTable { alter, .. } => {
                !alter.drop.is_empty()
            }
            _ => false,
        }
    }

    /// The keyspace of such a statement, even if its table is gone: it may be the retry of an unconfirmed removal.
    pub fn keyspace_of(statement: &Statement, state: &ClusterState) -> Option<KeyspaceId> {
        state.schema().keyspace_named(statement.subject().0).map(|keyspace| keyspace.id)
    }

    /// Adds the quorums of a keyspace. Until a move is done, every write needs a quorum of the old replicas.
    pub fn cover(&mut self, state: &ClusterState, keyspace: KeyspaceId) {
        if let Some(keyspace) = state.schema().keyspace(keyspace) {
            self.cover_replicas(state, keyspace);
        }
    }

    pub(super) fn include(&mut self, other: &RemovalFence) {
        self.groups.extend(other.groups.iter().cloned());
    }

    /// Adds a node that may be the only replica of a vnode.
    pub(super) fn cover_node(&mut self, node: NodeId) {
        self.groups.insert(vec![node]);
    }

    pub(super) fn cover_replicas(&mut self, state: &ClusterState, keyspace: &Keyspace) {
        for vnode in state.ring().vnodes() {
            let holders = state.ring().holders_of(keyspace, vnode);
            // The move may be done before the removal is committed.
            for set in [holders.old].into_iter().chain((holders.phase == Phase::Joint).then_some(holders.new)) {
                let replicas: Vec<_> = holders.among(set).collect();
                let regions = replicas.chunk_by(|one, next| one.region == next.region);
                self.groups.extend(regions.map(|local| local.iter().map(|replica| replica.node).collect()));
            }
        }
    }

    /// The nodes that form a quorum in which no node `knows` of the removal. The fence holds if there are none.
    pub fn gap(&self, knows: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let mut gap = BTreeSet::new();
        for group in &self.groups {
            let unaware: Vec<NodeId> = group.iter().copied().filter(|node| !knows(*node)).collect();
            if 2 * unaware.len() > group.len() {
                gap.extend(unaware);
            }
        }
        gap
    }
}
