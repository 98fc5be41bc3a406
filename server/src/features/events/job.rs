//! Keeps this node's event log in the file `events`, and copies it to the voters, which are asked for the whole log.
//!
//! The log is informational: errors of the file are logged, and nothing waits for it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tonic::Status;
use trefoil_cluster::liveness::{State, View};
use trefoil_meta::events::{Event, Journal, Topic, changes};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId, Stamp};
use trefoil_proto::v1::CallKind;
use trefoil_storage::vfs::Vfs;

use crate::clock;
use crate::cluster::Cluster;
use crate::event_queue::EventQueue;
use crate::replication::off_runtime;

const FILE: &str = "events";

/// The interval between two rounds of recording, saving and sending.
const ROUND: Duration = Duration::from_millis(500);

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A node is recorded as down after this many microseconds of silence.
const DOWN_AFTER_US: u64 = 3_000_000;

/// This node's journal.
pub(crate) struct EventLog {
    cluster: Arc<Cluster>,
    journal: Mutex<Journal>,
}

impl EventLog {
    pub(crate) fn new(cluster: Arc<Cluster>) -> EventLog {
        EventLog { cluster, journal: Mutex::default() }
    }

    /// Answers another node: an empty body asks for the journal, and any other is a journal to merge.
    pub(crate) fn answer(&self, body: Bytes) -> Result<Bytes, Status> {
        if body.is_empty() {
            return Ok(self.journal.lock().encode().into());
        }
        let theirs = Journal::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.journal.lock().merge(theirs.events().iter().cloned());
        Ok(Bytes::new())
    }

    /// The events of this node and of the voters, and the voters that did not answer.
    pub(crate) async fn gather(&self) -> (Journal, Vec<NodeId>) {
        let voters = self.other_voters();
        let answers = join_all(voters.iter().map(|voter| self.call(*voter, Bytes::new()))).await;
        let (mut journal, mut absent) = (self.journal.lock().clone(), Vec::new());
        for (voter, answer) in voters.into_iter().zip(answers) {
            match answer.and_then(|answer| Journal::decode(answer).ok()) {
                Some(theirs) => _ = journal.merge(theirs.events().iter().cloned()),
                None => absent.push(voter),
            }
        }
        (journal, absent)
    }

    fn other_voters(&self) -> Vec<NodeId> {
        self.cluster.state().voters().iter().copied().filter(|voter| *voter != self.cluster.node()).collect()
    }

    async fn call(&self, node: NodeId, body: Bytes) -> Option<Bytes> {
        self.cluster.shared.peers.alive().contains(&node).then_some(())?;
        self.cluster.rpc.call(node, CallKind::Events, body, CALL_TIMEOUT).await.ok()
    }
}

/// Records the events of `queues`, of the metadata and of liveness, until it is dropped.
pub(crate) async fn run(log: Arc<EventLog>, queues: Vec<Arc<EventQueue>>, vfs: Arc<dyn Vfs>, directory: PathBuf) {
    let cluster = log.cluster.clone();
    let file = Arc::new(JournalFile { vfs, directory });
    let reading = file.clone();
    let mut saved = off_runtime(move || reading.read()).await.unwrap_or_default();
    log.journal.lock().merge(saved.events().iter().cloned());

    let mut state = cluster.state();
    let mut epochs = cluster.log.watch();
    log.journal.lock().record_recovery(&state, cluster.node(), now());
    let started = format!("node {} started", cluster.node().0);
    let mut own = vec![Event::new(now(), Topic::Node, &started, concat!("trefoild ", env!("CARGO_PKG_VERSION")))];
    let mut watcher = Watcher::default();
    let mut unsent = Unsent::default();

    loop {
        tokio::select! {
            () = clock::sleep_about(ROUND) => {}
            Ok(()) = epochs.changed() => {}
        }

        let before = std::mem::replace(&mut state, cluster.log.state());
        own.extend(queues.iter().flat_map(|queue| queue.take()));
        own.extend(watcher.detect_changes(&log, &state));
        let changed = {
            let mut journal = log.journal.lock();
            journal.merge(changes(&before, &state, now()).into_iter().chain(own.iter().cloned()));
            (*journal != saved).then(|| journal.clone())
        };

        if let Some(journal) = changed {
            let file = file.clone();
            let bytes = journal.encode();
            if let Some(Err(error)) = off_runtime(move || file.write(&bytes)).await {
                tracing::warn!(%error, "cannot write the file {FILE}; a restart may lose recent events");
            }
            saved = journal;
        }

        unsent.send(&log, std::mem::take(&mut own)).await;
    }
}

fn now() -> Stamp {
    Stamp(clock::wall_us())
}

/// The events that each voter still lacks. A voter that is not listed gets the whole journal.
#[derive(Default)]
struct Unsent(BTreeMap<NodeId, Journal>);

impl Unsent {
    async fn send(&mut self, log: &EventLog, new: Vec<Event>) {
        let voters = log.other_voters();
        let alive = log.cluster.shared.peers.alive().clone();
        self.0.retain(|voter, _| voters.contains(voter));
        for voter in voters {
            self.0.entry(voter).or_insert_with(|| log.journal.lock().clone()).merge(new.iter().cloned());
        }

        let due = self.0.iter_mut().filter(|(voter, unsent)| alive.contains(voter) && !unsent.events().is_empty());
        join_all(due.map(|(voter, unsent)| async move {
            if log.call(*voter, unsent.encode().into()).await.is_some() {
                *unsent = Journal::default();
            }
        }))
        .await;
    }
}

/// Records other nodes as down, up or on probation, while this node is the first trusted voter apart from them.
#[derive(Default)]
struct Watcher {
    silent_since: BTreeMap<NodeId, Instant>,
}

impl Watcher {
    fn detect_changes(&mut self, log: &EventLog, state: &ClusterState) -> Vec<Event> {
        let own = log.cluster.node();
        let peers = &log.cluster.shared.peers;
        let voters = state.voters();
        if !voters.contains(&own) {
            return Vec::new();
        }

        let views = peers.views();
        let alive = peers.alive();
        let causes = peers.health.causes();
        let mut events = Vec::new();
        // The last event of each text is all that counts, and this finds it in one pass.
        let journal = log.journal.lock();
        let liveness = journal.events().iter().filter(|event| event.topic == Topic::Node);
        let last: BTreeMap<&str, Stamp> = liveness.map(|event| (event.text.as_str(), event.at)).collect_map();

        for View { node, state: seen, reason, .. } in views {
            let is_alive = seen == State::Alive;
            let since = self.silent_since.entry(node).or_insert_with(clock::now);
            if is_alive {
                *since = clock::now();
            }

            let may_judge = |voter: &&NodeId| **voter != node && alive.contains(voter) && !causes.contains_key(voter);
            if voters.iter().find(may_judge) != Some(&own) {
                continue;
            }

            let down = format!("node {} is down", node.0);
            let up = format!("node {} is up", node.0);
            let was_down = last.get(down.as_str()) > last.get(up.as_str());
            if is_alive && was_down {
                events.push(Event::new(now(), Topic::Node, &up, &format!("node {} hears it again", own.0)));
            } else if !was_down && clock::now().since_us(*since) > DOWN_AFTER_US {
                let cause = format!("node {} does not hear it: {}", own.0, reason.unwrap_or_default());
                events.push(Event::new(now(), Topic::Node, &down, &cause));
            }

            let begun = format!("node {} is on probation", node.0);
            let ended = format!("node {} is trusted again", node.0);
            let was_on_probation = last.get(begun.as_str()) > last.get(ended.as_str());
            match causes.get(&node) {
                Some(cause) if !was_on_probation => {
                    events.push(Event::new(now(), Topic::Node, &begun, &format!("as node {} sees it: {cause}", own.0)));
                }
                None if was_on_probation && is_alive => {
                    events.push(Event::new(now(), Topic::Node, &ended, &format!("node {} gives it duties", own.0)));
                }
                _ => {}
            }
        }
        events
    }
}

struct JournalFile {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
}

impl JournalFile {
    fn read(&self) -> Journal {
        let bytes = trefoil_storage::vfs::read_if_present(&*self.vfs, &self.directory.join(FILE));
        let journal = bytes.and_then(|bytes| bytes.map_or(Ok(Journal::default()), Journal::decode));
        journal
            .inspect_err(|error| tracing::warn!(%error, "cannot read the file {FILE}; starting anew"))
            .unwrap_or_default()
    }

    fn write(&self, bytes: &[u8]) -> trefoil_model::Result<()> {
        trefoil_storage::vfs::replace(&*self.vfs, &self.directory, FILE, bytes)
    }
}
