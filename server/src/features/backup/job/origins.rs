//! Keeps loaded tables restorable before a backup holds their data.
//!
//! A restore of such a table reads its origin, and the logs after some full backup. A cluster that has no such backup
//! therefore starts one as soon as a load begins, while there is little to upload. And the origins in other clusters
//! need holds, for as long as a backup depends on them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use trefoil_backup::objects::formats::origin::ORIGIN_TAG;
use trefoil_backup::objects::{Intent, Scope};
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::Stamp;
use trefoil_s3::Limits;
use trefoil_s3::repository::Connect;

use super::BackupContext;
use crate::archive::{NewJob, StepError};
use crate::clock;

/// The interval between two checks. The bucket is read only while a loaded table has no backup to start from.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many checks each node waits longer than the one before it, so that only one starts the backup.
const CHECKS_PER_NODE: u32 = 5;

/// The pause after the start of a backup that has failed, in microseconds.
const RETRY_US: u64 = 60_000_000;

/// The delay from a node's start to its first renewal of the holds, and the interval after that. A hold lasts a week.
const RENEW_FIRST: Duration = Duration::from_secs(600);
const RENEW_EVERY: Duration = Duration::from_secs(6 * 3_600);

/// Runs until the cluster has a backup from which origins can be followed.
pub(super) async fn ensure_base(context: Arc<BackupContext>) {
    const WHAT: &str = "starting a backup for tables that are being loaded";
    let mut checks_due = 0_u32;
    while !context.archive.unprotected().has_base() {
        clock::sleep_about(CHECK_INTERVAL).await;
        let checked = async {
            checks_due = if is_base_due(&context).await? { checks_due + 1 } else { 0 };
            if checks_due > CHECKS_PER_NODE * context.turn() {
                context.begin(NewJob { name: String::new(), tag: ORIGIN_TAG.to_owned(), scope: Scope::All }).await?;
            }
            Ok::<(), StepError>(())
        };
        match checked.await {
            Ok(()) => context.archive.succeeded(WHAT),
            Err(error) => context.archive.failed(WHAT, error.to_string()),
        }
    }
}

/// Whether a load is running, and no full backup is complete or in progress.
async fn is_base_due(context: &BackupContext) -> Result<bool, StepError> {
    let archive = &context.archive;
    let state = context.shared.cluster.load_full();
    let now = Stamp(clock::wall_us());
    let is_loading = !state.loads().is_empty();
    if !is_loading && archive.unprotected().tables(now).is_empty() {
        return Ok(false);
    }

    // Intents first: a backup that completes in between is then in the index.
    let intents = archive.intents().await?;
    let index = archive.index().await?;

    // A checkpoint does not count: it expires, and a restore without a time ignores it.
    let newest = index.entries.iter().rev().find(|entry| entry.scope == Scope::All && !entry.is_checkpoint());
    if let Some(backup) = newest.map(|entry| entry.backup) {
        let manifest = archive.repository.manifest(backup).await?;
        // No origin is followed from a backup that was made below level 3.
        if ClusterState::decode(manifest.state)?.level() >= Level::THREE {
            archive.unprotected().found_base();
            return Ok(false);
        }
    }

    let is_recent = |it: &Intent| it.may_complete(now) || now.0.abs_diff(it.began_at.0) < RETRY_US;
    Ok(is_loading && !intents.iter().any(|it| it.scope == Scope::All && is_recent(it)))
}

/// Renews the holds on origins, on the lowest live node of each bucket.
pub(super) async fn renew_holds(context: Arc<BackupContext>) {
    let archive = &context.archive;
    let own = archive.location().map(|location| (location.clone(), archive.settings.bucket.encryption()));
    let connect = Connect::s3(Limits::default(), own);
    sleep(RENEW_FIRST).await;
    loop {
        if context.turn_in_bucket(None) == 0 {
            let repository = archive.share(archive.repository.clone()).with_connect(Some(connect.clone()));
            let failures = repository.hold_origins(Stamp(clock::wall_us())).await;
            for error in failures.unwrap_or_else(|error| vec![error]) {
                tracing::warn!(%error, "cannot protect the origin of a restored table from pruning");
            }
        }
        sleep(RENEW_EVERY).await;
    }
}
