//! Watches whether prune and the mirrors still run, and how old the following mirrors are. Only the lowest
//! live node reads their records, and records the settings that they need.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use trefoil_backup::objects::formats::maintenance::JobSettings;
use trefoil_meta::metadata::Level;
use trefoil_model::Stamp;
use trefoil_s3::repository::Overdue;

use super::BackupContext;
use crate::archive::Archive;
use crate::clock;

/// The longest interval between two checks.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The interval at which the records of the known followers are read again.
const FOLLOWER_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(context: Arc<BackupContext>) {
    let archive = &context.archive;
    let check_interval = CHECK_INTERVAL_MAX.min(archive.settings.absent_after);
    let mut check_at = Instant::now();
    loop {
        sleep(FOLLOWER_INTERVAL.min(check_interval)).await;
        if !context.is_first_in_bucket() {
            *archive.overdue.lock() = Overdue::default();
            archive.followers.lock().clear();
            // A node that takes over checks at once, so that the gauge of a dead follower does not vanish.
            check_at = Instant::now();
            continue;
        }

        if Instant::now() >= check_at {
            check_at = Instant::now() + check_interval;
            if context.shared.cluster.load_full().level() >= Level::SEVEN {
                record_settings(archive).await;
            }
            check_jobs(archive).await;
        } else {
            update_followers(archive).await;
        }
    }
}

async fn record_settings(archive: &Archive) {
    let settings = &archive.settings;
    let encryption = settings.bucket.encryption();
    let key = encryption.kms_key_id().unwrap_or_default();
    let record =
        JobSettings::new(settings.keep_days, settings.keep_count, settings.keep_log_days, encryption.mode(), key);
    if let Err(error) = archive.repository.maintenance().record_job_settings(&record).await {
        tracing::warn!(%error, "cannot record the retention settings for prune; retrying");
    }
}

async fn check_jobs(archive: &Archive) {
    let settings = &archive.settings;
    let now = Stamp(clock::wall_us());
    match archive.repository.maintenance().review(settings.keep_days, settings.keep_count, now).await {
        Ok(review) => {
            *archive.overdue.lock() = review.overdue;
            *archive.followers.lock() = review.followers;
        }
        Err(error) => tracing::warn!(%error, "cannot read when prune and mirror last ran; retrying"),
    }
}

/// Reads the record of each follower. If that fails, its last time stays and so grows older.
async fn update_followers(archive: &Archive) {
    let names: Vec<String> = archive.followers.lock().keys().cloned().collect();
    for name in names {
        match archive.repository.maintenance().follower_time(&name).await {
            Ok(Some(restorable)) => {
                archive.followers.lock().insert(name, restorable);
            }
            Ok(None) => {
                archive.followers.lock().remove(&name);
            }
            Err(error) => tracing::debug!(%error, "cannot read the age of a mirror"),
        }
    }
}
