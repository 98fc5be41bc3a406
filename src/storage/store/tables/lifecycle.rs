//! Creates and drops tables in the store.
//!
//! ```text
//! set_tables ─► a new table: recorded in the manifest ─► serves reads and writes
//!            ─► a dropped table: closed to both, now "leaving" ─► let_go: flushed, linked into a snapshot
//!                                                                 ─► manifest edit ─► its files are removed
//! ```
//!
//! Schema changes do not wait for `let_go`, which takes as long as a flush. If it fails, no data is lost: the table
//! stays in the leaving state with its SSTables and log segments, and the next call retries. A restart finds it too,
//! because the manifest lists every table until its data is removed, including one dropped while the node was down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::{CompactionOptions, Durability, KeyspaceId, Result, TableId, Timestamp};

use super::memory::{Memory, Tables};
use super::table::Table;
use crate::snapshot::{TableInfo, TableLabel};
use crate::store::changed_rows::ChangedRows;
use crate::store::files::Files;
use crate::store::manifest::Manifest;
use crate::store::manifest::change::{Change, State};
use crate::store::replication::ownership::Ownership;
use crate::store::snapshots::{BeforeDrop, Snapshots, Snapshotter};
use crate::store::write::log_release::LogReleaser;
use crate::store::{Content, Store, StoreOptions, TableSpec};

/// Adds and drops tables, and removes the data of dropped tables and keyspaces.
pub struct TableLifecycle<'a> {
    options: &'a StoreOptions,
    memory: &'a Memory,
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
    changed_rows: &'a ChangedRows,
    snapshots: &'a Snapshots,
    log_releaser: LogReleaser<'a>,
    snapshotter: Snapshotter<'a>,
    ownership: Ownership<'a>,
}

impl Store {
    /// Borrows the store as a [`TableLifecycle`].
    pub fn table_lifecycle(&self) -> TableLifecycle<'_> {
        TableLifecycle {
            options: &self.options,
            memory: &self.memory,
            manifest: &self.manifest,
            files: &self.files,
            changed_rows: &self.changed_rows,
            snapshots: &self.snapshots,
            log_releaser: self.log_releaser(),
            snapshotter: self.snapshotter(),
            ownership: self.ownership(),
        }
    }

    /// Whether records of a table are inserted. If so, every record that was inserted before is in the table.
    pub fn is_open(&self, table: TableId) -> bool {
        self.memory.tables.load().contains_key(&table)
    }

    /// A bound on the timestamps of a table's data and deletions; `None` if it has neither.
    pub fn newest_timestamp(&self, table: TableId) -> Option<Timestamp> {
        self.memory.tables.load().get(&table)?.view().newest_timestamp()
    }

    /// Whether there are dropped tables whose data has yet to be removed.
    pub fn has_leaving(&self) -> bool {
        !self.memory.leaving.lock().is_empty()
    }
}

impl TableLifecycle<'_> {
    /// Makes `tables` the store's set of tables. New tables start empty. Tables that are missing from it can no longer
    /// be read or written, and the next [`TableLifecycle::let_go`] removes their data.
    pub fn set_tables(&self, tables: &[TableSpec]) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let known = &manifest.state().tables;
        let infos = tables.iter().map(TableSpec::info);
        let changes: Vec<_> = infos.filter(|info| known.get(&info.id) != Some(info)).map(Change::TableKnown).collect();
        if !changes.is_empty() {
            manifest.commit(changes)?;
        }

        let present = self.memory.tables.load_full();
        let mut leaving = self.memory.leaving.lock();
        let mut next = Tables::new();
        for spec in tables {
            let table = present.get(&spec.id).cloned().or_else(|| leaving.remove(&spec.id));
            let table = table.unwrap_or_else(|| Arc::new(Table::new(spec.clone(), Vec::new(), Default::default())));
            table.set_spec(spec.clone());
            table.open();
            next.insert(spec.id, table);
        }

        // Add dropped tables to `leaving` before they disappear from the set of tables, so that the log stays pinned
        // for their unflushed data at all times.
        leaving.extend(present.iter().filter(|(id, _)| !next.contains_key(id)).map(|(id, table)| (*id, table.clone())));
        self.memory.set_tables(next);
        for table in leaving.values() {
            table.close();
        }
        Ok(())
    }

    /// Records which tables are loading, so that the snapshot of a removed one is marked as partial even after a
    /// restart. Call it after [`TableLifecycle::set_tables`].
    pub fn record_loading_tables(&self) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let mut changes = Vec::new();
        for (id, table) in self.memory.tables.load().iter() {
            let is_loading = table.spec().content == Content::Loading;
            if is_loading != manifest.state().loading.contains(id) {
                changes.push(Change::Loading(*id, is_loading));
            }
        }

        if changes.is_empty() { Ok(()) } else { manifest.commit(changes) }
    }

    /// Removes the data of dropped tables, after taking a snapshot if the options ask for one. `now_us` is the
    /// wall-clock time in microseconds since 1970. After an error the data of some tables remains; call it again.
    pub fn let_go(&self, now_us: i64) -> Result<()> {
        let _held = self.snapshots.changing.lock();
        let leaving: Vec<Arc<Table>> = self.memory.leaving.lock().values().cloned().collect();
        // A failure for one table does not stop the removal of the others.
        let failed =
            leaving.iter().filter_map(|table| self.remove_dropped_table(table, now_us).err()).collect::<Vec<_>>();
        if !leaving.is_empty() {
            self.log_releaser.release_log()?;
        }
        failed.into_iter().next().map_or(Ok(()), Err)
    }

    /// Forgets the mutation IDs of dropped keyspaces, once the data of their last table is removed. IDs that are still
    /// in flight, or that a replay of the log brings back, are removed by a later call.
    pub fn forget_keyspaces(&self, is_gone: impl Fn(KeyspaceId) -> bool) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let state = manifest.state();
        let is_left = |id: KeyspaceId| state.tables.values().any(|table| table.keyspace == id);
        let reported = state.keyspaces_with_state();
        let all = reported.union(&self.memory.mutation_ids.lock().keyspaces()).copied().collect::<BTreeSet<_>>();
        let gone: BTreeSet<KeyspaceId> = all.into_iter().filter(|id| is_gone(*id) && !is_left(*id)).collect();
        if gone.is_empty() {
            return Ok(());
        }

        manifest.commit(gone.iter().copied().map(Change::KeyspaceGone).collect())?;
        self.memory.mutation_ids.lock().forget_keyspaces(&gone);
        self.ownership.publish_marks(&manifest);
        let mut withdrawn = BTreeMap::clone(&self.memory.withdrawn.load());
        withdrawn.retain(|(keyspace, _), _| !gone.contains(keyspace));
        self.memory.withdrawn.store(Arc::new(withdrawn));
        Ok(())
    }

    fn remove_dropped_table(&self, table: &Arc<Table>, now_us: i64) -> Result<()> {
        if self.options.snapshots.before_drop == BeforeDrop::Snapshot && !table.spec().id.is_internal() {
            self.snapshotter.snapshot_dropped_table(table, now_us)?;
        }
        self.remove_table_data(table)
    }

    fn remove_table_data(&self, table: &Arc<Table>) -> Result<()> {
        let id = table.spec().id;
        let mut manifest = self.manifest.lock();
        if !self.memory.leaving.lock().contains_key(&id) {
            return Ok(());
        }

        self.changed_rows.record_drop(id)?;
        let changes = manifest.state().without_table(id);
        if !changes.is_empty() {
            manifest.commit(changes)?;
        }

        self.memory.leaving.lock().remove(&id);
        table.abandon_memtables();

        // The view is not swapped: a reader that still holds the table must not find it empty.
        let view = table.view();
        let files = view.files.iter().map(|file| file.meta.id);
        for id in files.chain(view.quarantined.iter().map(|file| file.meta.id)) {
            self.files.remove(id);
        }
        Ok(())
    }
}

impl TableSpec {
    /// The description of the table that the manifest and snapshots store.
    pub(in crate::store) fn info(&self) -> TableInfo {
        let TableSpec { id, keyspace, label, columns, .. } = self;
        TableInfo { id: *id, keyspace: *keyspace, label: label.clone(), columns: columns.clone() }
    }
}

/// The tables that the manifest knows but `given` lacks. They were dropped while the node was down, or their data had
/// not been removed when it stopped.
pub(in crate::store) fn dropped(state: &State, given: &[TableSpec]) -> Vec<TableSpec> {
    let mut tables: Vec<TableId> = state.tables.keys().chain(state.flushed.keys()).copied().collect();
    tables.extend(state.files.values().map(|file| file.table));
    tables.sort();
    tables.dedup();
    tables.retain(|id| !given.iter().any(|spec| spec.id == *id));

    let nameless = |id| TableInfo { id, keyspace: KeyspaceId(0), label: TableLabel::default(), columns: Vec::new() };
    let info = |id: TableId| state.tables.get(&id).cloned().unwrap_or_else(|| nameless(id));
    let spec = |TableInfo { id, keyspace, label, columns }| {
        // A dropped table is neither read, written nor compacted, so these settings do not matter.
        let durability = Durability::default();
        let lateness_s = 0;
        let compaction = CompactionOptions::default();
        TableSpec {
            id,
            keyspace,
            durability,
            lateness_s,
            compaction,
            space: Default::default(),
            content: if state.loading.contains(&id) { Content::Loading } else { Content::Whole },
            clustering: Vec::new(),
            columns,
            live: None,
            label,
        }
    };
    tables.into_iter().map(|id| spec(info(id))).collect()
}
