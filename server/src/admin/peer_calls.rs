//! Answers the administrative calls of other nodes, mostly by passing them to a service.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use prost::Message;
use tonic::Status;
use trefoil_convert::replication as convert;
use trefoil_model::NodeId;
use trefoil_proto::v1::replication_call::Call;
use trefoil_proto::v1::{self, CallKind};

use super::Admin;
use crate::cluster::Cluster;
use crate::features::changes;
use crate::features::repair::catch_up;
use crate::replication::off_runtime;

impl Admin {
    /// Answers an administrative call from another node. `body` is the encoded request of that kind of call.
    pub async fn answer(&self, kind: CallKind, body: Bytes) -> Result<Bytes, Status> {
        match kind {
            CallKind::Report => self.reports.answer_report(body).await,
            CallKind::Flush => self.storage.answer_flush(body).await,
            CallKind::Snapshot => self.storage.answer_snapshots(body).await,
            CallKind::Compaction => self.storage.answer_compaction(body).await,
            CallKind::Audit => self.jobs.auditor.answer(body).await,
            CallKind::Events => self.jobs.events.answer(body),
            CallKind::Hints => self.storage.answer_hints(body).await,
            CallKind::Rebuild => self.rebuilds.answer_rebuild(body),
            CallKind::Replication => answer_replication(&self.cluster, body).await,
            CallKind::Stream => {
                let answer = catch_up::serve_stream(&self.cluster, body).await;
                answer.map_err(|error| Status::unavailable(error.to_string()))
            }
            CallKind::RepairJob => self.jobs.repairs.answer(body).await,
            CallKind::Observe | CallKind::TopologyProgress => self.jobs.driver.answer(kind, body).await,
            CallKind::Top => self.questions.answer_call(body).await,
            CallKind::Restore => self.jobs.restores.answer(body).await,
            CallKind::Backup => self.answer_backup(body).await,
            other => Err(Status::unimplemented(format!("{} is not an admin call", other.as_str_name()))),
        }
    }

    /// Answers the handshake of a starting node, which has sent a [`v1::Greeting`].
    pub fn answer_handshake(&self, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        let handshake_request =
            v1::Greeting::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.cluster.shared.replication.answer_handshake(from, &handshake_request).encode_to_vec().into())
    }

    /// Answers a [`v1::BackupCall`], which also carries the calls about drills.
    async fn answer_backup(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::BackupCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if !call.drill.is_empty() {
            return self.drills.answer_drill(call.drill).await;
        }
        self.backups.answer_call(call).await
    }
}

/// Answers another node, which has sent a [`v1::ReplicationCall`].
async fn answer_replication(cluster: &Arc<Cluster>, body: Bytes) -> Result<Bytes, Status> {
    let call = v1::ReplicationCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
    match call.call {
        Some(Call::Fetch(fetch)) => {
            let found = cluster.shared.replication.found(fetch).await;
            let found = found.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(found.encode_to_vec().into())
        }
        Some(Call::Told(reported)) => {
            let slice = convert::slice(&reported);
            let placement = cluster.state().ring().placement(slice.1);
            let found = cluster.shared.replication.reported(placement, slice, || cluster.log.state().epoch()).await;
            let found = found.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(found.encode_to_vec().into())
        }
        Some(Call::Page(read)) => {
            let page = catch_up::serve_page(cluster, read, call.suspension_count, &call.known_pages).await;
            let page = page.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(page.encode_to_vec().into())
        }
        Some(Call::Give(given)) => {
            let accepted = catch_up::accept_records(cluster, given, call.suspension_count).await;
            accepted.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(v1::GivenRecords {}.encode_to_vec().into())
        }
        Some(Call::Progress(_)) => {
            // A node that cannot store its imports repeats them, and its neighbours must not wait for that.
            let shared = cluster.shared.clone();
            if let Some(failure) = off_runtime(move || shared.write_failure()).await.flatten() {
                return Err(Status::unavailable(failure));
            }
            let answers = cluster.shared.replication.imports.load(Ordering::Relaxed);
            Ok(v1::Imports { answers }.encode_to_vec().into())
        }
        None if !call.change_pull.is_empty() => {
            changes::pull::serve(cluster, call.change_pull).await.map_err(Status::unavailable)
        }
        None => Err(Status::unimplemented("the call is empty or comes from a newer release")),
    }
}
