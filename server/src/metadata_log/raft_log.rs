//! [`MetadataLog`] on Raft: the parts put together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::error::{Fatal, InitializeError, RaftError};
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::{Config, EmptyNode, RaftMetrics, SnapshotPolicy};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use trefoil::metadata::{ClusterState, Entry, Epoch, Level};
use trefoil::model::NodeId;
use trefoil::{Error, Result};
use trefoil_proto::v1::{CallKind, PinLevelCall};

use super::files::{Files, Saved};
use super::gate::{self, DirectoryCheck, Gate};
use super::held::Held;
use super::log_store::LogStore;
use super::machine::Machine;
use super::network::Network;
use super::recovery::Standing;
use super::types::{Raft, Types, Vote, VoterId};
use super::wire::{SnapshotMessage, Wire};
use super::{MetadataLog, ProposeError, Proposed, Timing, propose, pull, voters};
use crate::net::rpc::{CallError, PeerRpc};

/// The node that decides the birth of a cluster: the first of the initial members.
const FOUNDER: NodeId = NodeId(1);
/// Entries after which Raft may forget those that the state contains.
const SNAPSHOT_EVERY_ENTRIES: u64 = 500;
/// Entries that a voter keeps for voters that are a little behind.
const KEPT_ENTRIES: u64 = 200;
/// Peers that are heard of while a fetch is under way.
const HEARD_MAX: usize = 8;

/// This node's part in the metadata log.
pub struct RaftLog {
    held: Arc<Held>,
    rpc: Arc<dyn PeerRpc>,
    voters: BTreeSet<NodeId>,
    part: Part,
    dropped_out: Arc<OnceLock<String>>,
}

/// What a node does for the log.
enum Part {
    Voter { raft: Raft, files: Files, gate: Arc<Gate>, recovery: OnceLock<JoinHandle<Option<()>>> },
    Follower { heard: mpsc::Sender<(NodeId, Epoch)>, task: JoinHandle<()> },
}

impl RaftLog {
    /// Stands for election until there is a leader, in the first term of a cluster: everybody waits for one, and nobody
    /// has heard of another. Waits longer from time to time, from `first` to `longest`.
    pub(crate) async fn campaign(&self, first: Duration, longest: Duration) {
        let Part::Voter { raft, gate, .. } = &self.part else { return };
        let mut pause = first;
        while gate.is_open() && raft.metrics().borrow().current_leader.is_none() {
            // A refusal says that Raft has stopped: then nothing is left to be won.
            if raft.trigger().elect().await.is_err() {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
    }

    /// Takes part as the directory says. Its tasks run on the current runtime.
    pub(crate) async fn open(
        files: Files,
        saved: Saved,
        rpc: Arc<dyn PeerRpc>,
        timing: Timing,
    ) -> Result<Arc<RaftLog>> {
        let voters = voters(saved.state.ring());
        let (held, position) = Held::new(files.clone(), saved);
        let dropped_out = Arc::<OnceLock<String>>::default();
        let part = if voters.contains(&held.me()) {
            let gate = Arc::new(prepare_start(&files, &held, timing)?);
            let store = LogStore::open(files.clone())?;
            let machine = Machine::new(Arc::clone(&held), position);
            let config = Arc::new(Config { enable_elect: gate.is_open(), ..raft_config(&held.state(), timing)? });
            let network = Network(Arc::clone(&rpc));
            let raft = Raft::new(held.me().into(), config, network, store, machine).await.map_err(not_started)?;
            tokio::spawn(notice_end(raft.metrics(), Arc::clone(&dropped_out)));
            if held.me() == FOUNDER && gate.is_open() {
                found(&raft, &voters).await?;
            }
            files.wait_for_room(true);
            Part::Voter { raft, files, gate, recovery: OnceLock::new() }
        } else {
            let (heard, news) = mpsc::channel(HEARD_MAX);
            let task = tokio::spawn(pull::follow(Arc::clone(&held), Arc::clone(&rpc), timing.pull, news));
            Part::Follower { heard, task }
        };
        let log = Arc::new(RaftLog { held, rpc, voters, part, dropped_out });
        if let Part::Voter { raft, files, gate, recovery } = &log.part
            && !gate.is_open()
        {
            recovery
                .get_or_init(|| tokio::spawn(gate::recover(log.clone(), raft.clone(), files.clone(), gate.clone())));
        }
        Ok(log)
    }

    /// Why this voter does not vote, while it recovers from a data directory that may be an older copy.
    pub(crate) fn recovery(&self) -> Option<String> {
        let Part::Voter { gate, .. } = &self.part else { return None };
        gate.waits_for().map(|event| gate::explain(&event))
    }

    /// Why this node votes no more and follows no more though it should: set if that happens, and then until a restart.
    pub fn dropped_out(&self) -> &Arc<OnceLock<String>> {
        &self.dropped_out
    }

    /// The latest epoch that any other member has, of those that answer within `patience`. If that is later than the state
    /// here, it is on its way.
    pub async fn furthest(&self, patience: Duration) -> Epoch {
        let (peer, epoch) = pull::furthest(&self.held, &*self.rpc, patience).await;
        self.hear(peer, epoch);
        epoch
    }

    pub(super) fn id(&self) -> NodeId {
        self.held.me()
    }

    pub(super) fn held(&self) -> &Arc<Held> {
        &self.held
    }

    pub(super) fn rpc(&self) -> &dyn PeerRpc {
        &*self.rpc
    }

    pub(super) fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    pub(super) fn raft(&self) -> Option<&Raft> {
        match &self.part {
            Part::Voter { raft, .. } => Some(raft),
            Part::Follower { .. } => None,
        }
    }

    pub(super) fn hear(&self, peer: NodeId, epoch: Epoch) {
        if let Part::Follower { heard, .. } = &self.part
            && epoch > self.held.state().epoch()
        {
            // A full queue means that a fetch is under way, or about to be, which brings this news too.
            heard.try_send((peer, epoch)).ok();
        }
    }

    async fn answer(&self, kind: CallKind, body: Bytes) -> Result<Bytes, CallError> {
        let garbled = |error: Error| CallError::Refused(error.to_string());
        match kind {
            CallKind::Metadata => Ok(self.held.newer_than(pull::read_question(body).map_err(garbled)?).encode()),
            CallKind::Propose => {
                let (wait, entry) = propose::read_question(body).map_err(garbled)?;
                // What cannot be read must not get into the log: no node could apply it, now or ever.
                if !entry.is_empty() {
                    Entry::decode(entry.clone()).map_err(garbled)?;
                }
                Ok(self.propose_here(entry, wait).await.encode())
            }
            CallKind::PinLevel => {
                let call: PinLevelCall = prost::Message::decode(body).map_err(refused)?;
                let (held, level) = (Arc::clone(&self.held), Level(call.level));
                tokio::task::spawn_blocking(move || held.pin(level)).await.map_err(refused)?.map_err(refused)?;
                Ok(Bytes::new())
            }
            _ => self.answer_voter(kind, body).await,
        }
    }

    async fn answer_voter(&self, kind: CallKind, body: Bytes) -> Result<Bytes, CallError> {
        let garbled = |error: Error| CallError::Refused(error.to_string());
        let Part::Voter { raft, gate, .. } = &self.part else {
            return Err(CallError::Refused(format!("{} is not a voter", self.id())));
        };
        match kind {
            CallKind::RaftAppend => {
                let request: AppendEntriesRequest<Types> = Wire::decode(body).map_err(garbled)?;
                gate.admit(|permit| permit.follows(request.vote.leader_id)).await?;
                Ok(raft.append_entries(request).await.map_err(refused)?.encode())
            }
            CallKind::RaftVote => {
                let request: VoteRequest<VoterId> = Wire::decode(body).map_err(garbled)?;
                let is_probe = request == gate::probe();
                if !is_probe {
                    let candidate = Standing { ballot: request.vote.leader_id, last: request.last_log_id };
                    gate.admit(|permit| permit.considers(&candidate)).await?;
                }
                // Read first: the answer must not pair the log from before a recovery with the verdict after it.
                let is_intact = gate.is_intact();
                let mut response = raft.vote(request).await.map_err(refused)?;
                response.vote_granted |= is_probe && !is_intact;
                Ok(response.encode())
            }
            CallKind::RaftSnapshot => {
                let SnapshotMessage { vote, snapshot } = Wire::decode(body).map_err(garbled)?;
                // Raft takes no error for an answer here either: what it cannot install must not get to it.
                let (held, state) = (Arc::clone(&self.held), Bytes::clone(&snapshot.snapshot));
                let read = tokio::task::spawn_blocking(move || held.read(state).map(drop)).await;
                read.map_err(refused)?.map_err(garbled)?;
                gate.admit(|permit| permit.follows(vote.leader_id)).await?;
                Ok(raft.install_full_snapshot(vote, snapshot).await.map_err(refused)?.encode())
            }
            _ => Err(CallError::Refused(format!("{} is not a metadata log request", kind.as_str_name()))),
        }
    }
}

/// Prepares a voter's files for its start, and returns the gate that it starts with.
fn prepare_start(files: &Files, held: &Held, timing: Timing) -> Result<Gate> {
    if held.state().ring().nodes().count() == 1 {
        return Ok(Gate::open(timing));
    }
    // Raft would resume a former leader in its old term, where it could give used log ids to new entries.
    let me = VoterId::from(held.me());
    if let Some(vote) = files.read_vote()?.filter(|vote| vote.committed && vote.leader_id.node_id == me) {
        files.write_vote(&Vote { committed: false, ..vote })?;
    }
    // The cluster is still forming if this node's first start is not in the log. Its handshake comes after that entry.
    let is_new = !held.state().has_started(held.me());
    let is_suspect = files.is_suspect(is_new)?;
    files.mark_suspect(is_suspect)?;
    let gate = if is_new && !is_suspect { Gate::open(timing) } else { Gate::closed(is_suspect, timing) };
    if is_new {
        gate.checked(DirectoryCheck::default());
    }
    Ok(gate)
}

fn refused(error: impl std::fmt::Display) -> CallError {
    CallError::Refused(error.to_string())
}

fn not_started(error: impl std::fmt::Display) -> Error {
    Error::invalid("metadata log", error.to_string())
}

/// Waits for the end of Raft, and says so if nobody asked for it: it stops for good at the first failure of its files,
/// and whatever is asked of it from then on is refused.
async fn notice_end(mut metrics: watch::Receiver<RaftMetrics<VoterId, EmptyNode>>, dropped_out: Arc<OnceLock<String>>) {
    let ended = metrics.wait_for(|now| now.running_state.is_err()).await;
    let cause = match ended.map(|last| last.running_state.clone()) {
        Ok(Ok(()) | Err(Fatal::Stopped)) => return,
        Ok(Err(fatal)) => fatal.to_string(),
        Err(_) => "the Raft task exited".to_owned(),
    };
    let text = format!("the metadata log has stopped on this node: {cause}; check the disk, then restart the node");
    tracing::error!("{text}");
    dropped_out.get_or_init(|| text);
}

/// Gives a new log its voters. Only ever done by the founder, so that no second log can begin beside the first.
async fn found(raft: &Raft, voters: &BTreeSet<NodeId>) -> Result<()> {
    let members: BTreeMap<VoterId, EmptyNode> = voters.iter().map(|id| (VoterId::from(*id), EmptyNode {})).collect();
    match raft.initialize(members).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(not_started(error)),
    }
}

fn raft_config(state: &ClusterState, timing: Timing) -> Result<Config> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: state.name().into(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        install_snapshot_timeout: 10_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY_ENTRIES),
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        replication_lag_threshold: SNAPSHOT_EVERY_ENTRIES * 2,
        ..Config::default()
    };
    config.validate().map_err(not_started)
}

impl MetadataLog for RaftLog {
    fn me(&self) -> NodeId {
        self.id()
    }

    fn leader(&self) -> Option<NodeId> {
        match &self.part {
            Part::Voter { raft, .. } => raft.metrics().borrow().current_leader.map(NodeId::from),
            Part::Follower { .. } => None,
        }
    }

    fn state(&self) -> Arc<ClusterState> {
        self.held.state()
    }

    fn pinned_level(&self) -> Level {
        self.held.pinned_level()
    }

    fn watch(&self) -> watch::Receiver<Epoch> {
        self.held.watch()
    }

    fn propose(&self, entry: Entry, deadline: Duration) -> BoxFuture<'_, Result<Proposed, ProposeError>> {
        async move { self.propose_anywhere(&entry, deadline).await }.boxed()
    }

    fn heard(&self, peer: NodeId, epoch: Epoch) {
        self.hear(peer, epoch);
    }

    fn directory_checked(&self, is_older: bool, quorum_suffices: bool) {
        if let Part::Voter { gate, .. } = &self.part {
            gate.checked(DirectoryCheck { is_older, quorum_suffices });
        }
    }

    fn handle(&self, kind: CallKind, body: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>> {
        self.answer(kind, body).boxed()
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        async move {
            match &self.part {
                Part::Voter { raft, files, recovery, .. } => {
                    recovery.get().inspect(|task| task.abort());
                    files.wait_for_room(false);
                    if let Err(error) = raft.shutdown().await {
                        tracing::warn!(%error, "the metadata log did not stop cleanly");
                    }
                }
                Part::Follower { task, .. } => task.abort(),
            }
        }
        .boxed()
    }
}
