//! The queue of records for the commit log, and the two threads that take them through its three stages.
//!
//! ```text
//!   queued ──append──► logged ──sync, if a record needs one──► insert and acknowledge
//! ```
//!
//! Each stage runs on one thread at a time, and a thread takes whichever stage is free. So one group is synced while the
//! next is appended and the previous one is inserted. Waking a thread costs more than a small group, though: under a
//! light load one thread runs all stages in turn, and a lane itself writes a small group that needs no disk I/O.
//!
//! **Invariants:**
//!
//! - Groups are inserted in log order, so a `periodic` record waits for the sync of a `commit` record before it.
//! - After a failed sync, no group beyond the synced position is inserted. It would carry the inserted position, and
//!   with it the closed timestamp, past refused records that a restart may replay.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::Handle;
use trefoil_cluster::coordinator::FailureReason;
use trefoil_model::{Error, Instant};
use trefoil_storage::commitlog::Position;
use trefoil_storage::store::Store;

use super::inserter::Inserter;
use super::log_writer::{Group, LastRefusal, LogWriter};
use super::{Refusal, WriteJob};
use crate::memory::pressure;
use crate::metrics::disk::{LOG_SYNCS, time_awaited_sync};
use crate::runtime;

/// The memory limit of all unanswered records, in bytes: as much as the log writes in some tenths of a second. While
/// the log waits for a flush, the writes of all coordinators gather here, and expired ones are dropped only when it
/// continues.
pub(crate) const LOG_QUEUE_BYTES_MAX: usize = 64 << 20;

/// No append starts while this many bytes have left the queue and are unanswered. Such records no longer expire, and
/// the memtables' budget does not count them yet.
const STARTED_BYTES_MAX: usize = 16 << 20;

/// A group ends once it has this size. The log keeps a buffer as large as its largest group.
const GROUP_BYTES: usize = 4 << 20;

/// A small group has at most this many records and bytes. For a larger one, waking another thread is worth its cost.
pub(super) const SMALL_RECORDS_MAX: usize = 16;
const SMALL_BYTES_MAX: usize = 32 << 10;

/// The capacity that the empty queue keeps, in records.
const KEPT_RECORDS_MAX: usize = 4_096;

/// An append is several times faster than a sync or an insert, so it needs no thread of its own.
const THREADS: usize = 2;

/// How often an idle log thread checks the queue without being woken. That covers a runtime which stopped before it ran
/// the task that dispatches the queue.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The records between their submission and their answer.
pub(super) struct LogQueue {
    state: Mutex<State>,
    /// One condition variable for each thread.
    ready: [Condvar; THREADS],
    refusal: LastRefusal,
}

#[derive(Default)]
struct State {
    queued: Vec<WriteJob>,
    queued_bytes: usize,
    /// The size of the groups that have left the queue and are unanswered, in any stage.
    started_bytes: usize,
    /// The groups that are appended but not inserted, in log order, each with its part of `started_bytes`.
    logged: VecDeque<(Group, usize)>,
    /// The end of the last group that needs a sync.
    wanted: Position,
    synced: Position,
    is_syncing: bool,
    /// Why a sync failed. The log accepts nothing afterwards.
    failure: Option<Error>,
    /// The writer and the inserter are taken out while a thread uses them.
    writer: Option<LogWriter>,
    inserter: Option<Inserter>,
    closed: bool,
    /// Whether the threads must exit, because the closed queue is drained or a stage has panicked.
    is_ended: bool,
}

impl State {
    fn is_idle(&self) -> bool {
        self.started_bytes == 0
    }

    fn is_queue_small(&self) -> bool {
        self.queued.len() <= SMALL_RECORDS_MAX && self.queued_bytes <= SMALL_BYTES_MAX
    }

    fn can_append(&self) -> bool {
        self.writer.is_some() && !self.queued.is_empty() && self.started_bytes < STARTED_BYTES_MAX
    }

    fn can_sync(&self) -> bool {
        !self.is_syncing && self.failure.is_none() && self.wanted > self.synced
    }

    fn can_insert(&self) -> bool {
        let is_due = |group: &Group| !group.needs_sync || group.end() <= self.synced || self.failure.is_some();
        self.inserter.is_some() && self.logged.front().is_some_and(|(group, _)| is_due(group))
    }

    /// Whether to wake a thread. A few queued records wait for the thread that is already working.
    fn needs_thread(&self) -> bool {
        match self.is_idle() {
            true => self.closed || !self.queued.is_empty(),
            false => self.can_sync() || (self.can_append() && !self.is_queue_small()),
        }
    }

    /// Takes the next group from the queue, and returns it with its size.
    fn take_group(&mut self) -> (Vec<WriteJob>, usize) {
        let mut count = 0;
        let mut bytes = 0;
        while count < self.queued.len() && bytes < GROUP_BYTES {
            bytes += memory_of(&self.queued[count]);
            count += 1;
        }

        let jobs = self.queued.drain(..count).collect();
        if self.queued.is_empty() {
            self.queued.shrink_to(KEPT_RECORDS_MAX);
        }

        self.queued_bytes -= bytes;
        self.started_bytes += bytes;
        (jobs, bytes)
    }
}

fn memory_of(job: &WriteJob) -> usize {
    job.record.bytes().len() + size_of::<WriteJob>()
}

impl LogQueue {
    pub(super) fn new(writer: LogWriter, inserter: Inserter) -> Arc<LogQueue> {
        let state = Mutex::new(State { writer: Some(writer), inserter: Some(inserter), ..State::default() });
        Arc::new(LogQueue { state, ready: Default::default(), refusal: LastRefusal::default() })
    }

    /// Starts the threads. They drop the writer and the inserter when they end.
    pub(super) fn start(self: &Arc<Self>, store: &Arc<Store>) -> std::io::Result<Vec<JoinHandle<()>>> {
        let thread = |number: usize| {
            let queue = self.clone();
            let store = store.clone();
            std::thread::Builder::new().name("log".to_owned()).spawn(move || queue.run(number, &store))
        };
        (0..THREADS).map(thread).collect()
    }

    pub(super) fn push(self: &Arc<Self>, job: WriteJob) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        if state.closed {
            return Err((FailureReason::Storage, "the node is stopping".to_owned()));
        }
        let bytes = state.queued_bytes + state.started_bytes;
        if bytes >= LOG_QUEUE_BYTES_MAX || pressure::closes_queue(bytes) {
            return Err((
                FailureReason::Overloaded,
                format!("the commit log queue is full (records: {})", state.queued.len()),
            ));
        }

        let was_small = state.is_queue_small();
        state.queued_bytes += memory_of(&job);
        state.queued.push(job);
        if state.queued.len() == 1 || (was_small && !state.is_queue_small() && !state.is_idle()) {
            drop(state);
            self.dispatch_after_current_task();
        }
        Ok(())
    }

    /// Schedules the queue to be drained once the current task yields, so that the records of one message form one
    /// group.
    fn dispatch_after_current_task(self: &Arc<Self>) {
        let Ok(handle) = Handle::try_current() else {
            self.wake_if_needed();
            return;
        };

        let queue = self.clone();
        handle.spawn(async move {
            // Other runtimes have a lower priority, and must not hold the writer while they are preempted.
            if runtime::is_lane() {
                queue.write_if_quick();
            }
            queue.wake_if_needed();
        });
    }

    fn wake_if_needed(&self) {
        let is_needed = self.state.lock().needs_thread();
        if is_needed {
            self.wake();
        }
    }

    /// Wakes a log thread, preferably the first, whose caches are warm under a light load.
    ///
    /// The lock must not be held. Its release would hand it to the woken thread, which is not running yet, and a lane
    /// with another record would spin and sleep until it is.
    fn wake(&self) {
        if !self.ready[0].notify_one() {
            self.ready[1].notify_one();
        }
    }

    /// Writes the queued records on this thread, unless that could block. Returns whether it did.
    fn write_if_quick(&self) -> bool {
        let _guard = EndOnPanic(self);
        let mut state = self.state.lock();
        let is_candidate = state.is_idle() && state.can_append() && state.is_queue_small();
        if !(is_candidate && state.writer.as_ref().is_some_and(|writer| writer.is_quick(&state.queued))) {
            return false;
        }

        // The writer stays taken out during the insert too. Otherwise the insert could wait for a log thread that
        // switches segments.
        let (Some(mut writer), Some(mut inserter)) = (state.writer.take(), state.inserter.take()) else { return false };
        let (jobs, bytes) = state.take_group();
        MutexGuard::unlocked(&mut state, || {
            if let Some(group) = writer.write(jobs, &self.refusal) {
                inserter.insert(group);
            }
        });

        state.writer = Some(writer);
        state.inserter = Some(inserter);
        state.started_bytes -= bytes;
        true
    }

    fn run(&self, number: usize, store: &Store) {
        let _guard = EndOnPanic(self);
        let mut state = self.state.lock();
        while !state.is_ended {
            if self.insert(&mut state) {
                continue;
            }

            // A sync follows the append at once, so that a steady stream of records cannot postpone it.
            let has_appended = self.append(&mut state);
            if self.sync(&mut state, store) || has_appended {
                continue;
            }

            if state.closed && state.is_idle() {
                break;
            }
            self.ready[number].wait_for(&mut state, RECHECK_INTERVAL);
        }
        self.end(&mut state);
    }

    /// Runs the slow part of a stage without the lock. Another thread takes the stages that are due meanwhile.
    fn unlocked<T>(&self, state: &mut MutexGuard<'_, State>, work: impl FnOnce() -> T) -> T {
        let needs_thread = state.needs_thread();
        MutexGuard::unlocked(state, || {
            if needs_thread {
                self.wake();
            }
            work()
        })
    }

    /// Appends the next group if one is due. Like the other two stages, it returns whether it was due.
    fn append(&self, state: &mut MutexGuard<'_, State>) -> bool {
        let is_due = state.can_append();
        let Some(mut writer) = state.writer.take_if(|_| is_due) else { return false };
        let (jobs, bytes) = state.take_group();

        match self.unlocked(state, || writer.write(jobs, &self.refusal)) {
            Some(group) => {
                if group.needs_sync {
                    state.wanted = group.end();
                }
                state.logged.push_back((group, bytes));
            }
            None => state.started_bytes -= bytes,
        }

        state.writer = Some(writer);
        true
    }

    fn sync(&self, state: &mut MutexGuard<'_, State>, store: &Store) -> bool {
        if !state.can_sync() {
            return false;
        }

        state.is_syncing = true;
        let is_awaited = state.logged.iter().any(|(group, _)| group.has_request);
        let sync = || store.sync();
        match self.unlocked(state, || if is_awaited { time_awaited_sync(sync) } else { LOG_SYNCS.time(sync) }) {
            Ok(synced) => state.synced = synced,
            Err(error) => {
                self.refusal.set(Some(&error));
                state.failure = Some(error);
            }
        }

        state.is_syncing = false;
        true
    }

    fn insert(&self, state: &mut MutexGuard<'_, State>) -> bool {
        if !state.can_insert() {
            return false;
        }
        let (Some(mut inserter), Some((group, bytes))) = (state.inserter.take(), state.logged.pop_front()) else {
            return false;
        };

        let failure = state.failure.clone().filter(|_| group.end() > state.synced);
        self.unlocked(state, || match failure {
            None => inserter.insert(group),
            Some(error) => inserter.refuse(group, &error),
        });

        state.inserter = Some(inserter);
        state.started_bytes -= bytes;
        true
    }

    fn end(&self, state: &mut State) {
        (state.is_ended, state.writer, state.inserter) = (true, None, None);
        for ready in &self.ready {
            ready.notify_one();
        }
    }

    /// The number of records that wait after the oldest unanswered group.
    pub(super) fn len(&self) -> usize {
        let state = self.state.lock();
        state.queued.len() + state.logged.iter().skip(1).map(|(group, _)| group.jobs.len()).sum::<usize>()
    }

    /// The I/O error with which the last group was refused, and when that error expires.
    pub(super) fn refusal(&self) -> Option<(Instant, Error)> {
        self.refusal.get()
    }

    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.wake_if_needed();
    }
}

/// Ends the threads after a panic in a stage, so that nothing is written after a group that was never inserted. It must
/// be dropped after the lock's guard.
struct EndOnPanic<'a>(&'a LogQueue);

impl Drop for EndOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.end(&mut self.0.state.lock());
        }
    }
}

#[cfg(test)]
mod tests;
