//! Raises a cluster of an older release to [`Level::RELEASED`] after a full stop, before any node opens its store.
//!
//! ```text
//!  before the first write:  an older build answers ─► exit
//!  with the log running:    an older build answers ─► exit
//!                           the leader: apply the rest of the log ─► pin the directories ─► propose LevelRaised
//!                           every node: continue once it has applied that entry, or fetched a later state
//! ```
//!
//! Nodes stop at different indexes, and the effect of an entry depends on the level. So the level rises at one index of
//! the log, and never in a node's own file. Every step can be repeated, and no node keeps any progress.
//!
//! **Invariant:** only the metadata log, discovery and the handshake run below [`Level::RELEASED`].

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use trefoil_meta::metadata::{ClusterState, Entry, Level};
use trefoil_model::NodeId;
use trefoil_proto::v1::{CallKind, NodeReport};

use super::{BootstrapError, BootstrapHandler};
use crate::metadata_log::{MetadataLog, RaftLog, later_level, latest_state, pin_all};
use crate::net::rpc::{CallError, PeerRpc};

/// How long a node may take to answer. An older build may be busy with requests.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the metadata log may take for each of the two entries.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What an operator can do while the metadata log has no leader.
const NO_LEADER_ADVICE: &str = "start a majority of the voters with this build, and read the logs of those that run; \
                                if most are lost, begin a forced recovery with `trefoild recover inspect`";

impl BootstrapHandler {
    /// Fails if the cluster still runs below [`Level::RELEASED`], which is when an older build answers and no node has
    /// a state at that level. It only reads, here and on the other nodes.
    pub(super) async fn refuse_older_builds(
        &self,
        rpc: &dyn PeerRpc,
        state: &ClusterState,
    ) -> Result<(), BootstrapError> {
        if state.level() >= Level::RELEASED {
            return Ok(());
        }

        // These calls name no target, because the answers of the first release name no sender.
        let members = state.ring().members().map(|node| self.addresses.current(state, node).peer_address);
        let listed = self.config.initial_members.iter().map(|member| member.address.clone());
        let mut addresses: BTreeSet<String> = members.chain(listed).collect();
        addresses.remove(&self.config.peer_address);

        let mut calls = Vec::new();
        for address in &addresses {
            calls.push(rpc.call_address(address, CallKind::Report, Bytes::new(), ANSWER_TIMEOUT));
        }
        let builds: Vec<Option<Level>> = join_all(calls).await.into_iter().map(supported_level).collect();
        let Some(older) = builds.iter().position(|build| build.is_some_and(|level| level < Level::NEWEST)) else {
            return Ok(());
        };

        // The level may have risen while this node was down.
        let mut calls = Vec::new();
        for address in &addresses {
            calls.push(later_level(rpc, address, state));
        }
        let level = join_all(calls).await.into_iter().flatten().fold(state.level(), Level::max);
        if level >= Level::RELEASED {
            return Ok(());
        }

        let address = addresses.into_iter().nth(older).unwrap_or_default();
        Err(BootstrapError::OlderBuild { address, level })
    }

    /// Returns once this node's state is at [`Level::RELEASED`] or above. Meanwhile, `progress` gets what it waits for.
    pub(crate) async fn migrate(
        &self,
        rpc: &dyn PeerRpc,
        log: &RaftLog,
        progress: &(dyn Fn(&str) + Sync),
    ) -> Result<(), BootstrapError> {
        let from = log.state().level();
        let is_migrated = || log.state().level() >= Level::RELEASED;
        if is_migrated() {
            return Ok(());
        }

        let mut epochs = log.watch();
        let mut reported = String::new();
        while !is_migrated() {
            let state = log.state();
            self.refuse_older_builds(rpc, &state).await?;

            let obstacle = if log.is_leader() {
                raise(rpc, log).await.err()
            } else {
                // This starts a fetch if another node has a later state.
                log.furthest(ANSWER_TIMEOUT).await;
                Some(log.recovery().unwrap_or_else(|| NO_LEADER_ADVICE.to_owned()))
            };

            if let Some(obstacle) = obstacle.filter(|obstacle| *obstacle != reported) {
                let to = Level::RELEASED;
                let text = format!("waiting for a quorum to migrate the cluster from level {from} to {to}: {obstacle}");
                tracing::warn!("{text}");
                progress(&text);
                reported = obstacle;
            }
            drop(tokio::time::timeout(RETRY_PAUSE, epochs.wait_for(|_| is_migrated())).await);
        }

        tracing::info!(%from, to = %log.state().level(), "migrated the metadata of an older release");
        progress("replaying the commit log");
        Ok(())
    }
}

/// The highest level of the build that has answered a request for its report. Older builds name none while they start.
fn supported_level(answer: Result<Bytes, CallError>) -> Option<Level> {
    NodeReport::decode(answer.ok()?).ok().map(|report| Level::announced(report.level_max))
}

/// The leader's part. An error says why it has to retry.
async fn raise(rpc: &dyn PeerRpc, log: &RaftLog) -> Result<(), String> {
    // Without a quorum, the pins would prevent a rollback and gain nothing.
    let state = latest_state(log, PROPOSE_TIMEOUT).await.map_err(|error| error.to_string())?;
    if state.level() >= Level::RELEASED {
        return Ok(());
    }

    let others: Vec<NodeId> = state.ring().members().map(|node| node.id).filter(|node| *node != log.me()).collect();
    let mut calls = Vec::new();
    for node in &others {
        calls.push(rpc.call(*node, CallKind::Report, Bytes::new(), ANSWER_TIMEOUT));
    }
    let answers = join_all(calls).await;

    let mut upgraded = vec![log.me()];
    for (node, answer) in others.into_iter().zip(answers) {
        if supported_level(answer).is_some_and(|level| level >= Level::NEWEST) {
            upgraded.push(node);
        }
    }

    // The quorum may include an older build that votes but sends no report.
    for voters in state.voter_sets().sets() {
        if 2 * upgraded.iter().filter(|node| voters.contains(*node)).count() <= voters.len() {
            return Err("too few voters answer with this build".to_owned());
        }
    }

    tracing::info!(nodes = upgraded.len(), "pinning the data directories, and raising the cluster level");
    pin_all(log, rpc, &upgraded, Level::RELEASED).await?;
    log.propose(Entry::LevelRaised(Level::RELEASED), PROPOSE_TIMEOUT).await.map_err(|error| error.to_string())?;
    Ok(())
}
