//! Extends Object Lock on the objects that backups depend on, on the lowest live node of each bucket. Backups do not
//! wait for it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use trefoil_backup::objects::Phase;
use trefoil_model::Stamp;
use trefoil_s3::Class;
use trefoil_s3::repository::Locks;
use uuid::Uuid;

use super::BackupContext;
use crate::archive::Archive;
use crate::clock;

/// The interval between two checks for a new backup, which make no request.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between two runs without a new backup. A load may have added an origin.
const REPEAT_INTERVAL: Duration = Duration::from_secs(6 * 3_600);

/// The pause after a run that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(600);

pub(super) async fn run(context: Arc<BackupContext>) {
    let archive = &context.archive;
    let mut handled: BTreeSet<Uuid> = BTreeSet::new();
    let mut due = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        if context.turn_in_bucket(None) > 0 {
            *archive.lock_alarm.lock() = None;
            *archive.locks_unknown.lock() = None;
            handled.clear();
            continue;
        }

        let intents = archive.known_intents().into_iter();
        let complete = intents.filter(|intent| intent.phase == Phase::Complete && !intent.is_checkpoint());
        let complete: BTreeSet<Uuid> = complete.map(|intent| intent.backup).collect();
        if complete.is_empty() || (complete.is_subset(&handled) && Instant::now() < due) {
            continue;
        }

        // The index's lock shows the bucket's default retention, so its repair comes first.
        if context.index_faults.load(Ordering::Relaxed) > 0 {
            continue;
        }

        let has_succeeded = extend(archive).await;
        handled = complete;
        due = Instant::now() + if has_succeeded { REPEAT_INTERVAL } else { RETRY_PAUSE };
    }
}

/// Extends the locks once, and updates the alarm `backup_unlocked`. Returns whether it has succeeded.
async fn extend(archive: &Archive) -> bool {
    // A client of its own, so that a million requests delay no upload.
    let locks = match archive.patient_repository(None).await {
        Ok(repository) => archive.share(repository).extend_locks(Stamp(clock::wall_us())).await,
        Err(error) => Err(error),
    };

    // This is no alarm, because a bucket without Object Lock needs no permission for it.
    let denial = locks.as_ref().err().filter(|error| error.class == Class::Denied);
    *archive.locks_unknown.lock() = denial.map(ToString::to_string);

    let alarm = match locks {
        Ok(Locks::Absent | Locks::Extended(0)) => None,
        Ok(Locks::Extended(objects)) => {
            tracing::info!(objects, "extended Object Lock in the backup bucket");
            None
        }
        Ok(Locks::Lapsing(error)) => {
            Some(format!("backups reuse objects that are not locked as long as they are: {error}"))
        }
        Err(error) => {
            tracing::warn!(%error, "cannot check Object Lock in the backup bucket; retrying");
            return false;
        }
    };

    archive.lock_alarm.lock().clone_from(&alarm);
    alarm.is_none()
}
