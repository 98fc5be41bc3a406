//! Acts on the bucket's damage records. Every node uploads again the SSTables that it has. If damage to the newest
//! backup remains, the lowest live node of the bucket raises an alarm and starts another backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use trefoil_backup::objects::Scope;
use trefoil_backup::objects::damage::{DAMAGE_TAG, may_replace, newest_bases};
use trefoil_meta::events::Topic;
use trefoil_model::Stamp;
use uuid::Uuid;

use super::BackupContext;
use crate::archive::damage::LocalFiles;
use crate::archive::{NewJob, StepError};
use crate::clock;

/// The longest interval between two listings of the records.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

const CAUSE: &str = "damage in the backup bucket";

pub(super) async fn run(context: Arc<BackupContext>) {
    let archive = context.archive.clone();
    let interval = CHECK_INTERVAL_MAX.min(archive.settings.absent_after);
    let mut job = Repairs { context, interval, records: BTreeMap::new(), assessed: None };
    loop {
        tokio::select! {
            () = sleep(interval) => {}
            () = archive.damage.recorded.notified() => {}
        }
        if let Err(error) = job.round().await {
            tracing::warn!(%error, "cannot look for damaged objects in the backup bucket; retrying");
        }
    }
}

/// This node's progress on an open damage record.
struct Record {
    seen_at: Instant,
    repair_failed_at: Option<Instant>,
    is_confirmed: bool,
}

struct Repairs {
    context: Arc<BackupContext>,
    interval: Duration,
    records: BTreeMap<String, Record>,
    /// The objects and backups for which the alarm was last computed.
    assessed: Option<(BTreeSet<String>, Vec<Uuid>)>,
}

impl Repairs {
    async fn round(&mut self) -> Result<(), StepError> {
        let archive = self.context.archive.clone();
        let known = archive.repository.damage().known().await?;
        self.records.retain(|key, _| known.contains(key));
        for key in known {
            let record = Record { seen_at: Instant::now(), repair_failed_at: None, is_confirmed: false };
            self.records.entry(key).or_insert(record);
        }

        if !self.records.is_empty() {
            self.repair().await?;
        }
        if self.records.is_empty() || !self.context.is_first_in_bucket() {
            self.assessed = None;
            *archive.damage.alarm.lock() = None;
            return Ok(());
        }

        let lost = self.unrepaired().await?;
        let pause_us = archive.settings.absent_after.as_micros() as u64;
        // Read before the index, so that a backup which completes meanwhile is seen in one of them.
        let may_start = may_replace(&archive.intents().await?, Stamp(clock::wall_us()), pause_us);
        if self.affects_newest(lost).await? && may_start {
            self.context.begin(NewJob { name: String::new(), tag: DAMAGE_TAG.to_owned(), scope: Scope::All }).await?;
        }
        Ok(())
    }

    async fn repair(&mut self) -> Result<(), StepError> {
        let BackupContext { archive, shared, events, .. } = &*self.context;
        let local = LocalFiles::of(shared.replica.store());
        let mut closed = BTreeSet::new();
        for (key, record) in &mut self.records {
            let is_paused = record.repair_failed_at.is_some_and(|at| at.elapsed() < archive.settings.absent_after);
            if is_paused || local.get(key).is_none() {
                continue;
            }

            record.repair_failed_at = Some(Instant::now());
            if !archive.bulk.damage().update(key).await? {
                closed.insert(key.clone());
            } else if local.repair(archive, &archive.bulk, key).await {
                events.record(Topic::Backup, &format!("object {key} was uploaded again"), CAUSE);
                closed.insert(key.clone());
            }
        }

        self.records.retain(|key, _| !closed.contains(key));
        Ok(())
    }

    /// The objects that are still damaged after every node has had the time to see their records.
    async fn unrepaired(&mut self) -> Result<BTreeSet<String>, StepError> {
        let mut lost = BTreeSet::new();
        for (key, record) in &mut self.records {
            if !record.is_confirmed && record.seen_at.elapsed() >= self.interval * 2 {
                record.is_confirmed = self.context.archive.bulk.damage().update(key).await?;
            }
            lost.extend(record.is_confirmed.then(|| key.clone()));
        }
        Ok(lost)
    }

    /// Whether the newest backup or checkpoint needs a lost object. Updates the alarm.
    async fn affects_newest(&mut self, lost: BTreeSet<String>) -> Result<bool, StepError> {
        let archive = &self.context.archive;
        let question = (lost, newest_bases(&archive.index().await?.entries));
        if self.assessed.as_ref() != Some(&question) {
            let affected = archive.repository.damage().affected(&question.0, &question.1).await?;
            let text = affected.last_key_value().and_then(|(backup, keys)| {
                Some(format!("backup {backup} needs the damaged object {}, which no node has repaired", keys.first()?))
            });
            if let Some(text) = &text {
                self.context.events.record(Topic::Backup, text, CAUSE);
            }
            *archive.damage.alarm.lock() =
                text.map(|text| format!("{text}; a new backup replaces it, see `trefoil backup status`"));
            self.assessed = Some(question);
        }
        Ok(archive.damage.alarm.lock().is_some())
    }
}
