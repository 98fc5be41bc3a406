//! Watches whether prune and the mirrors still run. Only the lowest live node reads their records.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use trefoil::model::Stamp;
use trefoil_s3::repository::Overdue;

use super::BackupContext;
use crate::clock;

/// The longest interval between two checks.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);

pub(super) async fn run(context: Arc<BackupContext>) {
    let archive = &context.archive;
    let settings = &archive.settings;
    loop {
        sleep(CHECK_INTERVAL_MAX.min(settings.absent_after)).await;
        if context.shared.live_data_nodes().iter().min() != Some(&context.own()) {
            *archive.overdue.lock() = Overdue::default();
            continue;
        }

        let now = Stamp(clock::wall_us());
        match archive.repository.maintenance().overdue(settings.keep_days, settings.keep_count, now).await {
            Ok(overdue) => *archive.overdue.lock() = overdue,
            Err(error) => tracing::warn!(%error, "cannot read when prune and mirror last ran; retrying"),
        }
    }
}
