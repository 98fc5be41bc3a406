//! This node's archive in the backup bucket: its state, and the operations on the bucket. [`crate::features::backup::job`] runs
//! them.
//!
//! ```text
//!   files     obj/<hash>              each SSTable once
//!   log       log/<node>/<number>     the commit log, in chunks
//!   summaries summary/<node>/..       the headers and hashes of those chunks
//!   intents   one object per backup, and the index of complete backups
//!   buckets   maintenance/buckets     the buckets of other regions, if they have their own
//!   part      the list of this node's files for one backup
//!   states    metadata versions that no log chunk has recorded yet
//!   writer    maintenance/writer/..   which copy of this node's directory may change the bucket
//! ```
//!
//! Log chunks, SSTables and all other requests each have an S3 client of their own, so that no backlog of one delays
//! another. SSTables get the part of the rate limit that the others leave.
//!
//! The bucket is the only record of progress: a failed upload is never remembered as done, and a restarted node resumes
//! from the bucket's contents (B082).
//!
//! **Invariants:** a log chunk carries a closed timestamp only if it reaches the end that the log had when that
//! timestamp was closed or drained. No object is deleted, and only intents, the index and the records of
//! damage and writers change, by conditional writes. A damaged SSTable is overwritten only with bytes that match
//! its key.

mod backup_loss;
mod buckets;
mod checkpoints;
pub(crate) mod damage;
mod drills;
pub(crate) mod errors;
pub(crate) mod files;
mod intent_copies;
mod intents;
pub(crate) mod log;
mod open_gap;
mod part;
mod place;
mod rates;
mod settings;
mod states;
mod status;
mod summaries;
mod unprotected;
mod upload_pace;
pub(crate) mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::Instant;
use trefoil_backup::archive::End;
use trefoil_backup::drill::DrillLedger;
use trefoil_backup::objects::checkpoints::LogGrowth;
use trefoil_backup::objects::formats::log_summary::LogSummary;
use trefoil_backup::objects::{BackedUp, Intent, KeyspaceReach, Phase};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Identity, Stamp};
use trefoil_s3::repository::{Connect, Overdue, Repository};
use trefoil_s3::{Location, ObjectStore, S3, Traffic};
use uuid::Uuid;

use crate::foreground::Foreground;
use crate::runtime::erased::spawn_blocking;

pub(crate) use checkpoints::CHECKPOINT_VARIABLE;
pub use checkpoints::CheckpointSettings;
pub use drills::DrillSettings;
pub(crate) use intent_copies::write_copy;
pub use intents::{JobError, NewJob};
pub(crate) use part::Peers;
pub use part::{PartProgress, Stage};
pub(crate) use place::{location, place};
pub use settings::{BackupSettings, Bucket, Upload};
pub use states::States;

/// Counters since the node's start, for metrics.
#[derive(Debug, Default)]
pub struct Counts {
    /// The number of files uploaded.
    pub files: AtomicU64,
    /// The bytes of the files uploaded.
    pub file_bytes: AtomicU64,
    /// The number of log chunks uploaded.
    pub chunks: AtomicU64,
    /// The bytes of the log chunks uploaded.
    pub chunk_bytes: AtomicU64,
    /// Failures that were retried later: uploads of files and log chunks, and steps of jobs.
    pub failures: AtomicU64,
    /// Ranges of the commit log that were removed before they were archived.
    pub gaps: AtomicU64,
    /// Backups that completed while this node was driving them.
    pub complete: AtomicU64,
    /// Backups that failed while this node was driving them.
    pub failed: AtomicU64,
}

/// This node's archive in the backup bucket.
pub struct Archive {
    pub(crate) settings: BackupSettings,
    traffic: Option<Arc<Traffic>>,
    pub(crate) rates: rates::Rates,
    /// Everything under the cluster's ID.
    pub(crate) repository: Repository,
    /// The objects of the repository.
    pub(crate) bucket: Arc<dyn ObjectStore>,
    /// The same objects, for transfers of table data.
    pub(crate) bulk: Repository,
    /// The same objects, for uploads of log chunks.
    log_bucket: Arc<dyn ObjectStore>,
    /// The same objects without the writer's guard, for the records of writers.
    unguarded: Arc<dyn ObjectStore>,
    pub(crate) writer: Arc<writer::Writer>,
    pub(crate) buckets: buckets::BucketView,
    pub(crate) identity: Identity,
    /// Throttles uploads while requests are delayed.
    pub(crate) foreground: Arc<Foreground>,
    pub(crate) counts: Counts,
    /// The last log chunk, once it is known from the bucket.
    end: Mutex<Option<End>>,
    /// The chunks that this run has sent without learning the outcome, by the time at which they were made.
    attempts: Mutex<BTreeSet<Stamp>>,
    /// The number of the last chunk that is known to be of another log than this directory's; 0 if none is.
    foreign_chunk: AtomicU64,
    /// For each activity whose last attempt failed, such as uploading the log or files: since when it has been failing,
    /// and why.
    troubles: Mutex<BTreeMap<&'static str, (Instant, String)>>,
    /// The number of files that are not known to be in the bucket yet.
    files_waiting: AtomicU64,
    upload_locks: files::UploadLocks,
    /// Whether SSTables are uploaded only for backups, and from one zone.
    is_one_zone: AtomicBool,
    /// Whether the log is written faster than it is archived.
    has_log_backlog: AtomicBool,
    /// Held by each SSTable upload that starts during a log backlog, so that a saturated network serves the log.
    single_upload: tokio::sync::Mutex<()>,
    /// The number of the log chunk after the last gap that was reported.
    gap_before: AtomicU64,
    /// The timestamp through which some backup needs the log to be archived.
    wanted: AtomicI64,
    /// The drained watermark: every coordinator has finished all writes up to it.
    drained: AtomicI64,
    /// The time from which the next log chunk gets a checkpoint of logged batches.
    checkpoint_due: Mutex<Instant>,
    /// The uploaded chunks that are in no uploaded summary yet.
    summary: Mutex<Option<LogSummary>>,
    /// The log that the next checkpoint would save a restore from replaying.
    pub(crate) log_growth: Mutex<LogGrowth>,
    states: Arc<States>,
    /// The consistent cut of the newest complete full backup.
    newest: Mutex<Option<Stamp>>,
    /// The restorable time of each keyspace, as last computed.
    restorable: Mutex<Vec<KeyspaceReach>>,
    /// This node's place in the newest full backup, once the bucket has been read for it.
    pub(crate) backed_up: Mutex<Option<BackedUp>>,
    /// The bytes that this node has loaded from the bucket as part of a new region, since its start.
    pub(crate) seeded_bytes: AtomicU64,
    /// The results of this node's restore drills.
    pub(crate) drills: Mutex<DrillLedger>,
    pub(crate) damage: damage::DamageState,
    /// Whether the bucket has neither a backup nor the start of this node's log.
    pub(crate) is_emptied: AtomicBool,
    /// The alarms for prune and mirror, on the node that watches them.
    pub(crate) overdue: Mutex<Overdue>,
    /// The latest restorable time of each following mirror, on the same node.
    pub(crate) followers: Mutex<BTreeMap<String, Stamp>>,
    /// The message of the alarm `backup_unlocked`, on the node that extends Object Lock.
    pub(crate) lock_alarm: Mutex<Option<String>>,
    /// The denial that hides the bucket's locks from that node.
    pub(crate) locks_unknown: Mutex<Option<String>>,
    opened: Instant,
    pub(crate) parts: Mutex<BTreeMap<Uuid, PartProgress>>,
    /// The intents as they were last read or written. The intent of a backup that has ended never changes again.
    known: Mutex<BTreeMap<Uuid, Intent>>,
    /// Backups that have ended although their intents could not be changed, with phase and reason.
    unrecorded: Mutex<BTreeMap<Uuid, (Phase, String)>>,
    emptiness: Mutex<status::Emptiness>,
    jobs: Mutex<JoinSet<()>>,
    /// The runtime on which SSTables are uploaded.
    pub(crate) upload_runtime: OnceLock<Handle>,
}

impl Archive {
    /// Creates the S3 client, without making a request. `states` holds the metadata versions that await archiving.
    pub async fn open(
        mut settings: BackupSettings,
        identity: Identity,
        foreground: Arc<Foreground>,
        states: States,
    ) -> trefoil_s3::Result<Archive> {
        let encryption = settings.bucket.encryption();
        let mut limited = Vec::new();
        let mut bytes_per_s = None;

        let (clients, traffic): ([Arc<dyn ObjectStore>; 3], _) = match &mut settings.bucket {
            Bucket::At(location, limits) | Bucket::Encrypted(location, limits, _) => {
                let s3 = S3::connect(location.clone(), limits.clone(), None).await?.with_encryption(encryption);
                // The endpoint may come from this node's environment; clients that ask for the location need it too.
                location.clone_from(s3.location());
                let traffic = s3.traffic().clone();
                let clients = [s3.overtaking()?, s3.overtaking()?, s3].map(Arc::new);
                bytes_per_s = limits.bytes_per_s;
                limited.extend(clients.iter().cloned());
                (clients.map(|s3| s3 as Arc<dyn ObjectStore>), Some(traffic))
            }
            Bucket::Given(store) => ([store.clone(), store.clone(), store.clone()], None),
        };

        let writer = Arc::new(writer::Writer::new(states.writer_marks.clone()));
        let unguarded = Repository::new(clients[1].clone(), identity.cluster).store().clone();
        let [repository, log, bulk] = clients.map(|client| Repository::new(writer.guard(client), identity.cluster));

        let guard = writer.clone();
        let connect = Connect::s3_as(settings.bucket.limits(None), None, |client| Arc::new(client));
        let connect = connect.wrapped(move |store| guard.guard(store)).cached();
        Ok(Archive {
            buckets: buckets::BucketView::new(connect, matches!(settings.bucket, Bucket::Given(_))),
            rates: rates::Rates::new(limited, bytes_per_s, settings.drill.mib_per_s << 20),
            settings,
            traffic,
            bucket: repository.store().clone(),
            repository,
            bulk,
            log_bucket: log.store().clone(),
            unguarded,
            writer,
            identity,
            foreground,
            counts: Counts::default(),
            end: Mutex::default(),
            attempts: Mutex::default(),
            foreign_chunk: AtomicU64::default(),
            troubles: Mutex::default(),
            files_waiting: AtomicU64::default(),
            upload_locks: files::UploadLocks::default(),
            is_one_zone: AtomicBool::default(),
            has_log_backlog: AtomicBool::default(),
            single_upload: tokio::sync::Mutex::default(),
            gap_before: AtomicU64::default(),
            wanted: AtomicI64::default(),
            drained: AtomicI64::default(),
            checkpoint_due: Mutex::new(Instant::now()),
            summary: Mutex::default(),
            log_growth: Mutex::default(),
            states: Arc::new(states),
            newest: Mutex::default(),
            restorable: Mutex::default(),
            backed_up: Mutex::default(),
            seeded_bytes: AtomicU64::default(),
            drills: Mutex::default(),
            damage: damage::DamageState::default(),
            is_emptied: AtomicBool::default(),
            overdue: Mutex::default(),
            followers: Mutex::default(),
            lock_alarm: Mutex::default(),
            locks_unknown: Mutex::default(),
            opened: Instant::now(),
            parts: Mutex::default(),
            known: Mutex::default(),
            unrecorded: Mutex::default(),
            emptiness: Mutex::default(),
            jobs: Mutex::default(),
            upload_runtime: OnceLock::new(),
        })
    }

    /// The bucket's location, unless it exists only in this process.
    pub fn location(&self) -> Option<&Location> {
        match &self.settings.bucket {
            Bucket::At(location, _) | Bucket::Encrypted(location, ..) => Some(location),
            Bucket::Given(_) => None,
        }
    }

    /// New clients of all buckets that retry for minutes, with a rate limit of their own.
    pub(crate) async fn patient_repository(&self, bytes_per_s: Option<NonZeroU64>) -> trefoil_s3::Result<Repository> {
        let Some(location) = self.location() else { return Ok(self.repository.clone()) };
        let connect = Connect::s3(self.settings.bucket.limits(bytes_per_s), None);
        let own = connect.open_with(location.clone(), self.settings.bucket.encryption()).await?;
        Ok(self.spanning(Repository::new(self.writer.guard(own), self.identity.cluster), connect).await)
    }

    /// The settings.
    pub fn settings(&self) -> &BackupSettings {
        &self.settings
    }

    /// The counts of requests to the bucket since the start, if they are known.
    pub fn traffic(&self) -> Option<&Traffic> {
        self.traffic.as_deref()
    }

    /// The counters since the start.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Records a cluster state before requests are served with it. Every write that is coordinated under it has a
    /// timestamp after `applied_at`. If this fails, the state must not be used. Blocks.
    pub fn learned(&self, state: &ClusterState, applied_at: Stamp) -> trefoil_model::Result<()> {
        self.is_one_zone.store(self.settings.upload.is_one_zone(state), Ordering::Relaxed);
        self.emptiness.lock().observe(state);
        self.states.learn(state, applied_at)
    }

    /// Whether SSTables are uploaded only for backups, and from one zone.
    pub(crate) fn is_one_zone(&self) -> bool {
        self.is_one_zone.load(Ordering::Relaxed)
    }

    /// The gap in this node's log that awaits a backup.
    pub(crate) fn open_gap(&self) -> &open_gap::OpenGap {
        &self.states.open_gap
    }

    /// The loss of the bucket's contents that awaits an operator's acknowledgement.
    pub(crate) fn backup_loss(&self) -> &backup_loss::BackupLoss {
        &self.states.backup_loss
    }

    /// The restored tables that await a backup.
    pub(crate) fn unprotected(&self) -> &unprotected::Unprotected {
        &self.states.unprotected
    }

    /// Aborts the archive's running jobs. Unfinished work continues at the next start.
    pub fn stop(&self) {
        self.jobs.lock().abort_all();
    }

    pub(crate) fn start(&self, job: impl Future<Output = ()> + Send + 'static) {
        let mut jobs = self.jobs.lock();
        while jobs.try_join_next().is_some() {}
        jobs.spawn(job.boxed());
    }

    /// Starts a job once this node is the archive's writer.
    pub(crate) fn start_as_writer(&self, job: impl Future<Output = ()> + Send + 'static) {
        let (writer, job) = (self.writer.clone(), job.boxed());
        self.start(async move {
            writer.until_granted(true).await;
            job.await;
        });
    }

    pub(crate) fn failed(&self, what: &'static str, error: String) {
        self.counts.failures.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(error, "{what} failed; retrying");
        self.set_trouble(what, error);
    }

    fn set_trouble(&self, what: &'static str, error: String) {
        self.troubles.lock().entry(what).or_insert_with(|| (Instant::now(), String::new())).1 = error;
    }

    pub(crate) fn succeeded(&self, what: &'static str) {
        self.troubles.lock().remove(what);
    }

    /// For how long the activity `what` has been failing, and why.
    pub(crate) fn trouble(&self, what: &'static str) -> Option<(Duration, String)> {
        self.troubles.lock().get(what).map(|(since, error)| (since.elapsed(), error.clone()))
    }
}

/// Runs work that may block on a lock or the disk.
pub(crate) async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> trefoil_model::Result<T> + Send + 'static,
) -> Result<T, StepError> {
    match spawn_blocking(work).await {
        Ok(done) => Ok(done?),
        Err(error) => Err(StepError::Panicked(error.to_string())),
    }
}

/// Why a step did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Bucket(#[from] trefoil_s3::Error),
    #[error(transparent)]
    Store(#[from] trefoil_model::Error),
    #[error("a backup task was aborted: {0}")]
    Panicked(String),
    #[error("object {0} has {1} bytes in the bucket; expected {2}")]
    OtherLength(String, u64, u64),
    #[error("SSTable {0} was removed from this node before it was uploaded")]
    FileGone(Uuid),
    #[error("SSTable {0} is damaged on this node")]
    Damaged(Uuid),
    #[error("the end of the archived commit log has not been read from the bucket yet")]
    LogUnknown,
    #[error("{0}")]
    Intent(String),
    #[error("the bucket refuses conditional writes, which backups need: {0}")]
    Refused(trefoil_s3::Error),
    #[error("log chunk {0} is missing from the bucket")]
    ChunkGone(u64),
    #[error("{0}")]
    Displaced(String),
    #[error("{0} is unavailable")]
    Unavailable(String),
}
