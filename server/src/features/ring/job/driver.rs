//! Runs [`trefoil_cluster::topology::Driver`] and the [`Sizer`] on the leader of the metadata log: observes the members, and
//! proposes their entries.
//!
//! ```text
//!  CALL_KIND_OBSERVE             one byte, 1 to ask for sizes  ─►  Observation
//!  CALL_KIND_TOPOLOGY_PROGRESS   empty                         ─►  Progress
//!                                the byte 1                    ─►  RingTargetDelay
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use trefoil_cluster::topology::sizing::{Delay, Situation, Sizer};
use trefoil_cluster::topology::{self, Limits, Observation, Observations, Progress};
use trefoil_meta::events::Topic;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Plan, TopologyChange};
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1::{CallKind, RingTargetDelay};
use uuid::Uuid;

use super::observe::{observe, silent_ms};
use crate::clock;
use crate::cluster::Cluster;
use crate::event_queue::EventQueue;

/// The pause between two steps.
const TICK: Duration = Duration::from_millis(500);
/// A member that takes longer to answer is absent from one step.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout if sizes are requested, for which the member reads the indexes of its SSTables.
const SIZES_TIMEOUT: Duration = Duration::from_secs(15);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// One node's part in driving plans and replacements.
pub(crate) struct Driver {
    cluster: Arc<Cluster>,
    limits: Mutex<Limits>,
    /// The result of the latest step on this node; empty unless it leads.
    progress: Mutex<Progress>,
    size_delay: Mutex<Option<Delay>>,
    pub(crate) events: Arc<EventQueue>,
}

impl Driver {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Driver {
        Driver {
            cluster,
            limits: Mutex::default(),
            progress: Mutex::default(),
            size_delay: Mutex::default(),
            events: Arc::default(),
        }
    }

    /// This node's settings for planning and driving.
    pub(crate) fn limits(&self) -> Limits {
        *self.limits.lock()
    }

    /// Replaces the settings, from the next step on.
    pub(crate) fn set_limits(&self, limits: Limits) {
        *self.limits.lock() = limits;
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut driver = topology::Driver::default();
        let mut sizer = Sizer::default();
        let started = clock::now();
        loop {
            clock::sleep_about(TICK).await;
            let state = self.cluster.state();
            if !self.cluster.log.is_leader() || !self.has_work(&state) {
                (driver, sizer, *self.progress.lock(), *self.size_delay.lock()) = Default::default();
                continue;
            }

            let observations = self.observe(false).await;
            let limits = self.limits();
            let now_ms = clock::now().since_us(started) / 1_000;
            let alive = self.cluster.shared.peers.alive().iter().chain(observations.keys()).copied().collect();
            let situation =
                Situation { state: &state, alive: &alive, observations: &observations, limits: &limits, now_ms };
            let step = driver.step(&state, &observations, &limits, now_ms);
            let size_step = sizer.step(situation);

            let streamed = observations.iter().map(|(node, seen)| (*node, seen.streamed)).collect_map();
            *self.progress.lock() = Progress { waiting: step.waiting, streamed };
            self.size_delay.lock().clone_from(&size_step.delay);

            let entries: Vec<Entry> = step.entries.into_iter().filter(|entry| size_step.allows(entry)).collect();
            for entry in entries.into_iter().chain(size_step.entry) {
                self.propose(entry).await;
            }

            if let Some(goal) = size_step.goal {
                let observations = &self.observe(true).await;
                let plan = Plan { id: Uuid::new_v4(), started: Stamp(clock::wall_us()), ..Plan::default() };
                if let Some(entry) = sizer.start(Situation { observations, ..situation }, goal, plan) {
                    self.propose(entry).await;
                }
            }
        }
    }

    /// Whether a step could do anything. An idle cluster makes no calls.
    fn has_work(&self, state: &ClusterState) -> bool {
        let ring = state.ring();
        let alive = self.cluster.shared.peers.alive();
        let limits = self.limits();
        let silent_ms = silent_ms(&self.cluster.shared, state);

        // Without a spare, a step can only report that the replacement is overdue.
        let has_spare = ring.spares().next().is_some();
        let is_overdue = |node: NodeId| silent_ms.get(&node).is_some_and(|ms| *ms >= limits.replace_after_ms);
        let mut dead = ring.data_nodes().filter(|node| !alive.contains(&node.id));
        let may_replace = limits.replace_after_ms > 0 && dead.any(|node| has_spare || is_overdue(node.id));
        may_replace || topology::Driver::has_work(state) || Sizer::has_work(state, &alive, &silent_ms, &limits)
    }

    async fn propose(&self, entry: Entry) {
        let applied = self.cluster.log.propose(entry.clone(), PROPOSE_TIMEOUT).await.map(|proposed| proposed.applied);
        match (applied, entry) {
            (Err(error), _) => tracing::warn!(%error, "cannot record a topology change; retrying"),
            (Ok(Applied::Changed), Entry::Topology(change)) => {
                log(&change);
                if let TopologyChange::Remove { node, spare: Some(spare) } = change {
                    let text = format!("node {} replaces node {} automatically", spare.0, node.0);
                    self.events.record(Topic::Node, &text, "it was silent for topology.replace_after_s");
                }
            }
            (Ok(_), _) => {}
        }
    }

    /// The observations of all members that answer.
    pub(crate) async fn observe(&self, with_bytes: bool) -> Observations {
        let state = self.cluster.state();
        let alive = BTreeSet::clone(&self.cluster.shared.peers.alive());
        let members = state.expected_members(&alive);
        let calls: Vec<_> = members.map(|node| self.observe_one(node.id, with_bytes)).collect();
        join_all(calls).await.into_iter().flatten().collect_map()
    }

    async fn observe_one(&self, node: NodeId, with_bytes: bool) -> Option<(NodeId, Observation)> {
        if node == self.cluster.node() {
            return Some((node, observe(&self.cluster, with_bytes).await));
        }

        let timeout = if with_bytes { SIZES_TIMEOUT } else { OBSERVE_TIMEOUT };
        let body = Bytes::from(vec![u8::from(with_bytes)]);
        let answer = self.cluster.rpc.call(node, CallKind::Observe, body, timeout).await.ok()?;
        let invalid =
            |error: &trefoil_model::Error| tracing::warn!(node = node.0, %error, "ignoring an invalid observation");
        Some((node, Observation::decode(answer).inspect_err(invalid).ok()?))
    }

    /// The leader's latest progress, or why it is unknown.
    pub(crate) async fn progress(&self) -> Result<Progress, String> {
        let (leader, answer) = self.ask_leader(Bytes::new()).await?;
        Progress::decode(answer).map_err(|error| format!("node {}: {error}", leader.0))
    }

    /// Why the leader does not take the next step towards the declared size, or why that is unknown.
    pub(crate) async fn size_delay(&self) -> Result<RingTargetDelay, String> {
        let (leader, answer) = self.ask_leader(Bytes::from_static(&[1])).await?;
        RingTargetDelay::decode(answer).map_err(|error| format!("node {}: {error}", leader.0))
    }

    async fn ask_leader(&self, body: Bytes) -> Result<(NodeId, Bytes), String> {
        let leader = self.cluster.log.locate_leader().await;
        let leader = leader.ok_or("the metadata log is electing a leader")?;
        let answer = match leader == self.cluster.node() {
            true => self.answer(CallKind::TopologyProgress, body).await.map_err(Into::into),
            false => self.cluster.rpc.call(leader, CallKind::TopologyProgress, body, PROGRESS_TIMEOUT).await,
        };
        Ok((leader, answer.map_err(|error| format!("node {}, which drives plans, is {error}", leader.0))?))
    }

    /// Answers the calls of another node's driver.
    pub(crate) async fn answer(&self, kind: CallKind, body: Bytes) -> Result<Bytes, Status> {
        match (kind, &body[..]) {
            (CallKind::Observe, [sizes @ (0 | 1)]) => Ok(observe(&self.cluster, *sizes == 1).await.encode().into()),
            (CallKind::TopologyProgress, []) => Ok(self.progress.lock().encode().into()),
            (CallKind::TopologyProgress, [1]) => {
                let delay = self.size_delay.lock().clone();
                let is_refusal = matches!(delay, Some(Delay::Refused(_)));
                let reason = delay.map(|delay| delay.to_string()).unwrap_or_default();
                Ok(RingTargetDelay { reason, is_refusal }.encode_to_vec().into())
            }
            _ => Err(Status::invalid_argument(format!("{} has an invalid body", kind.as_str_name()))),
        }
    }
}

fn log(change: &TopologyChange) {
    match change {
        TopologyChange::Advance { phase, vnodes } => {
            tracing::info!(phase = phase.name(), vnodes = vnodes.len(), "vnodes have entered a phase of their move");
        }
        TopologyChange::Finish { plan } => tracing::info!(%plan, "the plan has ended"),
        TopologyChange::Remove { node, spare: Some(spare) } => {
            tracing::warn!(node = node.0, spare = spare.0, "a spare replaces a node that has been silent for too long");
        }
        TopologyChange::Retire { node } => tracing::info!(node = node.0, "a node that was declared down has retired"),
        _ => {}
    }
}
