//! The snapshots that keep a replica's previous data when its lost vnodes are rebuilt.
//!
//! A *full* snapshot has all SSTables of a table, and can double its size. A *partial* one, for a disk without that
//! room, has only the files of the lost vnodes that may hold a write which the other replicas lack. Both link the
//! quarantined files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::{KeyspaceId, Result, Stamp, Vnode};

use super::{BeforeDrop, Snapshotter};
use crate::received::ReceivedSet;
use crate::snapshot::{Cause, Snapshot};
use crate::store::replication::withdraw::{holds_any, touches_any};
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;

/// For each lost vnode that is being cleared, the HLC timestamp through which other replicas have all its local data.
pub struct Redundant(pub BTreeMap<Vnode, Stamp>);

impl Redundant {
    /// Whether clearing the vnodes removes nothing from `file` that exists only here.
    fn covers(&self, file: &LiveFile) -> bool {
        let vnodes = file.sstable.held_vnodes().iter();
        vnodes.filter_map(|vnode| self.0.get(&vnode)).all(|through| file.meta.stamps.1 <= *through)
    }
}

/// The extra disk space that a rebuild can take, in bytes.
#[derive(Default)]
pub struct RebuildCost {
    /// With full snapshots.
    pub full: u64,
    /// With partial snapshots, for the files that they add.
    pub partial: u64,
    /// In either case, for the files that existing snapshots hold.
    pub pinned: u64,
}

impl Snapshotter<'_> {
    /// The cost of rebuilding the vnodes of `redundant`.
    pub fn rebuild_cost(&self, keyspace: KeyspaceId, redundant: &Redundant) -> RebuildCost {
        let vnodes: BTreeSet<Vnode> = redundant.0.keys().copied().collect();
        let pinned = self.snapshots.list().files();
        let mut cost = RebuildCost::default();

        for table in self.memory.tables.load_full().values().filter(|table| table.spec().keyspace == keyspace) {
            let is_kept = self.needs_snapshot(table, &vnodes);
            for file in &table.view().files {
                let bytes_if = |condition: bool| if condition { file.meta.bytes } else { 0 };
                let is_pinned = pinned.contains_key(&file.meta.id);
                cost.pinned += bytes_if(is_pinned && holds_any(file, &vnodes));
                cost.full += bytes_if(is_kept && !is_pinned);
                cost.partial += bytes_if(is_kept && !is_pinned && !redundant.covers(file));
            }
        }
        cost
    }

    fn needs_snapshot(&self, table: &Table, vnodes: &BTreeSet<Vnode>) -> bool {
        let view = table.view();
        let has_quarantined = view.quarantined.iter().any(|file| touches_any(&file.quarantine.vnodes, vnodes));
        let is_affected = has_quarantined || view.files.iter().any(|file| holds_any(file, vnodes));
        is_affected && !table.spec().id.is_internal() && self.options.snapshots.before_drop == BeforeDrop::Snapshot
    }

    /// Whether the snapshot's directory has every quarantined file of the table that still exists.
    fn links_quarantined(&self, snapshot: &Snapshot, table: &Table) -> bool {
        let is_linked = |id| self.files.is_linked_or_missing(id, self.snapshots.path(snapshot.id));
        table.view().quarantined.iter().all(|file| is_linked(file.meta.id))
    }

    /// Takes a snapshot of a table before `vnodes` are cleared, unless an earlier attempt has taken one. The snapshot
    /// is partial if `redundant` is given.
    pub(in crate::store) fn keep_before_rebuild(
        &self,
        table: &Arc<Table>,
        vnodes: &BTreeSet<Vnode>,
        redundant: Option<&Redundant>,
        placement: u64,
        now_us: i64,
    ) -> Result<()> {
        if !self.needs_snapshot(table, vnodes) {
            return Ok(());
        }

        let spec = table.spec();
        let suffix = if redundant.is_some() { "-partial" } else { "" };
        let name = format!("withdrawn-{}.{}-{placement}{suffix}", spec.label.keyspace, spec.label.table);

        let _held = self.snapshots.changing.lock();
        let is_wanted = |file: &LiveFile| redundant.is_none_or(|redundant| !redundant.covers(file));
        let suffices = |kept: &Snapshot| match redundant {
            Some(_) => {
                self.links_quarantined(kept, table)
                    && table.view().files.iter().all(|file| !is_wanted(file) || kept.holds(file.meta.id))
            }
            // A snapshot that has IDs of these vnodes was taken before their loss, for other vnodes with the same
            // placement version.
            None => {
                vnodes.iter().all(|vnode| kept.received.get(&(spec.keyspace, *vnode)).is_none_or(ReceivedSet::is_empty))
            }
        };
        let is_of_table = |kept: &Snapshot| kept.name == name && kept.tables.iter().any(|info| info.id == spec.id);
        if self.snapshots.list().whole.values().any(|kept| is_of_table(kept) && suffices(kept)) {
            return Ok(());
        }

        let held = self.current_coverage()?;
        let tables = std::slice::from_ref(table);
        let made = self.take_snapshot_of(&name, Cause::BeforeRebuild, now_us, held, tables, &is_wanted)?;
        tracing::info!(snapshot = made.name, id = %made.id, "saved a snapshot of a table before rebuilding it");
        Ok(())
    }
}
