//! Derives the work of a job from the current metadata: its tables, and the replicas of their vnodes.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{ClusterState, RepairJob};
use trefoil_model::{Keyspace, KeyspaceId, NodeId, TableId, Vnode};

use super::VnodeSet;

/// The job's tables in a keyspace that still exist.
pub(super) fn tables(state: &ClusterState, job: &RepairJob, keyspace: &Keyspace) -> Vec<TableId> {
    state.schema().tables_in(keyspace).map(|table| table.id).filter(|table| job.tables.contains(table)).collect()
}

/// The keyspaces in which the job has tables, with those tables.
pub(super) fn keyspaces<'a>(
    state: &'a ClusterState,
    job: &'a RepairJob,
) -> impl Iterator<Item = (&'a Keyspace, Vec<TableId>)> {
    let all = state.schema().keyspaces().map(move |keyspace| (&**keyspace, tables(state, job, keyspace)));
    all.filter(|(_, tables)| !tables.is_empty())
}

/// The job's tables of which it compares no replicas or only some, whatever its verdict: those that a rewind is still
/// loading, and those with a replica outside the job's regions, such as in a region that is being added.
pub(super) fn left_out(state: &ClusterState, job: &RepairJob) -> BTreeSet<TableId> {
    let mut left_out = job.tables.clone();
    for (keyspace, tables) in keyspaces(state, job) {
        let has_all_replicas =
            |vnode| replicas(state, job, keyspace, vnode).len() == state.compared_replicas(keyspace, vnode).len();
        if job.spec.regions.is_empty() || state.ring().vnodes().all(has_all_replicas) {
            for table in tables {
                left_out.remove(&table);
            }
        }
    }
    left_out
}

/// All vnodes of the ring.
pub(super) fn all_vnodes(state: &ClusterState) -> VnodeSet {
    (0..state.ring().vnode_bits().count()).map(Vnode).collect()
}

/// The vnodes of a keyspace, grouped by their replicas in the job's regions.
pub(super) fn replica_sets(
    state: &ClusterState,
    job: &RepairJob,
    keyspace: &Keyspace,
) -> BTreeMap<Vec<NodeId>, VnodeSet> {
    let mut sets: BTreeMap<Vec<NodeId>, VnodeSet> = BTreeMap::new();
    for vnode in state.ring().vnodes() {
        sets.entry(replicas(state, job, keyspace, vnode)).or_default().insert(vnode);
    }
    sets
}

/// The replicas of a vnode in each of the job's keyspaces.
pub(super) type Placement = Vec<(KeyspaceId, Vec<NodeId>)>;

/// All vnodes, grouped by their replicas in every keyspace.
pub(super) fn groups(state: &ClusterState, job: &RepairJob) -> BTreeMap<Placement, VnodeSet> {
    let all: Vec<&Keyspace> = keyspaces(state, job).map(|(keyspace, _)| keyspace).collect();
    let mut groups: BTreeMap<Placement, VnodeSet> = BTreeMap::new();
    for vnode in state.ring().vnodes() {
        let placement = all.iter().map(|keyspace| (keyspace.id, replicas(state, job, keyspace, vnode))).collect();
        groups.entry(placement).or_default().insert(vnode);
    }
    groups
}

/// The replicas of a vnode in the job's regions, ascending.
fn replicas(state: &ClusterState, job: &RepairJob, keyspace: &Keyspace, vnode: Vnode) -> Vec<NodeId> {
    let takes_part = |node: &NodeId| state.ring().node(*node).is_some_and(|node| job.spec.includes(&node.zone.region));
    let replicas = state.compared_replicas(keyspace, vnode).nodes.into_iter().map(|replica| replica.node);
    let mut replicas: Vec<NodeId> = replicas.filter(takes_part).collect();
    replicas.sort_unstable();
    replicas
}
