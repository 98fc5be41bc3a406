//! The settings of checkpoints, and the intent that starts one. The rules are in the core's `backup::checkpoints`.

use std::time::Duration;

use trefoil_backup::objects::checkpoints::{CHECKPOINT_TAG, CheckpointSchedule, checkpoint_id};
use trefoil_backup::objects::{Intent, Scope};
use trefoil_s3::Creation;

use super::{Archive, NewJob, StepError};
use crate::clock;

/// For tests: the variable that replaces the interval between checkpoints, in seconds.
pub(crate) const CHECKPOINT_VARIABLE: &str = "TREFOIL_CHECKPOINT_EVERY_S";

/// The shortest pause after a backup, in intervals between log chunks.
const PAUSE_CHUNKS: u32 = 2;

/// Nodes that start a checkpoint within one period of this length start the same one.
const PERIOD_MAX: Duration = Duration::from_secs(10);

/// When checkpoints are taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointSettings {
    /// The longest interval while anything is written; zero disables checkpoints.
    pub every: Duration,
    /// A checkpoint is taken earlier when a node has logged this many bytes.
    pub log_bytes: u64,
}

impl CheckpointSettings {
    pub(crate) const DEFAULT: CheckpointSettings =
        CheckpointSettings { every: Duration::from_secs(3_600), log_bytes: 1 << 30 };
}

impl Default for CheckpointSettings {
    fn default() -> CheckpointSettings {
        CheckpointSettings::DEFAULT
    }
}

impl Archive {
    /// `None` if checkpoints are disabled, as they are without scheduled backups.
    pub(crate) fn checkpoint_schedule(&self) -> Option<CheckpointSchedule> {
        let CheckpointSettings { every, log_bytes } = self.settings.checkpoints;
        let given_s = std::env::var(CHECKPOINT_VARIABLE).ok().and_then(|text| text.parse().ok());
        let every = given_s.map_or(every, Duration::from_secs);

        let pause_us = (self.settings.log_every * PAUSE_CHUNKS).as_micros() as u64;
        let schedule = CheckpointSchedule { every_us: every.as_micros() as u64, log_bytes, pause_us };
        (self.settings.every.is_some() && !every.is_zero()).then_some(schedule)
    }

    /// Announces a checkpoint that this node will drive. `None` if it has just been announced.
    pub(crate) async fn announce_checkpoint(&self) -> Result<Option<Intent>, StepError> {
        let period_ms = (self.settings.log_every.min(PERIOD_MAX).as_millis() as u64).max(1);
        let now_ms = (clock::wall_us() / 1_000).max(0) as u64;
        let job = NewJob { name: String::new(), tag: CHECKPOINT_TAG.to_owned(), scope: Scope::All };
        let intent = self.new_intent(checkpoint_id(self.identity.cluster, now_ms - now_ms % period_ms), job);

        // With several buckets, the first one decides which node drives it.
        if let Some(buckets) = self.buckets.get()
            && let Some((_, first)) =
                buckets.available().first_key_value().filter(|(id, _)| **id != buckets.list().own())
            && first.store().create(&intent.key(), intent.encode()).await? == Creation::AlreadyThere
        {
            return Ok(None);
        }

        // If the existing intent is this node's own, and the response to its creation was lost, the scheduler's next
        // check finds and drives it.
        let creation = self.bucket.create(&intent.key(), intent.encode()).await?;
        Ok((creation == Creation::New).then_some(intent))
    }
}
