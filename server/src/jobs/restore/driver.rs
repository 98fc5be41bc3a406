//! Drives a restore: starts a task on every node, and opens the tables once all tasks are done, or once a quorum of
//! every vnode is done and the other nodes are down or keep failing.
//!
//! ```text
//!   RestoreBegun in the metadata ─► the lowest node that is seen alive drives
//!        every node: begin, or go on ─► look ─► all done ─► Restored
//!                     ▲   └─ stopped: again after a pause ─┘
//!        RestoreGivenUp in the metadata ─► every node: end
//! ```
//!
//! Looks are close together at first and rarer later, so that a small table is open as soon as it is loaded and a large
//! one costs no more than a few calls a second; a change of the metadata is looked at at once.
//!
//! Nothing is kept here: what is to be done stands in the metadata, what is done on the nodes. So whoever drives may
//! stop at any moment and another goes on; that two of them drive at a time does no harm, since beginning what is begun
//! does nothing.
//!
//! **Invariant:** a node is recorded as loaded only after it has said so itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use trefoil::metadata::{ClusterState, Entry};
use trefoil::model::{Instant, NodeId, TableId};
use trefoil_proto::v1;
use trefoil_proto::v1::RestoreShareState as State;
use uuid::Uuid;

use super::plan::order_in;
use super::{RestoreContext, call};
use crate::clock;

/// From one look to the next, right after something has changed.
const LOOK_FIRST: Duration = Duration::from_millis(10);

/// The same where nothing has changed for long.
const LOOK_LAST: Duration = Duration::from_millis(200);

/// Each pause is so many times as long as the one before: the end of a restore is seen late by some hundredths of its
/// time.
const LOOK_GROWTH: f32 = 1.03;

/// How long the metadata log may take.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// After how long a node that stopped is ordered to go on: at once where that may help, later where something must be
/// mended first.
const AGAIN: Duration = Duration::from_secs(2);
const AGAIN_DAMAGED: Duration = Duration::from_secs(30);

/// How long a live node whose share keeps stopping is waited for before the tables open without it.
const FAILING_PATIENCE: Duration = Duration::from_secs(10);

/// Drives what is to be driven, for as long as the node runs.
pub async fn run(context: Arc<RestoreContext>) {
    let mut driver = Driver {
        context,
        under_way: BTreeMap::new(),
        catching_up: BTreeSet::new(),
        ordered: BTreeMap::new(),
        failing: BTreeMap::new(),
        errors: BTreeMap::new(),
        ended: BTreeMap::new(),
    };
    let mut epochs = driver.context.cluster.log.watch();
    let mut pause = LOOK_FIRST;
    loop {
        driver.step().await;
        *driver.context.cluster.shared.replication.stalled_restore.lock() = driver.alarm();
        tokio::select! {
            changed = epochs.changed() => match changed {
                Ok(()) => pause = LOOK_FIRST,
                // The log has ended, and the node with it.
                Err(_) => return,
            },
            () = tokio::time::sleep(pause) => pause = pause.mul_f32(LOOK_GROWTH).min(LOOK_LAST),
        }
    }
}

struct Driver {
    context: Arc<RestoreContext>,
    /// Restores, whoever drives them, and their tables, when it was last looked.
    under_way: BTreeMap<Uuid, BTreeSet<TableId>>,
    /// Restores that some node had yet to catch up on, at the last look.
    catching_up: BTreeSet<Uuid>,
    /// When each node was last ordered to begin or go on.
    ordered: BTreeMap<(Uuid, NodeId), Instant>,
    /// When each node was first found not to be loading.
    failing: BTreeMap<(Uuid, NodeId), Instant>,
    /// The last error of each node that has loaded nothing since.
    errors: BTreeMap<(Uuid, NodeId), String>,
    /// Restores that were under way when it was last looked, and the nodes that are still to be told of their end.
    ended: BTreeMap<Uuid, Vec<NodeId>>,
}

impl Driver {
    async fn step(&mut self) {
        let state = self.context.cluster.state();
        let nodes: Vec<NodeId> = state.ring().data_nodes().map(|node| node.id).collect();
        self.follow(&state);
        self.end(&state).await;
        if !self.context.cluster.is_lowest_alive() {
            return self.errors.clear();
        }
        for (restore, known) in state.restores() {
            self.ended.insert(*restore, nodes.clone());
            let Some(order) = order_in(&known.plan) else {
                tracing::error!(%restore, "cannot decode the plan of a restore; cancel it with `trefoil restore cancel`");
                continue;
            };
            let unrecorded = nodes.iter().copied().filter(|node| !state.has_loaded(*restore, *node));
            let unrecorded: Vec<NodeId> = unrecorded.collect();
            let Some(absent) = self.load(*restore, &order, &unrecorded).await else { continue };
            if absent.is_empty() {
                self.finish(*restore).await;
            } else if state.needed_for_restore(&known.tables, &absent).is_empty() {
                self.finish_on_quorum(*restore, &unrecorded, &absent).await;
            }
        }
    }

    /// One round. Returns the nodes that have not loaded their tasks, unless one of them is still worth waiting for.
    async fn load(&mut self, restore: Uuid, order: &v1::RestoreOrder, nodes: &[NodeId]) -> Option<BTreeSet<NodeId>> {
        let looks =
            nodes.iter().map(|node| self.context.call_task(*node, call(restore, v1::RestoreAction::Look, None)));
        let shares = join_all(looks).await;
        let (mut absent, mut waits) = (BTreeSet::new(), false);
        for (node, share) in nodes.iter().zip(shares) {
            self.note(restore, *node, &share);
            waits |= match share {
                Ok(share) if share.state() == State::Done => continue,
                Ok(share) if share.state() == State::Running => true,
                Ok(share) => {
                    self.order(restore, *node, &share, order).await;
                    self.may_recover(restore, *node)
                }
                Err(error) => {
                    tracing::debug!(%restore, node = node.0, error, "cannot get a node's restore progress");
                    self.context.cluster.shared.peers.alive().contains(node) && self.may_recover(restore, *node)
                }
            };
            absent.insert(*node);
        }
        (!waits).then_some(absent)
    }

    /// Records a node's error, or forgets it once the node makes progress.
    fn note(&mut self, restore: Uuid, node: NodeId, share: &Result<v1::RestoreShare, String>) {
        let key = (restore, node);
        match share {
            Err(error) => self.errors.insert(key, error.clone()),
            Ok(share) if share.state() == State::Stopped => self.errors.insert(key, share.error.clone()),
            Ok(share) if share.state() == State::Done || share.bytes_loaded > 0 => self.errors.remove(&key),
            Ok(_) => None,
        };
    }

    /// The message of the alarm for a restore that cannot finish without a node that is down or failing.
    fn alarm(&self) -> Option<String> {
        let state = self.context.cluster.state();
        state.restores().iter().filter(|_| !self.errors.is_empty()).find_map(|(restore, known)| {
            let failing = self.errors.keys().filter(|(of, _)| of == restore).map(|(_, node)| *node).collect();
            let needed = state.needed_for_restore(&known.tables, &failing);
            let (node, error) = needed.iter().find_map(|node| Some((node.0, self.errors.get(&(*restore, *node))?)))?;
            Some(format!(
                "a restore waits for node {node}: {error}; fix that, or run `trefoil restore cancel {restore}`"
            ))
        })
    }

    /// Whether a live node that is not loading is still waited for.
    fn may_recover(&mut self, restore: Uuid, node: NodeId) -> bool {
        let since = *self.failing.entry((restore, node)).or_insert_with(clock::now);
        clock::now().since_us(since) < FAILING_PATIENCE.as_micros() as u64
    }

    /// Has a node begin or go on, unless it was ordered to a moment ago.
    async fn order(&mut self, restore: Uuid, node: NodeId, share: &v1::RestoreShare, order: &v1::RestoreOrder) {
        let pause = match (share.state(), share.retry) {
            (State::Stopped, true) => AGAIN,
            (State::Stopped, false) => AGAIN_DAMAGED,
            _ => Duration::ZERO,
        };
        let last = self.ordered.get(&(restore, node));
        if last.is_some_and(|last| clock::now().since_us(*last) < pause.as_micros() as u64) {
            return;
        }
        if !share.error.is_empty() {
            tracing::warn!(%restore, node = node.0, error = share.error, "resuming a restore task that stopped");
        }
        self.ordered.insert((restore, node), clock::now());
        let begun = self.context.call_task(node, call(restore, v1::RestoreAction::Begin, Some(order.clone()))).await;
        if let Err(error) = begun {
            tracing::warn!(%restore, node = node.0, error, "cannot start a node's restore task");
            self.errors.insert((restore, node), error);
        }
    }

    async fn finish(&mut self, restore: Uuid) {
        match self.context.cluster.log.propose(Entry::Restored(restore), PROPOSE_TIMEOUT).await {
            Ok(_) => tracing::info!(%restore, "restore complete; its tables are open"),
            Err(error) => {
                tracing::warn!(%restore, %error, "cannot record a completed restore in the metadata log; retrying")
            }
        }
    }

    /// Records the nodes that have loaded. The entry that completes a quorum opens the tables.
    async fn finish_on_quorum(&self, restore: Uuid, nodes: &[NodeId], absent: &BTreeSet<NodeId>) {
        for node in nodes.iter().filter(|node| !absent.contains(node)) {
            if let Err(error) =
                self.context.cluster.log.propose(Entry::task_restored(restore, *node), PROPOSE_TIMEOUT).await
            {
                return tracing::warn!(%restore, %error, "cannot record in the metadata log that a quorum has loaded a restore; retrying");
            }
        }
        tracing::warn!(%restore, ?absent, "restore complete on a quorum; its tables are open, and the absent nodes catch up later");
    }

    /// Sees to it that a backup follows on a restore that has ended: on every node, since the one that drove it may be
    /// gone by now.
    fn follow(&mut self, state: &ClusterState) {
        let now = state.restores().iter().map(|(restore, known)| (*restore, known.tables.clone())).collect();
        let before = std::mem::replace(&mut self.under_way, now);
        // Of one that was given up no table is left.
        let is_done = |(restore, tables): (&Uuid, &BTreeSet<TableId>)| {
            !self.under_way.contains_key(restore) && tables.iter().any(|table| state.table(*table).is_some())
        };
        // Backups that did not count a node while it caught up may have failed for lack of a quorum.
        let pending = std::mem::replace(&mut self.catching_up, state.catch_ups().map(|(restore, _)| restore).collect());
        if before.iter().any(is_done) || !pending.is_subset(&self.catching_up) {
            self.context.backups.iter().for_each(|backups| backups.begin_after_restore());
        }
    }

    /// Tells the nodes of restores that are over.
    async fn end(&mut self, state: &ClusterState) {
        let over: Vec<Uuid> =
            self.ended.keys().filter(|restore| !state.restores().contains_key(restore)).copied().collect();
        for restore in over {
            // A node that catches up keeps its task.
            let is_pending = |node: &NodeId| state.catch_up(restore).is_some_and(|open| open.pending.contains(node));
            let nodes = self.ended.remove(&restore).unwrap_or_default();
            let (mut silent, nodes): (Vec<NodeId>, Vec<NodeId>) = nodes.into_iter().partition(is_pending);
            let ends =
                nodes.iter().map(|node| self.context.call_task(*node, call(restore, v1::RestoreAction::End, None)));
            let told = join_all(ends).await;
            silent.extend(nodes.iter().zip(told).filter(|(_, told)| told.is_err()).map(|(node, _)| *node));
            self.ordered.retain(|(of, _), _| *of != restore);
            self.errors.retain(|(of, _), _| *of != restore);
            self.failing.retain(|(of, _), _| *of != restore);
            let is_there = |node: &NodeId| state.ring().node(*node).is_some();
            if silent.iter().any(is_there) {
                self.ended.insert(restore, silent);
            }
        }
    }
}
