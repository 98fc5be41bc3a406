//! Checkpoints: frequent automatic backups of everything, which keep the log that a restore replays short.
//!
//! A checkpoint is an ordinary manifest. Its ID is a UUID of version 8, which tells it from a backup that an operator
//! has given the same tag.
//!
//! **Invariant:** a checkpoint only makes restores faster. It stands in for no other backup: not in the schedule, the
//! alarms or the retention rules, and not after a restore or a move. No time becomes unrestorable when it expires.

use trefoil_model::Stamp;
use uuid::Uuid;

use super::formats::index::IndexEntry;
use super::formats::intent::{Intent, Phase};
use super::formats::manifest::{Manifest, Scope};

/// The tag of a checkpoint.
pub const CHECKPOINT_TAG: &str = "checkpoint";

/// How long a prune keeps a checkpoint, in microseconds.
pub(super) const KEPT_US: i64 = 48 * 3_600 * 1_000_000;

/// The pause after a checkpoint is at least this many times as long as it took.
const PAUSE_PER_DURATION: u64 = 2;

/// The version and variant bits of a checkpoint's ID, and their mask.
const ID_MARK: u128 = (0x8 << 76) | (0b10 << 62);
const ID_MASK: u128 = (0xf << 76) | (0b11 << 62);

/// The ID of the checkpoint that begins at `at_ms`, in milliseconds since 1970. Like every backup's, it starts with
/// that time. Nodes round the time, so that those that find a checkpoint due together choose the same ID.
pub fn checkpoint_id(cluster: Uuid, at_ms: u64) -> Uuid {
    Uuid::from_u128((u128::from(at_ms) << 80) | ID_MARK | (cluster.as_u128() & ((1 << 62) - 1)))
}

/// Whether an ID is from [`checkpoint_id`].
pub fn is_checkpoint_id(backup: Uuid) -> bool {
    (backup.as_u128() & ID_MASK) == ID_MARK
}

impl IndexEntry {
    /// Whether it is a checkpoint.
    pub fn is_checkpoint(&self) -> bool {
        is_checkpoint_id(self.backup) && self.tag == CHECKPOINT_TAG
    }

    /// Whether every restore can start from it: it is a full backup or a checkpoint.
    pub fn is_full_or_checkpoint(&self) -> bool {
        self.is_full() || self.is_checkpoint()
    }
}

impl Manifest {
    /// Whether it is a checkpoint.
    pub fn is_checkpoint(&self) -> bool {
        is_checkpoint_id(self.backup) && self.tag == CHECKPOINT_TAG
    }
}

impl Intent {
    /// Whether it is a checkpoint.
    pub fn is_checkpoint(&self) -> bool {
        is_checkpoint_id(self.backup) && self.tag == CHECKPOINT_TAG
    }
}

/// The amount of log that one node has archived since it began its last part of a backup of everything. That part may
/// already contain some of it, which costs one more checkpoint when writes cease.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogGrowth {
    /// That backup; `None` if the node has begun no such part since it started.
    backup: Option<Uuid>,
    bytes: u64,
}

impl LogGrowth {
    /// Restarts the count, unless the part has only some tables.
    pub fn on_part(&mut self, backup: Uuid, scope: Scope) {
        if scope == Scope::All {
            *self = LogGrowth { backup: Some(backup), bytes: 0 };
        }
    }

    /// Counts the bytes of records that were archived.
    pub fn on_archived(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Whether a complete backup is known to have all that the node has archived.
    fn is_backed_up(&self, entries: &[IndexEntry]) -> bool {
        self.bytes == 0 && entries.iter().any(|entry| Some(entry.backup) == self.backup)
    }
}

/// When a node starts a checkpoint.
#[derive(Debug, Clone, Copy)]
pub struct CheckpointSchedule {
    /// The time from the start of the newest backup to the next checkpoint, in microseconds, if the node has logged
    /// anything since. It is also the pause after a failure.
    pub every_us: u64,
    /// A checkpoint is due earlier once the node has logged this many bytes.
    pub log_bytes: u64,
    /// The shortest pause after any backup of everything, in microseconds.
    pub pause_us: u64,
}

impl CheckpointSchedule {
    /// Whether a checkpoint is due. `entries` and `intents` are ordered oldest first.
    pub fn is_due(&self, entries: &[IndexEntry], intents: &[Intent], growth: &LogGrowth, now: Stamp) -> bool {
        // A time far in the future comes from a wrong clock, and must not postpone checkpoints.
        let within = |at: Stamp, time_us: u64| now.0.abs_diff(at.0) < time_us;
        let delays = |intent: &Intent| intent.may_complete(now) || within(intent.driven_at, self.pause_after(intent));
        if !entries.iter().any(IndexEntry::is_full) || intents.iter().filter(|it| it.scope == Scope::All).any(delays) {
            return false;
        }

        let is_recent = entries.iter().any(|it| it.is_full_or_checkpoint() && within(it.began_at, self.every_us));
        growth.bytes >= self.log_bytes || !(is_recent || growth.is_backed_up(entries))
    }

    /// The pause after a backup has ended, in microseconds.
    fn pause_after(&self, intent: &Intent) -> u64 {
        let took_us = intent.driven_at.0.abs_diff(intent.began_at.0);
        let pause_us = match (intent.is_checkpoint(), intent.phase) {
            (false, _) => 0,
            (true, Phase::Complete) => took_us.saturating_mul(PAUSE_PER_DURATION),
            (true, _) => self.every_us,
        };
        pause_us.max(self.pause_us).min(self.every_us)
    }
}

#[cfg(test)]
mod tests;
