//! A node loads the restored tables that opened without it.
//!
//! ```text
//!   pending in the metadata ─► its restore task, from the bucket ───────────────────────────┬─► recorded: reads are answered
//!                                └─ objects are gone, or it keeps failing: from a replica ──┘
//! ```
//!
//! Until then the store treats the tables as loading: they take writes, answer no reads and purge nothing, so that a
//! deletion made meanwhile still covers the row that is loaded after it.
//!
//! Every node loads an undo in the same way. Its tables keep answering reads, and their purging is suspended instead.
//! Those of an instant restore answer reads through their bases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use trefoil_backup::restore::{CatchUpAction, CatchUpTask, replicas_to_copy};
use trefoil_meta::metadata::{CatchUp, ClusterState};
use trefoil_model::Vnode;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;
use trefoil_storage::received::Slice;
use uuid::Uuid;

use super::calls::{TaskCallError, progress};
use super::instant::Watch;
use super::plan::order_in;
use super::{RestoreContext, call};
use crate::clock;
use crate::coordinate::Shared;
use crate::features::repair::catch_up::{CopyError, compare};
use crate::metadata_log::ProposeError;

/// The interval between two checks of the metadata and the tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The most tables that the alarm names.
const TABLES_NAMED_MAX: usize = 3;

/// Catches up on restores for as long as the node runs.
pub async fn run(context: Arc<RestoreContext>) {
    let own = context.cluster.node();
    let mut tasks: BTreeMap<Uuid, Task> = BTreeMap::new();
    loop {
        let state = context.cluster.state();
        let pending: BTreeMap<Uuid, &CatchUp> =
            state.loads().catch_ups().filter(|(_, catch_up)| catch_up.pending.contains(&own)).collect_map();
        let over: Vec<Uuid> = tasks.keys().copied().filter(|restore| !pending.contains_key(restore)).collect();

        for restore in over {
            tasks.remove(&restore);
            if let Err(error) = context.call_task(own, call(restore, v1::RestoreAction::End, None)).await {
                let error = error.to_string();
                tracing::warn!(%restore, error, "cannot remove the checkpoint of a finished restore");
            }
        }

        for (restore, catch_up) in pending {
            let task = tasks.entry(restore).or_insert_with(|| Task::new(restore));
            if let Err(error) = task.step(&context, &state, catch_up).await {
                tracing::warn!(%restore, error = error.to_string(), "cannot catch up on a restore; retrying");
            }
        }

        let stalled = tasks.values().find_map(|task| task.watch.alarm(task.restore));
        *context.cluster.shared.replication.stalled_load.lock() = stalled;
        clock::sleep_about(POLL_INTERVAL).await;
    }
}

/// Why one step of catching up on a restore has failed.
#[derive(Debug, thiserror::Error)]
enum CatchUpError {
    #[error(transparent)]
    Task(#[from] TaskCallError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Why a vnode of a restored table could not be copied from other replicas.
#[derive(Debug, thiserror::Error)]
enum ReplicaCopyError {
    #[error("no live replica of vnode {} of keyspace {keyspace} has loaded the restore", .vnode.0)]
    NoSource { keyspace: String, vnode: Vnode },
    /// The comparison with the last replica that was tried has failed.
    #[error(transparent)]
    Comparison(CopyError),
}

/// This node's task of one restore.
struct Task {
    restore: Uuid,
    /// The last result of [`CatchUpTask::rebuilds`], in an undo.
    rebuilds: u64,
    decisions: CatchUpTask,
    /// The vnodes that were copied from other replicas.
    copied: BTreeSet<Slice>,
    watch: Watch,
}

impl Task {
    fn new(restore: Uuid) -> Task {
        Task {
            restore,
            rebuilds: 0,
            decisions: CatchUpTask::new(clock::now()),
            copied: BTreeSet::new(),
            watch: Watch::default(),
        }
    }

    async fn step(
        &mut self,
        context: &RestoreContext,
        state: &ClusterState,
        catch_up: &CatchUp,
    ) -> Result<(), CatchUpError> {
        let own = context.cluster.node();
        if state.loads().is_undo_cancelled(self.restore) {
            // Purging may resume once no node is pending, so the task must have ended by then.
            context.call_task(own, call(self.restore, v1::RestoreAction::End, None)).await?;
            return self.finish(context, state).await;
        }

        if state.loads().is_undo(self.restore) {
            let rebuilds = CatchUpTask::rebuilds(state, catch_up, own, context.cluster.shared.replica.store());
            if rebuilds != Some(self.rebuilds) {
                context.call_task(own, call(self.restore, v1::RestoreAction::End, None)).await?;
                *self = Task { rebuilds: rebuilds.unwrap_or(self.rebuilds), ..Task::new(self.restore) };
                return Ok(());
            }
        }

        let share = context.call_task(own, call(self.restore, v1::RestoreAction::Look, None)).await?;
        if state.loads().is_instant(self.restore)
            && !self.watch.follow(context, (self.restore, &catch_up.plan), &share).await
        {
            return Ok(());
        }

        match self.decisions.on_progress(progress(share), clock::now()) {
            CatchUpAction::Finish => return self.finish(context, state).await,
            CatchUpAction::Wait => return Ok(()),
            CatchUpAction::Start => {}
            CatchUpAction::CopyFromReplicas(reason) => {
                tracing::warn!(restore = %self.restore, reason, "cannot load a restore from the bucket; copying from other replicas");
                match self.copy(context, state, catch_up).await {
                    Ok(()) => return self.finish(context, state).await,
                    Err(error) => {
                        let error = error.to_string();
                        tracing::warn!(restore = %self.restore, error, "cannot copy a restored table from other replicas")
                    }
                }
            }
        }

        let begin = call(self.restore, v1::RestoreAction::Begin, order_in(&catch_up.plan));
        context.call_task(own, begin).await?;
        Ok(())
    }

    /// Compares each own vnode of the tables' keyspaces with a replica that has loaded them, and logs what is missing
    /// here.
    async fn copy(
        &mut self,
        context: &RestoreContext,
        state: &ClusterState,
        catch_up: &CatchUp,
    ) -> Result<(), ReplicaCopyError> {
        let shared = &context.cluster.shared;
        for (slice, mut sources) in replicas_to_copy(state, catch_up, shared.identity.node) {
            // A lost vnode is rebuilt in full once the tables count as loaded.
            if shared.replica.store().withdrawn().contains_key(&slice) || self.copied.contains(&slice) {
                continue;
            }

            sources.retain(|node| shared.peers.alive().contains(node));
            let keyspace = state.schema().keyspace(slice.0).map_or("", |keyspace| &keyspace.name);
            let mut copied = Err(ReplicaCopyError::NoSource { keyspace: keyspace.to_owned(), vnode: slice.1 });
            for source in sources {
                copied = compare(&context.cluster, slice, source).await.map_err(ReplicaCopyError::Comparison);
                if copied.is_ok() {
                    break;
                }
            }

            copied?;
            self.copied.insert(slice);
        }
        Ok(())
    }

    async fn finish(&self, context: &RestoreContext, state: &ClusterState) -> Result<(), CatchUpError> {
        let entry = state.task_finished(self.restore, context.cluster.node());
        context.cluster.log.propose(entry, PROPOSE_TIMEOUT).await?;
        tracing::info!(restore = %self.restore, "this node has caught up on a restore");
        Ok(())
    }
}

/// The alarm of a node that has not loaded an open table.
pub(crate) fn alarm(shared: &Shared) -> Option<String> {
    let state = shared.cluster.load();
    let name = |id| {
        let table = state.schema().table(id)?;
        Some(format!("{}.{}", state.schema().keyspace(table.keyspace)?.name, table.name))
    };

    let unreadable =
        state.loads().tables_to_catch_up(shared.identity.node).filter(|id| !shared.replica.store().is_attached(*id));
    let names: Vec<String> = unreadable.filter_map(name).collect();
    let more = if names.len() > TABLES_NAMED_MAX { " and others" } else { "" };
    (!names.is_empty()).then(|| {
        format!(
            "this node has not loaded restored table {}{more} yet and answers no reads of it; see `trefoil restore status`",
            names[..names.len().min(TABLES_NAMED_MAX)].join(", ")
        )
    })
}
