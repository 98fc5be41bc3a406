//! Flushes memtables to SSTables on several nodes.

use bytes::Bytes;
use futures_util::future::join_all;
use tonic::Status;
use trefoil_model::{NodeId, TableId};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;

use super::StorageAdmin;
use crate::admin::fan_out::FLUSH_TIMEOUT;
use crate::admin::names::{known_node, members, optional_table_id, table_named};
use crate::runtime::erased::spawn_blocking;

impl StorageAdmin {
    /// Flushes one table, or all, on the named nodes, or on all live ones.
    pub(crate) async fn flush(&self, request: v1::FlushRequest) -> Result<v1::FlushResponse, Status> {
        let state = self.cluster.state();
        let v1::FlushRequest { table, nodes } = request;
        let table = table.map(|reference| table_named(&state, &reference)).transpose()?;
        let nodes: Vec<NodeId> = if nodes.is_empty() {
            let alive = self.cluster.shared.peers.alive();
            members(&state).map(|node| node.id).filter(|id| alive.contains(id)).collect()
        } else {
            nodes.into_iter().map(|id| known_node(&state, id)).collect::<Result<_, _>>()?
        };

        let flushed = self.flush_each(&nodes, table).await;
        let item = |(node, flushed): (&NodeId, Result<(), String>)| v1::NodeFlush {
            node: node.0,
            error: flushed.err().unwrap_or_default(),
        };
        Ok(v1::FlushResponse { nodes: nodes.iter().zip(flushed).map(item).collect() })
    }

    /// Flushes the memtables of each of these nodes. Returns the results in the same order, with errors as messages for
    /// the operator.
    async fn flush_each(&self, nodes: &[NodeId], table: Option<TableId>) -> Vec<Result<(), String>> {
        let body = table.map(convert::table_id).unwrap_or_default();
        let ask = |node: NodeId, body: Bytes| async move {
            if node == self.cluster.shared.identity.node {
                return self.flush_own(table).await;
            }
            let answer = self.cluster.rpc.call(node, v1::CallKind::Flush, body, FLUSH_TIMEOUT).await;
            answer.map(drop).map_err(|error| error.to_string())
        };
        join_all(nodes.iter().map(|node| ask(*node, body.clone()))).await
    }

    async fn flush_own(&self, table: Option<TableId>) -> Result<(), String> {
        let replica = self.cluster.shared.replica.clone();
        let flushed = spawn_blocking(move || replica.flush(table)).await;
        match flushed {
            Ok(flushed) => flushed.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Answers another node, which has sent the ID of a table, or nothing for all tables.
    pub(crate) async fn answer_flush(&self, body: Bytes) -> Result<Bytes, Status> {
        self.flush_own(optional_table_id(&body)?).await.map_err(Status::unavailable)?;
        Ok(Bytes::new())
    }
}
