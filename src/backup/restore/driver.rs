//! Drives a restore: starts a task on every node, and opens the tables once all tasks are done, or once a quorum of
//! every vnode is done and the other nodes are down or keep failing.
//!
//! ```text
//!   RestoreBegun in the metadata ─► the lowest node that is seen alive drives
//!        every node: start or resume ─► poll ─► all done ─► Restored
//!                     ▲   └─ stopped: retry after a pause ─┘
//!        RestoreGivenUp in the metadata ─► every node: end
//! ```
//!
//! The caller works in rounds: [`Driver::follow`], then [`Driver::drive`]. It carries out each action, reports its
//! result, and carries out the actions that this returns before it takes the next one.
//!
//! The driver keeps nothing durable: the metadata says what to do, and the nodes say what is done. Any node can take
//! over, and two drivers at a time do no harm, because starting a running task has no effect.
//!
//! **Invariant:** a node is recorded as loaded only after it has said so itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use trefoil_meta::metadata::{ClusterState, Entry, Outage};
use trefoil_model::{Instant, NodeId, TableId};
use uuid::Uuid;

/// The pause before a stopped task is started again: if a retry may help, and if something must be repaired first.
pub(super) const RETRY_US: u64 = 2_000_000;
const RETRY_DAMAGED_US: u64 = 30_000_000;

/// How long a live node whose task keeps stopping is waited for before the tables open without it.
const FAILING_PATIENCE_US: u64 = 10_000_000;

/// The state of one node's task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum TaskState {
    /// Not started since the node's last start.
    #[default]
    Absent,
    /// Loading.
    Running,
    /// All data is live.
    Done,
    /// Failed.
    Stopped {
        /// The cause.
        error: String,
        /// Whether a retry may help.
        retry: bool,
    },
}

/// A node's report on its task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskProgress {
    /// The state.
    pub state: TaskState,
    /// The bytes that the latest attempt has loaded.
    pub bytes_loaded: u64,
}

/// An action that the caller of a [`Driver`] must carry out. All but `BackUp` name a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start a backup, because restored data is in no log.
    BackUp,
    /// End the tasks of these nodes, then call [`Driver::on_ended`].
    End(Uuid, Vec<NodeId>),
    /// Ask these nodes for their progress, then call [`Driver::on_progress`].
    Poll(Uuid, Vec<NodeId>),
    /// Start or resume a node's task, which stopped with the given error if any. Then call
    /// [`Driver::on_started`].
    Start(Uuid, NodeId, Option<String>),
    /// Propose `Entry::Restored`.
    Open(Uuid),
    /// Propose the entries, up to the first failure. They record the loaded nodes, and open the tables.
    OpenOnQuorum {
        /// The restore.
        restore: Uuid,
        /// The entries.
        entries: Vec<Entry>,
        /// The nodes that will catch up.
        absent: BTreeSet<NodeId>,
    },
}

/// The restore driver of one node.
#[derive(Debug, Default)]
pub struct Driver {
    /// The running restores and their tables as of the last round, whichever node drives them.
    under_way: BTreeMap<Uuid, BTreeSet<TableId>>,
    /// The restores that some node had yet to catch up on, as of the last round.
    catching_up: BTreeSet<Uuid>,
    /// When each node was last asked to start or resume its task.
    ordered: BTreeMap<(Uuid, NodeId), Instant>,
    /// When each node was first found not to be loading.
    failing: BTreeMap<(Uuid, NodeId), Instant>,
    /// The last error of each node that has loaded nothing since.
    errors: BTreeMap<(Uuid, NodeId), String>,
    /// The restores that this node has driven, each with the nodes that have yet to confirm its end.
    ended: BTreeMap<Uuid, Vec<NodeId>>,
}

impl Driver {
    /// Starts a round, on every node. Returns the actions for restores that are over.
    pub fn follow(&mut self, state: &ClusterState) -> Vec<Action> {
        let mut actions = Vec::from_iter(self.has_completed(state).then_some(Action::BackUp));
        for (restore, nodes) in self.ended.iter().filter(|(restore, _)| !state.loads().closed().contains_key(restore)) {
            // A node that catches up keeps its task.
            let is_pending =
                |node: &NodeId| state.loads().catch_up(*restore).is_some_and(|open| open.pending.contains(node));
            actions.push(Action::End(*restore, nodes.iter().copied().filter(|node| !is_pending(node)).collect()));
        }
        actions
    }

    /// Whether a restore or a catch-up has completed since the last round. Every node watches for that, because the
    /// one that drove it may be gone.
    fn has_completed(&mut self, state: &ClusterState) -> bool {
        let now = state.loads().closed().iter().map(|(restore, known)| (*restore, known.tables.clone())).collect();
        let before = std::mem::replace(&mut self.under_way, now);

        // A cancelled restore leaves none of its tables.
        let is_done = |(restore, tables): (&Uuid, &BTreeSet<TableId>)| {
            !self.under_way.contains_key(restore) && tables.iter().any(|table| state.schema().table(*table).is_some())
        };

        // Backups that did not count a node while it caught up may have failed for lack of a quorum.
        let pending =
            std::mem::replace(&mut self.catching_up, state.loads().catch_ups().map(|(restore, _)| restore).collect());
        before.iter().any(is_done) || !pending.is_subset(&self.catching_up)
    }

    /// Reports the nodes that have confirmed an [`Action::End`]. The others are asked again in the next round.
    pub fn on_ended(&mut self, state: &ClusterState, restore: Uuid, confirmed: &[NodeId]) {
        let mut left = self.ended.remove(&restore).unwrap_or_default();
        left.retain(|node| !confirmed.contains(node));

        self.ordered.retain(|(of, _), _| *of != restore);
        self.errors.retain(|(of, _), _| *of != restore);
        self.failing.retain(|(of, _), _| *of != restore);

        if left.iter().any(|node| state.ring().node(*node).is_some()) {
            self.ended.insert(restore, left);
        }
    }

    /// Continues a round with the running restores, which only the lowest live node drives.
    pub fn drive(&mut self, state: &ClusterState, is_lowest_alive: bool) -> Vec<Action> {
        if !is_lowest_alive {
            self.errors.clear();
            return Vec::new();
        }

        let nodes: Vec<NodeId> = state.ring().data_nodes().map(|node| node.id).collect();
        let poll = |restore: &Uuid| {
            self.ended.insert(*restore, nodes.clone());
            Action::Poll(
                *restore,
                nodes.iter().copied().filter(|node| !state.loads().has_loaded(*restore, *node)).collect(),
            )
        };
        state.loads().closed().keys().map(poll).collect()
    }

    /// Reports the answer of every node of an [`Action::Poll`]. The error of a call is only shown in the alarm.
    pub fn on_progress(
        &mut self,
        state: &ClusterState,
        restore: Uuid,
        answers: Vec<(NodeId, Result<TaskProgress, impl Display>)>,
        outage: &Outage,
        now: Instant,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut loaded = Vec::new();
        let mut absent = BTreeSet::new();
        let mut waits = false;
        for (node, answer) in answers {
            let key = (restore, node);
            self.record_error(key, &answer);
            waits |= match answer.map(|progress| progress.state) {
                Ok(TaskState::Done) => {
                    loaded.push(node);
                    continue;
                }
                Ok(TaskState::Running) => true,
                Ok(task) => {
                    actions.extend(self.start(key, task, now));
                    self.may_recover(key, now)
                }
                Err(_) => !outage.down().contains(&node) && self.may_recover(key, now),
            };
            absent.insert(node);
        }

        let Some(known) = state.loads().closed().get(&restore).filter(|_| !waits) else { return actions };
        if absent.is_empty() {
            actions.push(Action::Open(restore));
        } else if outage.needed(state, &known.tables, &absent).is_empty() {
            let mut entries: Vec<Entry> = loaded.into_iter().map(|node| Entry::task_restored(restore, node)).collect();
            if !state.needed_for_quorum(&known.tables, &absent).is_empty() {
                entries.push(Entry::RestoreOpenedInOutage(restore));
            }
            actions.push(Action::OpenOnQuorum { restore, entries, absent });
        }
        actions
    }

    /// Reports when an [`Action::Start`] was sent and answered, and its error. Starts are sent one after another, so
    /// the time spent on slow ones must count neither as a node's pause nor against its patience.
    pub fn on_started(&mut self, key: (Uuid, NodeId), (sent_at, now): (Instant, Instant), error: Option<String>) {
        let decided_at = self.ordered.insert(key, sent_at);
        if let Some(since) = self.failing.get_mut(&key).filter(|since| Some(**since) == decided_at) {
            *since = now;
        }
        self.errors.extend(error.map(|error| (key, error)));
    }

    /// Records a node's error, or forgets it once the node makes progress.
    fn record_error(&mut self, key: (Uuid, NodeId), answer: &Result<TaskProgress, impl Display>) {
        match answer {
            Err(error) => self.errors.insert(key, error.to_string()),
            Ok(TaskProgress { state: TaskState::Stopped { error, .. }, .. }) => self.errors.insert(key, error.clone()),
            Ok(progress) if progress.state == TaskState::Done || progress.bytes_loaded > 0 => self.errors.remove(&key),
            Ok(_) => None,
        };
    }

    /// The message of the alarm for a restore that cannot finish without a node that is down or failing.
    pub fn alarm(&self, state: &ClusterState, outage_of: impl Fn(Uuid) -> Outage) -> Option<String> {
        state.loads().closed().iter().filter(|_| !self.errors.is_empty()).find_map(|(restore, known)| {
            let failing = self.errors.keys().filter(|(of, _)| of == restore).map(|(_, node)| *node).collect();
            let needed = outage_of(*restore).needed(state, &known.tables, &failing);
            let (node, error) = needed.iter().find_map(|node| Some((node.0, self.errors.get(&(*restore, *node))?)))?;
            Some(format!(
                "a restore waits for node {node}: {error}; fix that, or run `trefoil restore cancel {restore}`"
            ))
        })
    }

    /// Whether a live node that is not loading is still waited for.
    fn may_recover(&mut self, key: (Uuid, NodeId), now: Instant) -> bool {
        now.since_us(*self.failing.entry(key).or_insert(now)) < FAILING_PATIENCE_US
    }

    /// Starts a task, unless it has stopped soon after its last start.
    fn start(&mut self, key: (Uuid, NodeId), task: TaskState, now: Instant) -> Option<Action> {
        let (pause_us, error) = match task {
            TaskState::Stopped { error, retry } => (if retry { RETRY_US } else { RETRY_DAMAGED_US }, Some(error)),
            _ => (0, None),
        };

        if self.ordered.get(&key).is_some_and(|last| now.since_us(*last) < pause_us) {
            return None;
        }
        self.ordered.insert(key, now);
        Some(Action::Start(key.0, key.1, error))
    }
}

#[cfg(test)]
mod tests {
    use super::{Driver, FAILING_PATIENCE_US, Instant, NodeId, RETRY_US, TaskState, Uuid};

    #[test]
    fn a_slow_start_uses_up_neither_the_pause_nor_the_patience() {
        let (mut driver, key, late) = (Driver::default(), (Uuid::nil(), NodeId(1)), 2 * FAILING_PATIENCE_US);
        let stopped = || TaskState::Stopped { error: "the bucket is down".to_owned(), retry: true };
        assert!(driver.start(key, TaskState::Absent, Instant(0)).is_some() && driver.may_recover(key, Instant(0)));
        driver.on_started(key, (Instant(late), Instant(late)), None);
        assert!(
            driver.start(key, stopped(), Instant(late + 1)).is_none() && driver.may_recover(key, Instant(late + 1))
        );

        // A retry does not renew the patience.
        let retried = Instant(late + RETRY_US);
        assert!(driver.start(key, stopped(), retried).is_some());
        driver.on_started(key, (retried, retried), None);
        assert!(!driver.may_recover(key, Instant(late + FAILING_PATIENCE_US)));
    }
}
