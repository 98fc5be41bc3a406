//! Takes and removes the snapshot that this node's part of a backup lists. All functions block.

use std::sync::Arc;

use trefoil_backup::archive::{Mark, Share};
use trefoil_backup::objects::formats::origin::running_loads;
use trefoil_backup::objects::formats::sections::PartSections;
use trefoil_backup::objects::{Holding, Part, Scope};
use trefoil_meta::metadata::ClusterState;
use trefoil_storage::snapshot::Snapshot;
use trefoil_storage::store::{PinnedIndexes, SnapshotScope, Store, backup_snapshot_name};
use uuid::Uuid;

use crate::clock;
use crate::coordinate::Shared;

/// A snapshot, with everything else that its part is built from.
#[derive(Clone)]
pub(super) struct PartSnapshot {
    pub(super) snapshot: Arc<Snapshot>,
    /// The metadata from before the snapshot, which determines the vnodes that it covers.
    pub(super) state: Arc<ClusterState>,
    pub(super) sections: PartSections,
    /// The index files of its SSTables.
    pub(super) indexes: PinnedIndexes,
    /// The SSTables that it supplies and borrows; `None` if every replica uploads its own.
    pub(super) share: Option<Share>,
}

/// Takes a snapshot with all of this node's SSTables in `scope`.
pub(super) fn take_snapshot(shared: &Shared, backup: Uuid, scope: Scope) -> trefoil_model::Result<PartSnapshot> {
    let store = shared.replica.store();
    let now_us = clock::wall_us();
    let state = shared.cluster.load_full();

    // A snapshot from before a restart may lack vnodes that the node has by now, or data that it has loaded.
    remove_snapshot(store, backup)?;

    let required = Holding::of(shared.identity.node, &state).slices().collect();

    // Index files are pinned before and after the snapshot, because it flushes new SSTables while compactions retire
    // others.
    let mut indexes = PinnedIndexes::default();
    indexes.add_live(store);
    let snapshot = store.snapshotter().create_backup_snapshot(backup, snapshot_scope(scope), now_us, Some(required))?;
    indexes.add_live(store);
    indexes.retain(|sstable| snapshot.holds(sstable));

    if has_finished_a_load(shared, &state) {
        return Err(trefoil_model::Error::invalid(
            "snapshot",
            "a restore ended while it was taken; it will be taken again",
        ));
    }

    // A file that a compaction has just replaced gets no bounds, so readers open it.
    let mut sections = PartSections { token_bounds: store.token_bounds(), ..PartSections::default() };
    sections.token_bounds.retain(|id, _| snapshot.holds(*id));
    Ok(PartSnapshot { snapshot, state, sections, indexes, share: None })
}

/// Takes a snapshot that supplies other replicas, and borrows from the suppliers' `parts`.
pub(super) fn take_share(
    shared: &Shared,
    backup: Uuid,
    scope: Scope,
    mark: &Mark,
    parts: &[Part],
) -> trefoil_model::Result<PartSnapshot> {
    let exchange = &shared.replication.exchange;
    let before = mark.before_snapshot(|slice| exchange.lock().reconciled(slice));
    let PartSnapshot { snapshot, state, mut sections, mut indexes, .. } = take_snapshot(shared, backup, scope)?;

    let purged = |slice| exchange.lock().purged(slice);
    let share = mark.share(&snapshot, &state, before, purged, parts, &mut sections)?;
    indexes.retain(|sstable| share.snapshot.holds(sstable));
    Ok(PartSnapshot { snapshot: share.snapshot.clone(), state, sections, indexes, share: Some(share) })
}

/// Whether a load that this node had not finished in `state` has ended since. A restore would add the load's origin to
/// the snapshot, which is safe only if nothing was purged.
fn has_finished_a_load(shared: &Shared, state: &ClusterState) -> bool {
    let store = shared.replica.store();
    let now = shared.cluster.load_full();
    let mut unfinished =
        running_loads(state).filter(|(restore, ..)| !state.loads().has_loaded(*restore, shared.identity.node));
    unfinished.any(|(restore, _, tables)| match state.loads().is_undo(restore) {
        true => !now.loads().is_undo(restore),
        // The store gets new metadata first.
        false => !tables.iter().all(|table| store.is_loading(*table)),
    })
}

/// Removes the snapshot of a backup, if there is one.
pub(super) fn remove_snapshot(store: &Store, backup: Uuid) -> trefoil_model::Result<()> {
    let name = backup_snapshot_name(backup);
    let is_there = store.snapshots().whole.values().any(|snapshot| snapshot.name == name);
    if is_there { store.snapshotter().remove_snapshot(&name).map(drop) } else { Ok(()) }
}

fn snapshot_scope(scope: Scope) -> SnapshotScope {
    match scope {
        Scope::All => SnapshotScope::All,
        Scope::Keyspace(id) => SnapshotScope::Keyspace(id),
        Scope::Table(id) => SnapshotScope::Table(id),
    }
}
