//! The threads for reads that need the disk, and for the syncs that reads request.
//!
//! A disk delivers its throughput only with many reads in flight, so the pool grows on demand and shrinks when idle.
//! Only one thread is being woken or started at a time, and it wakes the next if work remains. Reads that wait for the
//! disk thus spread over many threads, while those from the page cache are drained by a few.
//!
//! The thread that went idle last is woken first, so that the others reach their timeout.

mod block_memory;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle, Scope};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use trefoil_cluster::coordinator::FailureReason;
use trefoil_cluster::overload::SMALL_BYTES;
use trefoil_cluster::requests::SearchJob;
use trefoil_model::{Instant, Page, ReadCommand, Target};
use trefoil_storage::sstable::observe_large_blocks;
use trefoil_storage::store::{Access, Store};

use self::block_memory::BlockMemory;
use super::{Completions, Outbox, Outcome, Refusal, Ticket, refusal};
use crate::clock;
use crate::metrics::disk::DISK_READS;

/// The maximum number of point reads, and separately of scans, that wait for a thread. More would wait longer than
/// their callers do.
const WAITING_MAX: usize = 4_096;

/// No read starts while this many bytes of large pages wait for a busy lane, which has yet to count them.
const UNDELIVERED_BYTES_MAX: usize = 16 << 20;

/// While recent pages are larger than this, proportionally fewer threads read at once, down to [`READS_MIN`].
const PAGE_BYTES_PER_THREAD: usize = 128 << 10;
const READS_MIN: usize = 4;

/// The large blocks of all running reads may take this much for each thread that the pool can have.
const BLOCK_BYTES_PER_THREAD: usize = 512 << 10;

/// A thread exits after this long without work, unless it is the only idle one.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The maximum number of reader threads for this many receivers of completions. With 1 ms of latency, each thread
/// serves 1,000 reads a second.
pub(crate) fn reader_threads_max(receivers: usize) -> usize {
    (16 * receivers).clamp(32, 256)
}

/// A read that needs a block that is not cached.
pub(super) struct ReadJob {
    pub(super) work: ReadWork,
    pub(super) deadline: Instant,
    pub(super) ticket: Ticket,
}

pub(super) enum ReadWork {
    Plain(Arc<ReadCommand>),
    Search { job: Arc<SearchJob>, is_scan: bool },
}

impl ReadJob {
    fn is_scan(&self) -> bool {
        match &self.work {
            ReadWork::Plain(command) => matches!(command.target, Target::Scan(_)),
            ReadWork::Search { is_scan, .. } => *is_scan,
        }
    }
}

/// The queued reads and syncs, and the state of the threads that serve them.
///
/// A caller that needs the readable data to be durable must wait for a sync that starts after its request. One thread
/// at a time runs a sync, for all callers that are waiting by then. So no caller waits for more than two syncs, however
/// many reads meet writes in flight.
pub(super) struct ReaderQueue {
    state: Mutex<State>,
    idle_max: Duration,
}

#[derive(Default)]
struct State {
    points: VecDeque<ReadJob>,
    scans: VecDeque<ReadJob>,
    /// The number of running reads, and of the scans among them.
    reading: usize,
    scanning: usize,
    /// The size of the largest recent page. It decays with each read.
    page_bytes: usize,
    /// The requests that wait for the next sync.
    syncs: Vec<Ticket>,
    is_syncing: bool,
    threads: usize,
    threads_max: usize,
    /// The idle threads, with the most recently idle one at the end.
    idle: Vec<Arc<Condvar>>,
    /// Whether a thread has been woken or started, and has not looked for work yet.
    is_waking: bool,
    has_crashed: bool,
    closed: bool,
    /// The bytes of large pages that no lane has received yet. It is `None` unless lanes report their deliveries.
    undelivered_bytes: Option<usize>,
}

enum Kind {
    Sync,
    Scan,
    Point,
}

enum Next {
    Read(ReadJob),
    /// One sync for all of these requests.
    Sync(Vec<Ticket>),
}

impl State {
    /// Point reads come first, and scans get only a few threads. But one scan always runs, so that scans cannot starve.
    fn due(&self) -> Option<Kind> {
        if !self.is_syncing && !self.syncs.is_empty() {
            return Some(Kind::Sync);
        }

        let reads_max = (self.threads_max * PAGE_BYTES_PER_THREAD).div_ceil(self.page_bytes.max(1)).max(READS_MIN);
        let lacks_memory = self.undelivered_bytes >= Some(UNDELIVERED_BYTES_MAX) || self.reading >= reads_max;
        if lacks_memory && !self.closed {
            return None;
        }

        // Even while pages are large, scans leave room for a point read.
        let share = (self.threads_max / 16).clamp(READS_MIN - 1, reads_max - 1);
        let scans_max = if self.points.is_empty() { share } else { 1 };
        if self.scanning < scans_max && !self.scans.is_empty() {
            return Some(Kind::Scan);
        }
        (!self.points.is_empty()).then_some(Kind::Point)
    }

    fn take_due(&mut self) -> Option<Next> {
        let job = match self.due()? {
            Kind::Sync => {
                self.is_syncing = true;
                return Some(Next::Sync(std::mem::take(&mut self.syncs)));
            }
            Kind::Scan => self.scans.pop_front()?,
            Kind::Point => self.points.pop_front()?,
        };

        self.reading += 1;
        self.scanning += usize::from(job.is_scan());
        Some(Next::Read(job))
    }

    /// Notes a large block, so that no further threads start before the first large page is known.
    fn expect_page(&mut self, bytes: usize) {
        self.page_bytes = self.page_bytes.max(bytes.min(UNDELIVERED_BYTES_MAX));
    }

    /// Counts the end of a read whose page has `bytes`.
    fn finish(&mut self, job: &ReadJob, bytes: usize) {
        self.reading -= 1;
        self.scanning -= usize::from(job.is_scan());
        self.page_bytes = bytes.max(self.page_bytes - self.page_bytes / 8);
        if bytes >= SMALL_BYTES {
            self.undelivered_bytes = self.undelivered_bytes.map(|undelivered| undelivered + bytes);
        }
    }

    fn wake_if_due(&mut self) {
        if !self.is_waking
            && self.due().is_some()
            && let Some(thread) = self.idle.pop()
        {
            self.is_waking = true;
            thread.notify_one();
        }
    }

    /// Whether the caller must start a thread. One is kept in reserve, so that a lane never has to start any.
    fn reserve_spare(&mut self) -> bool {
        let is_needed = self.idle.is_empty() && !self.is_waking && self.threads < self.threads_max && !self.closed;
        if is_needed {
            self.threads += 1;
            self.is_waking = true;
        }
        is_needed
    }
}

impl ReaderQueue {
    pub(super) fn new(threads_max: usize) -> ReaderQueue {
        let state = State { threads: 1, threads_max, ..State::default() };
        ReaderQueue { state: Mutex::new(state), idle_max: IDLE_MAX }
    }

    pub(super) fn push(&self, job: ReadJob) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        let jobs = if job.is_scan() { &mut state.scans } else { &mut state.points };
        if jobs.len() >= WAITING_MAX {
            return Err((FailureReason::Overloaded, format!("{WAITING_MAX} reads are waiting for the disk")));
        }
        jobs.push_back(job);
        state.wake_if_due();
        Ok(())
    }

    /// Requests that all data readable now be made durable.
    pub(super) fn push_sync(&self, ticket: Ticket) {
        let mut state = self.state.lock();
        state.syncs.push(ticket);
        state.wake_if_due();
    }

    pub(super) fn limit_undelivered(&self) {
        self.state.lock().undelivered_bytes.get_or_insert(0);
    }

    pub(super) fn delivered(&self, page: &Page) {
        if page.entries.len() >= SMALL_BYTES {
            let mut state = self.state.lock();
            state.undelivered_bytes = state.undelivered_bytes.map(|bytes| bytes.saturating_sub(page.entries.len()));
            state.wake_if_due();
        }
    }

    pub(super) fn len(&self) -> usize {
        let state = self.state.lock();
        state.points.len() + state.scans.len()
    }

    /// Whether any of the threads has panicked.
    pub(super) fn has_crashed(&self) -> bool {
        self.state.lock().has_crashed
    }

    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        for thread in &state.idle {
            thread.notify_one();
        }
    }

    /// Waits for a thread's next work, and returns it with whether the thread must first start another. Returns `None`
    /// if the thread must exit.
    fn take(&self, woken: &Arc<Condvar>) -> Option<(Next, bool)> {
        let mut state = self.state.lock();
        let mut is_surplus = false;
        loop {
            if let Some(next) = state.take_due() {
                state.wake_if_due();
                return Some((next, state.reserve_spare()));
            }
            if state.closed || is_surplus {
                state.threads -= 1;
                return None;
            }

            state.idle.push(woken.clone());
            woken.wait_for(&mut state, self.idle_max);
            // A thread that is woken for work is no longer listed.
            let listed_at = state.idle.iter().position(|thread| Arc::ptr_eq(thread, woken));
            match listed_at {
                Some(at) => {
                    state.idle.remove(at);
                    is_surplus = !state.idle.is_empty();
                }
                None => state.is_waking = false,
            }
        }
    }
}

/// Starts the first thread. It starts the others, and ends only after all of them.
pub(super) fn start(
    queue: Arc<ReaderQueue>,
    store: Arc<Store>,
    lanes: Vec<Completions>,
) -> std::io::Result<JoinHandle<()>> {
    let block_memory = BlockMemory::new(queue.state.lock().threads_max * BLOCK_BYTES_PER_THREAD);
    let readers = Readers { queue, store, lanes, block_memory };
    builder().spawn(move || std::thread::scope(|scope| readers.run(scope)))
}

fn builder() -> Builder {
    Builder::new().name("reader".to_owned())
}

/// The state that the reader threads share.
struct Readers {
    queue: Arc<ReaderQueue>,
    store: Arc<Store>,
    lanes: Vec<Completions>,
    block_memory: Arc<BlockMemory>,
}

impl Readers {
    fn run<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        let _guard = ReportPanic(&self.queue);
        let woken = Arc::new(Condvar::new());
        let mut outbox = Outbox::new(self.lanes.clone());
        self.queue.state.lock().is_waking = false;

        let reservation = Rc::new(self.block_memory.reservation());
        let growing = reservation.clone();
        let queue = self.queue.clone();
        observe_large_blocks(Box::new(move |bytes| {
            queue.state.lock().expect_page(bytes);
            growing.add(bytes);
        }));

        while let Some((next, needs_spare)) = self.queue.take(&woken) {
            if needs_spare && let Err(error) = builder().spawn_scoped(scope, move || self.run(scope)) {
                tracing::debug!(%error, "cannot start another reader thread; retrying with the next read");
                let mut state = self.queue.state.lock();
                state.threads -= 1;
                state.is_waking = false;
                state.wake_if_due();
            }

            match next {
                Next::Read(job) => {
                    let run = || read(&self.store, &job);
                    let outcome = if job.is_scan() { run() } else { DISK_READS.time_if(run, missed_cache) };
                    let bytes = if let Outcome::Read(page, _) = &outcome { page.entries.len() } else { 0 };
                    self.queue.state.lock().finish(&job, bytes);
                    reservation.release();
                    outbox.push(job.ticket, outcome);
                }
                Next::Sync(tickets) => {
                    let synced = self.store.sync().map(|_| ());
                    self.queue.state.lock().is_syncing = false;
                    for ticket in tickets {
                        outbox.push(ticket, outcome_of_sync(&synced));
                    }
                }
            }
            outbox.send();
        }
    }
}

/// Records a panic of a reader thread. Threads also exit when they are idle, so the alarm cannot detect a crash from
/// their handles.
struct ReportPanic<'a>(&'a ReaderQueue);

impl Drop for ReportPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.state.lock().has_crashed = true;
        }
    }
}

/// Whether a read has used the disk. Filters run on these threads even if all their blocks are cached.
fn missed_cache(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Read(_, cost) if cost.blocks_read > 0)
}

fn outcome_of_sync(synced: &trefoil_model::Result<()>) -> Outcome {
    synced.as_ref().map_or_else(failed, |()| Outcome::Synced)
}

fn failed(error: &trefoil_model::Error) -> Outcome {
    let (reason, text) = refusal(error);
    Outcome::Failed(reason, text)
}

fn read(store: &Store, job: &ReadJob) -> Outcome {
    if job.deadline < clock::now() {
        return Outcome::Failed(FailureReason::Expired, "the deadline passed before the read started".to_owned());
    }
    let result = match &job.work {
        ReadWork::Plain(command) => store.read_with_cost(command, Access::Disk),
        ReadWork::Search { job: search, .. } => search.run(store, Access::Disk),
    };
    match result {
        Ok((page, cost)) => Outcome::Read(page, cost),
        Err(error) => failed(&error),
    }
}

#[cfg(test)]
mod tests;
