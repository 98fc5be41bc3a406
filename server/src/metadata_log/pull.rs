//! Fetches newer metadata from any peer that has it. This is how nodes that do not vote follow the log, and how a voter
//! learns that it was replaced while it was away.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::mpsc;
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{NodeId, Result};
use trefoil_proto::v1::CallKind;

use super::held::{Held, MetadataUpdate};
use super::{Timing, retired};
use crate::clock;
use crate::net::rpc::PeerRpc;
use crate::runtime::erased::spawn_blocking;

/// How long a peer may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a peer's metadata is rejected. Every heartbeat announces the missing state again, and without the
/// pause each would cause a fetch and a log message.
pub(super) const REJECTION_PAUSE: Duration = Duration::from_secs(1);

/// The prefix of a request for the types of former columns. The digest of the types that the sender has follows it. No
/// [`question`] for newer metadata begins like this and is so long.
const RETIRED_QUESTION: &[u8] = b"\0\0retired";

/// Answers a request for newer metadata or for the types of former columns.
pub(super) fn answer(held: &Held, body: Bytes) -> Result<Bytes> {
    let own = held.retired.load();
    Ok(match body.strip_prefix(RETIRED_QUESTION) {
        Some(digest) if digest == own.digest().to_le_bytes() => Bytes::new(),
        Some(_) => retired::encode(own.facts()),
        None => held.newer_than(read_question(body)?).encode(),
    })
}

pub(super) fn question(after: Epoch) -> Bytes {
    let mut out = Vec::new();
    put_varint(&mut out, u64::from(after.generation));
    put_varint(&mut out, after.index);
    out.into()
}

pub(super) fn read_question(bytes: Bytes) -> Result<Epoch> {
    let mut reader = Reader::new("question for news", bytes);
    let after = Epoch { generation: reader.varint_u32()?, index: reader.varint()? };
    reader.end()?;
    Ok(after)
}

/// Fetches metadata whenever a peer is reported to have a later epoch. Without such reports, it polls the peers in
/// turn.
pub(super) async fn follow(
    held: Arc<Held>,
    rpc: Arc<dyn PeerRpc>,
    timing: Timing,
    mut heard: mpsc::Receiver<(NodeId, Epoch)>,
) {
    let mut turn = 0;
    loop {
        let peer = match tokio::time::timeout(timing.pull, heard.recv()).await {
            Ok(Some((_, epoch))) if epoch <= held.state().epoch() => continue,
            Ok(Some((peer, epoch))) if held.state().voter_sets().includes(held.me()) => {
                // Raft is likely to deliver the entries in a moment.
                tokio::time::sleep(timing.heartbeat * 2).await;
                if epoch <= held.state().epoch() {
                    continue;
                }
                peer
            }
            Ok(Some((peer, _))) => peer,
            Ok(None) => return,
            Err(_) => {
                turn += 1;
                match next_peer(&held, turn) {
                    Some(peer) => peer,
                    None => continue,
                }
            }
        };

        if let Err(reason) = fetch(&held, &*rpc, peer).await {
            tracing::debug!(%peer, reason, "cannot fetch metadata from a peer");
        }
    }
}

/// Merges the types of former columns from each peer in turn, because a node that skips states does not see them all.
pub(super) async fn follow_retired(held: Arc<Held>, rpc: Arc<dyn PeerRpc>, timing: Timing) {
    for turn in 1..=usize::MAX {
        clock::sleep_about(timing.pull).await;
        if let Some(peer) = next_peer(&held, turn) {
            fetch_retired(&held, &*rpc, peer, ANSWER_TIMEOUT).await;
        }
    }
}

/// Merges the types of former columns from all voters that answer within `patience`.
pub(super) async fn learn_retired(held: &Arc<Held>, rpc: &dyn PeerRpc, patience: Duration) {
    let mut voters = peers(held);
    voters.retain(|peer| held.state().voter_sets().includes(*peer));
    join_all(voters.into_iter().map(|voter| fetch_retired(held, rpc, voter, patience))).await;
}

async fn fetch_retired(held: &Arc<Held>, rpc: &dyn PeerRpc, peer: NodeId, patience: Duration) {
    let question = [RETIRED_QUESTION, &held.retired.load().digest().to_le_bytes()[..]].concat();
    let answer = rpc.call(peer, CallKind::Metadata, question.into(), patience).await;
    let Some(answer) = answer.ok().filter(|answer| !answer.is_empty()) else { return };
    let held = Arc::clone(held);
    let merged = spawn_blocking(move || held.retire(retired::decode(answer)?, &held.state())).await;
    if let Ok(Err(error)) = merged {
        tracing::warn!(%peer, %error, "cannot store the types of dropped columns that a peer has sent");
    }
}

/// Returns the latest epoch among the members that answer within `patience`, and the node that has it. This node's own
/// epoch is the minimum.
pub(super) async fn furthest(held: &Held, rpc: &dyn PeerRpc, patience: Duration) -> (NodeId, Epoch) {
    let own = held.state();
    let question = question(own.epoch());
    let ask = |peer: NodeId| {
        let question = question.clone();
        async move { (peer, rpc.call(peer, CallKind::Metadata, question, patience).await) }
    };
    let answers = join_all(peers(held).into_iter().map(ask)).await;

    let epoch_of = |answer: Bytes| match MetadataUpdate::decode(answer)? {
        MetadataUpdate::Nothing => Ok(own.epoch()),
        MetadataUpdate::Entries(entries) => {
            let last = entries.last().map_or(own.epoch().index, |(index, _)| *index);
            Ok(Epoch { index: last, ..own.epoch() })
        }
        MetadataUpdate::State(bytes) => ClusterState::decode(bytes).map(|state| state.epoch()),
    };

    let reported = answers.into_iter().filter_map(|(peer, answer)| {
        // A peer that gives no answer, or an undecodable one, is ignored.
        let epoch: Result<Epoch> = epoch_of(answer.ok()?);
        Some((peer, epoch.ok()?))
    });
    reported.max_by_key(|(_, epoch)| *epoch).unwrap_or((held.me(), own.epoch()))
}

/// Adopts the latest state of the members that answer. A cluster's only voter calls this before it leads: if its
/// directory is an older copy, only those members have the later entries. Raft then skips as many entries as the state
/// is ahead of its log.
pub(super) async fn adopt(held: &Arc<Held>, rpc: &dyn PeerRpc, patience: Duration) {
    loop {
        let (peer, epoch) = furthest(held, rpc, patience).await;
        if epoch <= held.state().epoch() {
            return;
        }
        if let Err(reason) = fetch(held, rpc, peer).await {
            tracing::warn!(%peer, reason, "cannot fetch newer metadata from a peer; retrying");
            tokio::time::sleep(patience).await;
        }
    }
}

fn peers(held: &Held) -> Vec<NodeId> {
    let state = held.state();
    state.ring().nodes().map(|node| node.id).filter(|id| *id != held.me() && !state.is_expelled(*id)).collect()
}

fn next_peer(held: &Held, turn: usize) -> Option<NodeId> {
    let peers = peers(held);
    peers.get(turn % peers.len().max(1)).copied()
}

async fn fetch(held: &Arc<Held>, rpc: &dyn PeerRpc, peer: NodeId) -> Result<(), String> {
    let question = question(held.state().epoch());
    let answer = rpc.call(peer, CallKind::Metadata, question, ANSWER_TIMEOUT).await.map_err(|e| e.to_string())?;

    let held = Arc::clone(held);
    let taken = spawn_blocking(move || apply_update(&held, answer)).await;
    match taken {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => {
            // The disk is full, or the peer is a newer build. This node keeps its state.
            tracing::error!(%peer, %error, "rejected the metadata sent by a peer");
            tokio::time::sleep(REJECTION_PAUSE).await;
            Err(error.to_string())
        }
        Err(error) => Err(error.to_string()),
    }
}

fn apply_update(held: &Held, answer: Bytes) -> Result<()> {
    let Ok(_no_proposals) = held.proposing.try_write() else { return Ok(()) };
    match MetadataUpdate::decode(answer)? {
        MetadataUpdate::Nothing => Ok(()),
        MetadataUpdate::Entries(entries) => {
            let mut advance = held.advance();
            for (index, bytes) in entries {
                advance.apply(index, bytes)?;
            }
            if advance.is_empty() { Ok(()) } else { held.publish(advance, None) }
        }
        MetadataUpdate::State(bytes) => held.replace(held.read(bytes)?, None),
    }
}
