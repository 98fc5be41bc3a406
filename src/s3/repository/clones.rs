//! Finds the traces of a *clone* in a bucket: a cluster started from copies of another's disks, which has its ID.
//!
//! A clone that has kept the original's prefix reports its refusal there (decision 0152). One with its own prefix
//! archives the logs of the same nodes at the same time as the original. That tells it from a mirror, which has no
//! claims, from the bucket of another region, which has other nodes, and from a prefix that the cluster has left.

use std::collections::BTreeMap;

use trefoil_backup::objects::writer::{REFUSED_WRITER, WriterRecord, claim_key};
use trefoil_model::{NodeId, Stamp};

use super::{AT_ONCE, Repository, layout};
use crate::concurrent::try_all;
use crate::{Class, Result};

/// How long a clone counts after its last trace, in seconds. Timers thus resume before their alarms are due.
const RECENT_S: i64 = 24 * 3_600;

/// The directory of the claims and of the report of a refusal.
const WRITERS: &str = "maintenance/writer/";

/// The records of who writes an archive. All their times are those of the store, in seconds.
pub struct Writers<'a> {
    repository: &'a Repository,
    claimed_at_s: BTreeMap<NodeId, i64>,
    refused_at_s: Option<i64>,
}

impl Repository {
    /// Lists the records of writers. Credentials that may not list them see none.
    pub async fn writers(&self) -> Result<Writers<'_>> {
        let mut writers = Writers { repository: self, claimed_at_s: BTreeMap::new(), refused_at_s: None };
        let records = match self.store.list_all(WRITERS).await {
            Err(error) if error.class == Class::Denied => Vec::new(),
            listed => listed?,
        };

        for record in records {
            let node = record.key.strip_prefix(WRITERS).and_then(|name| u32::from_str_radix(name, 16).ok());
            if let Some(node) = node {
                writers.claimed_at_s.insert(NodeId(node), record.modified_at_s);
            } else if record.key == REFUSED_WRITER {
                writers.refused_at_s = Some(record.modified_at_s);
            }
        }
        Ok(writers)
    }
}

impl Writers<'_> {
    /// Whether no node has claimed the archive, as in a mirror.
    pub fn is_unclaimed(&self) -> bool {
        self.claimed_at_s.is_empty()
    }

    /// Names the node that has most recently claimed the archive.
    pub async fn describe(&self) -> Result<String> {
        match self.claimed_at_s.iter().max_by_key(|(_, at_s)| **at_s) {
            Some((node, _)) => self.describe_record(&claim_key(*node)).await,
            None => Ok("an unknown node".to_owned()),
        }
    }

    /// Names the copy of a node that was recently refused.
    pub async fn refused_copy(&self, now: Stamp) -> Result<Option<String>> {
        match self.refused_at_s {
            Some(at_s) if is_recent(at_s, now) => self.describe_record(REFUSED_WRITER).await.map(Some),
            _ => Ok(None),
        }
    }

    /// Whether two copies of a node have recently written to this archive and to `other` at the same time.
    pub async fn overlap(&self, other: &Writers<'_>, now: Stamp) -> Result<bool> {
        let overlaps = |(node, claimed_at_s): (NodeId, i64)| async move {
            let is_later = |at_s: i64| at_s > claimed_at_s && is_recent(at_s, now);
            Ok(other.archived_at_s(node).await?.is_some_and(is_later)
                && self.archived_at_s(node).await?.is_some_and(is_later))
        };

        let later_claim = |(node, at_s): (&NodeId, &i64)| Some((*node, *other.claimed_at_s.get(node)?.max(at_s)));
        let claims: Vec<(NodeId, i64)> = self.claimed_at_s.iter().filter_map(later_claim).collect();
        Ok(try_all(AT_ONCE, claims.into_iter().map(overlaps)).await?.contains(&true))
    }

    /// When the last chunk of a node's log was written.
    async fn archived_at_s(&self, node: NodeId) -> Result<Option<i64>> {
        let Some(number) = self.repository.last_chunk(node, 0).await? else { return Ok(None) };
        Ok(self.repository.store.head(&layout::chunk(node, number)).await?.map(|chunk| chunk.modified_at_s))
    }

    async fn describe_record(&self, key: &str) -> Result<String> {
        let record = match self.repository.store.find(key).await {
            Err(error) if error.is_archived() => None,
            found => found?.and_then(|object| WriterRecord::decode(&object.bytes)),
        };
        Ok(record
            .map_or("an unknown node".to_owned(), |record| format!("node {} at {}", record.node.0, record.address)))
    }
}

fn is_recent(at_s: i64, now: Stamp) -> bool {
    now.seconds().saturating_sub(at_s) < RECENT_S
}
