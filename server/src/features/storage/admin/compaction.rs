//! Compaction operations, fanned out to the nodes concerned.

use bytes::Bytes;
use futures_util::FutureExt;
use prost::Message;
use tonic::Status;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::ColdSort;
use trefoil_model::{NodeId, TableId};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_storage::store::{CompactionStatus, RunningCompaction, ScrubStatus, TableFiles};

use super::StorageAdmin;
use crate::admin::fan_out::{REPORT_TIMEOUT, ask_each};
use crate::admin::names::{named_nodes, optional_table_id, table_missing, table_name, table_named};
use crate::runtime::erased::spawn_blocking;

impl StorageAdmin {
    /// The compaction status of the named nodes, or of all.
    pub(crate) async fn compaction(&self, request: v1::CompactionRequest) -> Result<v1::CompactionResponse, Status> {
        let nodes = named_nodes(&self.cluster, request.nodes)?;
        Ok(v1::CompactionResponse { nodes: self.compaction_of(&nodes, None).await })
    }

    /// Starts a major compaction of a table on the named nodes, or on all.
    pub(crate) async fn compact(&self, request: v1::CompactRequest) -> Result<v1::CompactionResponse, Status> {
        let v1::CompactRequest { table, nodes } = request;
        let table = table_named(&self.cluster.state(), &table.ok_or_else(table_missing)?)?;
        let nodes = named_nodes(&self.cluster, nodes)?;
        Ok(v1::CompactionResponse { nodes: self.compaction_of(&nodes, Some(table)).await })
    }

    /// Returns the compaction status of each of these nodes, in order. If `table` is given, each node first starts to
    /// compact it. A node that is not considered alive is not asked.
    async fn compaction_of(&self, nodes: &[NodeId], table: Option<TableId>) -> Vec<v1::NodeCompaction> {
        let call = v1::CompactionCall { table: table.map(convert::table_id).unwrap_or_default() };
        let own = || self.own_compaction(table).boxed();
        let failed = |error| v1::NodeCompaction { error, ..v1::NodeCompaction::default() };
        let of =
            |node: NodeId, answer: Result<_, _>| v1::NodeCompaction { node: node.0, ..answer.unwrap_or_else(failed) };
        ask_each(&self.cluster, nodes, (v1::CallKind::Compaction, &call, REPORT_TIMEOUT), own, of).await
    }

    /// Answers another node, which has sent a [`v1::CompactionCall`].
    pub(crate) async fn answer_compaction(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::CompactionCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.own_compaction(optional_table_id(&call.table)?).await?.encode_to_vec().into())
    }

    async fn own_compaction(&self, table: Option<TableId>) -> Result<v1::NodeCompaction, Status> {
        let replica = self.cluster.shared.replica.clone();
        let looked = spawn_blocking(move || {
            if let Some(table) = table {
                replica.compact(table);
            }
            (
                replica.store().compaction_monitor().compaction_status(replica.trusted_clock().now_s()),
                replica.scrub_status(),
            )
        });
        let (status, scrub) = looked.await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(v1::NodeCompaction {
            scrub: Some(scrub_status(&scrub)),
            ..compaction_to_proto(&self.cluster.state(), &status)
        })
    }
}

/// Converts a compaction status to its message. Tables that the state does not know, because they are being dropped,
/// are omitted.
fn compaction_to_proto(state: &ClusterState, status: &CompactionStatus) -> v1::NodeCompaction {
    let running = status.running.iter().filter_map(|running| {
        let RunningCompaction { table, files, bytes, bytes_read } = *running;
        let (keyspace, table) = table_name(state, table)?;
        Some(v1::RunningCompaction { keyspace, table, files, bytes, bytes_read })
    });

    let tables = status.tables.iter().filter_map(|files| Some(table_files(table_name(state, files.table)?, files)));
    let mut tables: Vec<v1::TableFiles> = tables.collect();
    tables.cold_sort_by(|a, b| (&a.keyspace, &a.table).cmp(&(&b.keyspace, &b.table)));

    v1::NodeCompaction {
        running: running.collect(),
        tables,
        backlog_bytes: status.backlog_bytes(),
        backlog_files: status.backlog_files(),
        ..v1::NodeCompaction::default()
    }
}

fn table_files((keyspace, table): (String, String), files: &TableFiles) -> v1::TableFiles {
    v1::TableFiles {
        keyspace,
        table,
        files: files.files,
        bytes: files.bytes,
        waiting_files: files.waiting_files,
        waiting_bytes: files.waiting_bytes,
        aside_files: files.aside_files,
        read_amplification: files.read_amplification,
        write_amplification: files.write_amplification,
        space_amplification: files.space_amplification,
    }
}

fn scrub_status(status: &ScrubStatus) -> v1::ScrubStatus {
    let ScrubStatus { files, bytes, damaged, waiting_files, waiting_bytes } = *status;
    v1::ScrubStatus { files, bytes, damaged, waiting_files, waiting_bytes }
}
