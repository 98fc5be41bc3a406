//! The handles through which jobs and admin operations reach this node and the rest of the cluster.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tonic::Status;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{KeyspaceId, NodeId};
use trefoil_proto::v1::{CallKind, NodeQuestion};

use crate::coordinate::{Lane, Shared};
use crate::foreground::Foreground;
use crate::metadata_log::MetadataLog;
use crate::net::rpc::PeerRpc;
use crate::replication::Intake;

/// The handles that jobs and admin operations share.
pub struct Cluster {
    /// This node's state.
    pub shared: Arc<Shared>,
    /// The lane whose links carry replication reports.
    pub lane: Arc<Lane>,
    /// Calls to other nodes.
    pub rpc: Arc<dyn PeerRpc>,
    /// The metadata log.
    pub log: Arc<dyn MetadataLog>,
    /// Appends data that was copied from other replicas to the commit log.
    pub intake: Intake,
    /// Throttles background work while requests are delayed.
    pub foreground: Arc<Foreground>,
}

impl Cluster {
    /// The metadata that requests are currently served with.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        self.shared.cluster.load_full()
    }

    /// This node's ID.
    pub(crate) fn node(&self) -> NodeId {
        self.shared.identity.node
    }

    /// Sends a question to another node. Fails if the node is not considered alive.
    pub(crate) async fn ask<A: Message + Default>(
        &self,
        node: NodeId,
        question: &NodeQuestion,
        time: Duration,
    ) -> Result<A, Status> {
        let is_alive = self.shared.peers.alive().contains(&node);
        if !is_alive {
            return Err(Status::unavailable("it is down or unreachable"));
        }

        let answer = self.rpc.call(node, CallKind::Top, question.encode_to_vec().into(), time).await;
        let body = answer.map_err(|error| Status::unavailable(error.to_string()))?;
        A::decode(body).map_err(|error| Status::internal(error.to_string()))
    }

    /// The name of a keyspace for a log line, or its ID if it was dropped.
    pub(crate) fn keyspace_name(&self, id: KeyspaceId) -> String {
        self.state().schema().keyspace(id).map_or_else(|| format!("#{}", id.0), |keyspace| keyspace.name.clone())
    }

    /// Whether this node has the lowest ID of the live data nodes. That node runs the jobs that one node does for all.
    pub(crate) fn is_lowest_alive(&self) -> bool {
        self.shared.live_data_nodes().first() == Some(&self.node())
    }
}
