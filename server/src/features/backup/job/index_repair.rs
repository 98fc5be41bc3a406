//! Writes the index of backups again if it is missing, damaged or outdated. Until then, every reader lists the manifests.

use std::sync::atomic::Ordering;

use trefoil_backup::objects::layout;
use trefoil_meta::events::Topic;
use trefoil_s3::repository::FoundIndex;

use super::BackupContext;
use crate::archive::StepError;

/// The consecutive checks that must find the fault before the first node repairs it. The index is briefly missing
/// after the first manifest is written, and while a bucket is being emptied.
const CHECKS_MIN: u32 = 2;

/// Repairs the index that a check of the scheduler has `found`, once it is this node's turn.
pub(super) async fn check(context: &BackupContext, found: &FoundIndex) -> Result<(), StepError> {
    if found.fault.is_none() {
        context.index_faults.store(0, Ordering::Relaxed);
        return Ok(());
    }
    let checks = context.index_faults.fetch_add(1, Ordering::Relaxed) + 1;
    if checks < CHECKS_MIN + context.turn_in_bucket(None) {
        return Ok(());
    }

    match context.archive.bucket.replace(layout::INDEX, found.index.encode(), found.tag.as_ref()).await {
        Ok(_) => report(context, found),
        Err(error) if error.is_conflict() => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Records an event if the index that this node has `replaced` had a fault.
pub(super) fn report(context: &BackupContext, replaced: &FoundIndex) {
    let Some(finding) = replaced.finding() else { return };
    tracing::warn!(finding, "repaired the backup index");
    context.events.record(Topic::Backup, "the backup index was repaired", &finding);
    context.index_faults.store(0, Ordering::Relaxed);
}
