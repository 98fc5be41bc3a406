//! A node loads the restored tables that opened without it.
//!
//! ```text
//!   pending in the metadata ─► its restore task, from the bucket ───────────────────────────┬─► recorded: reads are answered
//!                                └─ objects are gone, or it keeps failing: from a replica ──┘
//! ```
//!
//! Until then the store treats the tables as loading: they take writes, answer no reads and purge nothing, so that a
//! deletion made meanwhile still covers the row that is loaded after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use trefoil::metadata::{CatchUp, ClusterState, Entry};
use trefoil::model::{Instant, KeyspaceId, NodeId, Vnode};
use trefoil::received::Slice;
use trefoil_proto::v1;
use trefoil_proto::v1::RestoreShareState as State;
use uuid::Uuid;

use super::plan::order_in;
use super::{RestoreContext, call};
use crate::clock;
use crate::coordinate::Shared;
use crate::jobs::catch_up::compare;

/// From one look at the metadata and the tasks to the next.
const LOOK: Duration = Duration::from_millis(200);

/// From one attempt at a task to the next.
const AGAIN: Duration = Duration::from_secs(2);

/// How long a task may fail without loading anything before the data is copied from other replicas, which is slower.
const BUCKET_PATIENCE: Duration = Duration::from_secs(120);

/// How long the metadata log may take.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Tables that the alarm names, at most.
const TABLES_NAMED_MAX: usize = 3;

/// Catches up on restores for as long as the node runs.
pub async fn run(context: Arc<RestoreContext>) {
    let own = context.cluster.node();
    let mut tasks: BTreeMap<Uuid, Task> = BTreeMap::new();
    loop {
        let state = context.cluster.state();
        let pending: BTreeMap<Uuid, &CatchUp> =
            state.catch_ups().filter(|(_, catch_up)| catch_up.pending.contains(&own)).collect();
        let over: Vec<Uuid> = tasks.keys().copied().filter(|restore| !pending.contains_key(restore)).collect();
        for restore in over {
            tasks.remove(&restore);
            if let Err(error) = context.call_task(own, call(restore, v1::RestoreAction::End, None)).await {
                tracing::warn!(%restore, error, "cannot remove the checkpoint of a finished restore");
            }
        }
        for (restore, catch_up) in pending {
            let task = tasks.entry(restore).or_insert_with(|| Task::new(restore));
            if let Err(error) = task.step(&context, &state, catch_up).await {
                tracing::warn!(%restore, error, "cannot catch up on a restore; retrying");
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// This node's task of one restore.
struct Task {
    restore: Uuid,
    /// No attempt before.
    next: Instant,
    /// When the task was noticed, or last loaded something from the bucket.
    progressed: Instant,
    /// The vnodes that were copied from other replicas.
    copied: BTreeSet<Slice>,
}

impl Task {
    fn new(restore: Uuid) -> Task {
        Task { restore, next: Instant::default(), progressed: clock::now(), copied: BTreeSet::new() }
    }

    async fn step(&mut self, context: &RestoreContext, state: &ClusterState, catch_up: &CatchUp) -> Result<(), String> {
        let own = context.cluster.node();
        let share = context.call_task(own, call(self.restore, v1::RestoreAction::Look, None)).await?;
        match share.state() {
            State::Done => return self.finish(context).await,
            State::Running => return Ok(()),
            _ if clock::now() < self.next => return Ok(()),
            _ => self.next = clock::after(AGAIN),
        }
        if share.bytes_loaded > 0 {
            self.progressed = clock::now();
        }
        let is_stuck = !share.retry || clock::now().since_us(self.progressed) >= BUCKET_PATIENCE.as_micros() as u64;
        if share.state() == State::Stopped && is_stuck {
            tracing::warn!(restore = %self.restore, reason = share.error, "cannot load a restore from the bucket; copying from other replicas");
            match self.copy(context, state, catch_up).await {
                Ok(()) => return self.finish(context).await,
                Err(error) => {
                    tracing::warn!(restore = %self.restore, error, "cannot copy a restored table from other replicas")
                }
            }
        }
        let begin = call(self.restore, v1::RestoreAction::Begin, order_in(&catch_up.plan));
        context.call_task(own, begin).await.map(drop)
    }

    /// Compares each own vnode of the tables' keyspaces with a replica that has loaded them, and logs what is missing
    /// here.
    async fn copy(&mut self, context: &RestoreContext, state: &ClusterState, catch_up: &CatchUp) -> Result<(), String> {
        let shared = &context.cluster.shared;
        let keyspaces: BTreeSet<KeyspaceId> =
            catch_up.tables.iter().filter_map(|id| Some(state.table(*id)?.keyspace)).collect();
        for keyspace in keyspaces.into_iter().filter_map(|id| state.keyspace(id)) {
            for vnode in (0..state.ring().vnode_bits().count()).map(Vnode) {
                let (slice, replicas) = ((keyspace.id, vnode), state.ring().replicas_of(keyspace, vnode));
                // A lost vnode is rebuilt in full once the tables count as loaded.
                let is_lost = shared.replica.store().withdrawn().contains_key(&slice);
                if !replicas.contains(shared.identity.node) || is_lost || self.copied.contains(&slice) {
                    continue;
                }
                let is_source = |node: &NodeId| !catch_up.pending.contains(node) && shared.peers.alive().contains(node);
                let region = state.ring().region_of(shared.identity.node);
                let mut sources: Vec<NodeId> =
                    replicas.nodes.iter().map(|replica| replica.node).filter(is_source).collect();
                sources.sort_by_key(|node| state.ring().region_of(*node) != region);
                let mut copied = Err(format!(
                    "no live replica of vnode {} of keyspace {} has loaded the restore",
                    vnode.0, keyspace.name
                ));
                for source in sources {
                    copied = compare(&context.cluster, slice, source).await;
                    if copied.is_ok() {
                        break;
                    }
                }
                copied?;
                self.copied.insert(slice);
            }
        }
        Ok(())
    }

    async fn finish(&self, context: &RestoreContext) -> Result<(), String> {
        let entry = Entry::task_restored(self.restore, context.cluster.node());
        context.cluster.log.propose(entry, PROPOSE_TIMEOUT).await.map_err(|error| error.to_string())?;
        tracing::info!(restore = %self.restore, "this node has caught up on a restore");
        Ok(())
    }
}

/// The alarm of a node that has not loaded an open table.
pub(crate) fn alarm(shared: &Shared) -> Option<String> {
    let state = shared.cluster.load();
    let name = |id| {
        let table = state.table(id)?;
        Some(format!("{}.{}", state.keyspace(table.keyspace)?.name, table.name))
    };
    let names: Vec<String> = state.tables_to_catch_up(shared.identity.node).filter_map(name).collect();
    let more = if names.len() > TABLES_NAMED_MAX { " and others" } else { "" };
    (!names.is_empty()).then(|| {
        format!(
            "this node has not loaded restored table {}{more} yet and answers no reads of it; see `trefoil restore status`",
            names[..names.len().min(TABLES_NAMED_MAX)].join(", ")
        )
    })
}
