//! The state that all lanes of a node share.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::{Identity, NodeId};
use trefoil_proto::v1;

use super::admission::Admission;
use super::guardrails::Guardrails;
use super::host::PartitionQueues;
use super::naming::Naming;
use crate::archive::Archive;
use crate::clock;
use crate::hints::Hints;
use crate::peers::{self, Peers};
use crate::replica::Replica;
use crate::replication::Replication;

/// Limits on one request, from the settings.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The timeout of requests that have none.
    pub timeout_default: Duration,
    /// The longest timeout.
    pub timeout_max: Duration,
    /// Rows per page, unless the request sets them.
    pub page_rows_default: u32,
    /// Bytes per page, unless the request asks for fewer.
    pub page_bytes_default: u32,
    /// The largest encoded mutation of one partition.
    pub mutation_bytes_max: usize,
}

/// The parts of a node that requests use.
pub struct Shared {
    /// The node's and the cluster's ids.
    pub identity: Identity,
    /// The metadata in force. The store has all its tables.
    pub cluster: ArcSwap<ClusterState>,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// The node's own data.
    pub replica: Arc<Replica>,
    /// HLC timestamps and mutation IDs.
    pub naming: Naming,
    /// Which replica has which mutations.
    pub replication: Arc<Replication>,
    /// The limit on requests in flight.
    pub admission: Arc<Admission>,
    /// The limits on one request.
    pub limits: Limits,
    /// The guardrails with which the node started. Cluster settings override them, so requests call `guardrails()`.
    pub guardrails: Guardrails,
    /// Hints for other nodes.
    pub hints: Arc<Hints>,
    /// The queues of counters and of conditional writes.
    pub counters: PartitionQueues,
    /// The backup archive, if backups are configured.
    pub archive: Option<Arc<Archive>>,
    /// Why this node has stopped taking part in the metadata log, if it has.
    pub dropped_out: Arc<OnceLock<String>>,
    /// The HLC timestamp at which this process started.
    pub incarnation: u64,
}

impl Shared {
    /// The live nodes that hold data or are about to, by ascending ID.
    pub(crate) fn live_data_nodes(&self) -> Vec<NodeId> {
        let state = self.cluster.load();
        let alive = self.peers.alive();
        state.ring().data_nodes().map(|node| node.id).filter(|id| alive.contains(id)).collect()
    }

    /// This node's handshake message.
    pub fn hello(&self) -> v1::Hello {
        v1::Hello {
            protocol_min: peers::PROTOCOL_MIN,
            protocol_max: peers::PROTOCOL_MAX,
            cluster_id: Bytes::copy_from_slice(self.identity.cluster.as_bytes()),
            node_id: self.identity.node.0,
            incarnation: self.incarnation,
            epoch: Some(peers::epoch_to_proto(self.cluster.load().epoch())),
            clock_us: clock::wall_us(),
            target_id: 0,
            address: None,
            level_max: Level::NEWEST.0,
            level: self.cluster.load().level().0,
        }
    }

    /// The current storage failure, if any. A full disk heals without a restart; a stopped metadata log does not.
    pub fn storage_failure(&self) -> Option<String> {
        let failure = self.replica.storage_failure().or_else(|| self.replica.write_refusal());
        let failure = failure.map(|error| error.to_string()).or_else(|| self.disk_obstacle());
        let text = |reason: String| format!("cannot write to disk, so writes are refused: {reason}");
        failure.map(text).or_else(|| self.dropped_out.get().cloned())
    }

    /// Why this node's storage makes it refuse writes, if it does. The health checks fail meanwhile.
    pub(crate) fn write_failure(&self) -> Option<String> {
        if let Some(cause) = self.replica.store().recent_log_failure() {
            return Some(format!(
                "the commit log accepts no more writes ({cause}); check the disk, then restart the node"
            ));
        }
        let cause = self.disk_obstacle().or_else(|| self.replica.write_refusal().map(|error| error.to_string()))?;
        Some(format!("writes are refused: {cause}"))
    }

    /// Describes the disk while it hangs.
    pub(crate) fn hung_disk(&self) -> Option<String> {
        self.peers.health.probation().hung_disk()
    }

    fn disk_obstacle(&self) -> Option<String> {
        self.hung_disk().or_else(|| self.naming.obstacle())
    }
}
