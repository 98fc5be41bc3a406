//! The two loops that upload new SSTables and the commit log continuously, whether or not a backup is running.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_storage::store::Store;

use super::backoff::back_off;
use crate::archive::files::{Presence, upload_missing};
use crate::archive::{Archive, log};
use crate::clock;

/// The interval between two checks for new work.
const LOOK: Duration = Duration::from_millis(500);

/// Uploads new SSTables until it is dropped, or until one-zone uploads leave them to backups.
pub(super) async fn files(archive: Arc<Archive>, store: Arc<Store>) {
    const WHAT: &str = "uploading SSTables";
    let mut seen = None;
    let mut known = BTreeSet::new();
    let mut failures = 0;
    while !archive.is_one_zone() {
        let made = store.files_made();
        if seen == Some(made) {
            clock::sleep_about(LOOK).await;
            continue;
        }

        // The part of a backup uploads the same files.
        let is_alone = seen.is_some() && archive.parts.lock().is_empty();
        let presence = if is_alone { Presence::Unlikely } else { Presence::Possible };
        match upload_missing(&archive, &store, &mut known, presence).await {
            Ok(()) => {
                seen = Some(made);
                archive.succeeded(WHAT);
                failures = 0;
            }
            Err(error) => {
                archive.failed(WHAT, error.to_string());
                back_off(&mut failures).await;
            }
        }
    }
    archive.succeeded(WHAT);
}

/// Uploads the commit log in chunks, until it is dropped.
pub(super) async fn commit_log(archive: Arc<Archive>, store: Arc<Store>) {
    let mut failures = 0;
    let mut next = Instant::now();
    let mut alarmed = false;
    loop {
        archive.writer.until_granted(true).await;
        archive.buckets.until_placed().await;
        let is_resuming = archive.end().is_none();
        let shipped = match archive.end() {
            None => archive.resume(&store).await.map(|_| true),
            Some(end) if archive.is_due(&store, next) => archive.ship(&store, end).await,
            Some(_) => {
                tokio::time::sleep(LOOK).await;
                continue;
            }
        };
        let has_resumed = is_resuming && shipped.is_ok();

        match shipped {
            Ok(more) => {
                archive.succeeded(log::WHAT);
                failures = 0;
                next = Instant::now() + if more { Duration::ZERO } else { archive.settings.log_every };
            }
            Err(error) => {
                archive.failed(log::WHAT, error.to_string());
                back_off(&mut failures).await;
            }
        }

        if has_resumed {
            continue; // The backlog from before the start is uploaded before the lag is checked.
        }
        let behind = archive.standing().is_behind();
        if behind != std::mem::replace(&mut alarmed, behind) {
            match behind {
                true => tracing::error!(
                    "commit log archiving has missed its recovery point objective; see `trefoil status`"
                ),
                false => tracing::info!("commit log archiving has caught up"),
            }
        }
    }
}
