//! Starts full backups until one covers the gap in this node's archived log. The core's [`LogGap`] decides.

use std::sync::Arc;
use std::time::Duration;

use trefoil_backup::objects::gap::{GAP_TAG, LogGap};
use trefoil_backup::objects::{Scope, is_outage};
use trefoil_model::Stamp;
use uuid::Uuid;

use super::BackupContext;
use crate::archive::{NewJob, StepError, log, off_runtime};
use crate::clock;

/// The interval between two checks. The bucket is read only while there is a gap.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const WHAT: &str = "starting a backup after a gap in the archived commit log";

struct Watcher {
    context: Arc<BackupContext>,
    /// Whether the file of a gap may be on disk.
    has_file: bool,
    /// Consecutive checks that found a backup due.
    checks_due: u32,
    /// The last full backup whose manifest was read.
    judged: Option<Uuid>,
}

pub(super) async fn run(context: Arc<BackupContext>) {
    let mut watcher = Watcher { context: context.clone(), has_file: true, checks_due: 0, judged: None };
    loop {
        clock::sleep_about(CHECK_INTERVAL).await;
        match watcher.check().await {
            Ok(()) => context.archive.succeeded(WHAT),
            Err(error) => context.archive.failed(WHAT, error.to_string()),
        }
    }
}

impl Watcher {
    async fn check(&mut self) -> Result<(), StepError> {
        let archive = self.context.archive.clone();
        let Some(gap) = archive.open_gap().get() else {
            if self.has_file {
                off_runtime(move || archive.open_gap().save()).await?;
            }
            (self.has_file, self.checks_due) = (false, 0);
            return Ok(());
        };

        self.has_file = true;
        self.checks_due = if self.is_due(gap).await? { self.checks_due + 1 } else { 0 };
        // Each node waits one check longer than the one before it, so that only one starts the backup.
        if self.checks_due > self.context.turn() {
            self.context.begin(NewJob { name: String::new(), tag: GAP_TAG.to_owned(), scope: Scope::All }).await?;
        }
        Ok(())
    }

    /// Whether the gap needs a new backup. Closes the gap instead if the newest full backup covers it.
    async fn is_due(&mut self, gap: LogGap) -> Result<bool, StepError> {
        let BackupContext { archive, shared, .. } = &*self.context;
        // The gap may still grow.
        if archive.trouble(log::WHAT).is_some() || archive.end().is_none() {
            return Ok(false);
        }

        // Intents first: a backup that completes in between is then in the index.
        let intents = archive.intents().await?;
        let entries = archive.index().await?.entries;
        let newest = entries.iter().rev().find(|entry| entry.is_full()).map(|entry| entry.backup);
        if let Some(backup) = newest
            && self.judged.replace(backup) != newest
        {
            // An unreadable manifest is one more reason for a backup.
            let manifest = archive.repository.manifest(backup).await;
            archive.open_gap().close_if(|gap| manifest.is_ok_and(|it| gap.is_covered_by(&it, self.context.own())));
        }

        let is_outage = is_outage(&shared.cluster.load(), &self.context.archiving_nodes());
        let pause_us = archive.settings.absent_after.as_micros() as u64;
        Ok(archive.has_open_gap()
            && gap.needs_backup((&entries, &intents), is_outage, pause_us, Stamp(clock::wall_us())))
    }
}
