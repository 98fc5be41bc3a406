//! Decides how a node loads restored tables that opened without it: from the bucket, or else from other replicas.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{CatchUp, ClusterState};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Instant, KeyspaceId, NodeId};
use trefoil_storage::received::Slice;
use trefoil_storage::store::Store;

use super::driver::{RETRY_US, TaskProgress, TaskState};

/// How long a task may fail without loading anything before the data is copied from other replicas, which is slower.
const BUCKET_PATIENCE_US: u64 = 120_000_000;

/// The next action of a node that catches up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatchUpAction {
    /// Do nothing for now.
    Wait,
    /// Start or resume its task.
    Start,
    /// Copy the tables from other replicas, because the task has stopped with this error. Then `Finish`, or `Start`
    /// after a failure.
    CopyFromReplicas(String),
    /// Propose `ClusterState::task_finished`.
    Finish,
}

/// One node's catch-up on one restore.
#[derive(Debug)]
pub struct CatchUpTask {
    attempted: Option<Instant>,
    /// When the task was noticed, or last loaded something from the bucket.
    progressed: Instant,
}

impl CatchUpTask {
    /// A catch-up that is noticed at `now`.
    pub fn new(now: Instant) -> CatchUpTask {
        CatchUpTask { attempted: None, progressed: now }
    }

    /// How often `own` has begun to rebuild a vnode of the tables since it started; `None` while it rebuilds one. A
    /// rebuild discards what an undo has loaded, so the undo's task must wait for it, and then start over.
    pub fn rebuilds(state: &ClusterState, catch_up: &CatchUp, own: NodeId, store: &Store) -> Option<u64> {
        let withdrawn = store.withdrawn();
        let count = |(slice, _): (Slice, Vec<NodeId>)| {
            let is_intact = !withdrawn.contains_key(&slice) && state.unfilled_since(own, slice).is_none();
            is_intact.then(|| store.withdrawals(slice))
        };
        replicas_to_copy(state, catch_up, own).into_iter().map(count).sum()
    }

    /// Decides on the progress of the node's own task.
    pub fn on_progress(&mut self, progress: TaskProgress, now: Instant) -> CatchUpAction {
        match progress.state {
            TaskState::Done => return CatchUpAction::Finish,
            TaskState::Running => return CatchUpAction::Wait,
            _ if self.attempted.is_some_and(|last| now.since_us(last) < RETRY_US) => return CatchUpAction::Wait,
            _ => self.attempted = Some(now),
        }

        if progress.bytes_loaded > 0 {
            self.progressed = now;
        }
        match progress.state {
            TaskState::Stopped { error, retry } if !retry || now.since_us(self.progressed) >= BUCKET_PATIENCE_US => {
                CatchUpAction::CopyFromReplicas(error)
            }
            _ => CatchUpAction::Start,
        }
    }
}

/// The keyspace vnodes that `own` must copy, each with the replicas that have loaded it, those of its region first.
pub fn replicas_to_copy(state: &ClusterState, catch_up: &CatchUp, own: NodeId) -> Vec<(Slice, Vec<NodeId>)> {
    let ring = state.ring();
    let mut all = Vec::new();
    let keyspaces: BTreeSet<KeyspaceId> =
        catch_up.tables.iter().filter_map(|id| Some(state.schema().table(*id)?.keyspace)).collect();

    for keyspace in keyspaces.into_iter().filter_map(|id| state.schema().keyspace(id)) {
        for vnode in ring.vnodes() {
            let replicas = ring.replicas_of(keyspace, vnode);
            if replicas.contains(own) {
                let nodes = replicas.nodes.iter().map(|replica| replica.node);
                let mut sources: Vec<NodeId> = nodes.filter(|node| !catch_up.pending.contains(node)).collect();
                sources.cold_sort_by_key(|node| ring.region_of(*node) != ring.region_of(own));
                all.push(((keyspace.id, vnode), sources));
            }
        }
    }

    all
}
