//! Follows the target's logs after one backup, and notes the metadata that calls for a proof.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use tokio::time::Instant;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::formats::origin::running_loads;
use trefoil_backup::objects::{Coverage, IndexEntry, KeyspaceReach, LogChunkHead, RequiredRegions};
use trefoil_backup::restore::{LogTail, Reached, Span};
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use crate::Result;
use crate::concurrent::concurrently;
use crate::repository::logs::tail::undecodable;
use crate::repository::mirror::history::{has_chunk, intact_head};
use crate::repository::{AT_ONCE, Repository, decoded};

/// The maximum number of chunk headers that one round reads from each log.
const HEADS_MAX: usize = 256;

/// A backup, and the logs after it as far as they were read.
pub(super) struct Base {
    backup: Uuid,
    pub(super) cut: Stamp,
    span: Span,
    logs: Vec<LogTail>,
    /// The newest metadata in these logs.
    state: ClusterState,
    /// The loads in these logs.
    loads: BTreeSet<Load>,
    /// The metadata that a proof has yet to cover.
    pub(super) unproven: Option<Epoch>,
    /// When the last proof failed.
    pub(super) refused_at: Option<Instant>,
}

/// The facts of a load that decide whether its tables can be restored.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    restore: Uuid,
    plan: Vec<u8>,
    is_cancelled: bool,
}

impl Base {
    pub(super) fn new(reached: Reached) -> Base {
        let Reached { manifest, state, logs, .. } = reached;
        Base {
            backup: manifest.backup,
            cut: manifest.cut,
            span: Span::new(&manifest, Stamp(i64::MAX)),
            logs,
            loads: loads_in(&state).collect(),
            unproven: Some(state.epoch()),
            refused_at: None,
            state,
        }
    }

    /// Whether the target still has the backup. It may have been emptied under the tail.
    pub(super) async fn exists(&self, target: &Repository, listed: &[IndexEntry]) -> Result<bool> {
        match self.logs.first() {
            Some(log) if self.backup == EMPTY_BACKUP => has_chunk(target, log.part.node, 1).await,
            _ => Ok(listed.iter().any(|entry| entry.backup == self.backup)),
        }
    }

    /// Adds the new chunks of all logs. The metadata of a chunk is observed before the chunk counts.
    pub(super) async fn read_logs(&mut self, target: &Repository) -> Result<()> {
        let mut reads = Vec::new();
        for (place, log) in self.logs.iter().enumerate().filter(|(_, log)| log.is_open()) {
            let heads = heads_from(target, log.part.node, log.next());
            reads.push(async move { (place, heads.await) });
        }

        let mut reads = concurrently(AT_ONCE, reads.into_iter());
        while let Some((place, heads)) = reads.next().await {
            let heads = heads?;
            for head in &heads {
                for known in &head.states {
                    self.observe(decoded(&head.key(), ClusterState::decode(known.state.clone()))?);
                }
            }
            self.logs[place].take(heads, self.span).map_err(undecodable)?;
        }
        Ok(())
    }

    fn observe(&mut self, state: ClusterState) {
        let is_newer = state.epoch() > self.state.epoch();
        let has_drop =
            is_newer && self.state.schema().keyspaces().any(|keyspace| state.schema().keyspace(keyspace.id).is_none());
        let known_loads = self.loads.len();
        self.loads.extend(loads_in(&state));

        if has_drop || self.loads.len() > known_loads {
            self.unproven = self.unproven.max(Some(state.epoch()));
        }
        if is_newer {
            self.state = state;
        }
    }

    fn closed(&self) -> BTreeMap<NodeId, Stamp> {
        self.logs.iter().filter_map(|log| Some((log.part.node, log.closed()?))).collect()
    }

    pub(super) fn keyspaces(&self) -> Vec<KeyspaceReach> {
        let closed = self.closed();
        let coverage: Coverage = self.logs.iter().map(|log| log.holding.clone()).collect();
        let keyspaces = self.state.schema().keyspaces();
        keyspaces.map(|keyspace| KeyspaceReach::covered(&self.state, keyspace, &closed, &coverage)).collect()
    }

    /// As [`Reached::latest`].
    pub(super) fn latest(&self, keyspaces: &[KeyspaceReach], regions: &RequiredRegions) -> Stamp {
        let lowest = keyspaces.iter().flat_map(|keyspace| keyspace.required(regions)).min();
        let latest = lowest.unwrap_or_else(|| self.closed().into_values().max());
        latest.unwrap_or_default().max(self.cut)
    }
}

fn loads_in(state: &ClusterState) -> impl Iterator<Item = Load> {
    running_loads(state).map(|(restore, plan, _)| Load {
        restore,
        plan: plan.to_vec(),
        is_cancelled: state.loads().is_undo_cancelled(restore),
    })
}

/// The headers of a log from `first` on, up to one that is missing or damaged.
async fn heads_from(target: &Repository, node: NodeId, first: u64) -> Result<Vec<LogChunkHead>> {
    let mut heads = Vec::new();
    for number in (first..u64::MAX).take(HEADS_MAX) {
        let Some(head) = intact_head(target, node, number).await? else { break };
        heads.push(head);
    }
    Ok(heads)
}
