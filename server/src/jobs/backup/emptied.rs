//! Notices that the bucket has lost everything, as when it was emptied or a lifecycle rule has expired its objects.
//!
//! Prune keeps a backup, or else all logs from their first chunks. A bucket with neither can restore nothing.

use std::sync::atomic::Ordering;

use trefoil::backup::{Index, layout};
use trefoil::events::Topic;

use super::BackupContext;
use crate::archive::{StepError, off_runtime};

/// Updates the alarm `backups_lost`. A loss counts as a gap in the log, so that a full backup follows. It makes a
/// request only while the `index` is empty.
pub(super) async fn check(context: &BackupContext, index: &Index) -> Result<(), StepError> {
    let archive = context.archive.clone();
    let Some(end) = archive.end().filter(|end| end.number > 0 && index.entries.is_empty()) else {
        archive.is_emptied.store(false, Ordering::Relaxed);
        return Ok(());
    };

    let is_emptied = archive.bucket.head(&layout::piece(context.own(), 1)).await?.is_none();
    let was_emptied = archive.is_emptied.swap(is_emptied, Ordering::Relaxed);
    if !is_emptied || was_emptied {
        return Ok(());
    }

    let text = "the bucket has lost its backups and archived logs; no earlier time can be restored from it";
    tracing::error!("{text}");
    context.events.record(Topic::Backup, text, &format!("node {} does not find its own log there", context.own().0));
    off_runtime(move || {
        archive.open_gap().record(end.number + 1);
        Ok(())
    })
    .await
}
