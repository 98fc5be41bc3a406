//! Follows the archived logs of a running cluster, for its recovery point.
//!
//! A round reads the index, the manifest of each new backup, and each new chunk header once. It lists nothing: a log
//! that has not grown costs one GET, or none if its node has reported its end.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use trefoil_backup::objects::{FollowedBackup, IndexEntry, LogCursor, Scope};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Keyspace, NodeId, Stamp};

use crate::Result;
use crate::repository::damage::is_damage;
use crate::repository::{AT_ONCE, Repository};

/// The maximum number of chunk headers that one round reads from each log.
const HEADS_MAX: u64 = 256;

/// Chunk headers of one log that are fetched concurrently, when catching up.
const BATCH_MAX: u64 = 8;

/// The maximum number of partial backups that are followed. The newest are chosen.
const PARTIAL_BACKUPS_MAX: usize = 4;

impl Repository {
    /// One round: updates `followed` to the backups that restores of the keyspaces of `state` would start from, the
    /// newest first, and advances their logs. Returns whether all logs were read to their ends. Progress is kept after
    /// an error. `entries` are those of the index. A log is read only up to the closed timestamp that its node has
    /// `reported`, if it has.
    pub async fn follow(
        &self,
        followed: &mut Vec<FollowedBackup>,
        state: &ClusterState,
        entries: &[IndexEntry],
        reported: &BTreeMap<NodeId, Stamp>,
    ) -> Result<bool> {
        *followed = self.bases(followed, state, entries).await?;

        let mut by_node: BTreeMap<NodeId, Vec<&mut LogCursor>> = BTreeMap::new();
        for (node, cursor) in followed.iter_mut().flat_map(|backup| &mut backup.logs) {
            by_node.entry(*node).or_default().push(cursor);
        }

        let follow = |(node, cursors)| self.follow_log(node, cursors, reported.get(&node).copied());
        let logs: Vec<_> = by_node.into_iter().map(follow).collect();
        let ends: Vec<Result<bool>> = stream::iter(logs).buffer_unordered(AT_ONCE).collect().await;
        ends.into_iter().try_fold(true, |all, end| Ok(end? && all))
    }

    /// Adds the logs of a bucket that was unavailable when the `followed` backups were first read.
    pub async fn add_missing_logs(&self, followed: &mut [FollowedBackup]) -> Result<()> {
        for base in followed {
            let manifest = match self.manifest(base.backup).await {
                Err(error) if error.is_not_found() => continue,
                manifest => manifest?,
            };
            for (node, cursor) in FollowedBackup::of(&manifest).logs {
                base.logs.entry(node).or_insert(cursor);
            }
        }
        Ok(())
    }

    async fn bases(
        &self,
        known: &[FollowedBackup],
        state: &ClusterState,
        entries: &[IndexEntry],
    ) -> Result<Vec<FollowedBackup>> {
        let mut lacking: Vec<&Keyspace> = state.schema().keyspaces().map(|keyspace| &**keyspace).collect();
        let mut bases = Vec::new();
        let mut partial = 0;

        for (place, entry) in entries.iter().enumerate().rev() {
            partial += usize::from(entry.is_partial());
            let is_needed = lacking.iter().any(|keyspace| entry.scope.covers(Scope::Keyspace(keyspace.id), state));
            if !is_needed || (entry.is_partial() && partial > PARTIAL_BACKUPS_MAX) {
                continue;
            }

            let base = match known.iter().find(|base| base.backup == entry.backup) {
                Some(base) => base.clone(),
                None => {
                    let new = FollowedBackup::of(&self.manifest(entry.backup).await?);
                    continued(new, known, &entries[..place])
                }
            };

            if entry.is_full_or_checkpoint() {
                bases.push(base);
                break;
            }
            lacking.retain(|keyspace| base.reach(state, keyspace).is_none());
            bases.push(base);
        }
        Ok(bases)
    }

    /// Advances all cursors on one node's log. Returns whether they are at its end.
    async fn follow_log(&self, node: NodeId, mut cursors: Vec<&mut LogCursor>, end: Option<Stamp>) -> Result<bool> {
        let mut read = 0;
        let mut absent = None;
        while read < HEADS_MAX {
            // A cursor that waits for a missing or damaged chunk must not hold up those of later backups.
            let behind = cursors.iter().filter(|cursor| end.is_none_or(|end| cursor.closed < end));
            let waiting = behind.filter_map(|cursor| cursor.next).filter(|next| Some(*next) > absent);
            let Some(first) = waiting.min() else { return Ok(true) };

            let numbers = first..=first.saturating_add(read.clamp(1, BATCH_MAX) - 1);
            let heads = join_all(numbers.clone().map(|number| self.head(node, number))).await;
            for (number, head) in numbers.zip(heads) {
                read += 1;
                match head {
                    Ok(head) => {
                        for cursor in &mut cursors {
                            cursor.advance(&head);
                        }
                    }
                    Err(error) if is_damage(&error) => {
                        absent = Some(number);
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(false)
    }
}

/// Moves the cursors of a `new` backup up to those of the `known` ones that are `older`, which have passed its chunks
/// without a gap. Reading again all that was archived while it was being completed would stall the recovery point.
fn continued(mut new: FollowedBackup, known: &[FollowedBackup], older: &[IndexEntry]) -> FollowedBackup {
    let older = known.iter().filter(|base| older.iter().any(|entry| entry.backup == base.backup));
    for (node, ahead) in older.flat_map(|base| &base.logs) {
        if let Some(cursor) = new.logs.get_mut(node).filter(|cursor| ahead.from.is_some() && ahead.next > cursor.next) {
            *cursor = LogCursor { closed: ahead.closed.max(cursor.closed), ..*ahead };
        }
    }
    new
}
