//! Holds back Raft's messages and elections after a start, as [`Recoveries`] decides, and collects the other voters'
//! answers for that decision.
//!
//! A voter is asked with a *probe*: a request for a vote in term 0 with an empty log. No voter with a log grants it,
//! and the refusal carries that voter's ballot and the end of its log. A voter that is not known to be intact signals
//! this by answering "granted".

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use trefoil_meta::metadata::{Entry, Voters};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_model::pacing::backoff;
use trefoil_proto::v1::CallKind;

use super::files::Files;
use super::raft_log::RaftLog;
use super::recovery::{Answer, Permit, Recoveries, Standing};
use super::types::{NO_VOTE, Raft, Types, Vote};
use super::wire::Wire;
use super::{Timing, pull, role};
use crate::net::rpc::CallError;
use crate::runtime::erased::spawn_blocking;

/// How long a voter may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of the node's handshake with its peers.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DirectoryCheck {
    pub(super) is_older: bool,
    pub(super) quorum_suffices: bool,
}

/// A voter's present restrictions.
pub(super) struct Gate {
    permit: watch::Sender<Permit>,
    /// While the voter is suspect: the event that it waits for.
    waits_for: watch::Sender<Option<String>>,
    timing: Timing,
}

impl Gate {
    /// A gate without restrictions.
    pub(super) fn open(timing: Timing) -> Gate {
        let gate = Gate::closed(false, timing);
        gate.permit.send_replace(Permit::unrestricted());
        gate
    }

    /// A gate that admits nothing until [`recover`] says so.
    pub(super) fn closed(is_suspect: bool, timing: Timing) -> Gate {
        let waits_for = watch::Sender::new(is_suspect.then(|| "the other voters have answered".to_owned()));
        Gate { permit: watch::Sender::default(), waits_for, timing }
    }

    pub(super) fn is_open(&self) -> bool {
        self.permit.borrow().is_final
    }

    pub(super) fn waits_for(&self) -> Option<String> {
        self.waits_for.borrow().clone()
    }

    /// Whether the voter has looked for evidence of lost state, and is not suspect.
    pub(super) fn is_intact(&self) -> bool {
        self.permit.borrow().follows && self.waits_for.borrow().is_none()
    }

    /// Admits a message if the permit allows it. It waits briefly for such a permit, because Raft repeats a refused
    /// message at once.
    pub(super) async fn admit(&self, allows: impl FnMut(&Permit) -> bool) -> Result<(), CallError> {
        let mut permits = self.permit.subscribe();
        match timeout(self.timing.heartbeat / 2, permits.wait_for(allows)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(CallError::Refused("this voter is still comparing its metadata log with the others".to_owned())),
        }
    }
}

pub(super) fn probe() -> VoteRequest<Types> {
    VoteRequest::new(NO_VOTE, None)
}

/// Opens the gate step by step, and ends when it is open or Raft has stopped.
pub(super) async fn recover(log: Arc<RaftLog>, raft: Raft, gate: Arc<Gate>) -> Option<()> {
    let check = log.directory_check().await?;
    let is_suspect = gate.waits_for().is_some() || check.is_older;
    if log.held().state().voters().len() == 1 {
        pull::adopt(log.held(), &**log.rpc(), PROBE_TIMEOUT).await;
    }

    let own = own_standing(&raft).await?;
    let mut recovery = Recoveries::new(log.id(), own, is_suspect, check.quorum_suffices);
    let mut is_marked = false;
    let mut pause = gate.timing.bootstrap_retry / 4;
    let mut nudged = Instant::now();
    loop {
        let voters = log.held().state().voter_sets().clone();
        let round = probe_others(&log, &voters).await;
        let own = own_standing(&raft).await?;
        let permit = recovery.record(&voters, own, &round);

        if recovery.is_suspect() {
            // The alarm is raised before the mark is written, and cleared only after the mark is removed.
            if !permit.is_final {
                report(&gate, waiting_for(&recovery, &permit));
            }
            // A restart must not forget the suspicion. If the mark cannot be removed, the next start recovers once more.
            if permit.is_final || !is_marked {
                is_marked = mark(log.files(), !permit.is_final).await;
            }
            if permit.is_final {
                report(&gate, None);
            }
        }

        if permit.campaigns && !raft.runtime_config().is_elect_enabled() && voters.all().len() > 1 {
            // The election timer has run while the gate kept the leader's messages out. Without this wait, a voter with
            // a slow start would depose a healthy leader.
            gate.permit.send_replace(Permit { campaigns: false, is_final: false, ..permit });
            let mut metrics = raft.server_metrics();
            let heard = metrics.wait_until(|now| now.last_leader_contact.is_some());
            drop(timeout(gate.timing.heartbeat_interval(), heard).await);
        }

        raft.runtime_config().elect(permit.campaigns);
        gate.permit.send_replace(permit);
        if permit.is_final {
            role::elect_if_alone(&raft, log.id()).await;
            return Some(());
        }

        if permit.follows && own.ballot < permit.floor.ballot {
            // Accept the highest ballot, which this voter may have accepted before it lost state. The grant is sent to
            // no candidate.
            let vote = Vote { leader_id: permit.floor.ballot, committed: false };
            raft.vote(VoteRequest::new(vote, own.last)).await.ok()?;
        }

        if permit.follows && own.last < permit.floor.last && nudged.elapsed() >= gate.timing.election_max {
            // An idle leader of release 0.1.3 does not refill a follower that has lost entries. This entry
            // changes nothing.
            drop(log.propose_anywhere(&Entry::NodeStarted(log.id()), gate.timing.election_min).await);
            nudged = Instant::now();
        }

        sleep(pause).await;
        pause = backoff(pause, 1, gate.timing.heartbeat);
    }
}

async fn own_standing(raft: &Raft) -> Option<Standing> {
    raft.vote(probe()).await.ok().map(|response| answer(&response).standing)
}

fn answer(response: &VoteResponse<Types>) -> Answer {
    let standing = Standing { ballot: response.vote.leader_id, last: response.last_log_id };
    Answer { standing, is_intact: !response.vote_granted }
}

async fn probe_others(log: &RaftLog, voters: &Voters) -> BTreeMap<NodeId, Answer> {
    let ask = async |voter: NodeId| {
        let bytes = log.rpc().call(voter, CallKind::RaftVote, probe().encode(), PROBE_TIMEOUT).await.ok()?;
        Some((voter, answer(&Wire::decode(bytes).ok()?)))
    };
    let others: Vec<NodeId> = voters.all().into_iter().filter(|voter| *voter != log.id()).collect();
    join_all(others.into_iter().map(ask)).await.into_iter().flatten().collect_map()
}

fn waiting_for(recovery: &Recoveries, permit: &Permit) -> Option<String> {
    if permit.follows {
        let event = "a leader has sent it the missing entries, which needs a majority of the voters";
        return (!permit.is_final).then(|| event.to_owned());
    }
    let silent: Vec<String> = recovery.silent().iter().map(|voter| format!("node {}", voter.0)).collect();
    Some(format!(
        "it has heard from {} (if they are lost permanently, restart this node with replication.start_alone = true)",
        silent.join(" and ")
    ))
}

fn report(gate: &Gate, waits_for: Option<String>) {
    if gate.waits_for.send_replace(waits_for.clone()) == waits_for {
        return;
    }
    match waits_for {
        Some(event) => tracing::warn!("{}", explain(&event)),
        None => tracing::info!("this node has recovered its metadata log and votes again"),
    }
}

/// The message for an operator about a suspect voter that waits for `event`.
pub(super) fn explain(event: &str) -> String {
    format!("this node's data directory may be an older copy, so it does not vote on schema changes until {event}")
}

/// Records on disk whether the voter is suspect. Returns false if that failed.
async fn mark(files: &Files, is_suspect: bool) -> bool {
    let files = files.clone();
    let marked = spawn_blocking(move || files.mark_suspect(is_suspect)).await;
    let marked = marked.map_err(|error| error.to_string()).and_then(|done| done.map_err(|error| error.to_string()));
    marked.inspect_err(|error| tracing::error!(error, "cannot record the recovery of the metadata log")).is_ok()
}
