//! Tracks the restorable time of a running cluster incrementally, so that each chunk header is read only once.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::coverage::Coverage;
use super::manifest::{Manifest, Scope};
use super::piece::PieceHead;
use super::reach::KeyspaceReach;
use crate::commitlog::Position;
use crate::metadata::ClusterState;
use crate::model::cold::CollectMap;
use crate::model::{Keyspace, NodeId, Stamp};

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
    pub fn advance(&mut self, head: &PieceHead) {
        if self.next != Some(head.number) {
            return;
        }
        *self = match self.from.is_none_or(|from| from == head.from) {
            true => {
                LogCursor { next: head.number.checked_add(1), from: Some(head.to), closed: head.told.max(self.closed) }
            }
            false => LogCursor { next: None, ..*self },
        };
    }
}

/// A backup and the logs after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedBackup {
    /// The backup.
    pub backup: Uuid,
    /// Its scope.
    pub scope: Scope,
    /// The log of each node that has a part.
    pub logs: BTreeMap<NodeId, LogCursor>,
}

impl FollowedBackup {
    /// Starts at the last chunk that the manifest lists for each node.
    pub fn of(manifest: &Manifest) -> FollowedBackup {
        let cursor = |number| LogCursor { next: Some(number), from: None, closed: manifest.cut };
        let logs = manifest.pieces.iter().map(|piece| (piece.node, cursor(piece.number))).collect_map();
        FollowedBackup { backup: manifest.backup, scope: manifest.scope, logs }
    }

    /// The reach of a keyspace; `None` unless the backup has all of it, with every quorum.
    pub fn reach(&self, state: &ClusterState, keyspace: &Keyspace) -> Option<KeyspaceReach> {
        self.covered_reach(state, keyspace, &Coverage::default())
    }

    fn covered_reach(&self, state: &ClusterState, keyspace: &Keyspace, coverage: &Coverage) -> Option<KeyspaceReach> {
        if !self.scope.covers(Scope::Keyspace(keyspace.id), state) {
            return None;
        }
        let closed = self.logs.iter().map(|(node, log)| (*node, log.closed)).collect_map();
        Some(KeyspaceReach::covered(state, keyspace, &closed, coverage)).filter(|reach| reach.through().is_some())
    }
}

/// The reach of every keyspace, from the first of `newest_first` that has all of it. In a backup that is listed in
/// `coverage`, a node does not count for the vnodes that it received later.
pub fn restorable(
    newest_first: &[FollowedBackup],
    coverage: &BTreeMap<Uuid, Coverage>,
    state: &ClusterState,
) -> Vec<KeyspaceReach> {
    let unknown = Coverage::default();
    let of_keyspace = |keyspace: &Keyspace| {
        let found = newest_first
            .iter()
            .find_map(|it| it.covered_reach(state, keyspace, coverage.get(&it.backup).unwrap_or(&unknown)));
        found.unwrap_or_else(|| KeyspaceReach::of(state, keyspace, &BTreeMap::new()))
    };
    state.keyspaces().map(|keyspace| of_keyspace(keyspace)).collect()
}
