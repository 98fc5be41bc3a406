//! The threads that sync the log, flush memtables and do maintenance. Each job has its own thread, so that none delays
//! another. The compaction threads are in `compaction.rs`.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use trefoil_model::Error;
use trefoil_storage::store::{Backpressure, Store};

use crate::clock::{self, TrustedClock};
use crate::metrics::disk::LOG_SYNCS;
use crate::priority::{Behind, step_back};

/// The pause before a thread with nothing to do checks again. Compactions are found by this polling.
pub(super) const IDLE: Duration = Duration::from_secs(1);

/// The pause after a failure, because immediate retries do not fix a full disk.
pub(super) const AFTER_FAILURE: Duration = Duration::from_secs(5);

/// After filling each MiB of the log's next segment, the thread pauses for this multiple of the CPU time that it took.
/// Waiting time does not count: on a busy node the segment would then be late, and writes would wait while a short one
/// is created.
const PAUSE_FACTOR: u32 = 4;

/// Whether a wakeup ends a wait. After a failure it does not, because every refused write wakes the thread, and would
/// make it spin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WakeOn {
    Calls,
    Nothing,
}

/// The handle through which one background thread is woken and stopped.
#[derive(Default)]
pub(super) struct Background {
    state: Mutex<State>,
    ready: Condvar,
    progress: Condvar,
}

#[derive(Default)]
struct State {
    woken: bool,
    closed: bool,
    /// The error of the last attempt, if it failed.
    failure: Option<Error>,
    /// Since when a caller has waited for the present attempt.
    awaited_since: Option<std::time::Instant>,
    /// When the present attempt began.
    busy_since: Option<std::time::Instant>,
}

impl Background {
    /// Wakes the thread, because it may have work.
    pub(super) fn wake(&self) {
        let mut state = self.state.lock();
        if !state.woken {
            state.woken = true;
            self.ready.notify_one();
        }
    }

    /// Wakes the thread, and waits up to `patience` for it to make progress. It is for callers that cannot continue
    /// before a flush.
    pub(super) fn wake_and_wait(&self, patience: Duration) {
        self.wake();
        let mut state = self.state.lock();
        if !state.closed {
            state.awaited_since.get_or_insert_with(std::time::Instant::now);
            self.progress.wait_for(&mut state, patience);
        }
    }

    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.ready.notify_all();
    }

    #[cfg(test)]
    pub(super) fn is_woken(&self) -> bool {
        self.state.lock().woken
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Why the last attempt failed, until one succeeds.
    pub(super) fn failure(&self) -> Option<Error> {
        self.state.lock().failure.clone()
    }

    fn attempted(&self, outcome: &Result<(), Error>) {
        let mut state = self.state.lock();
        (state.failure, state.awaited_since) = (outcome.as_ref().err().cloned(), None);
    }

    /// How long callers of [`Background::wake_and_wait`] have been waiting without any progress.
    pub(super) fn awaited_for(&self) -> Option<Duration> {
        self.state.lock().awaited_since.map(|since| since.elapsed())
    }

    /// How long the thread's present attempt has been running.
    pub(super) fn busy_for(&self) -> Option<Duration> {
        self.state.lock().busy_since.map(|since| since.elapsed())
    }

    /// Waits up to `patience`, or until the thread is woken if `hear` allows that. Returns `false` once the handle is
    /// closed.
    pub(super) fn wait(&self, patience: Duration, hear: WakeOn) -> bool {
        let until = std::time::Instant::now() + patience;
        let mut state = self.state.lock();
        while !(state.closed || state.woken && hear == WakeOn::Calls) {
            if self.ready.wait_until(&mut state, until).timed_out() {
                break;
            }
        }
        state.woken = false;
        !state.closed
    }
}

/// The job of a background thread. It returns when there is nothing left to do.
pub(super) type Work = Box<dyn Fn(&Background, &Store, &TrustedClock) -> Result<(), Error> + Send>;

pub(super) fn start(
    name: &'static str,
    background: Arc<Background>,
    store: Arc<Store>,
    trusted: TrustedClock,
    behind: Option<Behind>,
    work: Work,
) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        if let Some(behind) = behind {
            step_back(behind);
        }

        let mut pause = (IDLE, WakeOn::Calls);
        while background.wait(pause.0, pause.1) {
            background.state.lock().busy_since = Some(std::time::Instant::now());
            let outcome = work(&background, &store, &trusted);
            background.state.lock().busy_since = None;
            background.attempted(&outcome);

            pause = match outcome {
                Ok(()) => (IDLE, WakeOn::Calls),
                Err(error) => {
                    tracing::error!(%error, "{name} failed; retrying");
                    (AFTER_FAILURE, WakeOn::Nothing)
                }
            };
        }
    })
}

/// Flushes until the memtables have room. It never waits for compaction, which would stop the writes to all tables.
pub(super) fn flush(
    background: &Background,
    store: &Store,
    trusted: &TrustedClock,
    backpressure: &Backpressure,
) -> Result<(), Error> {
    let mut due = clock::now();
    loop {
        let began = clock::now();
        if began >= due || !store.flusher().wants_flush() {
            backpressure.update(store, trusted.now_s());
            // The update visits the files of all large tables, so during many small flushes it gets only a tenth of the
            // time.
            due = began.plus_us(10 * clock::now().since_us(began));
        }

        if !store.flusher().wants_flush()
            || !store.flusher().flush_next().map_err(|error| free_space_if_full(error, store))?
        {
            return Ok(());
        }
        background.attempted(&Ok(()));
        background.progress.notify_all();
    }
}

/// If `error` is a full disk, removes the log that is kept only for other replicas. Returns `error`, or the error of
/// that removal.
fn free_space_if_full(error: Error, store: &Store) -> Error {
    let given_up = if error.is_disk_full() { store.give_up_kept_log() } else { Ok(()) };
    given_up.err().unwrap_or(error)
}

/// Syncs the records that no write has waited for, those of `periodic` tables. It runs at least once a second.
pub(super) fn sync(_: &Background, store: &Store, _: &TrustedClock) -> Result<(), Error> {
    LOG_SYNCS.time(|| store.sync()).map(|_| ())
}

/// Runs the maintenance that no request waits for: fills the log's next segment, saves quarantines, and removes the
/// data of dropped tables and expired snapshots. A failing step does not stop the others, because on a full disk those
/// that free space must still run.
pub(super) fn maintain(background: &Background, store: &Store, trusted: &TrustedClock) -> Result<(), Error> {
    let mut since = clock::thread_cpu();
    // Whatever its priority, a thread that never pauses takes a processor from all others, because the kernel wakes
    // threads on the processor where they last ran.
    let mut rest = || {
        if !background.is_closed() {
            std::thread::sleep(PAUSE_FACTOR * clock::thread_cpu().saturating_sub(since));
        }
        since = clock::thread_cpu();
    };

    let prepared = store.log_writer().prepare_log(&mut rest);
    let made_at_us = trusted.latest_us();
    let now_us = trusted.now_us();
    let tended = [
        prepared,
        store.quarantines().save_quarantines(),
        store.table_lifecycle().let_go(made_at_us),
        store.snapshotter().expire_snapshots(now_us),
    ];
    tended.into_iter().collect::<Result<(), Error>>().map_err(|error| free_space_if_full(error, store))
}
