//! Decides how much of a replica's previous data its disk can keep during a rebuild.
//!
//! **Invariant:** an SSTable is discarded without a snapshot only if the sources have reported every write in it, and
//! have read all their own data of these vnodes without an error.

use std::collections::BTreeMap;

use trefoil_model::cold::CollectMap;
use trefoil_model::{Stamp, Vnode};
use trefoil_storage::store::Redundant;

use super::batch::Ready;
use super::error::CopyError;
use super::{Local, Task};
use crate::repair::Demand;

/// Returns `None` if full snapshots fit, and otherwise the data that may be discarded once the sources are verified.
/// Fails if the rebuild would fill the disk even then.
pub(super) fn to_discard(
    local: &Local<'_>,
    task: &Task,
    queue: &BTreeMap<Vnode, Ready>,
) -> Result<Option<Redundant>, CopyError> {
    let through = |ready: &Ready| {
        // After an accepted loss, a read repair here may be the last copy of a write, and it has no ID.
        let has_quorum = task.vnodes[&ready.vnode] == Demand::Quorum;
        match has_quorum
            && local.store.replication_state().is_loss_covered((task.keyspace, ready.vnode), &ready.reported)
        {
            _ if ready.sources.is_empty() => Stamp(i64::MIN),
            true => Stamp(i64::MAX),
            false => ready.known_through,
        }
    };

    let lost = queue.values().filter(|ready| !local.store.is_acquiring((task.keyspace, ready.vnode)));
    let redundant = Redundant(lost.map(|ready| (ready.vnode, through(ready))).collect_map());
    let cost = local.store.snapshotter().rebuild_cost(task.keyspace, &redundant);
    let free = (local.free_bytes)();

    // The remainder is for the commit log, flushes and the batch that is being copied.
    if cost.pinned + cost.partial > free - free / 8 {
        return Err(CopyError::NoRoomForSnapshot {
            free_bytes: free,
            pinned_bytes: cost.pinned,
            unique_bytes: cost.partial,
        });
    }
    Ok((cost.full > cost.partial && cost.pinned + cost.full > free / 2).then_some(redundant))
}
