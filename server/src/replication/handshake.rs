//! The handshake at start: before a node coordinates, accepts or answers anything, it asks its peers for their record
//! of it.
//!
//! ```text
//!   the directory may be an older copy ─► fetch the latest metadata first
//!   open the data directory ─► ask every other node; at least one must answer ─► start the clock and mutation IDs
//!     ─► mark lost vnodes as awaiting rebuild ─► serve
//! ```
//!
//! A disk image that was restored has metadata as old as its data. It has nothing of a keyspace that was created since,
//! and by that metadata the keyspace's vnodes could not be marked as awaiting rebuild. So the metadata is brought up to
//! date before anything else is done with the directory.
//!
//! This module sends and answers the handshakes. [`trefoil_storage::received::exchange`] decides what the answers mean.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use trefoil_cluster::topology::lost_while_withdrawn;
use trefoil_convert::replication as convert;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Ring;
use trefoil_model::{KeyspaceId, NodeId, Stamp, Vnode};
use trefoil_proto::v1;
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::HandshakeReply;
use trefoil_storage::received::report::Report;

use super::heard::HeardClocks;
use super::stream_resets::{self, DeferredReset};
use super::{Replication, WithoutOthers, off_runtime};
use crate::clock;
use crate::metadata_log::MetadataLog;
use crate::net::rpc::PeerRpc;

/// How long another node may take to answer.
const ASK_PATIENCE: Duration = Duration::from_secs(2);

/// The pause before the peers are asked again, if none has answered.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// A position after every keyspace vnode. A peer that is asked to start there reports only the clock.
const LAST: Slice = (KeyspaceId(u32::MAX), Vnode(u32::MAX));

/// Returns whether the data directory is an older copy, which the peers' record of this node's clock reveals, and
/// reports that to the log. `ceiling` is the persisted clock bound that was found on disk.
///
/// # Errors
/// Fails if the peers' record of the clock cannot be saved.
pub async fn check_directory(
    rpc: &dyn PeerRpc,
    log: &dyn MetadataLog,
    heard: &HeardClocks,
    clock_bound: Stamp,
    without_others: WithoutOthers,
) -> trefoil_model::Result<bool> {
    let quorum_suffices = without_others == WithoutOthers::Start;
    // A directory without a clock bound has never been used by a node, so it has reported nothing.
    if clock_bound == Stamp::default() {
        log.directory_checked(false, quorum_suffices);
        return Ok(false);
    }

    let own = log.me();
    let replied = ask_peers_from(rpc, log.state().ring(), own, without_others, Some(LAST)).await;
    // The peers' record is saved until the clock bound exceeds it, because the peer that has it may be down by the time
    // that the lost vnodes are marked.
    let reported = replied.into_iter().map(|(_, replied)| (own, replied.clock));
    heard.learn(reported.filter(|(_, clock)| *clock > clock_bound))?;

    let is_older = heard.of(own) > clock_bound;
    log.directory_checked(is_older, quorum_suffices);
    Ok(is_older)
}

/// Waits for the latest metadata, for a data directory that is an older copy.
///
/// # Errors
/// Fails if the node starts alone, and cannot record that it still has to reset its change streams.
pub async fn learn_metadata(
    log: &dyn MetadataLog,
    heard: &HeardClocks,
    without_others: WithoutOthers,
) -> trefoil_model::Result<()> {
    tracing::warn!("the data directory is an older copy; fetching the latest metadata before using it");

    // This precedes the new clock bound, so the next start repeats it after a crash.
    while let Err(error) = stream_resets::after_rollback(log, heard.of(log.me())).await {
        if without_others == WithoutOthers::Start {
            tracing::warn!(%error, "starting alone, with the outdated metadata of the data directory");
            return DeferredReset::new(heard.vfs.clone(), &heard.directory).schedule();
        }
        tracing::warn!(%error, "cannot fetch the latest metadata; retrying");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Performs the handshake with every other node that can be reached. It retries until at least one node with data has
/// answered, unless this node is to start alone or no other node has data.
pub async fn ask_peers(
    rpc: &dyn PeerRpc,
    ring: &Ring,
    own: NodeId,
    without_others: WithoutOthers,
) -> Vec<(NodeId, HandshakeReply)> {
    ask_peers_from(rpc, ring, own, without_others, None).await
}

/// Like `greet`, but asks only about the keyspace vnodes from `begin` on.
async fn ask_peers_from(
    rpc: &dyn PeerRpc,
    ring: &Ring,
    own: NodeId,
    without_others: WithoutOthers,
    begin: Option<Slice>,
) -> Vec<(NodeId, HandshakeReply)> {
    let others: Vec<NodeId> = ring.members().map(|node| node.id).filter(|id| *id != own).collect();
    // A witness, a spare and a node that is only a learner so far may have no received sets to compare with.
    let owners = ring.owners();
    let routed = ring.routed_owners();
    let owners: BTreeSet<NodeId> = owners.values().chain(routed.values()).flatten().copied().collect();

    let mut is_waiting = false;
    loop {
        let answers = join_all(others.iter().map(|node| ask(rpc, *node, begin))).await;
        let replied: Vec<(NodeId, HandshakeReply)> = answers.into_iter().flatten().collect();
        let has_data = |node: &NodeId| owners.contains(node);
        if replied.iter().any(|(node, _)| has_data(node))
            || !others.iter().any(has_data)
            || without_others == WithoutOthers::Start
        {
            return replied;
        }

        if !std::mem::replace(&mut is_waiting, true) {
            tracing::warn!(
                "no other node answers; waiting for one to confirm that this data directory is current (if no \
                 other node is left, set start_alone = true in [replication])"
            );
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Fetches a node's whole answer for the keyspace vnodes from `begin` on, part by part.
async fn ask(rpc: &dyn PeerRpc, node: NodeId, begin: Option<Slice>) -> Option<(NodeId, HandshakeReply)> {
    let mut replied = ask_part(rpc, node, begin).await?;
    while let Some(begin) = replied.rest {
        if !replied.join(ask_part(rpc, node, Some(begin)).await?) {
            tracing::info!(peer = node.0, "a peer restarted during the handshake; repeating it");
            return None;
        }
    }
    Some((node, replied))
}

async fn ask_part(rpc: &dyn PeerRpc, node: NodeId, begin: Option<Slice>) -> Option<HandshakeReply> {
    let begin = begin.map(|(keyspace, vnode)| v1::ToldSlice { keyspace: keyspace.0, vnode: vnode.0 });
    let body = Bytes::from(v1::Greeting { begin }.encode_to_vec());
    let answer = rpc.call(node, v1::CallKind::Greet, body, ASK_PATIENCE).await.ok()?;
    let replied =
        read(answer).inspect_err(|reason| tracing::error!(peer = node.0, reason, "cannot decode a handshake response"));
    replied.ok()
}

fn read(answer: Bytes) -> Result<HandshakeReply, String> {
    let answer = v1::Greeted::decode(answer).map_err(|error| error.to_string())?;
    convert::handshake_reply(answer).map_err(|error| error.to_string())
}

/// The answer of a node that is itself starting. It has only the clock record from that node's disk.
pub fn answer_while_starting(heard: &HeardClocks, from: NodeId) -> v1::Greeted {
    v1::Greeted { clock: heard.of(from).0, ..v1::Greeted::default() }
}

/// Applies the peers' answers, before this node serves anything. `ceiling` is the persisted clock bound that was found
/// on disk.
///
/// # Errors
/// Fails if a loss cannot be recorded in the manifest. The node must not continue then.
pub async fn take_in(
    replication: Replication,
    state: &Arc<ClusterState>,
    replied: Vec<(NodeId, HandshakeReply)>,
    clock_bound: Stamp,
) -> trefoil_model::Result<Arc<Replication>> {
    let replication = Arc::new(replication);
    let state = state.clone();
    let taking = replication.clone();
    let taken = off_runtime(move || taking.apply_handshakes(&state, replied, clock_bound)).await;
    taken.unwrap_or(Err(trefoil_model::Error::Stopped)).map(|()| replication)
}

impl Replication {
    /// Answers the handshake of a starting node.
    pub fn answer_handshake(&self, from: NodeId, handshake_request: &v1::Greeting) -> v1::Greeted {
        let heard = self.heard_clocks.of(from);
        let begin = handshake_request.begin.as_ref().map(convert::slice);
        // The sets of the last report lack writes that were acknowledged since, perhaps also by the starting node.
        let sets = begin.is_none().then(|| self.store.received());
        let now = clock::now();

        let mut exchange = self.exchange.lock();
        for (slice, set) in sets.into_iter().flatten() {
            exchange.own_changed(slice, &set, now);
        }
        let HandshakeReply { clock, remembered, report, rest } = exchange.answer_handshake(from, heard, begin);
        drop(exchange);

        let encode = |report: Option<Report>| report.map(|report| report.encode()).unwrap_or_default().into();
        let rest = rest.map(|(keyspace, vnode)| v1::ToldSlice { keyspace: keyspace.0, vnode: vnode.0 });
        v1::Greeted { clock: clock.0, remembered: encode(remembered), report: encode(report), rest }
    }

    /// Compares the peers' answers with this node's data, and marks lost vnodes as awaiting rebuild. Blocks the calling
    /// thread.
    fn apply_handshakes(
        &self,
        state: &ClusterState,
        mut replied: Vec<(NodeId, HandshakeReply)>,
        clock_bound: Stamp,
    ) -> trefoil_model::Result<()> {
        self.take_up(state)?;

        let own = self.identity.node;
        replied.push((own, HandshakeReply { clock: self.heard_clocks.of(own), ..HandshakeReply::default() }));
        let mut lost = lost_while_withdrawn(state, &self.store.withdrawn(), &replied, clock_bound);

        for (from, replied) in replied {
            let clock = replied.clock;
            let less = self.exchange.lock().take_handshake_reply(from, replied, clock_bound, clock::now());
            if !less.is_empty() {
                tracing::error!(
                    peer = from.0,
                    vnodes = less.len(),
                    ahead_ms = clock.0.saturating_sub(clock_bound.0).max(0) / 1_000,
                    "the data directory lacks writes that this node reported earlier: it is an older copy or \
                     has lost data; rebuilding the affected vnodes"
                );
            }

            for (slice, placement) in less {
                let highest = lost.entry(slice).or_default();
                *highest = placement.max(*highest);
            }
        }

        self.publish_closed_timestamp();
        self.withdraw(&lost)
    }
}
