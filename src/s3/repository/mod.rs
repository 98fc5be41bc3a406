//! One cluster's backups in a bucket: reading them, and the maintenance tools that need no running cluster.
//!
//! ```text
//!   Repository        fetches, decodes and validates the cluster's objects
//!     backup_index    the list of backups, from the index or else from the manifests
//!     buckets/        the same across the buckets of several regions
//!     connect         opens other locations
//!     selection       chooses the base backup
//!     empty_backup    the base of times before the first backup
//!     point_in_time   the backup, logs and replica copies that make up a point in time
//!     logs/           each node's commit log: its chunks, their summaries, its end, and open batches
//!     removal         the moment just before a TRUNCATE, a DROP or a rewind's swap
//!     losses          the losses that a point in time shows, and the last complete time before each
//!     salvage         the log chunks beyond the latest consistent time
//!     file_check      whether the SSTables of a backup exist, for a plan and before a manifest is written
//!     past/           the hazards of a point in time; the only way to a reader
//!     read/           a table or some of its partitions at that time: merged SSTables, log records, or both
//!     origins/        the earlier loads whose data a backup lacks, and the markers that keep them
//!     seed            one replica's copy, for loading a new region
//!     sizes           the size of the SSTables and logs in the bucket
//!     inventory       the objects that a restore of some tables may read
//!     loss_reports    the records by which an operator acknowledges an emptied bucket
//!     discovery       finds the clusters that have backups in a bucket
//!     clones          the traces of another cluster with the same ID
//!     successors      the clusters that have replaced this one
//!     jobs            its public methods that start the jobs below
//!
//!   Verifier          verify: checks that a backup is intact; file_pass divides its SSTables into passes
//!   Pruner            prune/: deletes objects that no retained backup needs, under a lease that a mirror takes too
//!   MirrorRun         mirror/: copies all backups to another bucket, and repairs each bucket from the other
//!   Locker            locker: extends Object Lock on the objects that backups depend on
//!   DamageRecords     damage: records and repairs damaged objects
//!   Maintenance       maintenance: when prune and the mirrors last ran
//! ```
//!
//! **Invariant:** an object that is damaged, belongs to another cluster or has a newer format is never used, and the
//! error names it.

mod backup_index;
mod buckets;
mod clones;
mod connect;
mod damage;
mod discovery;
mod empty_backup;
mod file_check;
mod file_pass;
mod index_files;
mod inventory;
mod jobs;
mod listing;
mod locker;
mod logs;
mod loss_reports;
mod losses;
mod maintenance;
mod mirror;
mod origins;
mod past;
mod point_in_time;
mod prune;
mod read;
mod removal;
mod salvage;
mod seed;
mod selection;
mod sizes;
mod successors;
#[allow(clippy::disallowed_methods, reason = "they test the reader itself")]
#[cfg(test)]
mod tests;
mod verify;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::{ListedPart, LogChunk, LogChunkHead, Manifest, Part, RequiredRegions, layout};
pub use trefoil_backup::restore::{CHOICE_VERSION, Extract, Source, Wanted};
use trefoil_meta::metadata::Removed;
use trefoil_model::NodeId;
use uuid::Uuid;

use self::backup_index::DerivedEntries;
pub use self::backup_index::{FoundIndex, IndexFault};
use self::buckets::Extent;
pub use self::buckets::{BucketId, BucketList, Buckets, ListFault, ListedBucket, Stay, StoredList};
pub use self::clones::Writers;
pub use self::connect::Connect;
pub use self::damage::DamageRecords;
pub use self::discovery::{Discovery, FoundCluster, Overview, Restorable, describe_clusters, discover};
pub use self::file_check::{BadFile, FileCounts};
pub use self::inventory::BackupFile;
use self::jobs::JobOptions;
pub use self::locker::Locks;
pub use self::logs::chunks::LogChunks;
pub use self::maintenance::{JobReview, Maintenance, Overdue};
pub use self::mirror::follow::{Follow, FollowEvent};
pub use self::mirror::{Mirror, Mirrored};
pub use self::origins::{ORIGINS_MAX, Origin, OriginTable};
pub use self::past::{Cleared, Past, Reading, Refused};
pub use self::point_in_time::Moment;
pub use self::prune::report::PruneCounts;
pub use self::prune::{DELETION_DELAY_US, Prune, Pruned};
pub use self::read::TableAt;
use self::read::bypass::Bypass;
pub use self::read::partitions::{PartitionAt, PartitionReader};
pub use self::read::undo::UndoSource;
pub use self::selection::When;
pub use self::sizes::Sizes;
pub use self::verify::{Thoroughness, Verified};
use crate::concurrent::try_all;
use crate::{Below, Class, Error, ObjectStore, Result};

/// How much of a log chunk is fetched to read its header. It is nearly always enough.
const HEAD_BYTES: u64 = 64 << 10;

/// The maximum number of concurrent requests of one listing or check.
pub(crate) const AT_ONCE: usize = 16;

/// The [limit](crate::Limits::requests_at_once) that suits plans and prunes. At 25 ms each, these are about as many
/// requests as S3 serves for one prefix.
pub const REQUESTS_AT_ONCE: usize = 128;

/// Decodes the object at a key.
type Decode<T> = fn(&str, &Bytes) -> trefoil_model::Result<T>;

/// The objects of one cluster.
#[derive(Clone)]
pub struct Repository {
    store: Arc<dyn ObjectStore>,
    /// The objects of all clusters under the same prefix.
    bucket: Arc<dyn ObjectStore>,
    connect: Option<Connect>,
    extent: Extent,
    cluster: Uuid,
    bypass: Arc<Bypass>,
    derived_entries: Arc<DerivedEntries>,
    /// Whether a check has found the index outdated.
    has_outdated_index: Arc<AtomicBool>,
    /// Only passed on to jobs; no read depends on them.
    job_options: JobOptions,
    summarizes: bool,
    is_lean: bool,
    /// SSTables of one pass of verify or mirror.
    files_max: usize,
    required: RequiredRegions,
    removed: Option<Removed>,
}

impl Repository {
    /// The objects of `cluster` in `bucket`.
    pub fn new(bucket: Arc<dyn ObjectStore>, cluster: Uuid) -> Repository {
        let store = Arc::new(Below::new(bucket.clone(), &layout::cluster_prefix(cluster)));
        Repository {
            store,
            bucket,
            connect: None,
            extent: Extent::default(),
            cluster,
            bypass: Arc::default(),
            derived_entries: Arc::default(),
            has_outdated_index: Arc::default(),
            job_options: JobOptions::default(),
            summarizes: false,
            is_lean: false,
            files_max: file_pass::FILES_MAX,
            required: RequiredRegions::default(),
            removed: None,
        }
    }

    /// Makes [`Repository::moment_of`] accept a time that only the archives of these regions reach.
    /// [`Moment::missing`] then describes the data that may be missing.
    #[must_use]
    pub fn with_required_regions(self, required: RequiredRegions) -> Repository {
        Repository { required, ..self }
    }

    /// A view of the same objects, for plans. Its points in time are checked in the same way, but list no SSTables and
    /// only the last chunks of each log, so their size depends on neither. **No table can be read from them.**
    #[must_use]
    pub fn summarizing(&self) -> Repository {
        Repository { summarizes: true, ..self.clone() }
    }

    /// A view of the same objects, for reading tables in bounded memory. Its points in time list no SSTables and only
    /// the last chunks of each log. **Only [`TableAt::rows`], [`TableAt::files`] and [`TableAt::records`] can read from
    /// them.**
    #[must_use]
    pub fn lean(self) -> Repository {
        Repository { is_lean: true, ..self }
    }

    /// The cluster's ID.
    pub fn cluster(&self) -> Uuid {
        self.cluster
    }

    /// The cluster's objects, under the keys of [`layout`].
    pub fn store(&self) -> &Arc<dyn ObjectStore> {
        &self.store
    }

    /// Reads the manifest of a complete backup.
    pub async fn manifest(&self, backup: Uuid) -> Result<Manifest> {
        if backup == EMPTY_BACKUP {
            return self.empty_backup().await?.ok_or_else(|| empty_backup::begins_late(layout::LOGS));
        }

        let key = layout::backup(backup);
        let manifest = decoded(&key, Manifest::decode(&key, &self.get(&key).await?))?;
        self.check_own_cluster(&key, manifest.cluster)?;
        Ok(manifest)
    }

    /// Reads the parts of a backup, and checks each against its entry in the manifest.
    pub async fn parts(&self, manifest: &Manifest) -> Result<Vec<Part>> {
        let parts: Vec<_> = manifest.parts.iter().map(|listed| self.part(manifest.backup, listed)).collect();
        stream::iter(parts).buffered(AT_ONCE).try_collect().await
    }

    async fn part(&self, backup: Uuid, listed: &ListedPart) -> Result<Part> {
        if backup == EMPTY_BACKUP {
            return self.empty_part(listed.node).await;
        }

        let key = layout::part(backup, listed.node);
        let bytes = self.get(&key).await?;
        if trefoil_backup::objects::Listed::of(&bytes) != listed.object {
            return Err(damaged(&key, "the part does not match the manifest"));
        }

        let part = decoded(&key, Part::decode(&key, &bytes))?;
        self.check_own_cluster(&key, part.cluster)?;
        Ok(part)
    }

    /// Lists the numbers of a node's log chunks from `first` on, in ascending order.
    pub async fn chunks(&self, node: NodeId, first: u64) -> Result<Vec<u64>> {
        let prefix = layout::log_of(node);
        let mut numbers = Vec::new();
        let mut after = first.checked_sub(1).map(|before| layout::chunk(node, before));
        loop {
            let page = self.store.list(&prefix, after.as_deref()).await?;
            after = page.objects.last().map(|object| object.key.clone());
            let keys = page.objects.iter().filter_map(|object| layout::parse_chunk(&object.key));
            numbers.extend(keys.filter(|chunk| !self.bypass.avoided.contains(chunk)).map(|(_, number)| number));
            if !page.more {
                return Ok(numbers);
            }
        }
    }

    /// The highest chunk number above `after` in a node's log. It takes a logarithmic number of listings.
    pub async fn last_chunk(&self, node: NodeId, after: u64) -> Result<Option<u64>> {
        let prefix = layout::log_of(node);

        // There is a chunk numbered `low`, unless that is `after`, and none above `high`.
        let mut low = after;
        let mut high = u64::MAX;
        let mut jump = 0_u64;
        while low < high {
            let probe = low + jump.min((high - low) / 2);
            let page = self.store.list(&prefix, Some(&layout::chunk(node, probe))).await?;
            let last = page.objects.iter().rev().find_map(|listed| layout::parse_chunk(&listed.key));
            match last {
                None => (high, jump) = (probe, (probe - low) / 2),
                Some((_, last)) if page.more => (low, jump) = (last, jump.saturating_mul(2).max(1_000)),
                Some((_, last)) => (low, high) = (last, last),
            }
        }

        Ok(Some(low).filter(|number| *number > after))
    }

    /// Reads the header of a log chunk.
    pub async fn head(&self, node: NodeId, number: u64) -> Result<LogChunkHead> {
        Ok(self.head_within(node, number, HEAD_BYTES).await?.0)
    }

    /// Reads the header of a log chunk, and returns whether it lay within the first `bytes`. If not, it took another
    /// request.
    async fn head_within(&self, node: NodeId, number: u64, bytes: u64) -> Result<(LogChunkHead, bool)> {
        let key = layout::chunk(node, number);
        let mut wanted = bytes;
        loop {
            let object = self.store.first(&key, wanted).await?;
            match decoded(&key, LogChunkHead::read(&key, &object.bytes))? {
                Ok(head) => {
                    self.check_own_cluster(&key, head.cluster)?;
                    return Ok((head, wanted == bytes));
                }
                Err(needed) if needed > wanted && needed <= object.whole_bytes => wanted = needed,
                Err(_) => return Err(damaged(&key, "the object is shorter than its header")),
            }
        }
    }

    /// Reads a whole log chunk. A skipped chunk is returned without its records.
    pub async fn chunk(&self, node: NodeId, number: u64) -> Result<LogChunk> {
        let key = layout::chunk(node, number);
        if self.skipped().contains(&key) {
            return Ok(LogChunk::without_records(self.head(node, number).await?));
        }

        let chunk = decoded(&key, LogChunk::decode(&key, &self.get(&key).await?))?;
        self.check_own_cluster(&key, chunk.head.cluster)?;
        Ok(chunk)
    }

    /// Reads and decodes every object under `prefix`, in any order.
    async fn read_all<T: Send + 'static>(&self, prefix: &str, decode: Decode<T>) -> Result<Vec<T>> {
        let keys = self.keys_below(prefix).await?;
        let reads = try_all(AT_ONCE, keys.into_iter().map(|key| self.read_if_present(key, decode)));
        Ok(reads.await?.into_iter().flatten().collect())
    }

    async fn keys_below(&self, prefix: &str) -> Result<Vec<String>> {
        let listed = self.store.list_all(prefix).await?;
        Ok(listed.into_iter().map(|listed| listed.key).filter(|key| layout::Key::parse(key).is_some()).collect())
    }

    async fn read_if_present<T>(&self, key: String, decode: Decode<T>) -> Result<Option<T>> {
        let Some(object) = self.store.find(&key).await? else { return Ok(None) };
        decoded(&key, decode(&key, &object.bytes)).map(Some)
    }

    async fn get(&self, key: &str) -> Result<Bytes> {
        Ok(self.store.get(key, None).await?.bytes)
    }

    /// Refuses an object of another cluster.
    fn check_own_cluster(&self, key: &str, cluster: Uuid) -> Result<()> {
        if cluster == self.cluster {
            return Ok(());
        }
        Err(damaged(key, format!("the object belongs to cluster {cluster}, not to {}", self.cluster)))
    }
}

/// Runs `work` for the object at `key` on a blocking thread, so that it does not stall a node's async runtime.
async fn off_runtime<T: Send + 'static>(key: &str, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::new(Class::Retry, "read", key, error.to_string()))
}

/// Reports a failure to decode the object at `key` as damage.
fn decoded<T>(key: &str, outcome: trefoil_model::Result<T>) -> Result<T> {
    outcome.map_err(|error| damaged(key, error.to_string()))
}

fn damaged(key: &str, reason: impl Into<String>) -> Error {
    Error::new(Class::Damaged, "read", key, reason)
}

/// Converts an object store error to the error type of the core's readers.
fn core_error(error: &Error) -> trefoil_model::Error {
    error.clone().reading(Path::new(&error.place))
}
