//! One node's restore task: loads the vnodes that the node owns from the bucket into its store.
//!
//! `start` checks the order and spawns the task's thread. `job` is the main path of that thread, and `workers` runs its
//! steps concurrently. The steps load these kinds of data:
//!
//! ```text
//!   files   one copy suffices: its blocks are copied; otherwise all copies are merged ┐
//!   logs    records ─► memtables ─────────────────────────────────────────────────────┴─► new SSTables ─► checkpoint
//!   origins first, in the same way: the earlier loads whose data the backup lacks
//!   extras  then the parts of open logged batches, and salvaged writes
//! ```
//!
//! An instant restore loads the logs and the extras first, and the files while the tables serve (`instant`).
//!
//! The driver sends every node the same [`Order`] and polls its progress. After a restart or a failure, a task resumes
//! from its checkpoint when it is restarted. SSTables are always rewritten, because table IDs, owners and vnodes
//! differ from the backup's.
//!
//! **Invariants:** data is live before the checkpoint lists it. Loading twice changes nothing. All nodes read the same
//! objects, also after a restart. The result is the merge of all copies and logs at the point in time, tombstones
//! included, and nothing is purged meanwhile. A damaged object stops the task, is named in the error, and is not
//! loaded, unless the plan skips its damage.

mod budget;
mod extras;
mod failure;
mod files;
mod instant;
mod job;
mod logs;
mod order;
mod origins;
mod sample;
mod start;
#[cfg(test)]
mod tests;
mod workers;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil_backup::objects::layout;
use trefoil_backup::restore::{CheckpointFile, OwnedError};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_s3::repository::Connect;
use trefoil_s3::{Limits, Location, ObjectStore, S3};
use trefoil_storage::store::Store;
use trefoil_storage::vfs::Vfs;
use uuid::Uuid;

use crate::foreground::Foreground;

pub use self::order::Order;
pub(crate) use self::order::OrderError;
use failure::Failure;
use order::PlannedLogsError;

/// The number of damaged log chunks that are remembered after their tasks have ended.
const DAMAGED_CHUNKS_MAX: usize = 64;

/// Connects restore tasks to buckets.
pub trait Buckets: Send + Sync + 'static {
    /// Connects to a bucket.
    fn open(&self, location: Location, limits: Limits) -> BoxFuture<'_, trefoil_s3::Result<Arc<dyn ObjectStore>>>;
}

/// Real S3 buckets, with the credentials of this process.
pub struct S3Buckets;

impl Buckets for S3Buckets {
    fn open(&self, location: Location, limits: Limits) -> BoxFuture<'_, trefoil_s3::Result<Arc<dyn ObjectStore>>> {
        Box::pin(async move {
            // The reads of an instant restore ask for few attempts, because a client is waiting.
            let is_urgent = limits.attempts < Limits::default().attempts;
            let finish = move |client: S3| Arc::new(if is_urgent { client } else { client.briefly_patient() }) as _;
            Connect::s3_as(limits, None, finish).open(location).await
        })
    }
}

/// The handles that restore tasks use.
pub struct TaskContext {
    /// The file system of the checkpoints.
    pub vfs: Arc<dyn Vfs>,
    /// The directory of the checkpoints.
    pub directory: PathBuf,
    /// The store that the data is loaded into.
    pub store: Arc<Store>,
    /// This node's ID.
    pub node: NodeId,
    /// The runtime of the requests to buckets.
    pub runtime: Handle,
    /// Opens the buckets that the data is read from.
    pub buckets: Arc<dyn Buckets>,
    /// Throttles the tasks while requests are delayed.
    pub foreground: Arc<Foreground>,
}

/// The restore tasks that this node was ordered to run since it started.
pub struct RestoreTasks {
    context: Arc<TaskContext>,
    all: Mutex<BTreeMap<Uuid, Arc<Task>>>,
    /// The damaged log chunks that have stopped tasks which are now removed, the oldest first.
    damaged_chunks: Mutex<VecDeque<String>>,
}

/// Why a task cannot be started or removed. A task that stops after its start has a [`Failure`] instead.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskError {
    #[error(transparent)]
    Metadata(#[from] OwnedError),
    #[error(transparent)]
    Plan(#[from] PlannedLogsError),
    /// The store refuses to load or attach a table, or a checkpoint cannot be read or removed.
    #[error(transparent)]
    Store(#[from] trefoil_model::Error),
    #[error("restore {restore} was already started with different parameters; cancel it first")]
    OtherOrder { restore: Uuid },
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

/// This node's task of one restore.
struct Task {
    restore: Uuid,
    order: [u8; 32],
    stop: AtomicBool,
    standing: Mutex<Standing>,
    progress: Progress,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The state of a task.
#[derive(Debug, Clone)]
enum Standing {
    Running,
    Done,
    Stopped(Failure),
}

/// The progress counters of a task.
#[derive(Debug, Default)]
struct Progress {
    steps: AtomicU64,
    steps_done: AtomicU64,
    bytes_fetched: AtomicU64,
    requests: AtomicU64,
    bytes_loaded: AtomicU64,
    records: AtomicU64,
    instant: instant::InstantProgress,
}

impl RestoreTasks {
    /// Creates an empty set of tasks.
    pub fn new(context: TaskContext) -> RestoreTasks {
        RestoreTasks { context: Arc::new(context), all: Mutex::default(), damaged_chunks: Mutex::default() }
    }

    /// The runtime of the requests to buckets.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.context.runtime
    }

    /// The progress of a task.
    pub fn look(&self, restore: Uuid) -> v1::RestoreShare {
        self.all.lock().get(&restore).map(|task| task.report()).unwrap_or_default()
    }

    /// The key of the damaged object that has stopped a task, or that a running instant restore found most recently.
    pub(super) fn damaged_object(&self, restore: Uuid) -> Option<String> {
        let task = self.all.lock().get(&restore).cloned()?;
        match &*task.standing.lock() {
            Standing::Stopped(failure) => failure.damaged_object().map(str::to_owned),
            Standing::Running | Standing::Done => task.progress.instant.damaged_object(),
        }
    }

    fn damaged_chunk(&self, restore: Uuid) -> Option<String> {
        self.damaged_object(restore).filter(|key| layout::parse_chunk(key).is_some())
    }

    /// The keys of the damaged log chunks that have stopped recent tasks. A read-only bucket has no record of them.
    pub(super) fn damaged_chunks(&self) -> Vec<String> {
        let restores: Vec<Uuid> = self.all.lock().keys().copied().collect();
        let mut keys: Vec<String> = restores.into_iter().filter_map(|restore| self.damaged_chunk(restore)).collect();
        keys.extend(self.damaged_chunks.lock().iter().cloned());
        keys
    }

    /// Stops a task if it is running, and removes its checkpoint. Blocks until its threads have ended.
    pub(crate) fn remove(&self, restore: Uuid) -> Result<(), TaskError> {
        if let Some(key) = self.damaged_chunk(restore) {
            let mut remembered = self.damaged_chunks.lock();
            remembered.push_back(key);
            if remembered.len() > DAMAGED_CHUNKS_MAX {
                remembered.pop_front();
            }
        }

        let task = self.all.lock().get(&restore).cloned();
        if let Some(task) = &task {
            task.halt();
        }

        let file = CheckpointFile::new(self.context.vfs.clone(), self.context.directory.clone(), restore);
        file.remove()?;
        origins::remove_checkpoints(&self.context, restore)?;

        let mut all = self.all.lock();
        // Keep a task that was started again meanwhile.
        if let (Some(task), Some(present)) = (task, all.get(&restore))
            && Arc::ptr_eq(&task, present)
        {
            all.remove(&restore);
        }
        Ok(())
    }

    /// Stops a task, which continues from its checkpoint when it is begun again. Blocks until its threads have ended.
    pub(super) fn interrupt(&self, restore: Uuid) {
        let task = self.all.lock().get(&restore).cloned();
        if let Some(task) = &task {
            task.halt();
        }
    }

    /// Stops all tasks, which resume when they are ordered again. Blocks until their threads have ended.
    pub fn stop(&self) {
        let all: Vec<Arc<Task>> = self.all.lock().values().cloned().collect();
        for task in &all {
            task.stop.store(true, Ordering::Relaxed);
        }
        for task in &all {
            task.halt();
        }
    }
}

impl Task {
    fn report(&self) -> v1::RestoreShare {
        let Progress { steps, steps_done, bytes_fetched, requests, bytes_loaded, records, instant } = &self.progress;
        let of = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let mut reported = v1::RestoreShare {
            steps: of(steps),
            steps_done: of(steps_done),
            bytes_fetched: of(bytes_fetched),
            requests: of(requests),
            bytes_loaded: of(bytes_loaded),
            records: of(records),
            ..v1::RestoreShare::default()
        };
        instant.describe(&mut reported);

        match &*self.standing.lock() {
            Standing::Running => reported.set_state(v1::RestoreShareState::Running),
            Standing::Done => reported.set_state(v1::RestoreShareState::Done),
            Standing::Stopped(failure) => {
                reported.set_state(v1::RestoreShareState::Stopped);
                (reported.error, reported.retry) = (failure.reason.clone(), failure.may_retry());
            }
        }
        reported
    }

    /// Asks the task to stop, and waits for its thread to end.
    fn halt(&self) {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(restore = %self.restore, "a restore thread panicked");
        }
    }
}
