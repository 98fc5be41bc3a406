//! A job that lasts as long as its call: its threads, the stream to the caller, and the retries of its requests.

pub(crate) mod keys;
mod lease;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Semaphore, mpsc};
use tonic::Code;
use trefoil_backup::restore::partitions::RowChange;
use trefoil_cluster::requests::TableView;
use trefoil_convert::row_change;
use trefoil_meta::metadata::Epoch;
use trefoil_model::cold::ColdSort;
use trefoil_model::{PartitionKey, Stamp};
use trefoil_proto::v1;

use crate::archive::errors::read_failed;
use crate::clock;
use crate::coordinate::BlockingLane;
use crate::priority::{Behind, step_back};
use lease::Lease;

/// How long a request is retried. A node restarts within that time.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(300);

/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The number of partitions that one call handles at once.
const WORKERS: usize = 16;

/// The size in bytes above which a change is shown without its values.
const ROW_SHOWN_BYTES_MAX: usize = 16 << 10;

/// The maximum number of messages queued for the caller.
const UPDATES_QUEUED: usize = 16;

/// Records in the cluster's history that partitions return to a time with this metadata. Blocks.
pub(crate) type RecordRewind = Box<dyn Fn(Epoch) -> Result<(), v1::Error> + Send + Sync>;

/// The messages to the caller. An error is the last one.
pub(crate) type Updates<P> = mpsc::Receiver<Result<P, v1::Error>>;

/// A message to the caller.
pub(crate) trait Progress: Send + 'static {
    /// Names the job in messages, and its threads.
    const JOB: &str;

    /// The message that asks whether the caller is still waiting.
    fn question() -> Self;

    fn retrying(cause: String) -> Self;
}

/// One call. Its methods block, except [`Session::unless_abandoned`].
pub(crate) struct Session<P> {
    pub(crate) lane: BlockingLane,
    caller: mpsc::Sender<Result<P, v1::Error>>,
    lease: Option<Lease>,
}

impl<P: Progress> Session<P> {
    /// Starts `work` on a thread of its own, once `running` has a free permit. The work ends when the returned receiver
    /// is dropped. `confirmations` delivers the caller's answers to lease questions, if it sends any.
    pub(crate) async fn start(
        running: &'static Semaphore,
        lane: BlockingLane,
        confirmations: Option<mpsc::Receiver<()>>,
        work: impl FnOnce(&Session<P>) -> Result<(), v1::Error> + Send + 'static,
    ) -> Result<Updates<P>, v1::Error> {
        let permit = running.acquire().await.map_err(no_thread)?;
        let (caller, receiver) = mpsc::channel(UPDATES_QUEUED);

        let work = move || {
            step_back(Behind::Short);
            let session = Session { lane, caller, lease: confirmations.map(Lease::new) };
            if let Err(error) = work(&session) {
                // The caller may have left.
                drop(session.caller.blocking_send(Err(error)));
            }
            drop(permit);
        };

        std::thread::Builder::new().name(P::JOB.to_owned()).spawn(work).map_err(no_thread)?;
        Ok(receiver)
    }

    /// Handles the items in parallel, and returns their results in order. After an error no further item is started.
    pub(crate) fn side_by_side<T: Sync, R: Send>(
        &self,
        items: &[T],
        handle: impl Fn(&T) -> Result<R, v1::Error> + Sync,
    ) -> Result<Vec<R>, v1::Error> {
        let next = AtomicUsize::new(0);
        let results = Mutex::new(Vec::new());
        let work = || {
            loop {
                let at = next.fetch_add(1, Ordering::Relaxed);
                let Some(item) = items.get(at) else { return };
                let result = handle(item);
                if result.is_err() {
                    next.store(items.len(), Ordering::Relaxed);
                }
                results.lock().push((at, result));
            }
        };

        std::thread::scope(|scope| {
            for _ in 1..WORKERS.min(items.len()) {
                // If a thread cannot be started, the work only takes longer.
                drop(std::thread::Builder::new().name(P::JOB.to_owned()).spawn_scoped(scope, work));
            }
            work();
        });

        let mut results = results.into_inner();
        results.cold_sort_by_key(|(at, _)| *at);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Fails if another command has replaced the table, or has begun to, because the job's writes would then be lost.
    pub(crate) fn check_undisturbed(&self, view: &TableView) -> Result<(), v1::Error> {
        let state = self.lane.shared().cluster.load();
        let reason = match state.not_loading(view.table.id) {
            Err(refusal) => refusal.explanation,
            Ok(()) if state.is_dropped(view.table.id) => "it was truncated, dropped or rewound meanwhile".to_owned(),
            Ok(()) => return Ok(()),
        };
        let text = format!("stopped {}ing partitions of {}: {reason}", P::JOB, view.name());
        Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::Unknown))
    }

    /// Fails once the caller has disconnected.
    pub(crate) fn proceed(&self) -> trefoil_model::Result<()> {
        if self.is_abandoned() { Err(trefoil_model::Error::Stopped) } else { Ok(()) }
    }

    /// Fails unless the caller was still waiting for this node at about the time `stamp`, which has passed.
    pub(crate) fn confirm(&self, stamp: Stamp) -> Result<(), v1::Error> {
        let ask = || self.send(P::question()).is_ok();
        if self.lease.as_ref().is_none_or(|lease| lease.covers(stamp, ask)) { Ok(()) } else { Err(abandoned()) }
    }

    pub(crate) fn send(&self, progress: P) -> Result<(), v1::Error> {
        self.caller.blocking_send(Ok(progress)).map_err(|_| abandoned())
    }

    fn is_abandoned(&self) -> bool {
        self.caller.is_closed()
    }

    pub(crate) async fn unless_abandoned<T>(
        &self,
        work: impl Future<Output = Result<T, v1::Error>>,
    ) -> Result<T, v1::Error> {
        tokio::select! {
            done = work => done,
            () = self.caller.closed() => Err(abandoned()),
        }
    }

    /// Sleeps, and fails if the caller has disconnected by then.
    pub(crate) fn pause(&self, pause: Duration) -> Result<(), v1::Error> {
        std::thread::sleep(pause);
        if self.is_abandoned() { Err(abandoned()) } else { Ok(()) }
    }

    /// Retries a request for up to `patience` while it lacks replicas or capacity. Reports the first failure to the
    /// caller.
    pub(crate) fn retrying<T>(
        &self,
        patience: Duration,
        mut request: impl FnMut() -> Result<T, v1::Error>,
    ) -> Result<T, v1::Error> {
        let give_up = clock::after(patience);
        let mut is_reported = false;
        while !self.is_abandoned() {
            let error = match request() {
                Err(error) if is_transient(&error) && clock::now() < give_up => error,
                result => return result,
            };
            if !std::mem::replace(&mut is_reported, true) {
                self.send(P::retrying(error.message))?;
            }
            self.pause(RETRY_PAUSE)?;
        }
        Err(abandoned())
    }
}

fn is_transient(error: &v1::Error) -> bool {
    matches!(error.status_code(), Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted)
}

pub(crate) fn no_thread(error: impl std::fmt::Display) -> v1::Error {
    v1::Error::new(Code::Unavailable, format!("cannot start the command's threads: {error}"), v1::Outcome::NotApplied)
}

fn abandoned() -> v1::Error {
    v1::Error::new(Code::Cancelled, "the caller has left", v1::Outcome::Unknown)
}

/// Converts a failure to read old rows. The outcome is unknown, because earlier partitions may have been written.
pub(crate) fn core_error(error: trefoil_model::Error) -> v1::Error {
    read_failed(&error, error.to_string(), v1::Outcome::Unknown)
}

/// Converts a change to the form that a plan shows.
pub(crate) fn shown_change(
    view: &TableView,
    key: &PartitionKey,
    change: &RowChange,
) -> Result<v1::RowChange, v1::Error> {
    let mut shown = row_change::to_proto(&view.table, key, change).map_err(core_error)?;
    if shown.encoded_len() > ROW_SHOWN_BYTES_MAX {
        (shown.columns, shown.is_abridged) = (Vec::new(), true);
    }
    Ok(shown)
}

/// The wall-clock second against which expiry is evaluated at an HLC timestamp.
pub(crate) fn wall_s(stamp: Stamp) -> i64 {
    clock::catch_up().wall_us(stamp).div_euclid(1_000_000)
}
