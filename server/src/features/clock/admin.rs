//! Clock operations: show the cluster's timestamps, and resume writes after the clocks were far ahead.

use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use trefoil_model::catch_up::CatchUp;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;

use crate::clock;
use crate::cluster::Cluster;
use crate::features::status::admin::reports::NodeReports;

/// How long the answer waits for heartbeats to carry a catch-up to the other nodes.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the nodes are polled during that wait.
const SPREAD_POLL: Duration = Duration::from_millis(100);

/// The reports of the members that answered, and the IDs of the others.
struct Survey {
    reports: Vec<(u32, v1::NodeReport)>,
    unreachable: Vec<u32>,
}

/// Shows the clocks, and resumes writes.
pub(crate) struct ClockAdmin {
    cluster: Arc<Cluster>,
    reports: Arc<NodeReports>,
}

impl ClockAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, reports: Arc<NodeReports>) -> ClockAdmin {
        ClockAdmin { cluster, reports }
    }

    async fn survey(&self) -> Survey {
        let state = self.cluster.state();
        let members: Vec<NodeId> =
            state.expected_members(&self.cluster.shared.peers.alive()).map(|node| node.id).collect();
        let reports = self.reports.of_nodes(&members, &v1::StatusRequest::default()).await;

        let mut survey = Survey { reports: Vec::new(), unreachable: Vec::new() };
        for (node, report) in members.into_iter().zip(reports) {
            match report {
                Some(report) => survey.reports.push((node.0, report)),
                None => survey.unreachable.push(node.0),
            }
        }
        survey
    }
}

impl Survey {
    fn status(self) -> v1::ClockStatus {
        let clock_us = clock::wall_us();
        let catch_up = clock::catch_up();
        let stalled = |(node, report): &(u32, v1::NodeReport)| {
            Some(v1::StalledNode { node: *node, bound_us: report.stalled_below_us? })
        };
        v1::ClockStatus {
            clock_us,
            timestamp_us: catch_up.stamp_us(clock_us),
            catch_up_end_us: Some(catch_up.end_us).filter(|end_us| *end_us > clock_us),
            stalled: self.reports.iter().filter_map(stalled).collect(),
            unreachable: self.unreachable,
        }
    }

    /// Fails unless most nodes answered, and all of those have settled clocks. A catch-up that is computed from a wrong
    /// clock would put the timestamps further ahead, permanently.
    fn check_clocks(&self) -> Result<(), Status> {
        if self.reports.len() <= self.unreachable.len() {
            let nodes = &self.unreachable;
            return Err(Status::unavailable(format!(
                "cannot resume writes: too many nodes are unreachable ({nodes:?}); start them"
            )));
        }

        if let Some((node, _)) = self.reports.iter().find(|(_, report)| report.catch_up_end_us.is_none()) {
            return Err(Status::failed_precondition(format!(
                "cannot resume writes: node {node} is still starting; wait for it"
            )));
        }

        let is_unsettled = |report: &v1::NodeReport| report.clock_off_us.or(report.clock_step_us).is_some();
        match self.reports.iter().find(|(_, report)| is_unsettled(report)) {
            Some((node, _)) => Err(Status::failed_precondition(format!(
                "cannot resume writes: the clock of node {node} is off or has just stepped; correct it, and wait until \
                 `trefoil status` no longer reports that"
            ))),
            None => Ok(()),
        }
    }
}

impl ClockAdmin {
    pub(crate) async fn clock_status(&self) -> v1::ClockStatus {
        self.survey().await.status()
    }

    pub(crate) async fn resume_writes(&self) -> Result<v1::ClockStatus, Status> {
        let survey = self.survey().await;
        survey.check_clocks()?;
        let Some(bound_us) = survey.reports.iter().filter_map(|(_, report)| report.stalled_below_us).max() else {
            return Ok(survey.status());
        };

        self.cluster.shared.peers.extend_catch_up(CatchUp::from_bound(Stamp(bound_us), clock::wall_us()));

        let end_us = clock::catch_up().end_us;
        let deadline = clock::after(SPREAD_TIMEOUT);
        loop {
            let survey = self.survey().await;
            if survey.reports.iter().all(|(_, report)| report.catch_up_end_us >= Some(end_us))
                || clock::now() >= deadline
            {
                return Ok(survey.status());
            }
            tokio::time::sleep(SPREAD_POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_not_resumed_beside_a_node_that_cannot_follow() {
        let report = |catch_up_end_us| v1::NodeReport { catch_up_end_us, ..v1::NodeReport::default() };
        let check = |second| {
            let survey = Survey { reports: vec![(1, report(Some(0))), (2, report(second))], unreachable: Vec::new() };
            survey.check_clocks().map_err(|status| status.message().to_owned())
        };
        assert_eq!(check(Some(0)), Ok(()));
        assert!(check(None).is_err_and(|message| message.contains("node 2 is still starting; wait for it")));
    }
}
