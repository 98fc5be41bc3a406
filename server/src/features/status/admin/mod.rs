//! The status of the cluster.
//!
//! `reports` builds each node's part, with the sections `replication`, `indexes`, `change_streams` and `region_lag`.
//! `alarms` lists what needs an operator, and `availability` explains what fails while nodes are unreachable.

pub(crate) mod alarms;
pub(crate) mod availability;
pub(crate) mod change_streams;
pub(crate) mod indexes;
mod region_lag;
mod replication;
pub(crate) mod reports;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;
use trefoil_meta::ring::Node;
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;

use crate::admin::names::members;
use crate::cluster::Cluster;
use crate::features::repair;
use crate::features::repair::admin::report::verifications;
use crate::features::ring::admin::RingAdmin;
use crate::features::ring::admin::nodes::{membership, vnodes_served};
use crate::features::routing::admin::node;
use crate::peers::epoch_to_proto;

use reports::NodeReports;

/// Combines the nodes' reports into the status of the cluster.
pub(crate) struct StatusAdmin {
    cluster: Arc<Cluster>,
    reports: Arc<NodeReports>,
    ring: Arc<RingAdmin>,
}

impl StatusAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, reports: Arc<NodeReports>, ring: Arc<RingAdmin>) -> StatusAdmin {
        StatusAdmin { cluster, reports, ring }
    }

    /// The status of every member, with the reports of the live ones.
    pub(crate) async fn status(&self, request: v1::StatusRequest) -> Result<v1::StatusResponse, Status> {
        let state = self.cluster.state();
        let asked_for = request;
        if !asked_for.vnodes_of.is_empty() && state.schema().keyspace_named(&asked_for.vnodes_of).is_none() {
            let invalid = v1::InvalidDetail::new(format!("there is no keyspace {}", asked_for.vnodes_of));
            return Err(v1::Error::not_found(invalid).into_status());
        }

        let own = self.cluster.shared.identity.node;
        let peers = &self.cluster.shared.peers;
        let alive = peers.alive();
        let causes = peers.health.causes();
        let describe = |member: &Node| v1::Node {
            on_probation: causes.contains_key(&member.id),
            ..node(&peers.addresses().current(&state, member), &alive)
        };
        if asked_for.only_own_report {
            let report = Some(self.reports.own(&asked_for).await);
            let nodes = vec![v1::NodeStatus { node: state.ring().node(own).map(describe), report, vnodes: 0 }];
            return Ok(v1::StatusResponse { nodes, answered_by: own.0, ..v1::StatusResponse::default() });
        }

        let asked: Vec<NodeId> = members(&state).map(|node| node.id).filter(|id| alive.contains(id)).collect();
        let reports = self.reports.of_nodes(&asked, &asked_for).await;
        let mut reports: BTreeMap<NodeId, v1::NodeReport> =
            asked.into_iter().zip(reports).filter_map(|(node, report)| Some((node, report?))).collect_map();

        // Raft keeps reporting the last leader until it has elected another.
        let has_quorum = availability::missing_voters(&state, &alive).is_none();
        let leader = self.cluster.log.locate_leader().await.filter(|leader| has_quorum && alive.contains(leader));
        let vnodes = vnodes_served(state.ring());
        let region_lag = region_lag::between_all(&state, &reports);

        let status = |member: &Node| v1::NodeStatus {
            node: Some(describe(member)),
            report: reports.remove(&member.id),
            vnodes: vnodes.get(&member.id).copied().unwrap_or(0),
        };
        Ok(v1::StatusResponse {
            nodes: members(&state).map(status).collect(),
            cluster_id: Bytes::copy_from_slice(state.cluster().as_bytes()),
            cluster_name: state.name().to_owned(),
            witness: state.ring().witness().map_or(0, |witness| witness.0),
            answered_by: own.0,
            epoch: Some(epoch_to_proto(state.epoch())),
            metadata_leader: leader.map_or(0, |leader| leader.0),
            level: state.level().0,
            voters: state.voters().iter().map(|voter| voter.0).collect(),
            region_lag,
            ring: Some(self.ring.ring_status().await),
            membership: members(&state).map(|node| (node.id.0, membership(state.ring(), node).into())).collect_map(),
            verifications: self.verifications(),
            audit_cycle_nights: state.repairs().audit_cycle_nights(),
        })
    }

    /// When each table was last proven equal.
    pub(crate) fn verifications(&self) -> Vec<v1::TableVerification> {
        verifications(&self.cluster.state(), repair::job::time(&self.cluster.shared))
    }
}
