//! Shows and finishes a rolling upgrade.
//!
//! ```text
//!   every node supports the level ─► the metadata log has a quorum ─► every node pins its directory ─► LevelRaised
//! ```
//!
//! The first two steps change nothing. The pin closes the race with a rollback: a node that has confirmed it cannot
//! start with an older build. Every step can be repeated, and no node keeps any progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use trefoil_meta::metadata::{Applied, Entry, Level};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;

use crate::admin::commit::applied_everywhere;
use crate::admin::names::known_node;
use crate::cluster::Cluster;
use crate::features::status::admin::reports::NodeReports;
use crate::metadata_log::pin_all;

/// How long the metadata log may take for each of the two entries.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the answer waits for the live nodes to apply the new level.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The report of each member, if it answered.
type Reports = BTreeMap<NodeId, Option<v1::NodeReport>>;

/// Shows and finishes an upgrade.
pub(crate) struct UpgradeAdmin {
    cluster: Arc<Cluster>,
    reports: Arc<NodeReports>,
}

impl UpgradeAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, reports: Arc<NodeReports>) -> UpgradeAdmin {
        UpgradeAdmin { cluster, reports }
    }

    pub(crate) async fn upgrade_status(&self) -> v1::UpgradeStatus {
        let build = |report: v1::NodeReport| v1::NodeBuild {
            version: report.version,
            level_max: Level::announced(report.level_max).0,
            level_pinned: Level::announced(report.level_pinned).0,
        };
        let nodes = self.member_reports().await.into_iter();
        let nodes = nodes.map(|(node, report)| v1::NodeUpgrade { node: node.0, build: report.map(build) }).collect();
        v1::UpgradeStatus { level: self.cluster.state().level().0, level_max: Level::NEWEST.0, nodes }
    }

    pub(crate) async fn finish_upgrade(
        &self,
        request: v1::FinishUpgradeRequest,
    ) -> Result<v1::FinishUpgradeResponse, Status> {
        let state = self.cluster.state();
        let level = Level::NEWEST;
        let down = request.down.into_iter().map(|id| known_node(&state, id)).collect::<Result<_, _>>()?;
        if state.level() >= level {
            return Ok(v1::FinishUpgradeResponse { level: state.level().0, raised: false, left_out: Vec::new() });
        }

        let reports = self.member_reports().await;
        let obstacles = obstacles(&reports, &down, level);
        if !obstacles.is_empty() {
            let text = format!("cannot finish the upgrade, and nothing was changed: {}", obstacles.join("; "));
            return Err(Status::failed_precondition(text));
        }

        // This entry changes nothing. Without a quorum, the pins would prevent a rollback and gain nothing.
        let probe = self.cluster.log.propose(Entry::NodeStarted(self.cluster.node()), PROPOSE_TIMEOUT).await;
        probe.map_err(|error| Status::unavailable(format!("cannot finish the upgrade: {error}")))?;

        let (present, left_out): (Vec<NodeId>, Vec<NodeId>) = reports.keys().partition(|node| reports[node].is_some());
        pin_all(&*self.cluster.log, &*self.cluster.rpc, &present, level).await.map_err(|cause| interrupted(&cause))?;

        let proposed = self.cluster.log.propose(Entry::LevelRaised(level), PROPOSE_TIMEOUT).await;
        let proposed = proposed.map_err(|error| interrupted(&error.to_string()))?;
        let raised = proposed.applied == Applied::Changed;
        if raised {
            tracing::info!(%level, ?left_out, "finished the upgrade: raised the cluster level");
        }

        applied_everywhere(&self.cluster, proposed.epoch, APPLY_TIMEOUT).await;
        Ok(v1::FinishUpgradeResponse { level: level.0, raised, left_out: left_out.iter().map(|node| node.0).collect() })
    }

    /// Asks every member, including those that seem down, so that a node that has just started is not left out.
    async fn member_reports(&self) -> Reports {
        let nodes: Vec<NodeId> = self.cluster.state().ring().members().map(|node| node.id).collect();
        let reports = self.reports.of_nodes(&nodes, &v1::StatusRequest::default()).await;
        nodes.into_iter().zip(reports).collect_map()
    }
}

fn interrupted(cause: &str) -> Status {
    Status::unavailable(format!(
        "the upgrade was interrupted: {cause}; some nodes may no longer start with the previous build, so run `trefoil \
         upgrade finish` again"
    ))
}

/// Why the cluster cannot be raised to `level`, node by node. The operator has declared the nodes in `down` dead.
fn obstacles(reports: &Reports, down: &BTreeSet<NodeId>, level: Level) -> Vec<String> {
    let sees = |report: &v1::NodeReport, id: u32| report.peers.iter().any(|it| it.node == id && it.state == "alive");
    let obstacle = |(node, report): (&NodeId, &Option<v1::NodeReport>)| {
        let id = node.0;
        match report.as_ref().map(|report| Level::announced(report.level_max)) {
            Some(level_max) if level_max >= level => None,
            Some(level_max) => Some(format!("node {id} supports only level {level_max}, not {level} (upgrade it)")),
            None if !down.contains(node) => {
                Some(format!("node {id} does not answer (start it, or leave it out with --down {id})"))
            }
            None if reports.values().flatten().any(|report| sees(report, id)) => {
                Some(format!("node {id} does not answer, but still sends heartbeats (stop it, or try again)"))
            }
            None => None,
        }
    };
    reports.iter().filter_map(obstacle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The obstacles if node 1 is upgraded and sees node 2 in this state, and node 2 announces this level.
    fn found(state: &str, level_max: Option<u32>, down: &[u32]) -> String {
        let peers = vec![v1::PeerView { node: 2, state: state.to_owned(), ..v1::PeerView::default() }];
        let first = v1::NodeReport { level_max: 7, peers, ..v1::NodeReport::default() };
        let second = level_max.map(|level_max| v1::NodeReport { level_max, ..v1::NodeReport::default() });
        let reports = Reports::from([(NodeId(1), Some(first)), (NodeId(2), second)]);
        obstacles(&reports, &down.iter().copied().map(NodeId).collect(), Level::SEVEN).join("; ")
    }

    #[test]
    fn old_and_silent_nodes_are_named_and_only_dead_ones_can_be_left_out() {
        assert_eq!(found("alive", Some(7), &[]), "");
        assert_eq!(found("alive", Some(8), &[2]), "");
        for down in [&[][..], &[2]] {
            assert_eq!(found("alive", Some(6), down), "node 2 supports only level 6, not 7 (upgrade it)");
        }
        assert!(found("unlinked", None, &[1]).ends_with("--down 2)"));
        assert!(found("alive", None, &[2]).contains("still sends heartbeats"));
        assert_eq!(found("unlinked", None, &[2]), "");
    }
}
