//! Tracks the restorable time of a running cluster incrementally, so that each chunk header is read only once.

use std::collections::BTreeMap;

use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, KeyspaceId, NodeId, Stamp, Vnode};
use trefoil_storage::commitlog::Position;
use uuid::Uuid;

use super::coverage::Coverage;
use super::formats::log_chunk::LogChunkHead;
use super::formats::manifest::{Manifest, Scope};
use super::reach::KeyspaceReach;

/// The end of the gapless log after one part, as far as it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogCursor {
    /// The number of the next chunk; `None` once a gap was found.
    pub next: Option<u64>,
    /// The position at which it must begin, if known.
    pub from: Option<Position>,
    /// The closed timestamp so far.
    pub closed: Stamp,
}

impl LogCursor {
    /// Advances over a chunk, if it is the next one.
    pub fn advance(&mut self, head: &LogChunkHead) {
        if self.next != Some(head.number) {
            return;
        }
        *self = match self.from.is_none_or(|from| from == head.from) {
            true => LogCursor {
                next: head.number.checked_add(1),
                from: Some(head.to),
                closed: head.reported.max(self.closed),
            },
            false => LogCursor { next: None, ..*self },
        };
    }
}

/// A backup and the logs after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedBackup {
    /// The backup.
    pub backup: Uuid,
    /// The backup's scope.
    pub scope: Scope,
    /// The log of each node that has a part.
    pub logs: BTreeMap<NodeId, LogCursor>,
}

impl FollowedBackup {
    /// Starts at the last chunk that the manifest lists for each node.
    pub fn of(manifest: &Manifest) -> FollowedBackup {
        let cursor = |number| LogCursor { next: Some(number), from: None, closed: manifest.cut };
        let logs = manifest.chunks.iter().map(|chunk| (chunk.node, cursor(chunk.number))).collect_map();
        FollowedBackup { backup: manifest.backup, scope: manifest.scope, logs }
    }

    /// The reach of a keyspace; `None` unless the backup has all of it, with every quorum.
    pub fn reach(&self, state: &ClusterState, keyspace: &Keyspace) -> Option<KeyspaceReach> {
        if !self.scope.covers(Scope::Keyspace(keyspace.id), state) {
            return None;
        }
        Some(KeyspaceReach::of(state, keyspace, &self.closed())).filter(|reach| reach.through().is_some())
    }

    fn closed(&self) -> BTreeMap<NodeId, Stamp> {
        self.logs.iter().map(|(node, log)| (*node, log.closed)).collect_map()
    }
}

/// The reach of every keyspace, from the first of `newest_first` that has all of it. In a backup that is listed in
/// `coverage`, a node does not count for the vnodes that it received later.
pub fn restorable(
    newest_first: &[FollowedBackup],
    coverage: &BTreeMap<Uuid, Coverage>,
    state: &ClusterState,
) -> Vec<KeyspaceReach> {
    ReachCache::default().restorable(newest_first, coverage, state)
}

/// Caches the vnodes that represent all others, so that the cost of a round depends on the number of nodes and not of
/// vnodes.
#[derive(Default)]
pub struct ReachCache {
    epoch: Epoch,
    /// The representative vnodes, by backup (`None` if there is none) and keyspace.
    vnodes: BTreeMap<(Option<Uuid>, KeyspaceId), Vec<Vnode>>,
}

impl ReachCache {
    /// The result of [`restorable`]. The coverage of a backup may change only with the epoch of `state`.
    pub fn restorable(
        &mut self,
        newest_first: &[FollowedBackup],
        coverage: &BTreeMap<Uuid, Coverage>,
        state: &ClusterState,
    ) -> Vec<KeyspaceReach> {
        let is_current = std::mem::replace(&mut self.epoch, state.epoch()) == state.epoch();
        let is_followed = |id: &Uuid| newest_first.iter().any(|followed| followed.backup == *id);
        self.vnodes.retain(|(backup, _), _| is_current && backup.as_ref().is_none_or(is_followed));

        let unknown = Coverage::default();
        let nothing = BTreeMap::new();
        let mut reach = |backup: Option<Uuid>, keyspace: &Keyspace, closed: &BTreeMap<NodeId, Stamp>| {
            let coverage = backup.and_then(|id| coverage.get(&id)).unwrap_or(&unknown);
            let vnodes = self.vnodes.entry((backup, keyspace.id));
            let vnodes = vnodes.or_insert_with(|| coverage.distinct_vnodes(state, keyspace));
            KeyspaceReach::among(state, (keyspace, vnodes.iter().copied()), closed, coverage)
        };

        let ends: Vec<_> = newest_first.iter().map(|followed| (followed, followed.closed())).collect();
        let of_keyspace = |keyspace: &Keyspace| {
            let covering = ends.iter().filter(|(it, _)| it.scope.covers(Scope::Keyspace(keyspace.id), state));
            let mut reaches = covering.map(|(it, closed)| reach(Some(it.backup), keyspace, closed));
            let found = reaches.find(|reach| reach.through().is_some());
            found.unwrap_or_else(|| reach(None, keyspace, &nothing))
        };
        state.schema().keyspaces().map(|keyspace| &**keyspace).map(of_keyspace).collect()
    }

    /// The number of vnodes that a round judges.
    pub fn judged_vnodes(&self) -> usize {
        self.vnodes.values().map(Vec::len).sum()
    }
}
