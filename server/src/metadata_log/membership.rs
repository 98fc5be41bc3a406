//! The leader's task that makes the voters follow the cluster's membership.
//!
//! [`trefoil_meta::metadata::Voters::next_step`] decides; this module probes the candidates and carries the steps out.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, EmptyNode};
use tokio::time::timeout;
use trefoil_meta::metadata::{ClusterState, Entry, Level, RaftMembers, VoterStep, Voters};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;

use super::MetadataLog;
use super::propose::Reply;
use super::raft_log::RaftLog;
use super::types::{Raft, VoterId};
use crate::clock;

/// How long a candidate may take to report which leader it follows.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one step may wait for a quorum.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of attempts without progress between two warnings.
const ATTEMPTS_PER_WARNING: u32 = 30;

/// Runs on every voter, and acts while that voter leads.
pub(super) async fn keep_voters(log: Arc<RaftLog>, raft: Raft) {
    let mut failed = 0;
    loop {
        let step = if log.is_leader() { decide(&log, &raft).await } else { None };
        match step {
            None => failed = 0,
            Some(step) => match apply_step(&log, &raft, step).await {
                Ok(()) => continue,
                Err(reason) => {
                    failed = (failed + 1) % ATTEMPTS_PER_WARNING;
                    if failed == 0 {
                        tracing::warn!(reason, "the change of the metadata log's voters makes no progress");
                    }
                }
            },
        }
        clock::sleep_about(log.timing().heartbeat).await;
    }
}

async fn decide(log: &RaftLog, raft: &Raft) -> Option<VoterStep> {
    let state = log.state();
    // An older cluster keeps its voters until its start has raised the level.
    if state.level() < Level::RELEASED {
        return None;
    }

    let (wanted, following) = probe_candidates(log, &state).await;
    let metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let progress = metrics.replication?;
    let has_caught_up = |node: &NodeId| {
        let matched = progress.get(&VoterId::from(*node));
        *node == log.id() || matched.is_some_and(|matched| matched >= metrics.membership_config.log_id())
    };

    let members = RaftMembers {
        voters: membership.get_joint_config().last()?.iter().map(|id| NodeId::from(*id)).collect(),
        is_joint: membership.get_joint_config().len() > 1,
        learners: membership.non_write_voter_ids().map(NodeId::from).collect(),
        ready: following.into_iter().filter(has_caught_up).collect(),
    };
    state.voter_sets().next_step(&wanted, &members)
}

/// Returns the wanted voters, chosen among the nodes that answer, and the nodes that follow this leader. Sends nothing
/// if the present voters are the wanted ones.
async fn probe_candidates(log: &RaftLog, state: &ClusterState) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
    let mut unreachable: BTreeSet<NodeId> =
        state.ring().nodes().map(|node| node.id).filter(|node| !state.has_started(*node)).collect();
    let mut asked = BTreeSet::new();
    let mut following = BTreeSet::new();
    loop {
        let wanted = state.wanted_voters(&unreachable);
        let unasked: Vec<NodeId> = wanted.difference(&asked).copied().collect();
        if wanted == *state.voters() || unasked.is_empty() {
            return (wanted, following);
        }

        let probe = |node: NodeId| async move { (node, log.ask(node, &Bytes::new(), PROBE_TIMEOUT).await) };
        for (node, answer) in join_all(unasked.into_iter().map(probe)).await {
            asked.insert(node);
            match answer {
                Ok(reply) => following.extend((reply == Reply::NotLeader(Some(log.id()))).then_some(node)),
                Err(_) => unreachable.extend([node]),
            }
        }
    }
}

async fn apply_step(log: &RaftLog, raft: &Raft, step: VoterStep) -> Result<(), String> {
    let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| VoterId::from(*node)).collect::<BTreeSet<_>>();
    let change = match step {
        VoterStep::Record(voters) => return record(log, voters).await,
        VoterStep::WaitFor(nodes) => return Err(format!("waiting for {} to catch up", names(&nodes))),
        VoterStep::AddLearners(nodes) => {
            ChangeMembers::AddNodes(ids(&nodes).into_iter().map(|id| (id, EmptyNode {})).collect_map())
        }
        VoterStep::RemoveLearners(nodes) => ChangeMembers::RemoveNodes(ids(&nodes)),
        VoterStep::Switch(nodes) => {
            // An earlier record that timed out may still commit, and would stop Raft on the new voters.
            record(log, Voters { current: log.state().voters().clone(), next: Some(nodes.clone()) }).await?;
            ChangeMembers::ReplaceAllVoters(ids(&nodes))
        }
    };

    let changed = timeout(STEP_TIMEOUT, raft.change_membership(change, true)).await;
    changed.map_err(|_| "timed out waiting for a quorum".to_owned())?.map(drop).map_err(|error| error.to_string())
}

/// Records `voters` in the log. The entry is never forwarded to another leader, because it is right only for this
/// node's view of Raft's membership.
async fn record(log: &RaftLog, voters: Voters) -> Result<(), String> {
    let before = log.state();
    match log.propose_here(Entry::Voters(voters.clone()).encode().into(), STEP_TIMEOUT).await {
        Reply::Done(_, verdict) => verdict.map_err(|refusal| refusal.to_string())?,
        Reply::NotLeader(_) => return Err("this node is no longer the leader".to_owned()),
        Reply::NotNow(reason) | Reply::Unknown(reason) => return Err(reason),
    };
    if voters.current != *before.voters() {
        tracing::info!(from = names(before.voters()), to = names(&voters.current), "changed the metadata log's voters");
    }
    Ok(())
}

fn names(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(|node| format!("node {}", node.0)).collect::<Vec<_>>().join(", ")
}
