//! The progress of plans and replacements, and the alarm for those that cannot continue.

use tokio::time::timeout;
use trefoil_cluster::liveness::{State, View};
use trefoil_cluster::topology::{Wait, Waiting};
use trefoil_meta::metadata::{ClusterState, Plan, PlanOutcome};
use trefoil_meta::ring::{NodeState, Phase};
use trefoil_model::NodeId;
use trefoil_proto::v1;

use super::RingAdmin;
use super::nodes::unpark_hint;
use crate::admin::fan_out::REPORT_TIMEOUT;
use crate::coordinate::Shared;
use crate::features::status::admin::availability::missing_voters;
use crate::peers::epoch_to_proto;

/// A plan is stuck once a node with data has been dead for this long, in seconds. A restart takes less.
const STUCK_AFTER_S: u64 = 120;

/// The most awaited nodes that one status asks for their faults.
const ASKED_NODES_MAX: usize = 16;

/// The alarms that block a node's work in a plan or a replacement.
const BLOCKING_ALARMS: [&str; 4] = ["storage_stalled", "ring_stuck", "rebuild_stuck", "catch_up_stuck"];

impl RingAdmin {
    pub(crate) async fn ring_status(&self) -> v1::RingStatus {
        let state = self.cluster.log.state();
        let (status, target) = tokio::join!(self.changes_with_wait(&state), self.target_status(&state));
        v1::RingStatus { target, ..status }
    }

    async fn changes_with_wait(&self, state: &ClusterState) -> v1::RingStatus {
        let status = changes(state);
        let is_busy = status.running.is_some() || !status.lost.is_empty();
        let is_alive = |node: NodeId| self.cluster.shared.peers.alive().contains(&node);
        // The driver may also be waiting to replace a dead node by itself.
        let may_wait = is_busy || state.ring().data_nodes().any(|it| !is_alive(it.id));
        if !may_wait {
            return status;
        }

        if let Some(reason) = missing_voters(state, &self.cluster.shared.peers.alive()) {
            return v1::RingStatus { waiting: is_busy.then_some(v1::RingWait { node: 0, reason }), ..status };
        }
        if state.is_plan_paused() && status.running.as_ref().is_some_and(|plan| plan.vnodes_pending > 0) {
            let reason = "the plan is paused until every node has loaded a restore; see `trefoil restore status`";
            return v1::RingStatus { waiting: Some(v1::RingWait { node: 0, reason: reason.to_owned() }), ..status };
        }

        let progress = timeout(REPORT_TIMEOUT, self.driver.progress()).await;
        let waiting = match progress.unwrap_or_else(|_| Err("the leader of the metadata log does not answer".into())) {
            Ok(progress) => {
                // The driver's last step may predate the end of a plan.
                let mut waiting: Vec<Waiting> = progress.waiting.into_iter().collect();
                waiting.retain(|it| is_busy || matches!(it.reason, Wait::Spare | Wait::SoleCopy | Wait::Safety));
                explain(self, &waiting).await
            }
            Err(reason) => is_busy.then_some(v1::RingWait { node: 0, reason }),
        };
        v1::RingStatus { waiting, ..status }
    }
}

/// Chooses the wait to show. The driver knows only that a node has not finished, so the nodes are asked for their
/// faults.
async fn explain(admin: &RingAdmin, waiting: &[Waiting]) -> Option<v1::RingWait> {
    let first = waiting.first()?;
    let mut nodes = Vec::new();
    // The reasons that sort before `Wait::Rebuild` already say what the operator must do.
    if first.reason >= Wait::Rebuild {
        let alive = admin.cluster.shared.peers.alive();
        for wait in waiting {
            if nodes.len() < ASKED_NODES_MAX && alive.contains(&wait.node) && !nodes.contains(&wait.node) {
                nodes.push(wait.node);
            }
        }
    }

    let reports = admin.reports.of_nodes(&nodes, &v1::StatusRequest::default()).await;
    let fault = nodes.iter().zip(reports).find_map(|(node, report)| blocked(*node, &report?));
    let hint =
        if first.reason == Wait::Spare { unpark_hint(&admin.cluster.state(), first.node) } else { String::new() };
    fault.or_else(|| Some(v1::RingWait { node: first.node.0, reason: format!("{first}{hint}") }))
}

/// The fault in a node's report that blocks its work, if there is one.
fn blocked(NodeId(node): NodeId, report: &v1::NodeReport) -> Option<v1::RingWait> {
    let alarms = report.alarms.iter().filter(|alarm| BLOCKING_ALARMS.contains(&alarm.name.as_str()));
    let mut faults = [&report.storage_failure, &report.log_failure].into_iter().chain(alarms.map(|it| &it.message));
    let fault = faults.find(|fault| !fault.is_empty())?;
    Some(v1::RingWait { node, reason: format!("node {node} is blocked: {fault}") })
}

/// The status as far as it follows from the metadata.
pub(crate) fn changes(state: &ClusterState) -> v1::RingStatus {
    let ring = state.ring();
    let parked = state.sizing().parked();
    let ended = state.topology().ended_plan().map(|ended| v1::EndedPlan {
        id: ended.plan.id.to_string(),
        aborted: ended.outcome == PlanOutcome::Aborted,
        purpose: ended.plan.purpose.clone(),
    });
    v1::RingStatus {
        epoch: Some(epoch_to_proto(state.epoch())),
        running: state.topology().plan().map(|plan| running(state, plan)),
        ended,
        lost: ring.nodes().filter(|node| node.state == NodeState::Down).map(|node| node.id.0).collect(),
        vnodes_to_rebuild: state.topology().heirs().count() as u32,
        waiting: None,
        spares: ring.spares().filter(|spare| !parked.contains(&spare.id)).map(|spare| spare.id.0).collect(),
        parked: parked.iter().map(|node| node.0).collect(),
        target: None,
    }
}

fn running(state: &ClusterState, plan: &Plan) -> v1::RunningPlan {
    let ring = state.ring();
    let phases: Vec<Phase> = ring.vnodes().filter(|vnode| state.is_affected(*vnode)).map(|it| ring.phase(it)).collect();
    let count = |phase| phases.iter().filter(|found| **found == phase).count() as u32;
    v1::RunningPlan {
        id: plan.id.to_string(),
        purpose: plan.purpose.clone(),
        started_at_us: plan.started.0,
        started_by: plan.by.clone(),
        aborting: plan.is_reversed,
        vnodes_pending: count(Phase::Pending),
        vnodes_copying: count(Phase::Learn),
        vnodes_switching: count(Phase::Joint),
        vnodes_done: count(Phase::Done),
    }
}

/// A warning about the effect on the running plan of a restore that begins in `state`.
pub(crate) fn pause_warning(state: &ClusterState) -> Option<String> {
    let plan = running(state, state.topology().plan()?);
    Some(format!(
        "the running plan of the ring pauses until every node has loaded the restore; vnodes whose move \
         starts over: {}",
        plan.vnodes_copying + plan.vnodes_switching
    ))
}

/// The message of the alarm `ring_stuck`.
pub(crate) fn stuck_alarm(shared: &Shared) -> Option<String> {
    stuck(&shared.cluster.load(), &shared.peers.views()).or_else(|| shared.replication.stuck_copy())
}

fn stuck(state: &ClusterState, views: &[View]) -> Option<String> {
    let ring = state.ring();
    let mut lost = ring.nodes().filter(|node| node.state == NodeState::Down);
    if let Some(node) = lost.find(|node| ring.vnodes().any(|vnode| ring.owns(node.id, vnode))) {
        let id = node.id.0;
        return Some(format!("node {id} was declared lost but still owns vnodes; run `trefoil node replace {id}`"));
    }

    state.topology().plan()?;
    let is_needed = |view: &&View| ring.data_nodes().any(|node| node.id == view.node);
    let mut needed = views.iter().filter(is_needed);
    let dead = needed.find(|view| view.state != State::Alive && view.for_us >= STUCK_AFTER_S * 1_000_000)?;
    let id = dead.node.0;
    let seconds = dead.for_us / 1_000_000;
    Some(format!(
        "a plan is running, but node {id} has been dead for {seconds} s; start or replace it, or run `trefoil ring abort`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_names_the_fault_of_the_node_that_it_waits_for() {
        let reason = |report: &v1::NodeReport| blocked(NodeId(4), report).map(|wait| wait.reason);
        let alarm = |name: &str, message: &str| v1::Alarm { name: name.to_owned(), message: message.to_owned() };
        let mut report = v1::NodeReport { alarms: vec![alarm("insecure", "no TLS")], ..v1::NodeReport::default() };
        assert_eq!(reason(&report), None);

        report.alarms.push(alarm("ring_stuck", "the disk is too full"));
        assert_eq!(reason(&report).as_deref(), Some("node 4 is blocked: the disk is too full"));
        report.storage_failure = "cannot write to disk".to_owned();
        assert_eq!(reason(&report).as_deref(), Some("node 4 is blocked: cannot write to disk"));
    }
}
