//! Implements [`MetadataLog`] on Raft, by connecting the parts of this module.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinHandle;
use trefoil_cluster::liveness::probation::Candidacy;
use trefoil_meta::metadata::{ClusterState, Entry, Epoch, Level};
use trefoil_model::pacing::backoff;
use trefoil_model::{Error, NodeId, Result};
use trefoil_proto::v1::{CallKind, PinLevelCall};

use super::files::{Files, Saved};
use super::gate::{self, DirectoryCheck};
use super::held::Held;
use super::recovery::Standing;
use super::role::{self, Voter};
use super::types::{LogId, Raft, Types, Vote};
use super::wire::{AppendReply, SnapshotMessage, Wire};
use super::{MetadataLog, ProposeError, Proposed, RetiredTypes, Timing, fork, propose, pull};
use crate::net::rpc::{CallError, PeerRpc};
use crate::runtime::erased::{spawn, spawn_blocking};

/// The maximum number of reports of later epochs that are queued while a fetch is running.
const HEARD_MAX: usize = 8;

/// This node's part in the metadata log.
pub struct RaftLog {
    held: Arc<Held>,
    files: Files,
    rpc: Arc<dyn PeerRpc>,
    timing: Timing,
    /// Present while the state names this node as a voter, current or next.
    voter: ArcSwapOption<Voter>,
    /// The tasks of every role. Locked while `voter` changes, so that a shutdown never interrupts that.
    tasks: Mutex<Vec<JoinHandle<()>>>,
    heard: mpsc::Sender<(NodeId, Epoch)>,
    check: watch::Sender<Option<DirectoryCheck>>,
    dropped_out: Arc<OnceLock<String>>,
}

impl RaftLog {
    /// Starts elections until there is a leader. This is for the first term of a cluster, when all nodes wait for a
    /// leader and none has had one. The pause between elections grows from `first` to `longest`.
    pub(crate) async fn campaign(&self, first: Duration, longest: Duration) {
        let Some(voter) = self.voter.load_full() else { return };
        let Voter { raft, gate, .. } = &*voter;
        let mut pause = first;
        while gate.is_open() && raft.metrics().borrow_watched().current_leader.is_none() {
            // An error means that Raft has stopped.
            if raft.trigger().elect(false).await.is_err() {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = backoff(pause, 1, longest);
        }
    }

    /// Sets this node's part in elections, unless it is no voter or is still recovering.
    pub(crate) async fn set_candidacy(&self, candidacy: Candidacy) {
        let Some(voter) = self.voter.load_full().filter(|voter| voter.gate.is_open()) else { return };

        // Setting the switch wakes Raft, even if it changes nothing.
        let campaigns = candidacy != Candidacy::Abstain;
        if voter.raft.runtime_config().is_elect_enabled() != campaigns {
            voter.raft.runtime_config().elect(campaigns);
        }

        if candidacy == Candidacy::TakeOver && self.held.state().voters().contains(&self.id()) {
            tracing::warn!("the leader of the metadata log is failing; calling an election");
            // It fails only once Raft has stopped, which is reported elsewhere.
            let _ = voter.raft.trigger().elect(false).await;
        }
    }

    /// Opens the log, as a voter if the saved state names this node as one. Its tasks run on the current runtime.
    pub(crate) async fn open(
        files: Files,
        saved: Saved,
        rpc: Arc<dyn PeerRpc>,
        timing: Timing,
    ) -> Result<Arc<RaftLog>> {
        files.require_no_unfinished_recovery()?;

        // A node's first handshake comes after its first start is in the log, so there is no result to wait for.
        let check = watch::Sender::new((!saved.state.has_started(saved.node)).then(DirectoryCheck::default));
        let held = Held::new(files.clone(), saved);
        let (heard, news) = mpsc::channel(HEARD_MAX);
        let (voter, tasks, dropped_out) = Default::default();
        let log = Arc::new(RaftLog { held, files, rpc, timing, voter, tasks, heard, check, dropped_out });

        log.switch_role().await?;
        let pulling = spawn(pull::follow(log.held.clone(), log.rpc.clone(), timing, news));
        let merging = spawn(pull::follow_retired(log.held.clone(), log.rpc.clone(), timing));
        *log.tasks.lock().await = vec![pulling, merging, spawn(role::follow_state(log.clone()))];
        Ok(log)
    }

    /// Starts or stops Raft if the state calls for it. If so, returns whether Raft runs now.
    pub(super) async fn switch_role(self: &Arc<Self>) -> Result<Option<bool>> {
        let _switching = self.tasks.lock().await;
        let votes = self.held.state().voter_sets().includes(self.id());
        match (votes, self.voter.load_full()) {
            (true, None) => self.voter.store(Some(Arc::new(Voter::start(self).await?))),
            (false, Some(_)) => self.stop_voting().await,
            _ => return Ok(None),
        }
        Ok(Some(votes))
    }

    async fn stop_voting(&self) {
        if let Some(voter) = self.voter.swap(None) {
            voter.stop(&self.files).await;
        }
    }

    /// Why this voter does not vote, while it recovers from a data directory that may be an older copy.
    pub(crate) fn recovery(&self) -> Option<String> {
        self.voter.load_full()?.gate.waits_for().map(|event| gate::explain(&event))
    }

    /// Why this node has rejected a later state as one of another history, if it has.
    pub(crate) fn fork(&self) -> Option<String> {
        self.held.fork.lock().clone()
    }

    /// Waits for [`MetadataLog::directory_checked`].
    pub(super) async fn directory_check(&self) -> Option<DirectoryCheck> {
        let mut check = self.check.subscribe();
        *check.wait_for(Option::is_some).await.ok()?
    }

    /// The reason why this node has stopped voting and following although it should do both. Once set, it stays until a
    /// restart.
    pub fn dropped_out(&self) -> &Arc<OnceLock<String>> {
        &self.dropped_out
    }

    /// The latest epoch among the other members that answer within `patience`. If that is later than this node's state,
    /// a fetch is requested.
    pub async fn furthest(&self, patience: Duration) -> Epoch {
        let (peer, epoch) = pull::furthest(&self.held, &*self.rpc, patience).await;
        self.hear(peer, epoch);
        epoch
    }

    /// The types of former columns. They are at least as recent as any state that was loaded before.
    pub(crate) fn retired_types(&self) -> Arc<ArcSwap<RetiredTypes>> {
        self.held.retired.clone()
    }

    /// Fetches the types of former columns from the voters that answer within `patience`.
    pub(crate) async fn learn_retired_types(&self, patience: Duration) {
        pull::learn_retired(&self.held, &*self.rpc, patience).await;
    }

    pub(super) fn id(&self) -> NodeId {
        self.held.me()
    }

    pub(super) fn held(&self) -> &Arc<Held> {
        &self.held
    }

    pub(super) fn rpc(&self) -> &Arc<dyn PeerRpc> {
        &self.rpc
    }

    pub(super) fn files(&self) -> &Files {
        &self.files
    }

    pub(super) fn timing(&self) -> Timing {
        self.timing
    }

    pub(super) fn raft(&self) -> Option<Raft> {
        self.voter.load_full().map(|voter| voter.raft.clone())
    }

    pub(super) fn hear(&self, peer: NodeId, epoch: Epoch) {
        if epoch > self.held.state().epoch() {
            // A full queue means that a fetch is running or about to start, which brings this epoch too.
            self.heard.try_send((peer, epoch)).ok();
        }
    }

    async fn answer(&self, kind: CallKind, body: Bytes) -> Result<Bytes, CallError> {
        let garbled = |error: Error| CallError::Refused(error.to_string());
        match kind {
            CallKind::Metadata => pull::answer(&self.held, body).map_err(garbled),
            CallKind::Propose => {
                let (wait, entry, is_relayed) = propose::read_question(body).map_err(garbled)?;
                // An undecodable entry must not enter the log, because no node could ever apply it.
                if !entry.is_empty() {
                    Entry::decode(entry.clone()).map_err(garbled)?;
                }
                let reply =
                    if is_relayed { self.relay(&entry, wait).await } else { self.propose_here(entry, wait).await };
                Ok(reply.encode())
            }
            CallKind::PinLevel => {
                let call: PinLevelCall = prost::Message::decode(body).map_err(refused)?;
                let held = Arc::clone(&self.held);
                let level = Level(call.level);
                spawn_blocking(move || held.pin(level)).await.map_err(refused)?.map_err(refused)?;
                Ok(Bytes::new())
            }
            _ => self.answer_voter(kind, body).await,
        }
    }

    async fn answer_voter(&self, kind: CallKind, body: Bytes) -> Result<Bytes, CallError> {
        let garbled = |error: Error| CallError::Refused(error.to_string());
        let Some(voter) = self.voter.load_full() else {
            return Err(CallError::Refused(format!("{} is not a voter", self.id())));
        };
        let Voter { raft, gate, .. } = &*voter;

        match kind {
            CallKind::RaftAppend => {
                let mut request: AppendEntriesRequest<Types> = Wire::decode(body).map_err(garbled)?;
                gate.admit(|permit| permit.follows(request.vote.leader_id)).await?;
                fork::bridge(raft, &self.held, &mut request, self.timing.heartbeat / 2).await?;
                Ok(AppendReply::from(raft.append_entries(request).await.map_err(refused)?).encode())
            }
            CallKind::RaftVote => {
                let request: VoteRequest<Types> = Wire::decode(body).map_err(garbled)?;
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
                // A snapshot that Raft cannot install must not reach it, because Raft would stop permanently.
                let held = Arc::clone(&self.held);
                let state = Bytes::clone(&snapshot.snapshot);
                let read = spawn_blocking(move || held.read(state).map(drop)).await;
                read.map_err(refused)?.map_err(garbled)?;
                check_position(raft, vote, snapshot.meta.last_log_id)?;

                gate.admit(|permit| permit.follows(vote.leader_id)).await?;
                Ok(raft.install_full_snapshot(vote, snapshot).await.map_err(refused)?.encode())
            }
            _ => Err(CallError::Refused(format!("{} is not a metadata log request", kind.as_str_name()))),
        }
    }
}

/// Refuses a snapshot that ends at `last`, if that contradicts its sender's vote or what this voter has committed. A
/// deposed leader of release 0.1.3 can send entries of its successor, and a leader with a forked log an earlier index.
fn check_position(raft: &Raft, vote: Vote, last: Option<LogId>) -> Result<(), CallError> {
    let Some(last) = last else { return Ok(()) };
    if last.leader_id > vote.leader_id {
        return Err(refused(format!("the snapshot ends at {last}, which is later than its sender's vote {vote}")));
    }

    match raft.metrics().borrow_watched().local_committed {
        Some(committed) if last > committed && last.index <= committed.index => {
            Err(refused(format!("the snapshot ends at {last}, but this voter has committed {committed}")))
        }
        _ => Ok(()),
    }
}

fn refused(error: impl std::fmt::Display) -> CallError {
    CallError::Refused(error.to_string())
}

impl MetadataLog for RaftLog {
    fn me(&self) -> NodeId {
        self.id()
    }

    fn leader(&self) -> Option<NodeId> {
        self.raft()?.metrics().borrow_watched().current_leader.map(NodeId::from)
    }

    fn locate_leader(&self) -> BoxFuture<'_, Option<NodeId>> {
        async move {
            match self.held.state().voters().contains(&self.id()) {
                true => self.leader(),
                false => self.find_leader(&mut BTreeMap::new()).await.map(|path| path.leader),
            }
        }
        .boxed()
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
        self.check.send_replace(Some(DirectoryCheck { is_older, quorum_suffices }));
    }

    fn handle(&self, kind: CallKind, body: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>> {
        self.answer(kind, body).boxed()
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        async move {
            // Ends a write that waits for disk space.
            self.files.wait_for_room(false);
            let tasks = self.tasks.lock().await;
            for task in tasks.iter() {
                task.abort();
            }
            self.stop_voting().await;
        }
        .boxed()
    }
}
