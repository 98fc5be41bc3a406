//! Runs the core's restore [`Driver`]: calls the nodes and proposes the metadata entries. Over several rounds, one
//! restore takes these steps, which `Host` has in the same order:
//!
//! ```text
//!   poll the nodes ─► start the tasks that are not running ─► open the tables ─► back them up ─► end the tasks
//! ```
//!
//! Rounds are frequent at first and rarer later, so that a small table opens as soon as it is loaded and a large one
//! costs only a few calls a second. A change of the metadata starts a round at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use trefoil_backup::restore::{Action, Driver, TaskProgress, TaskState};
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use uuid::Uuid;

use super::calls::{TaskCallError, progress};
use super::outage::outage;
use super::plan::order_in;
use super::{RestoreContext, call, instant};
use crate::clock;

/// The pause between two rounds, right after the metadata has changed.
const PAUSE_FIRST: Duration = Duration::from_millis(10);

/// The longest pause between two rounds.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The factor by which each pause grows. The end of a restore is thus noticed late by only a few percent of its
/// duration.
const PAUSE_GROWTH: f32 = 1.03;

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the driver's rounds for as long as the node runs.
pub async fn run(context: Arc<RestoreContext>) {
    let mut host = Host { context, driver: Driver::default() };
    let mut epochs = host.context.cluster.log.watch();
    let mut pause = PAUSE_FIRST;
    loop {
        host.round().await;
        let cluster = &host.context.cluster;
        let state = cluster.state();
        let alarm = host.driver.alarm(&state, |restore| outage(&cluster.shared, &state, restore));
        *cluster.shared.replication.stalled_restore.lock() = alarm;

        tokio::select! {
            changed = epochs.changed() => match changed {
                Ok(()) => pause = PAUSE_FIRST,
                // The log has ended, and the node with it.
                Err(_) => return,
            },
            () = tokio::time::sleep(pause) => pause = pause.mul_f32(PAUSE_GROWTH).min(PAUSE_MAX),
        }
    }
}

/// The core's driver, with the handles that carry out its actions.
struct Host {
    context: Arc<RestoreContext>,
    driver: Driver,
}

impl Host {
    async fn round(&mut self) {
        let state = self.context.cluster.state();

        // Every node follows up on the restores that are over.
        let actions = self.driver.follow(&state);
        self.carry_out(&state, actions).await;

        // The lowest live node drives those that are running.
        let actions = self.driver.drive(&state, self.context.cluster.is_lowest_alive());
        self.carry_out(&state, actions).await;
    }

    /// Carries out the actions in order. Those that result from a poll come before the remaining ones.
    async fn carry_out(&mut self, state: &ClusterState, mut actions: Vec<Action>) {
        actions.reverse();
        while let Some(action) = actions.pop() {
            match action {
                Action::Poll(restore, nodes) => {
                    actions.extend(self.poll(state, restore, &nodes).await.into_iter().rev())
                }
                Action::Start(restore, node, error) => self.start(state, restore, node, error).await,
                Action::Open(restore) | Action::OpenOnQuorum { restore, .. } if instant::is_planned(state, restore) => {
                    instant::open(&self.context, restore).await
                }
                Action::Open(restore) => self.open(restore).await,
                Action::OpenOnQuorum { restore, entries, absent } => {
                    self.open_on_quorum(restore, entries, &absent).await
                }
                Action::BackUp => self.back_up(),
                Action::End(restore, nodes) => self.end(state, restore, &nodes).await,
            }
        }
    }

    /// Asks the nodes for their progress, and returns the actions that follow from it.
    async fn poll(&mut self, state: &ClusterState, restore: Uuid, nodes: &[NodeId]) -> Vec<Action> {
        if order_of(state, restore).is_none() {
            tracing::error!(%restore, "cannot decode a restore's plan; run `trefoil restore cancel {restore}`");
            return Vec::new();
        }

        let mut answers = Vec::with_capacity(nodes.len());
        for (node, answer) in self.call_all(restore, nodes, v1::RestoreAction::Look).await {
            if let Err(error) = &answer {
                let error = error.to_string();
                tracing::debug!(%restore, node = node.0, error, "cannot get a node's restore progress");
            }
            answers.push((node, answer.map(progress_to_open)));
        }

        let outage = outage(&self.context.cluster.shared, state, restore);
        self.driver.on_progress(state, restore, answers, &outage, clock::now())
    }

    /// Starts a node's task, or resumes one that has stopped with `error`.
    async fn start(&mut self, state: &ClusterState, restore: Uuid, node: NodeId, error: Option<String>) {
        if let Some(error) = error {
            tracing::warn!(%restore, node = node.0, error, "resuming a restore task that stopped");
        }

        let begin = call(restore, v1::RestoreAction::Begin, order_of(state, restore));
        let sent_at = clock::now();
        let error = self.context.call_task(node, begin).await.err().map(|error| error.to_string());
        if let Some(error) = &error {
            tracing::warn!(%restore, node = node.0, error, "cannot start a node's restore task");
        }
        self.driver.on_started((restore, node), (sent_at, clock::now()), error);
    }

    /// Opens the tables, which every node has loaded.
    async fn open(&mut self, restore: Uuid) {
        match self.context.cluster.log.propose(Entry::Restored(restore), PROPOSE_TIMEOUT).await {
            Ok(_) => tracing::info!(%restore, "restore complete; its tables are open"),
            Err(error) => {
                tracing::warn!(%restore, %error, "cannot record a completed restore in the metadata log; retrying")
            }
        }
    }

    /// Records the nodes that have loaded, and so opens the tables.
    async fn open_on_quorum(&self, restore: Uuid, entries: Vec<Entry>, absent: &BTreeSet<NodeId>) {
        for entry in entries {
            if let Err(error) = self.context.cluster.log.propose(entry, PROPOSE_TIMEOUT).await {
                return tracing::warn!(%restore, %error, "cannot record in the metadata log that a quorum has loaded a restore; retrying");
            }
        }
        tracing::warn!(%restore, ?absent, "restore complete on a quorum; its tables are open, and the absent nodes catch up later");
    }

    /// Starts a backup, because restored data is in no log.
    fn back_up(&self) {
        if let Some(backups) = &self.context.backups {
            backups.begin_after_restore();
        }
    }

    /// Ends the tasks of a restore that has completed or was cancelled.
    async fn end(&mut self, state: &ClusterState, restore: Uuid, nodes: &[NodeId]) {
        let answers = self.call_all(restore, nodes, v1::RestoreAction::End).await;
        let confirmed = answers.into_iter().filter(|(_, answer)| answer.is_ok()).map(|(node, _)| node);
        self.driver.on_ended(state, restore, &Vec::from_iter(confirmed));
    }

    async fn call_all(
        &self,
        restore: Uuid,
        nodes: &[NodeId],
        action: v1::RestoreAction,
    ) -> Vec<(NodeId, Result<v1::RestoreShare, TaskCallError>)> {
        let calls = nodes.iter().map(|node| self.context.call_task(*node, call(restore, action, None)));
        let answers = join_all(calls).await;
        nodes.iter().copied().zip(answers).collect()
    }
}

/// An instant restore waits only until a node is attached.
fn progress_to_open(share: v1::RestoreShare) -> TaskProgress {
    if share.attached { TaskProgress { state: TaskState::Done, ..progress(share) } } else { progress(share) }
}

fn order_of(state: &ClusterState, restore: Uuid) -> Option<v1::RestoreOrder> {
    order_in(&state.loads().closed().get(&restore)?.plan)
}
