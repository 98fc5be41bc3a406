//! Keeps a table rewind from counting a node towards its switch if that node's archived log could not undo the rewind.
//!
//! The plan sees only the gaps that are in the bucket, and the load may take hours. So a node that has loaded reports its
//! task as stopped if its log has a gap after the undo's backup. The tables then switch only if the others are a quorum.

use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_meta::metadata::RewindPhase;
use trefoil_proto::v1;
use trefoil_storage::commitlog::Since;
use uuid::Uuid;

use super::RestoreContext;
use crate::archive::{Archive, StepError, off_runtime};

/// Why a node cannot tell whether its archived log has a gap.
#[derive(Debug, thiserror::Error)]
enum GapCheckError {
    #[error("the node has not read the bucket since its start")]
    EndUnknown,
    #[error(transparent)]
    LocalLog(#[from] StepError),
    #[error(transparent)]
    Manifest(#[from] trefoil_s3::Error),
}

/// Returns the node's report on its task, changed to "stopped" if its archived log could not undo the rewind.
pub(super) async fn guarded(context: &RestoreContext, restore: Uuid, share: v1::RestoreShare) -> v1::RestoreShare {
    let state = context.cluster.state();
    let is_ready = share.attached || share.state() == v1::RestoreShareState::Done;
    let backup = match state.rewinds().get(restore) {
        Some((rewind, RewindPhase::Loading)) if is_ready => rewind.undo_backup,
        _ => None,
    };
    let (Some(backup), Some(backups)) = (backup, &context.backups) else { return share };

    let (error, retry) = match has_gap_after(context, backups.archive(), backup).await {
        Ok(false) => return share,
        Ok(true) => (
            "its commit log archive has a gap, so it could not help to undo this rewind; if the rewind waits for it, \
             cancel it, and repeat it after `trefoil backup create --wait` or with --no-undo"
                .to_owned(),
            false,
        ),
        Err(reason) => (format!("cannot tell whether its commit log archive could undo this rewind: {reason}"), true),
    };
    v1::RestoreShare { state: v1::RestoreShareState::Stopped.into(), attached: false, error, retry, ..share }
}

async fn has_gap_after(context: &RestoreContext, archive: &Archive, backup: Uuid) -> Result<bool, GapCheckError> {
    let end = archive.end().ok_or(GapCheckError::EndUnknown)?;
    let store = context.cluster.shared.replica.store().clone();
    let next = off_runtime(move || store.replication_log().log_since(end.to, 1)).await?;

    // The archiver records a gap before it moves on, and removes segments only after that.
    if !matches!(next, Since::Records(_)) && archive.end().is_some_and(|now| now.number == end.number) {
        return Ok(true);
    }

    let Some(gap) = archive.open_gap().latest() else { return Ok(false) };
    if backup == EMPTY_BACKUP {
        return Ok(true);
    }
    if archive.known_intents().iter().any(|intent| intent.backup == backup && intent.began_at > gap.found_at) {
        return Ok(false);
    }

    let manifest = archive.reader().manifest(backup).await?;
    Ok(!gap.is_covered_by(&manifest, context.cluster.node()))
}
