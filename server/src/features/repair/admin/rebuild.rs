//! Rebuild operations: show the lost vnodes that cannot be rebuilt yet, and accept their loss.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use prost::Message;
use tonic::Status;
use trefoil_cluster::repair::{Demand, Failure, Waiting};
use trefoil_meta::metadata::{ClusterState, Entry, HistoryChange, Loss, LossCause};
use trefoil_model::{KeyspaceId, NodeId, Stamp};
use trefoil_proto::v1;

use super::accepted_losses::AcceptedLosses;
use crate::admin::commit::commit_everywhere;
use crate::admin::fan_out::{REPORT_TIMEOUT, ask_each};
use crate::admin::names::named_nodes;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::repair;
use crate::replication::rollback_loss::unaccepted;

/// Shows the rebuilds that wait, and accepts the loss of their data.
pub(crate) struct RebuildAdmin {
    cluster: Arc<Cluster>,
    accepted_losses: Arc<AcceptedLosses>,
}

impl RebuildAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, accepted_losses: Arc<AcceptedLosses>) -> RebuildAdmin {
        RebuildAdmin { cluster, accepted_losses }
    }

    /// Shows the vnodes that await a rebuild, or accepts their loss, on the named nodes or on all.
    pub(crate) async fn rebuild(&self, request: v1::RebuildRequest) -> Result<v1::RebuildResponse, Status> {
        let v1::RebuildRequest { action, nodes, keyspace } = request;
        if !keyspace.is_empty() && self.cluster.state().schema().keyspace_named(&keyspace).is_none() {
            return Err(
                v1::Error::not_found(v1::InvalidDetail::new(format!("there is no keyspace {keyspace}"))).into_status()
            );
        }

        let nodes = named_nodes(&self.cluster, nodes)?;
        let call = v1::RebuildCall { action, keyspace };
        if call.action() == v1::RebuildAction::AcceptLoss {
            self.record_acceptance(&nodes, &call.keyspace).await.map_err(v1::Error::into_status)?;
        }
        Ok(v1::RebuildResponse { nodes: self.rebuild_on(&nodes, call).await })
    }

    /// Records in the cluster's history the data that these nodes are about to give up, and accepts the losses that
    /// they have already had.
    async fn record_acceptance(&self, nodes: &[NodeId], keyspace: &str) -> Result<(), v1::Error> {
        let question = v1::RebuildCall { keyspace: keyspace.to_owned(), ..v1::RebuildCall::default() };
        let answers = self.rebuild_on(nodes, question).await;
        let state = self.cluster.state();

        let mut keyspaces = BTreeMap::new();
        for waiting in answers.iter().flat_map(|answer| &answer.waiting) {
            let is_given_up = !waiting.accepted && (waiting.found > 0 || waiting.needed == 0);
            let keyspace = state.schema().keyspace_named(&waiting.keyspace).filter(|_| is_given_up);
            keyspaces.extend(keyspace.map(|keyspace| (keyspace.id, keyspace.name.clone())));
        }
        if !keyspaces.is_empty() {
            let loss = Loss { at: Stamp(clock::stamp_us()), cause: LossCause::Rebuild, keyspaces, is_accepted: true };
            commit_everywhere(&self.cluster, Entry::History(HistoryChange::Lost { loss })).await?;
        }

        let asked = state.schema().keyspace_named(keyspace).map(|keyspace| keyspace.id);
        let times: BTreeSet<Stamp> =
            nodes.iter().flat_map(|node| unaccepted(&state, *node, asked)).map(|(at, _)| at).collect();
        if !times.is_empty() {
            commit_everywhere(&self.cluster, Entry::History(HistoryChange::LossesAccepted { times })).await?;
        }
        Ok(())
    }

    /// Returns, for each of these nodes in order, the vnodes whose rebuild waits for more replicas than are available.
    /// If `call` accepts the loss, each node does that first.
    async fn rebuild_on(&self, nodes: &[NodeId], call: v1::RebuildCall) -> Vec<v1::NodeRebuild> {
        let own = || async { self.own_rebuild(&call) }.boxed();
        let failed = |error| v1::NodeRebuild { error, ..v1::NodeRebuild::default() };
        let of = |node: NodeId, answer: Result<_, _>| v1::NodeRebuild { node: node.0, ..answer.unwrap_or_else(failed) };
        ask_each(&self.cluster, nodes, (v1::CallKind::Rebuild, &call, REPORT_TIMEOUT), own, of).await
    }

    /// Answers another node, which has sent a [`v1::RebuildCall`].
    pub(crate) fn answer_rebuild(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::RebuildCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.own_rebuild(&call)?.encode_to_vec().into())
    }

    fn own_rebuild(&self, call: &v1::RebuildCall) -> Result<v1::NodeRebuild, Status> {
        let state = self.cluster.state();
        let keyspace = match call.keyspace.as_str() {
            "" => None,
            name => {
                let keyspace = state.schema().keyspace_named(name);
                Some(
                    keyspace
                        .ok_or_else(|| Status::unavailable("the node does not know this keyspace yet; try again"))?
                        .id,
                )
            }
        };

        let replication = &self.cluster.shared.replication;
        let waiting = match v1::RebuildAction::try_from(call.action) {
            Ok(v1::RebuildAction::Unspecified) => replication.waiting(keyspace),
            Ok(v1::RebuildAction::AcceptLoss) => replication.accept_loss(keyspace),
            // An unknown action must not be mistaken for a status request.
            Err(_) => {
                return Err(Status::invalid_argument("unknown rebuild action; the node may run an older release"));
            }
        };

        let mut reported: Vec<v1::WaitingVnodes> = Vec::new();
        for Waiting { slice: (keyspace, vnode), needed, found, why_not, demand } in waiting {
            let Some(keyspace) = state.schema().keyspace(keyspace) else { continue };
            if call.action() == v1::RebuildAction::AcceptLoss && demand == Demand::WhatIsLeft {
                self.accepted_losses.add(keyspace.id, repair::job::time(&self.cluster.shared));
                tracing::warn!(
                    keyspace = keyspace.name,
                    vnode = vnode.0,
                    found,
                    why_not,
                    "the loss of a vnode was accepted; rebuilding it from the remaining replicas"
                );
            }

            let one = v1::WaitingVnodes {
                keyspace: keyspace.name.clone(),
                vnodes: vec![v1::VnodeRun { first: vnode.0, last: vnode.0 }],
                needed: needed as u32,
                found: found as u32,
                why_not,
                accepted: demand == Demand::WhatIsLeft,
            };
            merge_waiting(&mut reported, one);
        }

        let is_asked =
            |id: KeyspaceId| keyspace.is_none_or(|asked| asked == id) && state.schema().keyspace(id).is_some();
        let mut failures = replication.rebuild_failures();
        failures.retain(|failure| is_asked(failure.slice.0) && !failure.lacks_replicas);
        let withdrawn = self.cluster.shared.replica.store().withdrawn();
        let withdrawn = withdrawn.keys().filter(|slice| is_asked(slice.0) && !replication.is_learning(**slice)).count();
        let failing = group_failures(failures, &state);
        let losses = unaccepted(&state, self.cluster.node(), keyspace).into_iter().map(|(_, text)| text).collect();

        Ok(v1::NodeRebuild {
            waiting: reported,
            failing,
            losses,
            withdrawn: withdrawn as u64,
            ..v1::NodeRebuild::default()
        })
    }
}

/// Adds `one` to `told`, merged with the vnodes that wait for the same reason. Vnodes must arrive in ascending order.
fn merge_waiting(reported: &mut Vec<v1::WaitingVnodes>, one: v1::WaitingVnodes) {
    let is_same = |other: &&mut v1::WaitingVnodes| {
        (&other.keyspace, other.found, &other.why_not, other.accepted)
            == (&one.keyspace, one.found, &one.why_not, one.accepted)
    };
    let Some(same) = reported.iter_mut().find(is_same) else { return reported.push(one) };
    for run in one.vnodes {
        append(&mut same.vnodes, run);
    }
}

/// Groups vnodes by keyspace and reason. `failures` must be in ascending order.
fn group_failures(failures: Vec<Failure>, state: &ClusterState) -> Vec<v1::FailingVnodes> {
    let mut groups: BTreeMap<(KeyspaceId, String), v1::FailingVnodes> = BTreeMap::new();
    for Failure { slice: (keyspace, vnode), reason, attempts, .. } in failures {
        let group = groups.entry((keyspace, reason)).or_default();
        group.attempts = group.attempts.max(attempts);
        append(&mut group.vnodes, v1::VnodeRun { first: vnode.0, last: vnode.0 });
    }

    let named = groups.into_iter().filter_map(|((keyspace, reason), group)| {
        Some(v1::FailingVnodes { keyspace: state.schema().keyspace(keyspace)?.name.clone(), reason, ..group })
    });
    named.collect()
}

fn append(runs: &mut Vec<v1::VnodeRun>, run: v1::VnodeRun) {
    match runs.last_mut() {
        Some(last) if last.last + 1 == run.first => last.last = run.last,
        _ => runs.push(run),
    }
}
