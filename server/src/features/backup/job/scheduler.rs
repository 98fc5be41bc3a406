//! Starts backups that are due, takes over those whose driver is gone, and removes the snapshots of finished ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_backup::objects::gap::GAP_TAG;
use trefoil_backup::objects::{
    Index, Intent, Phase, RESTORED_TAG, SCHEDULED_TAG, Scope, is_outage, satisfying_schedule,
};
use trefoil_model::Stamp;
use trefoil_storage::snapshot::Cause;
use uuid::Uuid;

use super::activity::ReadAt;
use super::after_restore::is_all_restoring;
use super::driver::driven_every;
use super::{BackupContext, emptied, index_repair, part};
use crate::archive::{JobError, NewJob};
use crate::clock;

/// The longest interval between two checks.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The longest time from the start of a backup that failed to the next scheduled attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// How many times `backup.absent_after_s` the driver in another bucket may be silent before its backup counts as failed.
const ABANDONED_AFTER: u32 = 2;

pub(super) async fn run(context: Arc<BackupContext>) {
    let every = CHECK_INTERVAL_MAX.min(context.archive.settings.log_every);
    // The first check starts no backup: nodes that start together are not linked yet, so each would consider itself the
    // first.
    let mut check = Check::Running;
    let mut idle = None;
    loop {
        match context.check_backups(check, &mut idle).await {
            Ok(()) => context.archive.succeeded("checking for due and abandoned backups"),
            Err(error) => context.archive.failed("checking for due and abandoned backups", error.to_string()),
        }
        match context.archive.record_ends().await {
            Ok(()) => context.archive.succeeded("recording the end of a backup"),
            Err(error) => context.archive.failed("recording the end of a backup", error.to_string()),
        }

        // A backup that begins is checked at once, before it can hide that the bucket was emptied.
        tokio::select! {
            () = tokio::time::sleep(every) => {}
            () = context.activity.noticed.notified(), if check == Check::RunningAndDue => {}
        }
        check = Check::RunningAndDue;
    }
}

/// The scope of one check of the scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    /// Running backups, and the leftovers of those that have ended.
    Running,
    /// Also whether the next backup is due.
    RunningAndDue,
}

/// What the bucket had at a check.
struct Reading {
    index: Index,
    intents: Vec<Intent>,
    read_at: ReadAt,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Due {
    Backup,
    Checkpoint,
}

impl BackupContext {
    /// `idle` is the last reading, if it showed nothing that needs watching. While it is current, and nothing is due by
    /// it, the bucket is not read.
    async fn check_backups(self: &Arc<Self>, check: Check, idle: &mut Option<Reading>) -> Result<(), JobError> {
        let is_current = |reading: &&Reading| self.activity.is_current(reading.read_at, &self.archive.settings);
        if idle.as_ref().filter(is_current).is_some_and(|reading| self.due(reading).is_none()) {
            *self.due_since.lock() = None;
            return Ok(());
        }

        *idle = None;
        let reading = self.read_and_tend().await?;
        let due = self.due(&reading).filter(|_| check == Check::RunningAndDue);
        *idle = Some(reading).filter(|reading| self.is_idle(reading));

        if due != Some(Due::Backup) {
            *self.due_since.lock() = None;
            return if due == Some(Due::Checkpoint) { self.begin_checkpoint().await } else { Ok(()) };
        }

        let since = *self.due_since.lock().get_or_insert_with(Instant::now);
        // Each node waits for those before it, which may see that the backup is due but be unable to reach the bucket.
        if since.elapsed() >= self.archive.settings.absent_after * self.turn() {
            tracing::info!("starting a scheduled backup");
            let job = NewJob { name: String::new(), tag: SCHEDULED_TAG.to_owned(), scope: Scope::All };
            self.begin(job).await?;
        }
        Ok(())
    }

    /// Reads the index and the intents, and acts on the faults and the abandoned backups that they show.
    async fn read_and_tend(self: &Arc<Self>) -> Result<Reading, JobError> {
        let read_at = self.activity.now();
        let found = self.archive.find_index().await?;
        if let Err(error) = index_repair::check(self, &found).await {
            tracing::warn!(%error, "cannot repair the backup index; retrying");
        }

        let index = found.index;
        // Checked before a due backup would hide the loss. A failure must not prevent that backup.
        if let Err(error) = emptied::check(self, &index).await {
            tracing::warn!(%error, "cannot update the alarm backups_lost; retrying");
        }

        let intents = self.archive.intents().await?;
        for intent in intents.iter().filter(|intent| !intent.phase.is_over()) {
            if self.archive.buckets.other_bucket_of(intent.driver).is_some() {
                self.watch_copy(intent).await?;
            } else if self.should_drive(intent) && self.take_over(intent).await? {
                self.drive(intent.backup);
            }
        }
        self.remove_stale_snapshots().await?;
        Ok(Reading { index, intents, read_at })
    }

    fn is_idle(&self, reading: &Reading) -> bool {
        reading.intents.iter().all(|intent| intent.phase.is_over())
            && self.index_faults.load(Ordering::Relaxed) == 0
            && !self.archive.is_emptied.load(Ordering::Relaxed)
            && self.archive.backup_loss().found_at().is_none()
    }

    fn due(&self, Reading { index, intents, .. }: &Reading) -> Option<Due> {
        let is_outage = is_outage(&self.shared.cluster.load(), &self.archiving_nodes());
        let partial = index.entries.iter().filter(|entry| entry.is_partial()).map(|entry| entry.began_at);
        let complete = since_partial(satisfying_schedule(&index.entries, is_outage), partial, Stamp(clock::wall_us()));

        // An operator's backup waits out an outage, and must not hold up the schedule meanwhile.
        let holds_up = |it: &&Intent| !is_outage || [SCHEDULED_TAG, RESTORED_TAG, GAP_TAG].contains(&it.tag.as_str());
        if self.is_due(complete.into_iter(), intents.iter().filter(holds_up)) {
            return Some(Due::Backup);
        }
        (!is_outage && self.is_checkpoint_due(index, intents)).then_some(Due::Checkpoint)
    }

    /// Follows the original of an intent that its driver no longer copies here, and ends the copy once that driver has
    /// long been silent.
    async fn watch_copy(&self, copy: &Intent) -> Result<(), JobError> {
        if !self.should_drive(copy) {
            return Ok(());
        }
        let copy = self.archive.refresh_copy(copy).await.unwrap_or_else(|_| copy.clone());
        let patience = self.archive.settings.absent_after * ABANDONED_AFTER;
        if copy.phase.is_over() || clock::wall_us().saturating_sub(copy.driven_at.0) < patience.as_micros() as i64 {
            return Ok(());
        }

        let fail = |found: &mut Intent| {
            let is_as_before = found.driven_at == copy.driven_at;
            if is_as_before {
                found.phase = Phase::Failed;
                found.reason = format!("node {} of another region has stopped driving it", found.driver.0);
            }
            is_as_before
        };
        match self.archive.change(copy.backup, fail).await {
            Err(error @ JobError::Bucket(_)) => Err(error),
            Ok(_) | Err(JobError::Over(..) | JobError::Unknown(_)) => Ok(()),
        }
    }

    /// Whether this node should start driving the backup. A driver that does not renew its claim is down or cannot
    /// reach the bucket, even if it seems alive.
    fn should_drive(&self, intent: &Intent) -> bool {
        if intent.driver == self.own() {
            return !self.driving.lock().contains_key(&intent.backup);
        }
        let silent_us = clock::wall_us().saturating_sub(intent.driven_at.0);
        let patience = driven_every(&self.archive.settings) * 2 * (1 + self.turn_in_bucket(Some(intent.driver)));
        silent_us > patience.as_micros() as i64
    }

    /// Becomes the driver, unless the intent's claim has changed meanwhile. Returns whether it succeeded.
    async fn take_over(&self, intent: &Intent) -> Result<bool, JobError> {
        let own = self.own();

        let changed = self.archive.change(intent.backup, |found| {
            let is_as_before = found.driver == intent.driver && found.driven_at == intent.driven_at;
            if is_as_before {
                (found.driver, found.driven_at) = (own, Stamp(clock::wall_us()));
            }
            is_as_before
        });

        match changed.await {
            Ok(found) => {
                tracing::info!(backup = %intent.backup, before = intent.driver.0, "this node is taking over a backup");
                Ok(found.driver == own)
            }
            Err(JobError::Over(..) | JobError::Unknown(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn is_due<'a>(
        &self,
        mut complete: impl Iterator<Item = Stamp>,
        mut intents: impl Iterator<Item = &'a Intent>,
    ) -> bool {
        let Some(every) = self.archive.settings.every else { return false };
        // The backup of a replacement cluster that is still empty would be mistaken for the lost cluster's.
        let state = self.shared.cluster.load();
        if state.schema().keyspaces().next().is_none() || is_all_restoring(Scope::All, &state) {
            return false;
        }

        // A backup follows each restore, but a long restore must not leave the other tables without backups.
        let every = if state.loads().closed().is_empty() { every } else { every * 3 / 2 };
        let now_us = clock::wall_us();
        // A time far in the future comes from a wrong clock, and must neither postpone backups nor hide a recent one.
        let within = |at: Stamp, time: Duration| u128::from(now_us.abs_diff(at.0)) < time.as_micros();

        let is_under_way = |intent: &Intent| {
            let is_young = within(intent.began_at, every.min(RETRY_INTERVAL));
            intent.scope == Scope::All && !intent.is_checkpoint() && (intent.may_complete(Stamp(now_us)) || is_young)
        };
        !complete.any(|at| within(at, every)) && !intents.any(is_under_way)
    }

    /// Removes the snapshots of finished backups whose end this node was not notified of.
    async fn remove_stale_snapshots(&self) -> Result<(), JobError> {
        let list = self.shared.replica.store().snapshots();
        for snapshot in list.whole.values().filter(|snapshot| snapshot.cause == Cause::Backup) {
            let Some(backup) = snapshot.name.strip_prefix("backup-").and_then(|id| Uuid::parse_str(id).ok()) else {
                continue;
            };
            // The intent is read again, because the backup may have begun a moment ago.
            if self.archive.intent(backup).await?.is_some_and(|intent| !intent.phase.is_over()) {
                continue;
            }
            if let Err(error) = part::remove(&self.archive, &self.shared, backup).await {
                tracing::warn!(%error, %backup, "cannot remove the snapshot of a finished backup");
            }
        }
        Ok(())
    }
}

/// Leaves out the backups before the last partial one, which may have been needed for the tables of a restore.
fn since_partial(mut complete: Vec<Stamp>, partial: impl IntoIterator<Item = Stamp>, now: Stamp) -> Vec<Stamp> {
    let last = partial.into_iter().filter(|at| *at <= now).max();
    complete.retain(|at| Some(*at) >= last);
    complete
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_full_backup_does_not_make_up_for_a_partial_one() {
        let counted = |partial: i64| since_partial(vec![Stamp(1), Stamp(3)], [Stamp(partial)], Stamp(9));
        assert_eq!(counted(2), [Stamp(3)]);
        assert_eq!(counted(3), [Stamp(3)], "during an outage, the partial backup itself counts");
        assert_eq!(counted(4), []);
        assert_eq!(counted(10), [Stamp(1), Stamp(3)], "a time in the future comes from a wrong clock");
    }
}
