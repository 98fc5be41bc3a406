//! Partial backups: automatic backups that completed although some keyspace lacked a quorum in some region.
//!
//! A partial backup is an ordinary manifest of everything, marked by its tag. It is a complete backup of the keyspaces
//! that have all their quorums in it, and serves restores from the regions that have. It never replaces a full backup:
//! not in pruning, not in the schedule once the nodes are back, and not in the age of the newest backup.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, NodeId, Stamp};

use super::formats::index::IndexEntry;
use super::formats::manifest::{Manifest, Scope};
use super::formats::origin::ORIGIN_TAG;
use super::gap::GAP_TAG;
use super::reach::KeyspaceReach;

/// The tag of a backup that the scheduler starts.
pub const SCHEDULED_TAG: &str = "scheduled";

/// The tag of the backup that follows a restore.
pub const RESTORED_TAG: &str = "restored";

/// The tag of a backup that a change of the ring needs.
pub const TOPOLOGY_TAG: &str = "topology";

/// The tag of the first backup of a new writer of the archive, unless the operator gives one.
pub const TAKE_OVER_TAG: &str = "take-over";

/// The tag of a partial backup. Operators cannot give it.
pub const PARTIAL_TAG: &str = "scheduled-partial";

impl IndexEntry {
    /// Whether some keyspace lacks a quorum in it.
    pub fn is_partial(&self) -> bool {
        self.scope == Scope::All && self.tag == PARTIAL_TAG
    }

    /// Whether it is a backup of everything, with every quorum, and no checkpoint.
    pub fn is_full(&self) -> bool {
        self.scope == Scope::All && !self.is_partial() && !self.is_checkpoint()
    }
}

impl Manifest {
    /// Whether some keyspace lacks a quorum in it.
    pub fn is_partial(&self) -> bool {
        self.scope == Scope::All && self.tag == PARTIAL_TAG
    }

    /// How far the backup reaches without later logs: to its cut, in the regions where it has a quorum.
    pub fn reach(&self, state: &ClusterState, keyspace: &Keyspace) -> KeyspaceReach {
        KeyspaceReach::of(state, keyspace, &self.parts.iter().map(|part| (part.node, self.cut)).collect_map())
    }
}

/// Whether a backup that lacks some quorum completes as a partial one, with the nodes that are `present`. An operator's
/// backup does not: it is expected to hold everything.
pub fn completes_partially(state: &ClusterState, (scope, tag): (Scope, &str), present: &[NodeId]) -> bool {
    let closed: BTreeMap<NodeId, Stamp> = present.iter().map(|node| (*node, Stamp::default())).collect_map();
    let has_copy = || state.schema().keyspaces().any(|keyspace| KeyspaceReach::of(state, keyspace, &closed).has_copy());
    let is_automatic = [SCHEDULED_TAG, RESTORED_TAG, GAP_TAG, ORIGIN_TAG].contains(&tag);
    scope == Scope::All && is_automatic && has_copy()
}

/// Whether the nodes that are `alive` can make only a partial backup.
pub fn is_outage(state: &ClusterState, alive: &[NodeId]) -> bool {
    // The usual case, which every node checks every few seconds.
    let is_steady = state.topology().plan().is_none() && state.topology().heirs().next().is_none();
    let owners: BTreeSet<&NodeId> = state.ring().owners().values().flatten().collect();
    if is_steady && owners.into_iter().all(|node| alive.contains(node)) {
        return false;
    }

    let closed: BTreeMap<NodeId, Stamp> = alive.iter().map(|node| (*node, Stamp::default())).collect_map();
    let lacks_quorum = |keyspace: &Keyspace| KeyspaceReach::of(state, keyspace, &closed).through().is_none();
    state.schema().keyspaces().any(|keyspace| lacks_quorum(keyspace))
}

/// The start times of the backups that postpone the next scheduled one. A partial backup does so only during an outage.
pub fn satisfying_schedule(entries: &[IndexEntry], is_outage: bool) -> Vec<Stamp> {
    let counted = entries.iter().filter(|entry| entry.is_full() || (entry.is_partial() && is_outage));
    counted.map(|entry| entry.began_at).collect()
}
