//! One node's storage engine: an LSM tree per table, over one shared commit log.
//!
//! The store is passive: it owns files and memory, while the caller owns threads and time. One thread at a time
//! appends, one inserts in log order, and one flushes. Any number of threads sync, read or compact.
//!
//! ```text
//!   append(records) ─► sync() ─► insert(positions)         read(command) ─► one View per table, swapped atomically
//!                                   │ over budget: Busy                   = active memtable + frozen ones + SSTables
//!                                   ▼
//!   flush_next(): frozen memtable ─► SSTable ─► manifest edit (files, flushed position, received sets) ─► release log
//! ```
//!
//! [`Store`] owns all state. Each job has a type that borrows only the state that it uses, such as the `Flusher` that
//! [`Store::flusher`] returns. `Store` itself has the basic operations: append, sync, insert, read and flush.
//!
//! | module | job |
//! |---|---|
//! | `tables` | the tables in memory, their views, and how they are added and dropped |
//! | `write` | appends to the commit log, flushes, and bulk loads |
//! | `read` | pages, digests and samples |
//! | `compaction` | chooses and runs compactions, and decides which tombstones they may purge |
//! | `manifest`, `files` | the durable list of SSTables, and the files themselves |
//! | `replication` | received sets, the retained log, the ownership of vnodes, and streaming |
//! | `snapshots` | takes and expires snapshots |
//! | `indexes` | builds and searches secondary indexes and materialized views |
//! | `integrity` | finds and quarantines damaged files |
//! | `change_logs`, `changed_rows` | the records of changes, for change streams and for incremental audits |
//! | `recovery`, `identity` | opens a data directory |

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil_model::storage_options::Compression;
use trefoil_model::{
    ColumnId, CompactionOptions, Durability, Identity, KeyspaceId, LiveColumns, Order, TableId, TableOptions, Type,
};

use crate::commitlog::CommitLog;
use crate::snapshot::TableLabel;
pub use crate::sstable::Access;
use crate::vfs::{Lock, Vfs};
pub use change_logs::{Activity, ChangeReader, Changes};
use changed_rows::ChangedRows;
pub use changed_rows::{ChangedRowsReader, Mark, Slices};
pub use changed_rows::{decode_key_file, decode_proofs};
pub use compaction::Compactor;
pub use compaction::backlog::{CompactionMonitor, CompactionStatus, RunningCompaction, TableFiles};
pub use compaction::backpressure::{Backpressure, OVERLAP_MAX};
use compaction::compacting::Compacting;
pub use compaction::merge::Merger;
pub use compaction::purge_rules::PurgeRules;
use compaction::reclaim::Reclaimer;
use files::Files;
pub use files::index_binding;
pub use files::{PinnedIndex, PinnedIndexes};
pub use indexes::index_hashes;
pub use indexes::index_job::IndexJob;
pub use indexes::nominate::{VIEW_SCANNED_BYTES_MAX, ViewCommand};
pub use indexes::{IndexStatus, Indexer};
pub use integrity::check::CheckReport;
pub use integrity::quarantine::{QuarantinedFile, Quarantines};
use integrity::scrub::Scrub;
pub use integrity::scrub::{ScrubStatus, Scrubber};
pub use integrity::stopped::Stopped;
use log_status::LogStatus;
use manifest::Manifest;
pub use read::base::{Base, BaseFiles, Extent, tokens_between};
pub use read::sample::PinnedRows;
pub use read::{TableReader, digest};
pub use replication::ReplicationState;
pub use replication::log::ReplicationLog;
pub use replication::ownership::{Marks, Ownership, VnodeEstimate};
pub use replication::refill::{Adoption, Refill, StreamReceiver};
pub use replication::stream::token_ranges;
pub use replication::stream::{PinnedFile, StreamedFile};
pub use replication::withdraw::Cleared;
use snapshots::Snapshots;
pub use snapshots::rebuild::Redundant;
pub use snapshots::{BeforeDrop, SnapshotList, SnapshotOptions, SnapshotScope, Snapshotter, backup_snapshot_name};
pub use tables::census::{PartitionSize, TableCensus, TableEstimate};
pub use tables::lifecycle::TableLifecycle;
use tables::memory::Memory;
pub use write::LogWriter;
pub use write::flush::Flusher;
pub use write::load::{Expected, LoadPublisher, Loader};
pub use write::staged::Staged;

mod change_logs;
mod changed_rows;
mod compaction;
mod files;
mod identity;
mod indexes;
mod integrity;
mod log_status;
mod manifest;
mod memo;
mod read;
mod recovery;
mod replication;
mod snapshots;
mod steps;
mod tables;
#[cfg(test)]
mod tests;
mod write;

/// The subdirectory of the data directory that holds SSTables.
const DATA_DIRECTORY: &str = "data";
/// The subdirectory that holds commit log segments.
const LOG_DIRECTORY: &str = "log";
/// The subdirectory that holds snapshots.
const SNAPSHOTS_DIRECTORY: &str = "snapshots";

/// The location and resource limits of a store.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// The data directory.
    pub directory: PathBuf,
    /// The size of a commit log segment, in bytes.
    pub segment_bytes: u64,
    /// The maximum bytes of log segments that are retained only because other replicas may lack their mutations, or
    /// because they are not yet archived.
    pub log_kept_bytes_max: u64,
    /// The memory for all memtables together. Flushing begins at half of it, and above it writes fail with
    /// [`trefoil_model::Error::Busy`].
    pub memtable_budget_bytes: u64,
    /// Memory for decoded blocks.
    pub cache_bytes: u64,
    /// When snapshots of dropped and truncated tables are taken and removed.
    pub snapshots: SnapshotOptions,
    /// The threads that open the SSTables at the start. Without them, the calling thread opens all files.
    pub opening_threads: Option<OpeningThreads>,
}

/// Gets the number of SSTables and a function that opens them. It may run that function on any number of threads at
/// once, and returns when all of them have finished.
pub type OpeningThreads = fn(usize, &(dyn Fn() + Sync));

/// The parts of a table's definition that the store needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSpec {
    /// The table's ID.
    pub id: TableId,
    /// The table's keyspace. Received sets are kept per keyspace.
    pub keyspace: KeyspaceId,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// How much older than its HLC timestamp a write's cell timestamp may be, in seconds.
    pub lateness_s: u32,
    /// How its files are compacted.
    pub compaction: CompactionOptions,
    /// How much CPU time is spent to save disk space.
    pub space: SpaceOptions,
    /// Whether the table has all its data, or is still being loaded.
    pub content: Content,
    /// The types and orders of the clustering columns, which determine whether a read is of a single row.
    pub clustering: Vec<(Type, Order)>,
    /// Column ids and type codes, written into each SSTable so that it can be read by itself.
    pub columns: Vec<(ColumnId, Type)>,
    /// The columns that are not dropped, or `None` if no column was ever dropped. Code that rewrites data omits the
    /// other columns ([`trefoil_model::codec::EncodedRow::without_dropped`]).
    pub live: Option<LiveColumns>,
    /// The table's name and definition, which are recorded in snapshots.
    pub label: TableLabel,
}

/// The table options that trade CPU time for disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceOptions {
    /// The compression of new files. `None` leaves the choice to the store.
    pub compression: Option<Compression>,
    /// The disk space that compaction aims to stay below, in percent of the live data. `None` turns that off.
    pub goal_percent: Option<u32>,
}

impl SpaceOptions {
    /// The choices in a table's options.
    pub fn of(options: &TableOptions) -> SpaceOptions {
        SpaceOptions { compression: options.compression(), goal_percent: options.space_goal_percent() }
    }
}

impl Default for SpaceOptions {
    fn default() -> SpaceOptions {
        SpaceOptions::of(&TableOptions::default())
    }
}

/// Whether a table has all its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Content {
    /// The table has all its data.
    #[default]
    Whole,
    /// The table is being loaded ([`Store::load`]). Later data may be older than existing data, so nothing is purged.
    Loading,
}

/// Statistics of a store, for status output and metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Bytes in log segments that a start would replay.
    pub log_bytes: u64,
    /// Bytes in log segments that are retained only for other replicas or for archiving.
    pub log_kept_bytes: u64,
    /// Bytes of the log that are not yet archived, if archiving is enabled.
    pub log_unarchived_bytes: u64,
    /// Log segments that were removed before they were archived, since the start. Each leaves a gap in the archive.
    pub log_unarchived_lost: u64,
    /// Bytes held by all memtables.
    pub memtable_bytes: u64,
    /// Memtables that wait for their flush.
    pub memtables_frozen: u64,
    /// Live SSTables.
    pub sstables: u64,
    /// The size of the live SSTables, in bytes.
    pub sstable_bytes: u64,
    /// Bytes of decoded blocks in the cache.
    pub cache_bytes: u64,
    /// Block reads that were served from the cache.
    pub cache_hits: u64,
    /// Block reads that missed the cache.
    pub cache_misses: u64,
    /// Flushes done since the start.
    pub flushes: u64,
    /// Compactions done since the start.
    pub compactions: u64,
    /// Partitions that exceeded the warning threshold when they were written to a file.
    pub large_partitions: u64,
    /// SSTables that are in the manifest but quarantined, and therefore not read.
    pub sstables_quarantined: u64,
    /// Keyspace vnodes that await a rebuild from other replicas, and are not read here until then.
    pub slices_withdrawn: u64,
    /// Snapshots, damaged ones included.
    pub snapshots: u64,
    /// Bytes of files that only snapshots hold. Removing all snapshots would free them.
    pub snapshot_only_bytes: u64,
    /// Dropped tables whose data has not been removed yet.
    pub tables_leaving: u64,
}

/// All tables of a node.
///
/// Locks, in nesting order: `snapshots.changing`, `flushing` or `compacting`, `manifest`, `memory.leaving`,
/// `memory.change_logs`, a table's, its change log's, `memory.mutation_ids`; `compacting`, `log`,
/// `memory.mutation_ids`.
pub struct Store {
    vfs: Arc<dyn Vfs>,
    options: StoreOptions,
    identity: Identity,
    /// The in-memory state that results from the log's records.
    memory: Memory,
    log: Mutex<CommitLog>,
    last_log_status: Mutex<LogStatus>,
    manifest: Mutex<Manifest>,
    files: Files,
    /// Held during a flush, so that only one runs at a time.
    flushing: Mutex<()>,
    compacting: Compacting,
    reclaimer: Reclaimer,
    /// Whether rewrites that drop foreign data must wait.
    is_moving: AtomicBool,
    flushes: AtomicU64,
    compactions: AtomicU64,
    loads: AtomicU64,
    changed_rows: ChangedRows,
    snapshots: Snapshots,
    scrub: Scrub,
    /// The lock on the data directory. It is the last field, so that it is released last.
    _lock: Box<dyn Lock>,
}

impl Store {
    /// Sets the size above which a partition is reported, in the log and in [`StoreStatus`], when a flush or a
    /// compaction writes it.
    pub fn watch_partitions(&self, bytes_warn: u64, rows_warn: u64) {
        self.files.partitions.watch(bytes_warn, rows_warn);
    }

    /// The directory that holds the store's files.
    pub fn directory(&self) -> &Path {
        &self.options.directory
    }

    /// Statistics for status output and metrics.
    pub fn status(&self) -> StoreStatus {
        let log = LogStatus::of(&self.log.lock());
        self.status_with(&log)
    }

    fn status_with(&self, log: &LogStatus) -> StoreStatus {
        let (cache_bytes, cache_hits, cache_misses) = self.files.cache.usage();
        let mut status = StoreStatus {
            cache_bytes,
            cache_hits,
            cache_misses,
            flushes: self.flushes.load(Ordering::Relaxed),
            compactions: self.compactions.load(Ordering::Relaxed),
            large_partitions: self.files.partitions.large(),
            ..StoreStatus::default()
        };

        (status.log_bytes, status.log_kept_bytes) = (log.bytes, log.kept_bytes);
        (status.log_unarchived_bytes, status.log_unarchived_lost) = (log.unarchived_bytes, log.unarchived_lost);
        status.slices_withdrawn = self.memory.withdrawn.load().len() as u64;
        status.tables_leaving = self.memory.leaving.lock().len() as u64;
        let snapshots = self.snapshots.list();
        status.snapshots = (snapshots.whole.len() + snapshots.damaged.len()) as u64;

        let views: Vec<_> = self.memory.holders().iter().map(|table| (table.spec().id, table.view())).collect();
        for (_, view) in &views {
            status.memtable_bytes += view.memtable_bytes();
            status.memtables_frozen += view.frozen.len() as u64;
            status.sstables_quarantined += view.quarantined.len() as u64;
            status.sstables += view.files.len() as u64;
            status.sstable_bytes += view.files.bytes();
        }

        status.snapshot_only_bytes = self.snapshots.only_bytes(&snapshots, &views);
        status
    }
}
