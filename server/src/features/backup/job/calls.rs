//! The calls between nodes about a backup: both the requests and this node's answers.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tokio::time::Instant;
use tonic::Status;
use trefoil_backup::objects::{Phase, Scope};
use trefoil_model::{KeyspaceId, NodeId, Stamp, TableId};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::backup_call::Call;
use uuid::Uuid;

use super::{BackupContext, part, sharing};
use crate::archive::{PartProgress, Stage, log};
use crate::net::rpc::CallError;

/// How long a node may take to answer a call about a backup.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The phases in which a backup is over.
const END_PHASES: [Phase; 3] = [Phase::Cancelled, Phase::Failed, Phase::Complete];

/// Why a call about a backup has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupCallError {
    /// This node has refused its own call.
    #[error("{}", .0.message())]
    Own(Status),
    #[error(transparent)]
    Peer(#[from] CallError),
    #[error(transparent)]
    UndecodableAnswer(#[from] prost::DecodeError),
}

impl BackupContext {
    /// Answers a call about this node's part of a backup.
    pub async fn answer(&self, call: v1::BackupCall) -> Result<v1::BackupPart, Status> {
        let backup =
            Uuid::from_slice(&call.backup).map_err(|_| Status::invalid_argument("the call has no valid backup ID"))?;
        let mut drained_us = 0;
        let mut cut_us = 0;
        let progress = match call.call {
            Some(Call::Make(make)) => {
                if self.archive.part_progress(backup).is_none() {
                    self.activity.notice();
                }
                cut_us = make.cut_us;
                self.archive.want(Stamp(cut_us));
                drained_us = self.approach_cut(&make).await.0;
                let peers = make.sharing.as_ref().map(sharing::peers_of);
                Some(part::start(&self.archive, &self.shared, backup, scope(&make)?, peers))
            }
            Some(Call::Tell(_)) => self.archive.part_progress(backup),
            Some(Call::Drop(drop)) => {
                if let Some(phase) = END_PHASES.into_iter().find(|end| phase_to_proto(*end) == drop.unrecorded_phase())
                {
                    self.archive.end_unrecorded(backup, phase, drop.reason);
                }
                let dropped = part::remove(&self.archive, &self.shared, backup).await;
                self.activity.notice();
                dropped.map_err(|error| Status::unavailable(error.to_string()))?;
                None
            }
            None => return Err(Status::unimplemented("the call is empty or comes from a newer release")),
        };

        let wait_ends = self.driving.lock().get(&backup).copied().flatten();
        let wait_left = wait_ends.map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()));
        let mut part =
            v1::BackupPart { drained_us, wait_left_ms: wait_left.as_millis() as u64, ..self.describe_part(progress) };
        if part.stage() == v1::BackupPartStage::Ready && (1..=part.log_told_us).contains(&cut_us) {
            part.log_summary = self.archive.recent_summary();
        }
        Ok(part)
    }

    /// Drains this node's writes through the cut, and closes it if the driver asks for that. Returns the cut once it is
    /// drained.
    async fn approach_cut(&self, make: &v1::MakePart) -> Stamp {
        let cut = Stamp(make.cut_us);
        let Some(early_close) = self.early_close.as_ref().filter(|_| cut.0 > 0) else { return Stamp::default() };
        if !early_close.is_drained(cut).await {
            return Stamp::default();
        }
        if make.close_cut
            && let Err(error) = early_close.close(cut).await
        {
            tracing::warn!(%error, "cannot close the cut of a backup early; the backup waits for replication.closed_behind_s");
        }
        cut
    }

    /// Cancels a backup on every live node, without the bucket.
    pub(crate) async fn cancel_unrecorded(&self, backup: Uuid, reason: String) {
        self.archive.end_unrecorded(backup, Phase::Cancelled, reason);
        self.drop_parts(backup).await;
    }

    /// The jobs as each other live node last saw them.
    pub(crate) async fn jobs_of_peers(&self) -> Vec<v1::BackupJob> {
        let call = v1::BackupCall { list_jobs: true, ..v1::BackupCall::default() };
        let peers: Vec<NodeId> = self.shared.live_data_nodes().into_iter().filter(|node| *node != self.own()).collect();
        let answers = peers.iter().map(|node| self.call::<v1::BackupStatusResponse>(*node, &call));
        join_all(answers).await.into_iter().flatten().flat_map(|answer| answer.jobs).collect()
    }

    fn describe_part(&self, progress: Option<PartProgress>) -> v1::BackupPart {
        let stage = progress.as_ref().map_or(v1::BackupPartStage::Unspecified, |progress| match progress.stage {
            Stage::Working => v1::BackupPartStage::Working,
            Stage::Ready => v1::BackupPartStage::Ready,
            Stage::Failed => v1::BackupPartStage::Failed,
        });

        let progress = progress.unwrap_or_default();
        let (log_failing, log_trouble) = self.archive.trouble(log::WHAT).unwrap_or_default();
        let failing = progress.failing_for().max(log_failing);
        let PartProgress { mut trouble, files, files_done, bytes, bytes_done, marked, .. } = progress;
        if trouble.is_empty() {
            trouble = log_trouble;
        }

        // Positive exactly if this node is its archive's writer, which admits its peers.
        let log_told_us = self.archive.end().map_or(0, |end| end.reported.0.max(1));
        v1::BackupPart {
            node: self.own().0,
            stage: stage.into(),
            trouble,
            files,
            files_done,
            bytes,
            bytes_done,
            log_told_us,
            archive: self.archive.location().map(ToString::to_string).unwrap_or_default(),
            marked_us: marked.0,
            failing_ms: failing.as_millis() as u64,
            ..v1::BackupPart::default()
        }
    }

    /// Asks every live node for the progress of its part of a backup.
    pub async fn tell_parts(&self, backup: Uuid) -> Vec<v1::BackupPart> {
        let call = about(backup, Call::Tell(v1::TellPart {}));
        let alive = self.shared.live_data_nodes();
        let reported = join_all(alive.iter().map(|node| self.ask(*node, &call))).await;
        reported.into_iter().flatten().collect()
    }

    /// Notifies the live nodes that a backup has ended, with its outcome if the bucket does not record that. The other
    /// nodes find out by themselves.
    pub(super) async fn drop_parts(&self, backup: Uuid) {
        let unrecorded = |(phase, reason)| v1::DropPart { unrecorded_phase: phase_to_proto(phase).into(), reason };
        let call = about(backup, Call::Drop(self.archive.unrecorded_end(backup).map(unrecorded).unwrap_or_default()));
        let nodes = self.shared.live_data_nodes();
        join_all(nodes.iter().map(|node| self.ask(*node, &call))).await;
    }

    /// Sends a call about a part to any node, including this one.
    pub(crate) async fn ask(&self, node: NodeId, call: &v1::BackupCall) -> Result<v1::BackupPart, BackupCallError> {
        if node == self.own() {
            return self.answer(call.clone()).await.map_err(BackupCallError::Own);
        }
        self.call(node, call).await
    }

    /// Sends a call to another node, and decodes its answer.
    pub(super) async fn call<A: Message + Default>(
        &self,
        node: NodeId,
        call: &v1::BackupCall,
    ) -> Result<A, BackupCallError> {
        let body = Bytes::from(call.encode_to_vec());
        let answer = self.rpc.call(node, v1::CallKind::Backup, body, CALL_TIMEOUT).await?;
        Ok(A::decode(answer)?)
    }
}

/// Builds a call about a node's part of a backup.
pub(super) fn about(backup: Uuid, call: Call) -> v1::BackupCall {
    v1::BackupCall { backup: Bytes::copy_from_slice(backup.as_bytes()), call: Some(call), ..v1::BackupCall::default() }
}

/// Converts a phase to its protobuf form.
pub(crate) fn phase_to_proto(phase: Phase) -> v1::BackupPhase {
    match phase {
        Phase::Running => v1::BackupPhase::Running,
        Phase::Paused => v1::BackupPhase::Paused,
        Phase::Cancelled => v1::BackupPhase::Cancelled,
        Phase::Failed => v1::BackupPhase::Failed,
        Phase::Complete => v1::BackupPhase::Complete,
    }
}

fn scope(make: &v1::MakePart) -> Result<Scope, Status> {
    match (make.keyspace, make.table.is_empty()) {
        (Some(keyspace), _) => Ok(Scope::Keyspace(KeyspaceId(keyspace))),
        (None, true) => Ok(Scope::All),
        (None, false) => {
            let id: Result<TableId, _> = convert::table_id_to_model(&make.table);
            Ok(Scope::Table(id.map_err(|invalid| v1::Error::invalid(invalid).into_status())?))
        }
    }
}
