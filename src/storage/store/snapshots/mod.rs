//! Takes this node's snapshots and applies their retention.
//!
//! ```text
//! sync the log ─► take the position and received sets ─► flush ─► link files under the manifest lock ─► write SNAPSHOT
//! ```
//!
//! Memtables are flushed, not copied, so the linked files are self-contained and need no commit log. The sets are taken
//! before the flush, so the files contain every mutation that they list. The files may also contain concurrent writes
//! that the sets do not list.
//!
//! A quarantined file is missing from the snapshot. A requested snapshot then fails, while an automatic one proceeds
//! without the file, because the data is about to be removed anyway.
//!
//! Automatic snapshots, taken before a table's data is removed, are limited in age and number. Requested snapshots are
//! kept until they are explicitly removed.
//!
//! `dropped` takes the automatic snapshot of a dropped or truncated table, and `rebuild` the one before a rebuild.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{Error, Identity, KeyspaceId, Result, TableId, Vnode};
use uuid::Uuid;

use super::files::Files;
use super::integrity::quarantine::Quarantines;
use super::manifest::Manifest;
use super::memo::Memo;
use super::tables::memory::Memory;
use super::tables::table::Table;
use super::tables::view::{LiveFile, View};
use super::write::LogWriter;
use super::write::flush::Flusher;
use super::{Store, StoreOptions};
use crate::commitlog::Position;
use crate::received::{ReceivedSets, Slice};
use crate::snapshot::{Cause, Damaged, Directory, Draft, Found, Snapshot, TableInfo, check_name};

mod dropped;
pub(super) mod rebuild;

/// Whether snapshots of dropped and truncated tables are taken, and when they are removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// Whether such a table's data is kept in a snapshot. If not, none of it remains.
    pub before_drop: BeforeDrop,
    /// How long such a snapshot is kept, in seconds.
    pub kept_s: u64,
    /// The maximum number of such snapshots for one table name. Beyond it the oldest is removed, whatever its age.
    pub kept_most: usize,
}

/// Whether the data of a dropped or truncated table is kept in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeforeDrop {
    /// A snapshot is taken.
    Snapshot,
    /// No snapshot is taken.
    Nothing,
}

impl Default for SnapshotOptions {
    fn default() -> SnapshotOptions {
        SnapshotOptions { before_drop: BeforeDrop::Snapshot, kept_s: 7 * 24 * 3_600, kept_most: 100 }
    }
}

/// Which tables a snapshot is to hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotScope {
    /// All user tables.
    All,
    /// The user tables of one keyspace.
    Keyspace(KeyspaceId),
    /// One table.
    Table(TableId),
}

/// The name of the snapshot that holds this node's part of a backup.
pub fn backup_snapshot_name(backup: Uuid) -> String {
    format!("backup-{backup}")
}

/// The data that a snapshot is guaranteed to hold: everything logged before a position, and its mutation IDs.
pub(super) struct SnapshotCoverage {
    position: Position,
    received: ReceivedSets,
    /// The keyspace vnodes that must not await a rebuild. `None` means all of them.
    required: Option<BTreeSet<Slice>>,
}

/// All snapshots of a node.
#[derive(Debug, Clone, Default)]
pub struct SnapshotList {
    /// The intact snapshots, by ID.
    pub whole: BTreeMap<Uuid, Arc<Snapshot>>,
    /// The snapshots whose manifest cannot be read. Their files are kept until the snapshot is removed by its ID.
    pub damaged: Vec<Damaged>,
}

impl SnapshotList {
    /// The distinct files of all intact snapshots, with their sizes in bytes.
    pub(super) fn files(&self) -> BTreeMap<Uuid, u64> {
        self.whole.values().flat_map(|snapshot| snapshot.files.iter().map(|file| (file.id, file.bytes))).collect_map()
    }

    /// Finds the snapshot with this ID or name. Returns `None` if there is none, and an error if the name is ambiguous.
    fn resolve(&self, name: &str) -> Result<Option<Uuid>> {
        let is_meant = |snapshot: &&Arc<Snapshot>| snapshot.id.to_string() == name || snapshot.name == name;
        let damaged = self.damaged.iter().map(|damaged| damaged.id).filter(|id| id.to_string() == name);
        let meant: BTreeSet<Uuid> =
            self.whole.values().filter(is_meant).map(|snapshot| snapshot.id).chain(damaged).collect();
        match meant.into_iter().collect::<Vec<_>>().as_slice() {
            [] => Ok(None),
            [id] => Ok(Some(*id)),
            _ => Err(Error::invalid(
                format!("snapshot {name:?}"),
                "several snapshots have this name; specify one by its ID",
            )),
        }
    }
}

/// The snapshots of a store.
pub(super) struct Snapshots {
    directory: Directory,
    list: ArcSwap<SnapshotList>,
    /// Held while a snapshot is created or removed, and while a table is removed.
    pub(super) changing: Mutex<()>,
    /// [`SnapshotList::files`], by the IDs of the snapshots.
    files: Memo<Vec<Uuid>, Arc<BTreeMap<Uuid, u64>>>,
    only_bytes: Memo<(Vec<Uuid>, FileVersions), u64>,
}

/// The version of each table's set of files.
type FileVersions = Vec<(TableId, u64)>;

impl Snapshots {
    /// Lists the snapshots in the directory, and removes unfinished ones.
    pub(super) fn open(directory: Directory) -> Result<Snapshots> {
        let Found { whole, damaged, unfinished } = directory.find()?;
        for id in unfinished {
            directory.remove(id)?;
        }
        for Damaged { id, error } in &damaged {
            tracing::error!(snapshot = %id, %error, "a snapshot is damaged; keeping its files");
        }

        let whole = whole.into_iter().map(|snapshot| (snapshot.id, Arc::new(snapshot))).collect_map();
        let list = ArcSwap::from_pointee(SnapshotList { whole, damaged });
        Ok(Snapshots { directory, list, changing: Mutex::new(()), files: Memo::default(), only_bytes: Memo::default() })
    }

    pub(super) fn path(&self, id: Uuid) -> PathBuf {
        self.directory.of(id)
    }

    pub(super) fn list(&self) -> Arc<SnapshotList> {
        self.list.load_full()
    }

    /// The size of the files that are in `list` but in none of `views`.
    pub(super) fn only_bytes(&self, list: &SnapshotList, views: &[(TableId, Arc<View>)]) -> u64 {
        if list.whole.is_empty() {
            return 0;
        }

        let ids: Vec<Uuid> = list.whole.keys().copied().collect();
        let versions: FileVersions = views.iter().map(|(table, view)| (*table, view.files.version())).collect();
        self.only_bytes.get((ids, versions), |(ids, _)| {
            let kept = self.files.get(ids.clone(), |_| Arc::new(list.files()));
            let live = views.iter().flat_map(|(_, view)| view.files.iter());
            let live: BTreeSet<Uuid> = live.map(|file| file.meta.id).collect();
            kept.iter().filter(|(id, _)| !live.contains(*id)).map(|(_, bytes)| *bytes).sum()
        })
    }

    /// Applies `change` to a copy of the list and publishes that. The caller holds `changing`.
    fn change(&self, change: impl FnOnce(&mut SnapshotList)) {
        let mut next = SnapshotList::clone(&self.list.load());
        change(&mut next);
        self.list.store(Arc::new(next));
    }

    /// The caller holds `changing`.
    fn remove(&self, id: Uuid) -> Result<()> {
        self.directory.remove(id)?;
        self.change(|list| {
            list.whole.remove(&id);
            list.damaged.retain(|damaged| damaged.id != id);
        });
        Ok(())
    }
}

/// Takes and removes snapshots.
pub struct Snapshotter<'a> {
    options: &'a StoreOptions,
    identity: &'a Identity,
    memory: &'a Memory,
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
    snapshots: &'a Snapshots,
    log_writer: LogWriter<'a>,
    flusher: Flusher<'a>,
    quarantines: Quarantines<'a>,
}

impl Store {
    /// Borrows the store as a [`Snapshotter`].
    pub fn snapshotter(&self) -> Snapshotter<'_> {
        Snapshotter {
            options: &self.options,
            identity: &self.identity,
            memory: &self.memory,
            manifest: &self.manifest,
            files: &self.files,
            snapshots: &self.snapshots,
            log_writer: self.log_writer(),
            flusher: self.flusher(),
            quarantines: self.quarantines(),
        }
    }

    /// All snapshots.
    pub fn snapshots(&self) -> Arc<SnapshotList> {
        self.snapshots.list()
    }
}

impl Snapshotter<'_> {
    /// Takes a snapshot that holds every write acknowledged before the call. `made_at_us` is the wall-clock time in
    /// microseconds since 1970.
    pub fn create_snapshot(&self, name: &str, scope: SnapshotScope, made_at_us: i64) -> Result<Arc<Snapshot>> {
        check_name(name)?;
        let _held = self.snapshots.changing.lock();
        if self.snapshots.list().whole.values().any(|snapshot| snapshot.name == name) {
            return Err(Error::invalid(format!("snapshot {name:?}"), "a snapshot with this name already exists"));
        }
        self.snapshot_of(name, Cause::Operator, scope, made_at_us, None)
    }

    /// Takes the snapshot for this node's part of a backup, named `backup-<uuid>`, or returns it if it already exists.
    /// It holds every write that was acknowledged before it was taken. Only [`Snapshotter::remove_snapshot`] removes
    /// it, so that the files of a backup stay until they are uploaded.
    ///
    /// It also holds the logged batches of all keyspaces, because a batch's entry may be in another keyspace than its
    /// parts. If `required` is given, the part counts as a copy of only those keyspace vnodes. The others may await a
    /// rebuild, because the node is still copying them.
    ///
    /// # Errors
    /// [`Error::Quarantined`] if a file of the tables is quarantined, and [`Error::Withdrawn`] if a required vnode is
    /// being rebuilt. The snapshot would then lack some of this node's part.
    pub fn create_backup_snapshot(
        &self,
        backup: Uuid,
        scope: SnapshotScope,
        made_at_us: i64,
        required: Option<BTreeSet<Slice>>,
    ) -> Result<Arc<Snapshot>> {
        let name = backup_snapshot_name(backup);
        let _held = self.snapshots.changing.lock();
        let is_it = |snapshot: &&Arc<Snapshot>| snapshot.cause == Cause::Backup && snapshot.name == name;
        if let Some(made) = self.snapshots.list().whole.values().find(is_it) {
            return Ok(made.clone());
        }
        self.snapshot_of(&name, Cause::Backup, scope, made_at_us, required)
    }

    /// The caller holds `snapshots.changing`.
    fn snapshot_of(
        &self,
        name: &str,
        cause: Cause,
        scope: SnapshotScope,
        made_at_us: i64,
        required: Option<BTreeSet<Slice>>,
    ) -> Result<Arc<Snapshot>> {
        // Take the position before listing the tables, so that all writes to a table that is created later come after
        // it in the log.
        let held = SnapshotCoverage { required, ..self.current_coverage()? };

        let batches = if cause == Cause::Backup { self.memory.batch_tables() } else { Vec::new() };
        let all = self.memory.tables.load_full();
        let of_users = all.values().filter(|table| !table.spec().id.is_internal());
        let mut tables: Vec<Arc<Table>> = match scope {
            SnapshotScope::All => of_users.cloned().collect(),
            SnapshotScope::Keyspace(id) => of_users.filter(|table| table.spec().keyspace == id).cloned().collect(),
            SnapshotScope::Table(table) => vec![all.get(&table).cloned().ok_or(Error::UnknownTable { table })?],
        };
        tables.extend(batches.iter().filter_map(|id| all.get(id).cloned()));

        // Check early, before anything is flushed for the snapshot.
        self.check_complete(&tables, held.required.as_ref())?;
        self.take_snapshot(name, cause, made_at_us, held, &tables)
    }

    /// Fails if any of the tables has a quarantined file or a required vnode that awaits a rebuild, because a snapshot
    /// would not hold all that it claims. The result stays valid while the caller holds the manifest lock.
    fn check_complete(&self, tables: &[Arc<Table>], required: Option<&BTreeSet<Slice>>) -> Result<()> {
        if let Some(file) = tables.iter().find_map(|table| table.view().quarantined.first().cloned()) {
            return Err(self.quarantines.quarantined_error(&file));
        }

        let withdrawn = self.memory.withdrawn.load();
        for table in tables {
            let spec = table.spec();
            let of_it = (spec.keyspace, Vnode(0))..=(spec.keyspace, Vnode(u32::MAX));
            let mut lost = withdrawn.range(of_it).map(|(slice, _)| slice);
            if let Some((_, vnode)) = lost.find(|slice| required.is_none_or(|required| required.contains(*slice))) {
                return Err(Error::Withdrawn { table: spec.id, vnode: *vnode });
            }
        }
        Ok(())
    }

    /// Removes the snapshot with this name or ID. Returns its ID, or `None` if there is no such snapshot.
    pub fn remove_snapshot(&self, name: &str) -> Result<Option<Uuid>> {
        let _held = self.snapshots.changing.lock();
        let meant = self.snapshots.list().resolve(name)?;
        meant.map(|id| self.snapshots.remove(id).map(|()| id)).transpose()
    }

    /// Removes automatic snapshots that exceed the limits on age and number. `now_us` is the wall-clock time.
    pub fn expire_snapshots(&self, now_us: i64) -> Result<()> {
        let _held = self.snapshots.changing.lock();
        let SnapshotOptions { kept_s, kept_most, .. } = self.options.snapshots;
        let oldest_us = now_us.saturating_sub_unsigned(kept_s.saturating_mul(1_000_000));
        let list = self.snapshots.list();

        // A rebuild takes one per table. These must not displace each other, or the only copy of a dropped table.
        let automatic = list.whole.values().filter(|snapshot| snapshot.cause.is_own());
        let (mut of_rebuilds, mut own): (Vec<_>, Vec<_>) =
            automatic.partition(|snapshot| snapshot.cause == Cause::BeforeRebuild);

        let withdrawn = self.memory.withdrawn.load_full();
        let is_rebuilt = |table: &TableInfo| withdrawn.keys().all(|(keyspace, _)| *keyspace != table.keyspace);
        of_rebuilds.retain(|snapshot| snapshot.made_at_us < oldest_us && snapshot.tables.iter().all(is_rebuilt));

        own.cold_sort_by_key(|snapshot| std::cmp::Reverse(snapshot.made_at_us));
        let names = own.iter().map(|own| own.tables.first().map(|info| (&info.label.keyspace, &info.label.table)));
        let excess = dropped::beyond_limits(names, kept_most);
        let expired = own.iter().enumerate().filter(|(at, own)| excess.contains(at) || own.made_at_us < oldest_us);
        for snapshot in expired.map(|(_, snapshot)| snapshot).chain(&of_rebuilds) {
            self.snapshots.remove(snapshot.id)?;
            tracing::info!(snapshot = snapshot.name, id = %snapshot.id, "removed an expired automatic snapshot");
        }
        Ok(())
    }

    /// Syncs the log, and returns the position and mutation IDs that a snapshot begun now is guaranteed to cover for
    /// the existing tables.
    pub(super) fn current_coverage(&self) -> Result<SnapshotCoverage> {
        self.log_writer.sync()?;
        let mut ids = self.memory.mutation_ids.lock();
        let received = ids.sets().clone();
        Ok(SnapshotCoverage { position: ids.inserted(), received, required: None })
    }

    /// Takes a snapshot of `tables`. The caller holds `snapshots.changing`, so that none of them is removed meanwhile.
    pub(super) fn take_snapshot(
        &self,
        name: &str,
        cause: Cause,
        made_at_us: i64,
        held: SnapshotCoverage,
        tables: &[Arc<Table>],
    ) -> Result<Arc<Snapshot>> {
        self.take_snapshot_of(name, cause, made_at_us, held, tables, &|_| true)
    }

    /// Gives each vnode in service a set, so that an export can tell an empty vnode from one that another node holds.
    fn add_unwritten_vnodes(&self, keyspaces: &BTreeSet<KeyspaceId>, received: &mut ReceivedSets) {
        let marks = self.memory.marks.load();
        let withdrawn = self.memory.withdrawn.load();

        for keyspace in keyspaces {
            for slice in (0..self.identity.vnode_bits.count()).map(|vnode| (*keyspace, Vnode(vnode))) {
                if !marks.is_foreign(slice) && !withdrawn.contains_key(&slice) {
                    received.entry(slice).or_default();
                }
            }
        }
    }

    /// Like `take_snapshot`, with only the files that `is_wanted` accepts. If one is omitted, the snapshot claims no
    /// mutation and no log position.
    fn take_snapshot_of(
        &self,
        name: &str,
        cause: Cause,
        made_at_us: i64,
        SnapshotCoverage { mut position, mut received, required }: SnapshotCoverage,
        tables: &[Arc<Table>],
        is_wanted: &dyn Fn(&LiveFile) -> bool,
    ) -> Result<Arc<Snapshot>> {
        let mut infos: Vec<TableInfo> = tables.iter().map(|table| table.spec().info()).collect();
        infos.cold_sort_by_key(|info| info.id);
        let keyspaces: BTreeSet<KeyspaceId> = infos.iter().map(|info| info.keyspace).collect();
        received.retain(|(keyspace, _), _| keyspaces.contains(keyspace));
        // A backup has the cluster's state, which says who holds each vnode.
        if cause != Cause::Backup {
            self.add_unwritten_vnodes(&keyspaces, &mut received);
        }

        tables.iter().try_for_each(|table| self.flusher.flush_table(table))?;
        let id = self.next_snapshot_id(name, made_at_us)?;
        let made = self.snapshots.directory.make(id, |draft| {
            // While the manifest is locked, no compaction removes a file.
            let manifest = self.manifest.lock();
            if !cause.is_own() {
                // A flush takes seconds, and damage may have been found meanwhile.
                self.check_complete(tables, required.as_ref())?;
            }

            let is_one = |table| infos.binary_search_by_key(&table, |info| info.id).is_ok();
            let mut files: Vec<_> =
                manifest.state().files.values().filter(|file| is_one(file.table)).cloned().collect();
            // Ask the views, which learn of a quarantine before the manifest does.
            let quarantined: Vec<_> = tables.iter().flat_map(|table| table.view().quarantined.clone()).collect();
            let aside = files.extract_if(.., |file| quarantined.iter().any(|other| other.meta.id == file.id));
            for file in aside {
                self.link_quarantined(draft, file.id);
            }

            let live = tables.iter().flat_map(|table| table.view().files.clone());
            let omitted: BTreeSet<Uuid> = live.filter(|file| !is_wanted(file)).map(|file| file.meta.id).collect();
            if !omitted.is_empty() {
                files.retain(|file| !omitted.contains(&file.id));
                (position, received) = (Position::default(), ReceivedSets::new());
            }

            files.iter().try_for_each(|file| self.files.link(file.id, draft))?;
            let name = name.to_owned();
            let owner = *self.identity;
            Ok(Snapshot { id, name, made_at_us, cause, owner, position, tables: infos.clone(), files, received })
        })?;

        let made = Arc::new(made);
        self.snapshots.change(|list| {
            list.whole.insert(id, made.clone());
        });
        Ok(made)
    }

    /// Links a quarantined file into the snapshot, if it still exists, without listing it.
    fn link_quarantined(&self, draft: &Draft, id: Uuid) {
        let path = self.files.path(id);
        let linked = self.files.link(id, draft);
        tracing::error!(file = %path.display(), is_linked = linked.is_ok(), "a snapshot is incomplete because one of \
            the table's SSTables is quarantined");
    }

    /// Derives a snapshot ID that is unique across nodes, by hashing the node's identity, a file number, the time and
    /// the name.
    fn next_snapshot_id(&self, name: &str, made_at_us: i64) -> Result<Uuid> {
        loop {
            let number = self.manifest.lock().next_file();
            let mut digest = Sha256::new();
            digest.update(self.identity.cluster.as_bytes());
            digest.update(self.identity.node.0.to_le_bytes());
            digest.update(number.to_le_bytes());
            digest.update(made_at_us.to_le_bytes());
            digest.update(name.as_bytes());

            let mut bytes = [0; 16];
            bytes.copy_from_slice(&digest.finish()[..16]);
            let id = uuid::Builder::from_custom_bytes(bytes).into_uuid();
            // A file number is reused after a restart if no edit followed it, so the ID may exist already.
            if !self.snapshots.directory.has(id)? {
                return Ok(id);
            }
        }
    }
}
