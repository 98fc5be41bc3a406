//! The progress of this node's part of each running backup, and the object that describes a finished part.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_backup::archive::{End, part_of, precedes};
use trefoil_backup::objects::Part;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp};
use trefoil_storage::commitlog::Position;
use trefoil_storage::snapshot::Snapshot;
use uuid::Uuid;

use super::files::KeysMarkedForDeletion;
use super::{Archive, StepError};

/// The progress of a part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartProgress {
    /// The stage that the part has reached.
    pub stage: Stage,
    /// Why the last attempt failed; empty if it succeeded.
    pub trouble: String,
    /// The number of files in the part.
    pub files: u64,
    /// How many of those files are in the bucket.
    pub files_done: u64,
    /// The size of the files, in bytes.
    pub bytes: u64,
    /// How many of those bytes are in the bucket.
    pub bytes_done: u64,
    /// The highest `files_done` of any attempt.
    most_done: u64,
    /// Since when attempts have made no progress.
    pub(crate) failing_since: Option<Instant>,
    /// The driver's last report about the other nodes, if one zone uploads the SSTables.
    pub(crate) peers: Option<Arc<Peers>>,
    /// When this node marked its log for such a backup; 0 until then.
    pub(crate) marked: Stamp,
}

/// The progress of the nodes in a backup from one zone.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Peers {
    /// The latest mark, once all nodes have one.
    pub(crate) through: Option<Stamp>,
    /// The nodes that are still making their parts.
    pub(crate) pending: BTreeSet<NodeId>,
    /// The nodes that the backup no longer waits for.
    pub(crate) absent: BTreeSet<NodeId>,
}

impl PartProgress {
    /// For how long attempts have made no progress.
    pub fn failing_for(&self) -> Duration {
        self.failing_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn add(&mut self, bytes: u64) {
        (self.files_done, self.bytes_done) = (self.files_done + 1, self.bytes_done + bytes);
        if self.files_done > self.most_done {
            (self.most_done, self.failing_since) = (self.files_done, None);
        }
    }
}

/// The stage of a part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// The part is being made.
    #[default]
    Working,
    /// The part is in the bucket.
    Ready,
    /// The part cannot be made.
    Failed,
}

impl Archive {
    /// The progress of this node's part of a backup, if it makes one.
    pub fn part_progress(&self, backup: Uuid) -> Option<PartProgress> {
        self.parts.lock().get(&backup).cloned()
    }

    pub(crate) fn note(&self, backup: Uuid, change: impl FnOnce(&mut PartProgress)) {
        if let Some(progress) = self.parts.lock().get_mut(&backup) {
            change(progress);
        }
    }

    /// The number of the first chunk that a restore from a snapshot with this position and time needs.
    pub(crate) async fn first_chunk_after(
        &self,
        end: End,
        position: Position,
        made_at: Stamp,
    ) -> Result<u64, StepError> {
        let mut number = end.number + 1;
        while number > 1 {
            // A missing chunk was pruned. If a damaged chunk is needed after all, the driver finds the gap.
            let Some(head) = self.own_head(number - 1).await? else { break };
            if precedes(&head, position, made_at) {
                break;
            }
            number -= 1;
        }
        Ok(number)
    }

    /// The part for a snapshot whose files are uploaded. `state` was in force before the snapshot, and so before the
    /// cut. Log chunks record later versions with their times.
    pub(crate) async fn part_of(
        &self,
        backup: Uuid,
        snapshot: &Snapshot,
        marked_keys: &KeysMarkedForDeletion,
        state: &ClusterState,
        now: Stamp,
    ) -> Result<Part, StepError> {
        let end = self.end().ok_or(StepError::LogUnknown)?;
        let first_chunk = self.first_chunk_after(end, snapshot.position, Stamp(snapshot.made_at_us)).await?;
        Ok(part_of(self.identity, backup, snapshot, state, first_chunk, |meta| marked_keys.suffix(&meta.hash), now))
    }
}
