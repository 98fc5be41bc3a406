//! Intents, the objects that record running backups, and the index. Any node changes them by conditional writes.
//!
//! A backup can end while its intent cannot be changed: the bucket is down, or refuses conditional writes. The nodes
//! then keep the end in memory, treat the backup as over, and record the end when the bucket allows it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use trefoil_backup::objects::{Index, Intent, Phase, Scope, layout};
use trefoil_model::Stamp;
use trefoil_s3::repository::{FoundIndex, Repository};
use trefoil_s3::{Class, Creation, ObjectStore, Tag};
use uuid::Uuid;

use super::{Archive, StepError};
use crate::clock;

/// The most intents that are fetched concurrently.
const READS_AT_ONCE: usize = 16;

/// The most attempts at a conditional write to an object that other nodes also change.
const ATTEMPTS: usize = 20;

/// The pause after a conflict with an object that has not changed: another write may still be in progress.
const CONFLICT_PAUSE: Duration = Duration::from_millis(50);

/// An intent of this age, in seconds, counts as ended whatever its phase: no backup may take that long.
const LOOK_BACK_S: i64 = 14 * 24 * 3_600;

/// A request for a new backup.
#[derive(Debug, Clone)]
pub struct NewJob {
    /// The name that the operator gave it.
    pub name: String,
    /// The tag, which says why the backup is kept.
    pub tag: String,
    /// The data that it covers.
    pub scope: Scope,
}

/// Why an operation on a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// A request to the bucket failed.
    #[error("{0}")]
    Bucket(String),
    /// There is no such backup in progress.
    #[error("there is no backup {0}")]
    Unknown(Uuid),
    /// The backup has already ended.
    #[error("backup {0} is already {1}")]
    Over(Uuid, Phase),
}

impl From<StepError> for JobError {
    fn from(trouble: StepError) -> JobError {
        JobError::Bucket(trouble.to_string())
    }
}

/// The failed conditional writes of one object. It distinguishes competing writers from a bucket that refuses every
/// such write.
#[derive(Default)]
struct Conflicts {
    count: usize,
    /// The version that the last write expected.
    expected: Option<Tag>,
    /// Whether the object changed between any two attempts.
    has_changed: bool,
}

impl Conflicts {
    /// Counts a failed write. Returns `Ok` once the write is worth another attempt, and otherwise the error.
    async fn retry(&mut self, error: trefoil_s3::Error, expected: Option<Tag>) -> Result<(), StepError> {
        match error.class {
            Class::Conflict => {}
            Class::Invalid => return Err(StepError::Refused(error)),
            _ => return Err(error.into()),
        }

        self.has_changed |= self.count > 0 && self.expected != expected;
        (self.count, self.expected) = (self.count + 1, expected);
        if self.count >= ATTEMPTS {
            return Err(if self.has_changed { error.into() } else { StepError::Refused(error) });
        }

        if self.count > 1 && !self.has_changed {
            tokio::time::sleep(CONFLICT_PAUSE).await;
        }
        Ok(())
    }
}

impl Archive {
    /// The first version of an intent, with this node as the driver.
    pub(super) fn new_intent(&self, backup: Uuid, job: NewJob) -> Intent {
        let now = Stamp(clock::wall_us());
        Intent {
            cluster: self.identity.cluster,
            backup,
            name: job.name,
            tag: job.tag,
            scope: job.scope,
            began_at: now,
            driver: self.identity.node,
            driven_at: now,
            cut: None,
            phase: Phase::Running,
            reason: String::new(),
        }
    }

    /// Announces a backup that this node will drive.
    pub(crate) async fn announce(&self, job: NewJob) -> Result<Intent, StepError> {
        let intent = self.new_intent(Uuid::now_v7(), job);
        // The ID is new, so an existing object can only be this node's own.
        let (Creation::New | Creation::AlreadyThere) = self.bucket.create(&intent.key(), intent.encode()).await?;
        self.known.lock().insert(intent.backup, intent.clone());
        Ok(intent)
    }

    /// The intent of a backup.
    pub(crate) async fn intent(&self, backup: Uuid) -> Result<Option<Intent>, StepError> {
        Ok(self.stored_intent(&self.bucket, backup).await?.map(|(intent, _)| self.with_unrecorded_end(intent)))
    }

    async fn stored_intent(
        &self,
        bucket: &Arc<dyn ObjectStore>,
        backup: Uuid,
    ) -> Result<Option<(Intent, Tag)>, StepError> {
        let key = layout::intent(backup);
        let Some(found) = bucket.find(&key).await? else { return Ok(None) };
        let intent = Intent::decode(&key, &found.bytes)?;
        self.known.lock().insert(backup, intent.clone());
        Ok(Some((intent, found.tag)))
    }

    fn with_unrecorded_end(&self, mut intent: Intent) -> Intent {
        if let Some(end) = self.unrecorded_end(intent.backup).filter(|_| !intent.phase.is_over()) {
            (intent.phase, intent.reason) = end;
        }
        intent
    }

    /// How a backup ended, if the bucket has not recorded that.
    pub(crate) fn unrecorded_end(&self, backup: Uuid) -> Option<(Phase, String)> {
        self.unrecorded.lock().get(&backup).cloned()
    }

    /// Ends a backup on this node without the bucket.
    pub(crate) fn end_unrecorded(&self, backup: Uuid, phase: Phase, reason: String) {
        self.unrecorded.lock().insert(backup, (phase, reason));
    }

    /// Writes unrecorded ends to the bucket; stops at the first failure.
    pub(crate) async fn record_ends(&self) -> Result<(), JobError> {
        let ends = self.unrecorded.lock().clone();
        for (backup, end) in ends {
            let record = |intent: &mut Intent| {
                (intent.phase, intent.reason) = end.clone();
                true
            };
            if let Err(error @ JobError::Bucket(_)) = self.rewrite(&self.bucket, backup, record).await {
                return Err(error);
            }
            self.unrecorded.lock().remove(&backup);
        }
        Ok(())
    }

    /// An intent as this node last saw it.
    pub(crate) fn known_intent(&self, backup: Uuid) -> Option<Intent> {
        let known = self.known.lock().get(&backup).cloned();
        known.map(|intent| self.with_unrecorded_end(intent))
    }

    /// All intents as this node last saw them, the oldest first. Makes no request.
    pub(crate) fn known_intents(&self) -> Vec<Intent> {
        let known: Vec<Intent> = self.known.lock().values().cloned().collect();
        known.into_iter().map(|intent| self.with_unrecorded_end(intent)).collect()
    }

    /// Like `intent`, but an intent that is known to have ended is not read again, because it never changes.
    async fn intent_or_known(&self, backup: Uuid) -> Result<Option<Intent>, StepError> {
        let over = self.known.lock().get(&backup).filter(|known| known.phase.is_over()).cloned();
        if over.is_some() { Ok(over) } else { self.intent(backup).await }
    }

    /// Changes an intent that has not ended, and retries if other nodes change it meanwhile. If `change` returns false,
    /// nothing is written. If the bucket refuses the conditional write, the backup has failed.
    pub async fn change(&self, backup: Uuid, change: impl Fn(&mut Intent) -> bool) -> Result<Intent, JobError> {
        match self.unrecorded_end(backup) {
            Some((phase, _)) => Err(JobError::Over(backup, phase)),
            None => self.rewrite(&self.bucket, backup, change).await,
        }
    }

    /// As [`Archive::change`], but changes the original if this node's bucket has only a copy.
    pub(crate) async fn change_original(
        &self,
        backup: Uuid,
        change: impl Fn(&mut Intent) -> bool,
    ) -> Result<Intent, JobError> {
        let copy = if self.buckets.get().is_some() { self.intent(backup).await? } else { None };
        let running = copy.filter(|copy| !copy.phase.is_over());
        match running.map(|copy| self.other_original(&copy)).transpose()?.flatten() {
            Some(original) => self.rewrite(original.store(), backup, change).await,
            None => self.change(backup, change).await,
        }
    }

    async fn rewrite(
        &self,
        bucket: &Arc<dyn ObjectStore>,
        backup: Uuid,
        change: impl Fn(&mut Intent) -> bool,
    ) -> Result<Intent, JobError> {
        let mut conflicts = Conflicts::default();
        loop {
            let (mut intent, tag) = self.stored_intent(bucket, backup).await?.ok_or(JobError::Unknown(backup))?;
            if intent.phase.is_over() {
                return Err(JobError::Over(backup, intent.phase));
            }
            if !change(&mut intent) {
                return Ok(intent);
            }

            let Err(error) = bucket.replace(&intent.key(), intent.encode(), Some(&tag)).await else {
                self.known.lock().insert(backup, intent.clone());
                return Ok(intent);
            };

            let Err(trouble) = conflicts.retry(error, Some(tag)).await else { continue };
            if matches!(trouble, StepError::Refused(_)) && self.unrecorded_end(backup).is_none() {
                tracing::error!(%backup, reason = %trouble, "backup failed");
                self.counts.failed.fetch_add(u64::from(!intent.is_checkpoint()), Ordering::Relaxed);
                self.end_unrecorded(backup, Phase::Failed, trouble.to_string());
            }
            return Err(trouble.into());
        }
    }

    /// The intents of the last 14 days, oldest first.
    pub async fn intents(&self) -> Result<Vec<Intent>, JobError> {
        let since_ms = (clock::wall_us() / 1_000 - LOOK_BACK_S * 1_000).max(0) as u128;
        // Backup IDs begin with their creation time.
        let mut after = layout::intent(Uuid::from_u128(since_ms << 80));
        self.known.lock().retain(|backup, _| layout::intent(*backup) > after);
        self.unrecorded.lock().retain(|backup, _| layout::intent(*backup) > after);

        let mut intents = Vec::new();
        loop {
            let page = self.bucket.list(layout::INTENTS, Some(&after)).await.map_err(StepError::from)?;
            let keys = page.objects.iter();
            let backups: Vec<Uuid> =
                keys.filter_map(|listed| layout::parse_backup(layout::INTENTS, &listed.key)).collect();
            let mut reads = stream::iter(backups).map(|backup| self.intent_or_known(backup)).buffered(READS_AT_ONCE);
            while let Some(intent) = reads.next().await {
                intents.extend(intent?);
            }

            match page.objects.last() {
                Some(last) if page.more => after = last.key.clone(),
                _ => return Ok(intents),
            }
        }
    }

    /// All complete backups, and the state of the object that lists them.
    pub(crate) async fn find_index(&self) -> Result<FoundIndex, StepError> {
        let mut found = self.repository.find_index().await?;
        // A prune keeps the newest backup, so an index without it is probably an older version.
        let newest = self.known.lock().values().rfind(|it| it.phase == Phase::Complete).map(|it| it.backup);
        if newest.is_some_and(|backup| found.index.entries.iter().all(|entry| entry.backup != backup)) {
            found = self.repository.find_checked_index().await?;
        }

        self.observe_index(&found.index);
        Ok(found)
    }

    /// All complete backups.
    pub async fn index(&self) -> Result<Index, JobError> {
        Ok(self.find_index().await?.index)
    }

    pub(crate) fn observe_index(&self, index: &Index) {
        let whole = index.entries.iter().rev().find(|entry| entry.is_full());
        *self.newest.lock() = whole.map(|entry| entry.cut);
        self.open_gap().close_if(|gap| whole.is_some_and(|entry| entry.began_at > gap.found_at));
    }

    /// Changes the index of one bucket, and retries if other nodes change it meanwhile. Returns the index that it has
    /// replaced.
    pub(crate) async fn change_index(
        &self,
        repository: &Repository,
        change: impl Fn(&mut Index),
    ) -> Result<FoundIndex, StepError> {
        let mut conflicts = Conflicts::default();
        loop {
            let found = repository.find_index().await?;
            let mut index = found.index.clone();
            change(&mut index);
            match repository.store().replace(layout::INDEX, index.encode(), found.tag.as_ref()).await {
                Ok(_) => {
                    if Arc::ptr_eq(repository.store(), &self.bucket) {
                        self.observe_index(&index);
                    }
                    return Ok(found);
                }
                Err(error) => conflicts.retry(error, found.tag).await?,
            }
        }
    }
}

impl From<JobError> for StepError {
    fn from(error: JobError) -> StepError {
        StepError::Intent(error.to_string())
    }
}
