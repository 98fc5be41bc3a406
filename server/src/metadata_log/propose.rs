//! Proposes entries: finds the leader from any node, and sends it the entry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep, timeout};
use trefoil_meta::metadata::{Applied, Entry, Epoch, Refusal, Verdict};
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{NodeId, Result};
use trefoil_proto::v1::CallKind;

use super::raft_log::RaftLog;
use super::types::Proposal;
use super::{ENTRY_BYTES_MAX, ProposeError, Proposed};
use crate::net::rpc::CallError;

/// The pause between two rounds of probing the voters.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// How long a voter may take to report which leader it follows.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader may take to confirm that it still leads.
const LEAD_CHECK: Duration = Duration::from_secs(2);
/// The least time that a call leaves for the answer, unless the call is very short.
const ANSWER_MARGIN: Duration = Duration::from_millis(50);

/// A flag in the wait field of a request, which tells the receiver to forward the entry to the leader.
const RELAY: u64 = 1 << 32;

/// How this node reaches the leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct Path {
    pub(super) leader: NodeId,
    /// Another voter that follows the leader, if the leader does not answer this node.
    relay: Option<NodeId>,
}

/// A voter's reply to a proposal.
///
/// `1`, generation varint, index varint, (`0` changed | `1` already so | `2`, refusal) | `2`, node varint (0: not known)
/// | `3`, text | `4`, text
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    Done(Epoch, Verdict),
    NotLeader(Option<NodeId>),
    NotNow(String),
    Unknown(String),
}

impl Reply {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Reply::Done(epoch, verdict) => {
                out.push(1);
                put_varint(&mut out, u64::from(epoch.generation));
                put_varint(&mut out, epoch.index);
                match verdict {
                    Ok(Applied::Changed) => out.push(0),
                    Ok(Applied::AlreadySo) => out.push(1),
                    Err(refusal) => {
                        out.push(2);
                        out.extend_from_slice(&refusal.encode());
                    }
                }
            }
            Reply::NotLeader(leader) => {
                out.push(2);
                put_varint(&mut out, leader.map_or(0, |leader| u64::from(leader.0)));
            }
            Reply::NotNow(reason) => {
                out.push(3);
                out.extend_from_slice(reason.as_bytes());
            }
            Reply::Unknown(reason) => {
                out.push(4);
                out.extend_from_slice(reason.as_bytes());
            }
        }

        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Reply> {
        let mut reader = Reader::new("answer to a proposal", bytes);
        let text = |reader: &mut Reader| String::from_utf8_lossy(&reader.rest()).into_owned();

        let reply = match reader.u8()? {
            1 => {
                let epoch = Epoch { generation: reader.varint_u32()?, index: reader.varint()? };
                let verdict = match reader.u8()? {
                    0 => Ok(Applied::Changed),
                    1 => Ok(Applied::AlreadySo),
                    2 => Err(Refusal::decode(reader.rest())?),
                    other => return Err(reader.corrupt(format!("unknown verdict {other}")).into()),
                };
                Reply::Done(epoch, verdict)
            }
            2 => Reply::NotLeader(Some(NodeId(reader.varint_u32()?)).filter(|leader| leader.0 != 0)),
            3 => Reply::NotNow(text(&mut reader)),
            4 => Reply::Unknown(text(&mut reader)),
            other => return Err(reader.corrupt(format!("unknown reply kind {other}")).into()),
        };

        reader.end()?;
        Ok(reply)
    }
}

/// Encodes a request to a voter: how long the voter may take, and the entry. With an empty entry, it only asks who
/// leads.
pub(super) fn question(wait: Duration, entry: &Bytes) -> Bytes {
    question_with(0, wait, entry)
}

fn question_with(flags: u64, wait: Duration, entry: &Bytes) -> Bytes {
    let mut out = Vec::with_capacity(entry.len() + 4);
    put_varint(&mut out, flags | u64::from(u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)));
    out.extend_from_slice(entry);
    out.into()
}

/// How long a voter may take in a call that times out after `wait`. The rest is for its answer: a leader without a
/// quorum uses all of its time, and an answer that comes too late leaves the outcome unknown.
fn callee_wait(wait: Duration) -> Duration {
    wait - (wait / 10).max(ANSWER_MARGIN.min(wait / 2))
}

/// Decodes a request. Returns the wait, the entry, and whether to relay the entry.
pub(super) fn read_question(bytes: Bytes) -> Result<(Duration, Bytes, bool)> {
    let mut reader = Reader::new("proposal", bytes);
    let number = reader.varint()?;
    let wait = Duration::from_millis((number & !RELAY).min(60_000));
    Ok((wait, reader.rest(), number & RELAY != 0))
}

impl RaftLog {
    pub(super) async fn propose_anywhere(&self, entry: &Entry, deadline: Duration) -> Result<Proposed, ProposeError> {
        // The leader checks this too, but a refusal here needs no quorum.
        self.held().state().admit(entry)?;
        let bytes = Bytes::from(entry.encode());
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: bytes.len() });
        }

        let began = Instant::now();
        let until = began + deadline;
        let mut findings = BTreeMap::new();
        loop {
            if let Some(path @ Path { leader, relay }) = self.find_leader(&mut findings).await
                && let Some(reply) = self.send_to_leader(path, &bytes, until, &mut findings).await
            {
                let (epoch, verdict) = match reply {
                    Reply::Done(epoch, verdict) => (epoch, verdict),
                    Reply::Unknown(reason) => return Err(ProposeError::Unknown { leader, reason }),
                    Reply::NotLeader(_) | Reply::NotNow(_) => continue,
                };
                self.catch_up(relay.unwrap_or(leader), epoch, until).await;
                return Ok(Proposed { epoch, applied: verdict? });
            }

            if Instant::now() + ROUND_PAUSE >= until {
                let findings: Vec<String> = findings.iter().map(|(id, finding)| format!("{id} {finding}")).collect();
                let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                let findings = findings.join("; ");
                return Err(ProposeError::Unavailable {
                    voters: self.held().state().voters().len(),
                    waited_ms,
                    findings,
                });
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Forwards an entry to the leader, for a node that cannot reach it.
    pub(super) async fn relay(&self, entry: &Bytes, wait: Duration) -> Reply {
        let until = Instant::now() + wait;
        let mut findings = BTreeMap::new();
        let reply = match self.find_leader(&mut findings).await {
            Some(path) if path.relay.is_none() => self.send_to_leader(path, entry, until, &mut findings).await,
            _ => None,
        };
        reply.unwrap_or_else(|| Reply::NotNow("cannot pass the change on to a leader".to_owned()))
    }

    /// Sends the entry to the leader. Returns `None` if the entry is certainly in no log, and records why in
    /// `findings`.
    async fn send_to_leader(
        &self,
        path: Path,
        entry: &Bytes,
        until: Instant,
        findings: &mut BTreeMap<NodeId, String>,
    ) -> Option<Reply> {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return None;
        }

        let answer = match path.relay {
            Some(relay) => self.call(relay, question_with(RELAY, callee_wait(left), entry), left).await,
            None => self.ask(path.leader, entry, left).await,
        };
        let finding = match answer {
            Ok(Reply::NotLeader(_)) => "is not the leader".to_owned(),
            Ok(Reply::NotNow(reason)) => reason,
            Ok(settled) => return Some(settled),
            Err(CallError::Lost(reason)) => return Some(Reply::Unknown(reason)),
            Err(error) => format!("is {error}"),
        };
        findings.insert(path.relay.unwrap_or(path.leader), finding);
        None
    }

    /// Asks all voters at once which leader they follow. A silent follower delays nothing if the others agree. No entry
    /// is sent directly to a leader that does not answer, because its outcome would be unknown.
    pub(super) async fn find_leader(&self, findings: &mut BTreeMap<NodeId, String>) -> Option<Path> {
        let probe = |voter: NodeId| async move { (voter, self.ask(voter, &Bytes::new(), PROBE_TIMEOUT).await) };
        let voters = self.held().state().voter_sets().all();
        let mut probes: FuturesUnordered<_> = voters.iter().map(|voter| probe(*voter)).collect();

        let mut followers: BTreeMap<NodeId, Vec<NodeId>> = BTreeMap::new();
        let mut silent: BTreeSet<NodeId> = voters.iter().copied().collect();
        while let Some((voter, answer)) = probes.next().await {
            if answer.is_ok() {
                silent.remove(&voter);
            }
            let finding = match answer {
                Ok(Reply::NotLeader(Some(leader))) => {
                    followers.entry(leader).or_default().push(voter);
                    format!("reports {leader} as the leader")
                }
                Ok(Reply::NotNow(reason)) => reason,
                Ok(_) => "knows no leader".to_owned(),
                Err(error) => format!("is {error}"),
            };
            findings.insert(voter, finding);

            if followers.iter().any(|(leader, named)| named.len() > voters.len() / 2 && !silent.contains(leader)) {
                break;
            }
        }

        let (leader, named) = followers.into_iter().max_by_key(|(_, named)| named.len())?;
        // The relay is chosen at random, because some followers may fail to relay.
        let relay = named.into_iter().filter(|voter| *voter != self.id()).choose(&mut rand::rng());
        Some(Path { leader, relay: if silent.contains(&leader) { Some(relay?) } else { None } })
    }

    pub(super) async fn ask(&self, voter: NodeId, entry: &Bytes, wait: Duration) -> Result<Reply, CallError> {
        if voter == self.id() {
            return Ok(self.propose_here(entry.clone(), wait).await);
        }
        self.call(voter, question(callee_wait(wait), entry), wait).await
    }

    async fn call(&self, voter: NodeId, question: Bytes, wait: Duration) -> Result<Reply, CallError> {
        let answer = self.rpc().call(voter, CallKind::Propose, question, wait).await?;
        Reply::decode(answer).map_err(|error| CallError::Lost(error.to_string()))
    }

    /// Proposes an entry if this node is the leader and a quorum follows it. With an empty entry, it only reports who
    /// leads.
    pub(super) async fn propose_here(&self, entry: Bytes, wait: Duration) -> Reply {
        let until = Instant::now() + wait;
        let Some(raft) = self.raft() else { return Reply::NotLeader(None) };
        if let Some(reason) = self.recovery() {
            return Reply::NotNow(format!("reports: {reason}"));
        }
        let leader = raft.metrics().borrow_watched().current_leader.map(NodeId::from);
        if leader != Some(self.id()) || entry.is_empty() {
            return Reply::NotLeader(leader);
        }

        match timeout(wait.min(LEAD_CHECK), raft.ensure_linearizable(ReadPolicy::ReadIndex)).await {
            Ok(Ok(_)) => {}
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                return Reply::NotLeader(forward.leader_id.map(NodeId::from));
            }
            Ok(Err(error)) => return Reply::NotNow(format!("is the leader but has no quorum: {error}")),
            Err(_) => return Reply::NotNow("is the leader but cannot reach a quorum".into()),
        }

        // The state is current now, and its level can only rise.
        let state = self.held().state();
        if let Ok(Err(refusal)) = Entry::decode(entry.clone()).map(|entry| state.admit(&entry)) {
            return Reply::Done(state.epoch(), Err(refusal));
        }

        let left = until.saturating_duration_since(Instant::now());
        // An entry has no verdict, and no effect, at an index that an adopted state has used (`pull::adopt`).
        let write = async {
            let _proposing = self.held().proposing.read().await;
            loop {
                let written = raft.client_write(Proposal(entry.clone())).await?;
                if let Some(verdict) = written.data.0 {
                    return Ok((written.log_id.index, verdict));
                }
            }
        };

        match timeout(left, write).await {
            Ok(Ok((index, verdict))) => Reply::Done(Epoch { index, ..self.held().state().epoch() }, verdict),
            // Raft has refused the entry before appending it.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                Reply::NotLeader(forward.leader_id.map(NodeId::from))
            }
            // The entry has left this log, but another voter may have it.
            Ok(Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) => {
                Reply::Unknown("it lost the leadership".into())
            }
            Ok(Err(error)) => Reply::Unknown(error.to_string()),
            Err(_) => Reply::Unknown("timed out waiting for a quorum".into()),
        }
    }

    /// Waits until this node has applied `epoch`, within the time that is left.
    async fn catch_up(&self, leader: NodeId, epoch: Epoch, until: Instant) {
        self.hear(leader, epoch);
        let mut seen = self.held().watch();
        let reached = tokio::time::timeout_at(until, seen.wait_for(|seen| *seen >= epoch)).await.is_ok();
        if !reached {
            tracing::warn!(%epoch, "timed out waiting for this node to apply its own metadata change");
        }
    }
}
