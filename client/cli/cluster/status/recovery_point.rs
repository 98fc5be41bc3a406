//! The recovery point of each keyspace, as `trefoil status` and `doctor` show it.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{ArchiveStanding, KeyspaceRecoveryPoint, NodeStatus};

/// A line for each keyspace that misses the recovery point objective, by the most recent view that any node has. A
/// keyspace without a backup is left to the warning about overdue backups.
pub fn missed(nodes: &[NodeStatus]) -> Vec<String> {
    let mut best: BTreeMap<&str, (&KeyspaceRecoveryPoint, u64)> = BTreeMap::new();
    for archive in nodes.iter().filter_map(|node| node.report.as_ref()?.archive.as_ref()) {
        for point in archive.keyspaces.iter().filter(|point| point.has_backup) {
            if best.get(point.keyspace.as_str()).is_none_or(|(known, _)| point.age_ms < known.age_ms) {
                best.insert(&point.keyspace, (point, archive.rpo_max_ms));
            }
        }
    }

    let line = |(point, max_ms): (&KeyspaceRecoveryPoint, u64)| {
        format!(
            "keyspace {}: the latest restorable time is {} s old; the limit is {} s; no quorum in region {} has \
             archived further; if its nodes are up and archiving, run `trefoil backup create`",
            point.keyspace,
            point.age_ms / 1_000,
            max_ms / 1_000,
            point.regions_behind.join(", ")
        )
    };
    best.into_values().filter(|(point, max_ms)| point.age_ms > *max_ms).map(line).collect()
}

/// One node's view, for `--json`.
pub fn json(archive: &ArchiveStanding) -> Json {
    let point = |KeyspaceRecoveryPoint { keyspace, age_ms, has_backup, regions_behind }: &KeyspaceRecoveryPoint| json!({ "keyspace": keyspace, "rpo_ms": age_ms, "has_backup": has_backup, "regions_behind": regions_behind });
    archive.keyspaces.iter().map(point).collect()
}
