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

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use uuid::Uuid;

use super::Store;
use super::memo::Memo;
use super::table::Table;
use super::view::{LiveFile, View};
use crate::codec::sha256::Sha256;
use crate::commitlog::Position;
use crate::model::cold::{ColdSort, CollectMap};
use crate::model::{KeyspaceId, TableId, Vnode};
use crate::received::{ReceivedSets, Slice};
use crate::snapshot::{Cause, Damaged, Directory, Draft, Found, Snapshot, TableInfo, check_name};
use crate::{Error, Result};

/// What becomes of the data of a table that goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// Whether it is kept in a snapshot. If not, nothing of it stays.
    pub before_drop: BeforeDrop,
    /// How long such a snapshot stays, in seconds.
    pub kept_s: u64,
    /// How many of them stay: of more the oldest goes, however young it is.
    pub kept_most: usize,
}

/// Whether the data of a table that goes is kept in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeforeDrop {
    /// It is.
    Snapshot,
    /// It is not.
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
    /// All.
    All,
    /// Those of a keyspace.
    Keyspace(KeyspaceId),
    /// One.
    Table(TableId),
}

/// What the snapshot of a backup's part is called.
pub fn backup_snapshot_name(backup: Uuid) -> String {
    format!("backup-{backup}")
}

/// Everything that was logged before a position, and whose names it is.
pub(super) struct Held {
    position: Position,
    received: ReceivedSets,
    /// The slices that must not await a rebuild; `None`: all.
    required: Option<BTreeSet<Slice>>,
}

/// All snapshots of a node.
#[derive(Debug, Clone, Default)]
pub struct SnapshotList {
    /// By id.
    pub whole: BTreeMap<Uuid, Arc<Snapshot>>,
    /// Those whose manifest does not read any more. Their files are left alone until somebody removes them by id.
    pub damaged: Vec<Damaged>,
}

impl SnapshotList {
    /// Files of snapshots with their lengths, each once.
    pub(super) fn files(&self) -> BTreeMap<Uuid, u64> {
        self.whole.values().flat_map(|snapshot| snapshot.files.iter().map(|file| (file.id, file.bytes))).collect_map()
    }

    /// The one that is meant by an id or a name; `None` if there is none.
    fn meant(&self, name: &str) -> Result<Option<Uuid>> {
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
    /// Held while one is made or removed, and while a table goes.
    pub(super) changing: Mutex<()>,
    /// [`SnapshotList::files`], by the IDs of the snapshots.
    files: Memo<Vec<Uuid>, Arc<BTreeMap<Uuid, u64>>>,
    only_bytes: Memo<(Vec<Uuid>, FileVersions), u64>,
}

/// The version of each table's set of files.
type FileVersions = Vec<(TableId, u64)>;

impl Snapshots {
    /// What is in the directory; what was cut short goes.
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

    /// The caller holds `changing`.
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

impl Store {
    /// Makes a snapshot; every write that was acknowledged before the call is in it. `made_at_us` is the time of day in
    /// microseconds since 1970.
    pub fn create_snapshot(&self, name: &str, scope: SnapshotScope, made_at_us: i64) -> Result<Arc<Snapshot>> {
        check_name(name)?;
        let _held = self.snapshots.changing.lock();
        if self.snapshots.list().whole.values().any(|snapshot| snapshot.name == name) {
            return Err(Error::invalid(format!("snapshot {name:?}"), "a snapshot with this name already exists"));
        }
        self.snapshot_of(name, Cause::Operator, (scope, false), made_at_us, None)
    }

    /// The snapshot of a backup's part, called `backup-<uuid>`; the one that is there if it was made before. Nothing but
    /// [`Store::remove_snapshot`] takes it away: the files of a backup stay until they are uploaded. Every write that was
    /// acknowledged before it was made is in it.
    ///
    /// # Errors
    /// [`Error::Quarantined`] where a file of the tables is, and [`Error::Withdrawn`] where a vnode of theirs is being rebuilt:
    /// what is there would not be this node's part.
    pub fn create_backup_snapshot(&self, backup: Uuid, scope: SnapshotScope, made_at_us: i64) -> Result<Arc<Snapshot>> {
        self.create_part_snapshot(backup, scope, made_at_us, None)
    }

    /// The same for a part that is a copy only of the `required` slices. Others may be withdrawn: the node is still
    /// copying them.
    pub fn create_part_snapshot(
        &self,
        backup: Uuid,
        scope: SnapshotScope,
        made_at_us: i64,
        required: Option<BTreeSet<Slice>>,
    ) -> Result<Arc<Snapshot>> {
        self.create_part_snapshot_with(backup, (scope, false), made_at_us, required)
    }

    /// The same, and if `has_batches`, with the logged batches of all keyspaces: a batch's entry may be in another
    /// keyspace than its parts. That needs cluster level 3.
    #[doc(hidden)]
    pub fn create_part_snapshot_with(
        &self,
        backup: Uuid,
        (scope, has_batches): (SnapshotScope, bool),
        made_at_us: i64,
        required: Option<BTreeSet<Slice>>,
    ) -> Result<Arc<Snapshot>> {
        let name = backup_snapshot_name(backup);
        let _held = self.snapshots.changing.lock();
        let is_it = |snapshot: &&Arc<Snapshot>| snapshot.cause == Cause::Backup && snapshot.name == name;
        if let Some(made) = self.snapshots.list().whole.values().find(is_it) {
            return Ok(made.clone());
        }
        self.snapshot_of(&name, Cause::Backup, (scope, has_batches), made_at_us, required)
    }

    /// The caller holds `snapshots.changing`.
    fn snapshot_of(
        &self,
        name: &str,
        cause: Cause,
        (scope, has_batches): (SnapshotScope, bool),
        made_at_us: i64,
        required: Option<BTreeSet<Slice>>,
    ) -> Result<Arc<Snapshot>> {
        // Before it is looked which tables there are: what is written to one that comes later lies behind it in the log.
        let held = Held { required, ..self.held_now()? };
        let batches = if has_batches { self.batch_tables() } else { Vec::new() };
        let all = self.memory.tables.load_full();
        let of_users = all.values().filter(|table| !table.spec().id.is_internal());
        let mut tables: Vec<Arc<Table>> = match scope {
            SnapshotScope::All => of_users.cloned().collect(),
            SnapshotScope::Keyspace(id) => of_users.filter(|table| table.spec().keyspace == id).cloned().collect(),
            SnapshotScope::Table(table) => vec![all.get(&table).cloned().ok_or(Error::UnknownTable { table })?],
        };
        tables.extend(batches.iter().filter_map(|id| all.get(id).cloned()));
        // Before anything is flushed for it.
        self.lacks_nothing(&tables, held.required.as_ref())?;
        self.take_snapshot(name, cause, made_at_us, held, &tables)
    }

    /// Refuses tables of which something is lost here: their snapshot could not hold all that it says. What this
    /// answers holds for as long as the caller holds the manifest.
    fn lacks_nothing(&self, tables: &[Arc<Table>], required: Option<&BTreeSet<Slice>>) -> Result<()> {
        if let Some(file) = tables.iter().find_map(|table| table.view().quarantined.first().cloned()) {
            return Err(self.quarantined_error(&file));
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

    /// All snapshots.
    pub fn snapshots(&self) -> Arc<SnapshotList> {
        self.snapshots.list()
    }

    /// Removes a snapshot, named by its name or id. Answers its id; `None` if there is none that is called so.
    pub fn remove_snapshot(&self, name: &str) -> Result<Option<Uuid>> {
        let _held = self.snapshots.changing.lock();
        let meant = self.snapshots.list().meant(name)?;
        meant.map(|id| self.snapshots.remove(id).map(|()| id)).transpose()
    }

    /// Removes snapshots that the store has made by itself and that have had their time; `now_us` is the time of day.
    pub fn expire_snapshots(&self, now_us: i64) -> Result<()> {
        let _held = self.snapshots.changing.lock();
        let SnapshotOptions { kept_s, kept_most, .. } = self.options.snapshots;
        let oldest_us = now_us.saturating_sub_unsigned(kept_s.saturating_mul(1_000_000));
        let list = self.snapshots.list();
        // A rebuild takes one per table. These must not displace each other, or the only copy of a dropped table.
        let automatic = list.whole.values().filter(|snapshot| snapshot.cause.is_own());
        let (mut of_rebuilds, mut own): (Vec<_>, Vec<_>) =
            automatic.partition(|snapshot| snapshot.cause == Cause::BeforeRebuild);
        let withdrawn = self.withdrawn();
        let is_rebuilt = |table: &TableInfo| withdrawn.keys().all(|(keyspace, _)| *keyspace != table.keyspace);
        of_rebuilds.retain(|snapshot| snapshot.made_at_us < oldest_us && snapshot.tables.iter().all(is_rebuilt));
        own.cold_sort_by_key(|snapshot| std::cmp::Reverse(snapshot.made_at_us));
        let expired = own.iter().enumerate().filter(|(at, own)| *at >= kept_most || own.made_at_us < oldest_us);
        for snapshot in expired.map(|(_, snapshot)| snapshot).chain(&of_rebuilds) {
            self.snapshots.remove(snapshot.id)?;
            tracing::info!(snapshot = snapshot.name, id = %snapshot.id, "removed an expired automatic snapshot");
        }
        Ok(())
    }

    /// What a snapshot that is begun now surely holds of the tables that there are.
    pub(super) fn held_now(&self) -> Result<Held> {
        self.sync()?;
        let mut names = self.memory.names.lock();
        let received = names.sets().clone();
        Ok(Held { position: names.inserted(), received, required: None })
    }

    /// The caller holds `snapshots.changing`, so that none of the tables goes meanwhile.
    pub(super) fn take_snapshot(
        &self,
        name: &str,
        cause: Cause,
        made_at_us: i64,
        held: Held,
        tables: &[Arc<Table>],
    ) -> Result<Arc<Snapshot>> {
        self.take_snapshot_of(name, cause, made_at_us, held, tables, &|_| true)
    }

    /// The same with only some of the files. If one is omitted, the snapshot claims no mutation and no log position.
    pub(super) fn take_snapshot_of(
        &self,
        name: &str,
        cause: Cause,
        made_at_us: i64,
        Held { mut position, mut received, required }: Held,
        tables: &[Arc<Table>],
        is_wanted: &dyn Fn(&LiveFile) -> bool,
    ) -> Result<Arc<Snapshot>> {
        let mut infos: Vec<TableInfo> = tables.iter().map(|table| table.spec().info()).collect();
        infos.cold_sort_by_key(|info| info.id);
        received.retain(|(keyspace, _), _| infos.iter().any(|info| info.keyspace == *keyspace));
        tables.iter().try_for_each(|table| self.flush_table(table))?;
        let id = self.next_snapshot_id(name, made_at_us)?;
        let made = self.snapshots.directory.make(id, |draft| {
            // While this is held no compaction removes a file.
            let manifest = self.manifest.lock();
            if !cause.is_own() {
                // A flush takes seconds, and damage may have been found meanwhile.
                self.lacks_nothing(tables, required.as_ref())?;
            }
            let is_one = |table| infos.binary_search_by_key(&table, |info| info.id).is_ok();
            let mut files: Vec<_> =
                manifest.state().files.values().filter(|file| is_one(file.table)).cloned().collect();
            // The views know it before the manifest does.
            let quarantined: Vec<_> = tables.iter().flat_map(|table| table.view().quarantined.clone()).collect();
            let aside = files.extract_if(.., |file| quarantined.iter().any(|other| other.meta.id == file.id));
            aside.for_each(|file| self.keep_aside(draft, file.id));
            let live = tables.iter().flat_map(|table| table.view().files.clone());
            let omitted: BTreeSet<Uuid> = live.filter(|file| !is_wanted(file)).map(|file| file.meta.id).collect();
            if !omitted.is_empty() {
                files.retain(|file| !omitted.contains(&file.id));
                (position, received) = (Position::default(), ReceivedSets::new());
            }
            files.iter().try_for_each(|file| self.files.link(file.id, draft))?;
            let (name, owner) = (name.to_owned(), self.identity);
            Ok(Snapshot { id, name, made_at_us, cause, owner, position, tables: infos.clone(), files, received })
        })?;
        let made = Arc::new(made);
        self.snapshots.change(|list| drop(list.whole.insert(id, made.clone())));
        Ok(made)
    }

    /// Links a quarantined file into the snapshot, if it still exists, without listing it.
    fn keep_aside(&self, draft: &Draft, id: Uuid) {
        let path = self.files.path(id);
        let linked = self.files.link(id, draft);
        tracing::error!(file = %path.display(), is_linked = linked.is_ok(), "a snapshot is incomplete because one of \
            the table's SSTables is quarantined");
    }

    /// A digest of what no other snapshot of any node has in common with it.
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
            // A number is given again after a restart if no edit followed.
            if !self.snapshots.directory.has(id)? {
                return Ok(id);
            }
        }
    }
}
