//! Finds the log chunks that hold a keyspace's writes of some period, across moves of vnodes.

use std::collections::BTreeMap;

use trefoil_backup::objects::{LogChunkHead, Manifest, Scope};
use trefoil_backup::restore::ReachError;
use trefoil_model::{KeyspaceId, NodeId, Stamp};
use uuid::Uuid;

use crate::repository::point_in_time::refused;
use crate::repository::{Repository, layout};
use crate::{Class, Error, Result};

/// The lowest and highest HLC timestamp in each log chunk that has records, by node and number.
pub type LogChunks = BTreeMap<(NodeId, u64), Option<(Stamp, Stamp)>>;

impl Repository {
    /// Finds log chunks that together hold every quorum write to the keyspace after `since` and up to `through`. The
    /// backup `base` must not be later than `since`. Fails with [`Class::Retry`] until the archive reaches `through`.
    pub async fn log_chunks(
        &self,
        base: &Manifest,
        keyspace: KeyspaceId,
        since: Stamp,
        through: Stamp,
    ) -> Result<LogChunks> {
        match self.chunks_after(base.backup, keyspace, since, through, true).await {
            Err(error) if error.class == Class::Invalid => {}
            result => return result,
        }

        // Only a later backup leads to the logs of nodes that have gained vnodes since `base`. Each backup covers the
        // time up to the next one.
        let mut found = LogChunks::new();
        let mut end = through;
        for entry in self.index().await?.entries.iter().rev() {
            if entry.cut >= end || entry.cut <= base.cut {
                continue;
            }
            match self.chunks_after(entry.backup, keyspace, since, end, end == through).await {
                Ok(chunks) => found.extend(chunks),
                Err(error) if error.class == Class::Invalid => continue,
                Err(error) => return Err(error),
            }
            end = entry.cut;
        }

        found.extend(self.chunks_after(base.backup, keyspace, since, end, end == through).await?);
        Ok(found)
    }

    /// The chunks after one backup, if a quorum of its logs reaches `end`. If `is_present` is set, the keyspace must
    /// exist at that time.
    async fn chunks_after(
        &self,
        backup: Uuid,
        keyspace: KeyspaceId,
        since: Stamp,
        end: Stamp,
        is_present: bool,
    ) -> Result<LogChunks> {
        let mut reached = self.reach(backup, Some(end)).await?;
        // The logs have all tables, whatever the backup's scope.
        reached.scope = Scope::Keyspace(keyspace);
        let complete = match reached.state.schema().keyspace(keyspace) {
            Some(_) => reached.check_complete(),
            None if !is_present => Ok(()),
            None => Err(ReachError::KeyspaceNotArchived),
        };

        match complete {
            Ok(()) => {}
            Err(reason) if !reached.may_become_complete() => {
                return Err(self.naming_unavailable(refused(backup, reason)));
            }
            Err(reason) => {
                self.check_awaited(&reached).await?;
                return Err(Error::lagging_logs(layout::backup(backup), reason.to_string()));
            }
        }

        let is_recent =
            |head: &&LogChunkHead| head.made_at > since || head.stamps.is_some_and(|(_, highest)| highest > since);
        let heads = reached.logs.iter().flat_map(|log| &log.chunks).filter(is_recent);
        Ok(heads.map(|head| ((head.node, head.number), head.stamps)).collect())
    }
}
