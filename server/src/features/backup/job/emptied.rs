//! Notices that the bucket has lost everything, as when it was emptied or a lifecycle rule has expired its objects.
//!
//! Prune keeps a backup, or else all logs from their first chunks. A bucket with neither can restore nothing.
//!
//! A new backup may follow within seconds, but the history stays lost. The alarm therefore lasts until an operator
//! acknowledges it.

use std::sync::atomic::Ordering;

use trefoil_backup::objects::{Index, layout};
use trefoil_meta::events::Topic;
use trefoil_model::Stamp;

use super::BackupContext;
use crate::archive::{StepError, off_runtime};
use crate::clock;

/// Updates the alarm `backups_lost`. It makes requests only while the `index` is empty or the alarm is raised.
pub(super) async fn check(context: &BackupContext, index: &Index) -> Result<(), StepError> {
    detect(context, index).await?;
    await_acknowledgement(context).await
}

/// Persists a loss and reports it in the bucket, until an operator has acknowledged it there.
async fn await_acknowledgement(context: &BackupContext) -> Result<(), StepError> {
    let archive = context.archive.clone();
    let Some(found_at) = archive.backup_loss().found_at() else { return Ok(()) };

    // A full disk must not prevent the acknowledgement, nor an unreachable bucket the file.
    let saving = archive.clone();
    let saved = off_runtime(move || saving.backup_loss().save()).await;
    if !archive.repository.report_loss(context.own(), found_at).await? {
        return saved;
    }

    off_runtime(move || archive.backup_loss().clear()).await?;
    let text = format!("the loss of backups that node {} found at {found_at} was acknowledged", context.own().0);
    context.events.record(Topic::Backup, &text, "a command");
    Ok(())
}

/// A loss also counts as a gap in the log, so that a full backup follows.
async fn detect(context: &BackupContext, index: &Index) -> Result<(), StepError> {
    let archive = context.archive.clone();
    let Some(end) = archive.end().filter(|end| end.number > 0 && index.entries.is_empty()) else {
        archive.is_emptied.store(false, Ordering::Relaxed);
        return Ok(());
    };

    let is_emptied = archive.bucket.head(&layout::chunk(context.own(), archive.first_chunk())).await?.is_none();
    let was_emptied = archive.is_emptied.swap(is_emptied, Ordering::Relaxed);
    if !is_emptied || was_emptied {
        return Ok(());
    }

    archive.backup_loss().record(Stamp(clock::wall_us()));
    let text = "the bucket has lost its backups and archived logs; no earlier time can be restored from it";
    tracing::error!("{text}");
    context.events.record(Topic::Backup, text, &format!("node {} does not find its own log there", context.own().0));
    off_runtime(move || {
        archive.open_gap().record(end.number + 1);
        Ok(())
    })
    .await
}
