//! Checks the [`RemovalFence`] of statements that remove data, before and after they are committed.
//!
//! The first check commits an entry without effect, and sees which nodes apply it. Unlike their liveness, that also
//! shows a link that has just been cut, and a node that cannot store metadata.

use std::collections::BTreeSet;
use std::time::Duration;

use tonic::Code;
use trefoil_cluster::ddl::RemovalFence;
use trefoil_meta::cql::Statement;
use trefoil_meta::metadata::{Entry, Epoch};
use trefoil_meta::ring::NodeState;
use trefoil_model::{DdlStatement, NodeId};
use trefoil_proto::v1;

use super::{APPLY_POLL_INTERVAL, APPLY_TIMEOUT, refused};
use crate::clock;
use crate::cluster::Cluster;

/// How long the first check waits for nodes that are not considered alive. Their links may be about to connect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The statements of one command that remove data. There may be none.
pub(crate) struct Removals<'a> {
    cluster: &'a Cluster,
    fence: RemovalFence,
    /// Names the statements in messages.
    title: String,
}

impl<'a> Removals<'a> {
    /// Selects the statements that remove data, according to this node's metadata. It runs no check.
    pub(super) fn among(cluster: &'a Cluster, statements: &[&Statement]) -> Removals<'a> {
        let state = cluster.log.state();
        let mut fence = RemovalFence::default();
        let mut keyspaces = BTreeSet::new();
        let mut titles = Vec::new();
        for statement in statements.iter().filter(|statement| RemovalFence::is_needed_by(statement)) {
            titles.push(statement.title());
            // It may be the retry of an unconfirmed drop.
            if matches!(statement, Statement::Plain(DdlStatement::DropKeyspace(_))) {
                let mut history = cluster.shared.peers.removals.lock();
                history.observe(&state);
                history.cover_dropped(&mut fence, statement.subject().0, |node, epoch| knows(cluster, node, epoch));
            }

            let Some(keyspace) = RemovalFence::keyspace_of(statement, &state) else { continue };
            if keyspaces.insert(keyspace) {
                fence.cover(&state, keyspace);
            }
        }

        let title = match &titles[..] {
            [] | [_] => titles.concat(),
            [first, others @ ..] => format!("{first} (and {} more)", others.len()),
        };
        Removals { cluster, fence, title }
    }

    /// Refuses the statements if a quorum would not learn of them. `timeout` bounds the wait for the metadata log.
    pub(crate) async fn checked(
        cluster: &'a Cluster,
        statements: &[&Statement],
        timeout: Duration,
    ) -> Result<Removals<'a>, v1::Error> {
        if !statements.iter().any(|statement| RemovalFence::is_needed_by(statement)) {
            return Ok(Removals::among(cluster, &[]));
        }

        let probe = cluster.log.propose(Entry::NodeStarted(cluster.node()), timeout).await;
        let probe = probe.map_err(|error| refused(error, &cluster.log.state()))?;
        let removals = Removals::among(cluster, statements);
        let gap = removals.wait(probe.epoch, RECONNECT_TIMEOUT).await;
        if gap.is_empty() {
            return Ok(removals);
        }

        let text = format!(
            "{} was refused, and nothing was changed: {} cannot be reached or cannot apply schema changes, and could \
             go on acknowledging writes that would then be lost; retry when `trefoil status` shows no such node, \
             or pipe the statement, with its keyspace, to `trefoil schema apply - --accept-loss`, which loses no such \
             write while the nodes are stopped",
            removals.title,
            names(&gap)
        );
        Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied))
    }

    /// Waits until no quorum lacks `epoch`, which includes the statements. Fails if one still does after the timeout.
    pub(crate) async fn confirm(&self, epoch: Epoch) -> Result<(), v1::Error> {
        self.wait(epoch, APPLY_TIMEOUT).await;
        self.warning(epoch)
            .map_or(Ok(()), |text| Err(v1::Error::new(Code::DeadlineExceeded, text, v1::Outcome::Unknown)))
    }

    /// Describes the loss if a quorum lacks `epoch`.
    pub(crate) fn warning(&self, epoch: Epoch) -> Option<String> {
        let gap = gap_at(self.cluster, &self.fence, epoch);
        (!gap.is_empty()).then(|| {
            format!(
                "{} is committed, but not confirmed by {}; writes that are acknowledged there are lost until the \
                 change arrives; see `trefoil status`",
                self.title,
                names(&gap)
            )
        })
    }

    /// Waits for the gap at `epoch` to close, and returns the nodes that remain in it. Nodes that are not considered
    /// alive are awaited only for `patience`.
    async fn wait(&self, epoch: Epoch, patience: Duration) -> BTreeSet<NodeId> {
        let peers = &self.cluster.shared.peers;
        let for_silent = clock::after(patience);
        let for_live = clock::after(APPLY_TIMEOUT);
        let mut changes = peers.changes();
        loop {
            let gap = gap_at(self.cluster, &self.fence, epoch);
            let can_close = self.fence.gap(|node| !gap.contains(&node) || peers.alive().contains(&node)).is_empty();
            let give_up = if can_close { for_live } else { for_silent };
            if gap.is_empty() || clock::now() >= give_up {
                return gap;
            }
            let _ = tokio::time::timeout(APPLY_POLL_INTERVAL, changes.changed()).await;
        }
    }
}

/// The nodes that together form a quorum and are not known to have applied `epoch`.
pub(crate) fn gap_at(cluster: &Cluster, fence: &RemovalFence, epoch: Epoch) -> BTreeSet<NodeId> {
    fence.gap(|node| knows(cluster, node, epoch))
}

/// Whether a node has applied `epoch`, or has left the cluster.
fn knows(cluster: &Cluster, node: NodeId, epoch: Epoch) -> bool {
    let state = cluster.state();
    let applied = if node == cluster.node() { Some(state.epoch()) } else { cluster.shared.peers.epoch_of(node) };
    applied >= Some(epoch) || state.ring().node(node).is_some_and(|node| node.state == NodeState::Gone)
}

pub(crate) fn names(nodes: &BTreeSet<NodeId>) -> String {
    let ids: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}
