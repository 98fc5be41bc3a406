//! Opens a data directory. The same path runs after a clean shutdown and after a crash.
//!
//! ```text
//! lock ─► identity ─► manifest ─► open SSTables ─► replay and sync ─► rewrite the manifest ─► remove unlisted files
//! ```
//!
//! A damaged or missing SSTable does not prevent the start (`integrity/quarantine.rs`). Damage to the identity file,
//! the manifest or the commit log does.
//!
//! Replay uses per-table positions, never mutation IDs. A record that ends at or before its table's flushed position is
//! already in an SSTable and is skipped (tests `b008_*`); all others are inserted, and a table that was never flushed
//! is replayed from the start (tests `b098_*`). Received sets are reported only after the fsync, because a replayed
//! record may so far exist only in the page cache.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Corrupt, Error, Identity, Result, TableId};

use super::changed_rows::ChangedRows;
use super::compaction::compacting::Compacting;
use super::files::{Files, Opened};
use super::integrity::quarantine;
use super::integrity::scrub::Scrub;
use super::manifest::Manifest;
use super::manifest::change::State;
use super::replication::mutation_ids::MutationIds;
use super::snapshots::Snapshots;
use super::tables::lifecycle as table_lifecycle;
use super::tables::memory::{Memory, Tables};
use super::tables::table::Table;
use super::{LOG_DIRECTORY, SNAPSHOTS_DIRECTORY, Store, StoreOptions, TableSpec, identity};
use crate::commitlog::{CommitLog, LogOptions};
use crate::snapshot::Directory;
use crate::vfs::Vfs;

impl Store {
    /// Opens the data directory, and initializes it if it is empty. This takes the directory's lock, refuses the
    /// directory of another node or cluster, reads the manifest, replays and syncs the log, and removes unlisted files.
    ///
    /// Records of tables that are not in `tables` are skipped, unless the manifest knows the table. Such a table was
    /// dropped meanwhile, and is removed as `TableLifecycle::set_tables` describes.
    pub fn open(vfs: Arc<dyn Vfs>, options: StoreOptions, identity: Identity, tables: &[TableSpec]) -> Result<Store> {
        let files = Files::new(vfs.clone(), &options.directory, identity, options.cache_bytes);
        vfs.create_dir(files.directory())?;
        let lock = vfs.lock(&identity::lock_path(&options.directory))?;
        let mut manifest = open_manifest(&vfs, &options.directory, &identity)?;

        let dropped = table_lifecycle::dropped(manifest.state(), tables);
        let all: Vec<TableSpec> = tables.iter().cloned().chain(dropped).collect();
        let are_all_present = files.are_all_present(&manifest)?;
        let opened = files.open_all(manifest.state(), options.opening_threads)?;

        let memory = Memory {
            tables: ArcSwap::default(),
            change_logs: Mutex::default(),
            change_partitions: Default::default(),
            leaving: Mutex::default(),
            unflushed: Arc::default(),
            mutation_ids: Mutex::new(MutationIds::new(manifest.state())),
            withdrawn: ArcSwap::from_pointee(manifest.state().withdrawn.clone()),
            marks: ArcSwap::from_pointee(manifest.state().marks.clone()),
            last_stamp: AtomicI64::new(last_stamp(manifest.state())),
            vnode_bits: identity.vnode_bits,
        };
        memory.set_tables(open_tables(&files, manifest.state(), &all, opened));
        let log = replay(vfs.clone(), &options, identity, manifest.state(), &memory)?;

        // Rewrite the manifest only after replay. If it had lost an edit, an earlier rewrite would destroy the
        // evidence.
        manifest.settle()?;
        if are_all_present {
            files.remove_unlisted(manifest.state())?;
        } else {
            tracing::warn!("keeping files that the manifest does not list, because some listed files are missing");
        }

        let snapshots = Directory::new(vfs.clone(), options.directory.join(SNAPSHOTS_DIRECTORY));
        let changed_rows = ChangedRows::open(vfs.clone(), &options.directory, identity.vnode_bits)?;
        let store = Store {
            _lock: lock,
            vfs,
            options,
            identity,
            memory,
            log: Mutex::new(log),
            last_log_status: Mutex::default(),
            manifest: Mutex::new(manifest),
            files,
            flushing: Mutex::new(()),
            compacting: Compacting::default(),
            reclaimer: Default::default(),
            is_moving: AtomicBool::new(true),
            flushes: AtomicU64::new(0),
            compactions: AtomicU64::new(0),
            loads: AtomicU64::new(0),
            changed_rows,
            snapshots: Snapshots::open(snapshots)?,
            scrub: Scrub::default(),
        };

        store.table_lifecycle().set_tables(tables)?;
        store.quarantines().save_quarantines()?;
        store.log_releaser().release_log()?;
        Ok(store)
    }
}

fn open_manifest(vfs: &Arc<dyn Vfs>, directory: &Path, identity: &Identity) -> Result<Manifest> {
    let path = Manifest::path(directory);
    match (identity::read(&**vfs, directory)?, vfs.exists(&path)?) {
        (Some(found), true) => {
            identity::check(directory, &found, identity)?;
            Manifest::open(vfs.clone(), directory)
        }
        (Some(found), false) => {
            identity::check(directory, &found, identity)?;
            Err(missing("manifest", "this file is missing; it lists the directory's SSTables", &path))
        }
        (None, has_manifest) => {
            // The identity file is written last, so this directory was never used, even if its initialization had
            // begun.
            if has_manifest && !Manifest::open(vfs.clone(), directory)?.state().files.is_empty() {
                let path = identity::path(directory);
                return Err(missing("identity", "this file is missing, but the directory holds data", &path));
            }

            let manifest = Manifest::create(vfs.clone(), directory)?;
            identity::write(&**vfs, directory, identity)?;
            Ok(manifest)
        }
    }
}

fn missing(what: &'static str, reason: &str, path: &Path) -> Error {
    Corrupt { file: Some(path.to_owned()), ..Corrupt::new(what, reason) }.into()
}

fn open_tables(files: &Files, state: &State, specs: &[TableSpec], opened: BTreeMap<TableId, Opened>) -> Tables {
    let open = |spec: &TableSpec| {
        let flushed = state.flushed.get(&spec.id).copied().unwrap_or_default();
        let Opened { intact, quarantined } = opened.get(&spec.id).cloned().unwrap_or_default();
        let table = Table::new(spec.clone(), intact, flushed);
        for file in quarantined {
            quarantine::log_quarantine(&files.path(file.meta.id), &table, &file.quarantine);
            table.change_view(|view| view.with_quarantined(file));
        }
        (spec.id, Arc::new(table))
    };
    specs.iter().map(open).collect_map()
}

fn last_stamp(state: &State) -> i64 {
    state.files.values().map(|meta| meta.stamps.1.0).max().unwrap_or(0)
}

/// Replays the log from the manifest's replay position into `memory`. The log passes on only records that it has made
/// durable.
fn replay(
    vfs: Arc<dyn Vfs>,
    options: &StoreOptions,
    owner: Identity,
    state: &State,
    memory: &Memory,
) -> Result<CommitLog> {
    let directory = options.directory.join(LOG_DIRECTORY);
    let kept_bytes_max = options.log_kept_bytes_max;
    let log = LogOptions { directory, segment_bytes: options.segment_bytes, owner, kept_bytes_max };
    let mut log =
        CommitLog::open(vfs, log, state.replay_from, &mut |replayed| memory.insert(&replayed.record, replayed.end))?;

    let end = log.sync()?;
    let mut ids = memory.mutation_ids.lock();
    ids.on_inserted(end, None);
    ids.on_sync_begun(end);
    ids.on_synced(end);
    Ok(log)
}
