//! Collects this node's uploaded log chunks into summaries, and uploads those.
//!
//! A summary that is lost, for example in a crash, is not rebuilt. Its readers read the chunks instead.

use std::time::Duration;

use bytes::Bytes;
use trefoil_backup::objects::formats::log_summary::LogSummary;
use trefoil_backup::objects::{Listed, LogChunkHead};

use super::Archive;

/// How long a node that stops waits for the upload of its last summary.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

impl Archive {
    /// Adds a chunk that this node has just created.
    pub(super) async fn summarize(&self, head: &LogChunkHead, object: Listed) {
        if self.summary.lock().as_ref().is_some_and(|open| open.is_complete() || !open.is_continued_by(head)) {
            self.upload_summary().await;
        }

        match &mut *self.summary.lock() {
            Some(open) => open.push(head, object),
            none => *none = Some(LogSummary::of(head, object)),
        }
    }

    /// The chunks that are in no uploaded summary yet, for the driver of a backup. Empty if there are none.
    pub(crate) fn recent_summary(&self) -> Bytes {
        let recent = self.summary.lock().as_ref().map(LogSummary::without_names);
        recent.map_or_else(Bytes::new, |summary| summary.encode())
    }

    /// Uploads the last summary, after [`Archive::stop`].
    pub(crate) async fn finish_summary(&self) {
        if tokio::time::timeout(STOP_TIMEOUT, self.upload_summary()).await.is_err() {
            tracing::debug!("the node stops without uploading its last log summary");
        }
    }

    /// The summary stays in memory during its upload, so that a driver finds it in at least one place.
    async fn upload_summary(&self) {
        let Some((key, body)) = self.summary.lock().as_ref().map(|open| (open.key().text(), open.encode())) else {
            return;
        };
        if let Err(error) = self.log_bucket.create(&key, body).await {
            tracing::warn!(%error, "cannot upload a log summary; backups and restore plans will read its chunks instead");
        }
        *self.summary.lock() = None;
    }
}
