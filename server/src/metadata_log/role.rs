//! Starts and stops Raft on this node, as the cluster state makes it a voter or takes its vote away.
//!
//! A former voter keeps its Raft files and its position: if it votes again, it has forgotten nothing.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::{Config, EmptyNode, SnapshotPolicy};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Error, NodeId, Result};

use super::files::Files;
use super::gate::{self, Gate};
use super::held::Held;
use super::log_store::LogStore;
use super::machine::Machine;
use super::network::Network;
use super::raft_log::RaftLog;
use super::types::{Raft, Vote, VoterId};
use super::{Timing, membership};
use crate::runtime::erased::{spawn, spawn_blocking};

/// The first of the initial members. It writes the first entry of the log, and has no special role after that.
const FOUNDER: NodeId = NodeId(1);
/// The number of entries between two snapshots. Raft may then purge the entries that the state contains.
const SNAPSHOT_EVERY_ENTRIES: u64 = 500;
/// The number of entries that a voter keeps after a snapshot, for voters that lag slightly.
const KEPT_ENTRIES: u64 = 200;
/// The pause between attempts to reach a voter that does not answer. Raft continues a series of equal pauses as it is.
const BACKOFF: &str = "500ms 500ms 500ms";

/// Raft, running on this node as a voter or as a learner that is about to become one.
pub(super) struct Voter {
    pub(super) raft: Raft,
    pub(super) gate: Arc<Gate>,
    tasks: Vec<AbortHandle>,
}

impl Voter {
    pub(super) async fn start(log: &Arc<RaftLog>) -> Result<Voter> {
        let held = log.held().clone();
        let files = log.files().clone();
        let timing = log.timing();
        let opened = spawn_blocking(move || {
            held.settle()?;
            let store = LogStore::open(files.clone(), held.position().applied)?;
            Ok::<_, Error>((prepare_start(&files, &held, timing)?, store))
        });
        let (gate, store) = opened.await.map_err(not_started)??;

        let gate = Arc::new(gate);
        let held = log.held();
        let state = log.held().state();
        let machine = Machine::new(held.clone(), held.position());
        let config = Arc::new(Config { enable_elect: gate.is_open(), ..raft_config(&state, timing)? });
        let network = Network { rpc: log.rpc().clone(), append_timeout: timing.heartbeat };
        let raft = Raft::new(held.me().into(), config, network, store, machine).await.map_err(not_started)?;
        if held.me() == FOUNDER && state.epoch() == Epoch::default() && gate.is_open() {
            initialize_log(&raft, &state).await?;
        }

        log.files().wait_for_room(true);
        if state.ring().nodes().count() == 1 {
            elect_if_alone(&raft, held.me()).await;
            await_own_election(&raft, timing).await;
        }

        let mut tasks = vec![
            spawn(report_raft_failure(log.clone(), raft.clone())).abort_handle(),
            spawn(membership::keep_voters(log.clone(), raft.clone())).abort_handle(),
        ];
        if !gate.is_open() {
            tasks.push(spawn(gate::recover(log.clone(), raft.clone(), gate.clone())).abort_handle());
        }
        Ok(Voter { raft, gate, tasks })
    }

    pub(super) async fn stop(&self, files: &Files) {
        for task in &self.tasks {
            task.abort();
        }
        files.wait_for_room(false);
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(%error, "the metadata log did not stop cleanly");
        }
    }
}

/// Keeps this node's role in line with the state.
pub(super) async fn follow_state(log: Arc<RaftLog>) {
    let mut epochs = log.held().watch();
    loop {
        match log.switch_role().await {
            Ok(None) => {}
            Ok(Some(true)) => tracing::info!("this node joins the voters of the metadata log"),
            Ok(Some(false)) => tracing::info!("this node is no longer a voter of the metadata log"),
            Err(error) => {
                tracing::error!(%error, "cannot become a voter of the metadata log; retrying");
                tokio::time::sleep(log.timing().pull).await;
                continue;
            }
        }
        if epochs.changed().await.is_err() {
            return;
        }
    }
}

/// Prepares a voter's files for its start, and returns the gate that it starts with.
fn prepare_start(files: &Files, held: &Held, timing: Timing) -> Result<Gate> {
    let state = held.state();
    if state.ring().nodes().count() == 1 {
        return Ok(Gate::open(timing));
    }

    // A former leader must not count as the leader again in its old term, where it could give used log ids to new
    // entries.
    let me = held.me();
    let vote = files.read_vote()?;
    if let Some(vote) = vote.filter(|vote| vote.committed && vote.leader_id.node_id == VoterId::from(me)) {
        files.write_vote(&Vote { committed: false, ..vote })?;
    }

    // The cluster is still forming if this node's first start is not in the log.
    let is_forming = !state.has_started(me);
    // A node that is already recorded as a voter has had Raft files. Without them, it is suspect.
    let is_first_promotion = vote.is_none() && !state.voters().contains(&me);
    let is_suspect = files.is_suspect(is_forming || is_first_promotion)?;
    files.mark_suspect(is_suspect)?;
    Ok(if is_forming && !is_suspect { Gate::open(timing) } else { Gate::closed(is_suspect, timing) })
}

/// Starts an election if `me` is the only voter and last voted for another node or for none, as after a forced
/// recovery. Raft would first wait for an election timeout.
pub(super) async fn elect_if_alone(raft: &Raft, me: NodeId) {
    let me = VoterId::from(me);
    let is_due = raft.with_raft_state(move |state| {
        state.vote_ref().leader_id.node_id != me && state.membership_state.effective().voter_ids().eq([me])
    });

    // Both calls fail only once Raft has stopped, which is reported elsewhere.
    if is_due.await.unwrap_or(false) {
        drop(raft.trigger().elect(false).await);
    }
}

/// Waits until the only node of a cluster has elected itself and applied its log, so that it leads once it serves. If
/// its disk is too slow for that, the start continues.
async fn await_own_election(raft: &Raft, timing: Timing) {
    let mut metrics = raft.metrics();
    let elected = metrics.wait_until(|now| {
        let is_own_term = now.last_applied.is_some_and(|applied| applied.leader_id == now.vote.leader_id);
        now.state.is_leader() && is_own_term
    });
    drop(timeout(timing.election_max, elected).await);
}

fn not_started(error: impl std::fmt::Display) -> Error {
    Error::invalid("metadata log", error.to_string())
}

/// Waits for Raft to end, and reports that unless it was a requested shutdown. Raft stops permanently at the first
/// failure of its files, and then refuses every request.
async fn report_raft_failure(log: Arc<RaftLog>, raft: Raft) {
    let ended = raft.metrics().wait_until(|now| now.running_state.is_err()).await;
    let cause = match ended.map(|last| last.running_state) {
        Ok(Ok(())) => return,
        // Raft also stops without naming a cause if its state machine has failed.
        Ok(Err(Fatal::Stopped)) if log.raft().is_none() => return,
        Ok(Err(fatal)) => fatal.to_string(),
        Err(_) => "the Raft task exited".to_owned(),
    };

    let text = format!("the metadata log has stopped on this node: {cause}; check the disk, then restart the node");
    tracing::error!("{text}");
    log.dropped_out().get_or_init(|| text);
}

/// Gives a new log its voters. Only the founder does this, so that no second log can begin beside the first.
async fn initialize_log(raft: &Raft, state: &ClusterState) -> Result<()> {
    let members = state.voters().iter().map(|id| (VoterId::from(*id), EmptyNode {})).collect_map();
    match raft.initialize(members).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(not_started(error)),
    }
}

fn raft_config(state: &ClusterState, timing: Timing) -> Result<Config> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: state.name().into(),
        heartbeat_interval: millis(timing.heartbeat_interval()),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        install_snapshot_timeout: 10_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY_ENTRIES),
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        replication_lag_threshold: SNAPSHOT_EVERY_ENTRIES * 2,
        backoff: Some(BACKOFF.to_owned()),
        // A leader refills a follower that was restored from a copy. This is safe only together with `recovery.rs`.
        allow_log_reversion: Some(true),
        // A former leader would campaign at its start, even while its gate forbids elections.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(false),
        ..Config::default()
    };
    config.validate().map_err(not_started)
}
