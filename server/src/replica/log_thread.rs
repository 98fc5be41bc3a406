//! The queue of records for the commit log, and the thread that drains it.
//!
//! Waking a thread costs more than a small append. So if the log thread is idle and an append needs no disk I/O, the
//! lane that queued the records writes them itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use trefoil::Error;
use trefoil::coordinator::FailureReason;
use trefoil::model::Instant;

use super::log_writer::LogWriter;
use super::{Refusal, WriteJob};
use crate::runtime;

/// Bytes of records that may wait for the log thread: what it writes in some tenths of a second. While it waits for a
/// flush, the writes of all coordinators gather here, and those that were given up are only dropped when it goes on.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// How often the idle log thread checks the queue without being woken.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Records that wait for the log thread.
#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    ready: Condvar,
    /// Locked before `state`, and held from taking a group until it is written, so groups keep their order.
    writer: Mutex<Option<LogWriter>>,
    len: AtomicUsize,
    refusal: Mutex<Option<(Instant, Error)>>,
}

#[derive(Default)]
struct State {
    jobs: Vec<WriteJob>,
    bytes: usize,
    closed: bool,
}

impl LogQueue {
    pub(super) fn push(self: &Arc<Self>, job: WriteJob) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        if state.closed {
            return Err((FailureReason::Storage, "the node is stopping".to_owned()));
        }
        if state.bytes >= QUEUE_BYTES_MAX {
            return Err((
                FailureReason::Overloaded,
                format!("the commit log queue is full (records: {})", state.jobs.len()),
            ));
        }
        state.bytes += job.record.bytes().len();
        state.jobs.push(job);
        self.len.store(state.jobs.len(), Ordering::Relaxed);
        if state.jobs.len() == 1 {
            self.dispatch_after_current_task();
        }
        Ok(())
    }

    /// Has the queue drained once the current task yields, so that the records of one message form one group.
    fn dispatch_after_current_task(self: &Arc<Self>) {
        let Ok(handle) = Handle::try_current() else {
            self.ready.notify_one();
            return;
        };
        let queue = self.clone();
        handle.spawn(async move {
            // Other runtimes have a lower priority, and must not hold the writer while they are preempted.
            if !(runtime::is_lane() && queue.write_if_quick()) {
                queue.ready.notify_one();
            }
        });
    }

    /// Writes the queued records on this thread, unless that could block. Returns whether it did.
    fn write_if_quick(&self) -> bool {
        let Some(mut slot) = self.writer.try_lock() else { return false };
        // Taken out, so that no further group is written after a panic between the append and the insert.
        let Some(mut writer) = slot.take() else { return false };
        let is_written = self.write_if(&mut writer, LogWriter::is_quick);
        *slot = Some(writer);
        is_written
    }

    /// Writes the queued records as one group if they meet `condition`. Returns whether they did.
    fn write_if(&self, writer: &mut LogWriter, condition: impl FnOnce(&LogWriter, &[WriteJob]) -> bool) -> bool {
        let mut state = self.state.lock();
        if !condition(writer, &state.jobs) {
            return false;
        }
        writer.take_group(&mut state.jobs);
        state.bytes = 0;
        self.len.store(0, Ordering::Relaxed);
        drop(state);
        writer.write_group(&self.refusal);
        true
    }

    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    /// The I/O error that the last group was refused with, and until when it counts.
    pub(super) fn refusal(&self) -> Option<(Instant, Error)> {
        self.refusal.lock().clone()
    }

    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.ready.notify_one();
    }

    /// Waits for records. Returns false once the queue is closed and empty.
    fn wait(&self) -> bool {
        let mut state = self.state.lock();
        while state.jobs.is_empty() && !state.closed {
            // The timeout covers a runtime that stopped before it ran the task which dispatches the queue.
            self.ready.wait_for(&mut state, RECHECK_INTERVAL);
        }
        !state.jobs.is_empty()
    }
}

/// Starts the log thread. It drops the writer when it ends.
pub(super) fn start(queue: Arc<LogQueue>, writer: LogWriter) -> std::io::Result<JoinHandle<()>> {
    *queue.writer.lock() = Some(writer);
    std::thread::Builder::new().name("log".to_owned()).spawn(move || {
        while queue.wait() {
            let mut slot = queue.writer.lock();
            let Some(mut writer) = slot.take() else { return };
            queue.write_if(&mut writer, |_, _| true);
            *slot = Some(writer);
        }
        queue.writer.lock().take();
    })
}

#[cfg(test)]
mod tests;
