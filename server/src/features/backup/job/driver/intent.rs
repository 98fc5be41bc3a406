//! The driver's reads and changes of a backup's intent, which also holds its claim to drive the backup.

use std::convert::Infallible;
use std::time::Duration;

use trefoil_backup::objects::checkpoints::is_checkpoint_id;
use trefoil_backup::objects::{Intent, Phase};
use trefoil_meta::events::Topic;
use trefoil_model::Stamp;
use uuid::Uuid;

use super::{Job, micros};
use crate::archive::{BackupSettings, JobError, StepError};
use crate::clock;
use crate::features::backup::job::BackupContext;

/// The longest interval at which the driver renews its claim in the intent.
const DRIVEN_EVERY: Duration = Duration::from_secs(15);

impl Job {
    /// Reads the intent. A backup must be able to end while the bucket is down, so the last known intent is used then,
    /// if it is over or too old.
    pub(super) async fn read_intent(&self) -> Result<Option<Intent>, StepError> {
        let archive = &self.context.archive;
        archive.intent(self.backup).await.or_else(|error| {
            let known = archive.known_intent(self.backup);
            known.filter(|known| known.phase.is_over() || self.is_too_old(known)).map(Some).ok_or(error)
        })
    }

    /// Whether the backup has exceeded `backup.give_up_s`.
    pub(super) fn is_too_old(&self, intent: &Intent) -> bool {
        clock::wall_us().saturating_sub(intent.began_at.0) > micros(self.context.archive.settings.give_up)
    }

    /// Whether, by the current intent in the bucket, the backup is still running, is not too old, and is driven by this
    /// node.
    pub(super) async fn may_complete(&self) -> Result<bool, StepError> {
        let found = self.context.archive.intent(self.backup).await?;
        let is_own = |intent: &Intent| intent.driver == self.context.own() && intent.phase == Phase::Running;
        Ok(found.is_some_and(|intent| is_own(&intent) && intent.may_complete(Stamp(clock::wall_us()))))
    }
}

impl BackupContext {
    /// Changes an intent, as long as this node is its driver.
    pub(super) async fn update_intent(&self, backup: Uuid, change: impl Fn(&mut Intent)) -> Result<(), StepError> {
        self.change_if(backup, |intent| intent.driver == self.own(), change).await
    }

    async fn change_if(
        &self,
        backup: Uuid,
        is_allowed: impl Fn(&Intent) -> bool,
        change: impl Fn(&mut Intent),
    ) -> Result<(), StepError> {
        let said = self.archive.change(backup, |intent| {
            if !is_allowed(intent) {
                return false;
            }
            change(intent);
            intent.driven_at = Stamp(clock::wall_us());
            true
        });

        match said.await {
            // The next poll notices that the backup has ended.
            Ok(_) | Err(JobError::Over(..) | JobError::Unknown(_)) => Ok(()),
            Err(JobError::Bucket(reason)) => Err(StepError::Intent(reason)),
        }
    }

    /// Ends a backup that this node drives, even if the bucket does not record it.
    pub(super) async fn conclude(&self, backup: Uuid, phase: Phase, reason: String) {
        let ended = if phase == Phase::Cancelled { "was skipped" } else { "failed" };
        let outcome = if phase == Phase::Complete { "is complete" } else { ended };
        let kind = if is_checkpoint_id(backup) { "checkpoint" } else { "backup" };
        if !is_checkpoint_id(backup) || phase != Phase::Complete {
            self.events.record(Topic::Backup, &format!("{kind} {backup} {outcome}"), &reason);
        }

        // A backup that the index lists is complete, even if another node has taken it over meanwhile.
        let is_allowed = |intent: &Intent| phase == Phase::Complete || intent.driver == self.own();
        let end = |intent: &mut Intent| (intent.phase, intent.reason) = (phase, reason.clone());
        if let Err(error) = self.change_if(backup, is_allowed, end).await {
            tracing::warn!(%error, %backup, "cannot record the end of a backup in the bucket; retrying");
            self.archive.end_unrecorded(backup, phase, reason);
        }
    }

    /// Periodically renews this node's claim to drive a backup, so that no other node takes it over.
    pub(super) async fn renew_claim(&self, backup: Uuid) -> Infallible {
        loop {
            tokio::time::sleep(driven_every(&self.archive.settings)).await;
            if let Err(error) = self.update_intent(backup, |_| ()).await {
                tracing::debug!(%error, %backup, "cannot renew this node's claim to drive a backup");
            }
        }
    }
}

/// How often the driver of a backup renews its claim: several times before another node would take over.
pub(in crate::features::backup::job) fn driven_every(settings: &BackupSettings) -> Duration {
    DRIVEN_EVERY.min(settings.absent_after / 3)
}
