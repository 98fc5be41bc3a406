//! The node's role as a replica: the threads around its [`Store`].
//!
//! ```text
//!   any runtime ──submit──► log queue ──► log threads: append ─ sync ─ insert ──► completions, one message per runtime
//!   any runtime ──read────► from memory, at once │ needs the disk: a reader thread ──► completion
//!                                                │ not restored yet: a thread that reads the bucket
//!                                                └ background threads: sync, flush, compaction, cleanup, indexes, scrub
//! ```
//!
//! Two threads write the commit log, with group commit: the next records collect while an fsync runs, and there is no
//! timer or added delay. Acknowledgements leave in groups, so they are batched on the streams too. Writes whose
//! acknowledgement does not wait for an fsync are synced by a separate thread, and a lane appends small groups of them
//! itself while the log threads are idle.
//!
//! **Invariant:** a record is inserted (and so visible) and acknowledged only after it is as durable as its table's
//! mode requires. The records of one table are inserted in log order.

mod alarms;
mod arrivals;
mod background;
mod compaction;
#[cfg(test)]
pub(crate) mod empty_store;
#[cfg(test)]
mod gated_store;
mod indexing;
mod inserter;
mod log_thread;
mod log_writer;
mod readers;
mod scrub;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use trefoil_cluster::coordinator::FailureReason;
use trefoil_cluster::requests::SearchJob;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Durability, Error, Instant, Page, ReadCommand, ReadCost, TableId, Target};
use trefoil_storage::sstable::with_nonblocking_reads;
use trefoil_storage::store::{Access, Backpressure, ScrubStatus, Store};

use crate::clock::{self, TrustedClock};
use crate::foreground::Foreground;
use crate::priority::Behind;

pub(crate) use arrivals::NOT_LOADED;
pub use arrivals::{Arrivals, Judgement, NOT_WHOLE, TOO_LATE, judge};
use background::Background;
pub use compaction::CompactionSettings;
use compaction::Pool;
pub(crate) use inserter::Completer;
use inserter::{Completers, Inserter};
pub(crate) use log_thread::LOG_QUEUE_BYTES_MAX;
use log_thread::LogQueue;
use log_writer::LogWriter;
pub(crate) use readers::reader_threads_max;
use readers::{ReadJob, ReadWork, ReaderQueue};
pub use scrub::ScrubSettings;
use scrub::Scrubber;
pub use trefoil_cluster::requests::Refusal;
pub use trefoil_cluster::requests::admission::refusal;

/// The maximum size of a record in bytes, which is the limit of a message between nodes. It is below half of the
/// smallest log segment, beyond which the log would refuse the whole group that the record is in.
const RECORD_BYTES_MAX: usize = trefoil_proto::MESSAGE_BYTES_MAX;

/// The maximum number of reads that wait for a bucket at once, during an instant restore.
const BUCKET_READERS_MAX: usize = 64;

/// Identifies the lane and the operation that a completion goes to. The replica does not interpret it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The lane (runtime) that made the request.
    pub lane: usize,
    /// The lane's ID for the request.
    pub id: u64,
}

/// The result of a write, or of a read that could not be answered at once.
#[derive(Debug)]
pub struct Completion {
    /// The request's ID, from its ticket.
    pub id: u64,
    /// The outcome of the request.
    pub outcome: Outcome,
}

/// The outcome of a request to the replica.
#[derive(Debug)]
pub enum Outcome {
    /// The write is durable and visible.
    Written,
    /// The page that was read, and the cost of reading it.
    Read(Page, ReadCost),
    /// All data that was readable when the sync was requested is durable.
    Synced,
    /// The request failed, with this reason and message.
    Failed(FailureReason, String),
}

/// A write to be logged.
pub struct WriteJob {
    /// The record, as it is logged.
    pub record: CheckedRecord,
    /// The durability mode of the record's table.
    pub durability: Durability,
    /// The write is not started after this time.
    pub deadline: Instant,
    /// Identifies the recipient of the completion.
    pub ticket: Ticket,
}

impl AsRef<CheckedRecord> for WriteJob {
    fn as_ref(&self) -> &CheckedRecord {
        &self.record
    }
}

/// The channel for one lane's completions. Each message holds all that became ready together.
pub type Completions = mpsc::UnboundedSender<Vec<Completion>>;

/// The replica of a node.
pub struct Replica {
    store: Arc<Store>,
    arrivals: Arc<dyn Arrivals>,
    log: Arc<LogQueue>,
    completers: Completers,
    readers: Arc<ReaderQueue>,
    /// A pool of its own, so that a hung bucket delays no read of local data.
    bucket_readers: Arc<ReaderQueue>,
    syncing: Arc<Background>,
    flushing: Arc<Background>,
    compacting: Arc<Pool>,
    tending: Arc<Background>,
    indexing: Arc<Background>,
    index_failure: Arc<indexing::Failure>,
    scrubbing: Arc<Scrubber>,
    clock: TrustedClock,
    threads: Mutex<Threads>,
}

/// The replica's threads, in the order in which they are stopped.
#[derive(Default)]
struct Threads {
    /// The log and reader threads. They end once their queues are empty.
    working: Vec<JoinHandle<()>>,
    /// These end after the working threads, because a log thread may be waiting for room that only the flush thread can
    /// make.
    background: Vec<JoinHandle<()>>,
}

impl Replica {
    /// Starts the threads around `store`. `lanes[i]` receives the completions for lane i, and `arrivals` provides the
    /// closed timestamp. Data and snapshots expire by `clock`.
    pub(crate) fn start(
        store: Arc<Store>,
        lanes: Vec<Completions>,
        compaction: CompactionSettings,
        scrub: ScrubSettings,
        arrivals: Arc<dyn Arrivals>,
        clock: TrustedClock,
    ) -> std::io::Result<Replica> {
        let readers = Arc::new(ReaderQueue::new(reader_threads_max(lanes.len())));
        let bucket_readers = Arc::new(ReaderQueue::new(BUCKET_READERS_MAX));
        let [syncing, flushing, tending, indexing] = std::array::from_fn(|_| Arc::new(Background::default()));
        let compacting = Pool::new(compaction, store.clone(), clock.clone());
        let scrubbing = Scrubber::new(scrub, store.clone());

        let writer = LogWriter::new(store.clone(), flushing.clone(), syncing.clone(), lanes.clone(), arrivals.clone());
        let inserter = Inserter::new(store.clone(), flushing.clone(), lanes.clone());
        let completers = inserter.completers.clone();
        let log = LogQueue::new(writer, inserter);

        let mut working = log.start(&store)?;
        working.push(readers::start(bucket_readers.clone(), store.clone(), lanes.clone())?);
        working.push(readers::start(readers.clone(), store.clone(), lanes)?);

        let start = |name, background: &Arc<Background>, behind, work: background::Work| {
            background::start(name, background.clone(), store.clone(), clock.clone(), behind, work)
        };
        let pool = compacting.clone();
        let index_failure = Arc::<indexing::Failure>::default();
        let flush: background::Work =
            Box::new(move |thread, store, clock| background::flush(thread, store, clock, &pool.backpressure));
        let mut background = vec![
            start("sync", &syncing, None, Box::new(background::sync))?,
            start("flush", &flushing, Some(Behind::Short), flush)?,
            start("upkeep", &tending, Some(Behind::Long), Box::new(background::maintain))?,
            start("index", &indexing, Some(Behind::Long), indexing::work(compacting.clone(), index_failure.clone()))?,
        ];
        background.extend(compacting.start()?);
        background.extend(scrubbing.start()?);

        let threads = Threads { working, background };
        let threads = Mutex::new(threads);
        Ok(Replica {
            store,
            arrivals,
            log,
            completers,
            readers,
            bucket_readers,
            syncing,
            flushing,
            compacting,
            tending,
            indexing,
            index_failure,
            scrubbing,
            clock,
            threads,
        })
    }

    /// Makes compactions and index builds yield to requests from now on.
    pub(crate) fn yield_to(&self, foreground: &Arc<Foreground>) {
        self.compacting.foreground.get_or_init(|| foreground.clone());
    }

    /// The time by which data expires.
    pub(crate) fn trusted_clock(&self) -> &TrustedClock {
        &self.clock
    }

    /// The tables whose writes outrun compaction.
    pub(crate) fn backpressure(&self) -> &Backpressure {
        &self.compacting.backpressure
    }

    /// The replica's store.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Queues a write; its [`Completion`] comes to the ticket's lane, unless it is refused at once. Never blocks.
    pub fn submit(&self, job: WriteJob) -> Result<(), Refusal> {
        let size = job.record.bytes().len();
        if size > RECORD_BYTES_MAX {
            let text = format!("the record is {size} bytes; the limit is {RECORD_BYTES_MAX}");
            return Err((FailureReason::Malformed, text));
        }
        self.log.push(job)
    }

    /// Offers the completions of small groups of writes for `lane` to `completer` first, for as long as that exists.
    pub(crate) fn set_completer(&self, lane: usize, completer: &Arc<dyn Completer>) {
        self.completers[lane].get_or_init(|| Arc::downgrade(completer));
    }

    /// Reads from memory at once, or queues the read for a reader thread (`None`): then its completion comes later.
    pub fn read(
        &self,
        command: &Arc<ReadCommand>,
        deadline: Instant,
        ticket: Ticket,
    ) -> Option<Result<(Page, ReadCost), Refusal>> {
        if self.arrivals.withholds(command) {
            // A coordinator that needs this very replica retries until it has caught up.
            return Some(Err((FailureReason::Stale, NOT_WHOLE.to_owned())));
        }
        self.read_catching_up(command, deadline, ticket)
    }

    /// As [`Replica::read`], even if the replica lacks writes that its peers had when it started.
    pub(crate) fn read_catching_up(
        &self,
        command: &Arc<ReadCommand>,
        deadline: Instant,
        ticket: Ticket,
    ) -> Option<Result<(Page, ReadCost), Refusal>> {
        if self.store.is_partial(command.table) {
            return Some(Err((FailureReason::Stale, NOT_LOADED.to_owned())));
        }

        let read = || self.store.read_with_cost(command, Access::CachedOnly);
        // A scan would exceed the allowance of nonblocking reads, and the reader threads keep scans from delaying other
        // reads.
        let result = if matches!(command.target, Target::Scan(_)) { read() } else { with_nonblocking_reads(read) };
        match result {
            Ok(answer) => Some(Ok(answer)),
            Err(Error::NotCached) => {
                let job = ReadJob { work: ReadWork::Plain(command.clone()), deadline, ticket };
                self.readers_for(self.store.needs_base(command)).push(job).err().map(Err)
            }
            Err(error) => Some(Err(refusal(&error))),
        }
    }

    /// As [`Replica::read`], for a search. A filter always goes to a reader thread, because it reads thousands of rows.
    /// So does a lookup whose index is not built yet.
    pub(crate) fn search(
        &self,
        job: Arc<SearchJob>,
        deadline: Instant,
        ticket: Ticket,
    ) -> Option<Result<(Page, ReadCost), Refusal>> {
        if self.store.is_partial(job.table()) {
            return Some(Err((FailureReason::Stale, NOT_LOADED.to_owned())));
        }
        if job.reads().any(|read| self.arrivals.withholds(&read)) {
            return Some(Err((FailureReason::Stale, NOT_WHOLE.to_owned())));
        }

        let is_scan = job.is_scan() || job.awaits_index(&self.store);
        let look_up = || with_nonblocking_reads(|| job.run(&self.store, Access::CachedOnly));
        let result = (job.is_lookup() && !is_scan).then(look_up);
        match result {
            None | Some(Err(Error::NotCached)) => {
                let readers = self.readers_for(job.reads().any(|read| self.store.needs_base(&read)));
                readers.push(ReadJob { work: ReadWork::Search { job, is_scan }, deadline, ticket }).err().map(Err)
            }
            Some(result) => Some(result.map_err(|error| refusal(&error))),
        }
    }

    fn readers_for(&self, needs_bucket: bool) -> &ReaderQueue {
        if needs_bucket { &self.bucket_readers } else { &self.readers }
    }

    /// From now on, reads from disk pause while too many of their pages await [`Replica::page_delivered`].
    pub(crate) fn limit_undelivered_pages(&self) {
        self.readers.limit_undelivered();
    }

    /// Records that a lane has received the page of a completion.
    pub(crate) fn page_delivered(&self, page: &Page) {
        self.readers.delivered(page);
    }

    /// Requests that all data readable now be made durable. The completion goes to the ticket's lane.
    pub fn sync(&self, ticket: Ticket) {
        self.readers.push_sync(ticket);
    }

    /// Flushes the memtables of `table`, or of all tables, to SSTables. Blocks the calling thread.
    pub fn flush(&self, table: Option<TableId>) -> Result<(), Error> {
        self.store.flush(table)
    }

    /// Wakes the background threads after the set of tables has changed, to remove the data of dropped tables and to
    /// build new indexes.
    pub fn tables_changed(&self) {
        self.indexing.wake();
        if self.store.has_leaving() {
            self.tending.wake();
        }
    }

    /// Starts a major compaction of a table, into as few files as possible. Its progress is in the store's status.
    pub fn compact(&self, table: TableId) {
        self.compacting.request(table);
    }

    /// The error that currently prevents writing files, such as a full or failing disk. It clears without a restart.
    pub fn storage_failure(&self) -> Option<Error> {
        self.flushing.failure().or_else(|| self.tending.failure())
    }

    /// The I/O error for which the latest writes were refused. It is cleared when a write succeeds, or after a while if
    /// nothing else fails, because a load balancer sends no write that could clear it to a node that reports it.
    pub(crate) fn write_refusal(&self) -> Option<Error> {
        let (forgotten, error) = self.log.refusal()?;
        (clock::now() < forgotten || self.storage_failure().is_some()).then_some(error)
    }

    /// The progress of the scrub, which reads files in the background to find damage.
    pub fn scrub_status(&self) -> ScrubStatus {
        self.scrubbing.status()
    }

    /// Changes the throughput limits of compaction and scrub, also for the work that is running.
    pub(crate) fn set_rates(&self, compaction_bytes_per_s: u64, scrub_bytes_per_s: u64) {
        self.compacting.set_rate(compaction_bytes_per_s);
        self.scrubbing.bytes_per_s.store(scrub_bytes_per_s, Ordering::Relaxed);
    }

    /// The number of records that wait for the log.
    pub fn queued_writes(&self) -> usize {
        self.log.len()
    }

    /// The number of reads that wait for a reader thread.
    pub fn queued_reads(&self) -> usize {
        self.readers.len()
    }

    /// Finishes all queued work, stops the threads, and flushes all memtables. Blocks the calling thread.
    pub fn stop(&self) -> Result<(), Error> {
        let threads = std::mem::take(&mut *self.threads.lock());
        self.log.close();
        self.readers.close();
        self.bucket_readers.close();
        self.compacting.close();
        self.tending.close();
        self.indexing.close();
        self.scrubbing.close();
        for thread in threads.working {
            join(thread);
        }

        self.syncing.close();
        self.flushing.close();
        for thread in threads.background {
            join(thread);
        }

        // If the flush fails, the data is still in the commit log, which closing the store makes durable.
        let flushed = self.store.flush(None);
        self.store.close().and(flushed)
    }
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a replica thread panicked");
    }
}

/// Completions gathered by lane, sent with one message each.
struct Outbox {
    lanes: Vec<Completions>,
    pending: Vec<Vec<Completion>>,
}

impl Outbox {
    fn new(lanes: Vec<Completions>) -> Outbox {
        let pending = lanes.iter().map(|_| Vec::new()).collect();
        Outbox { lanes, pending }
    }

    fn push(&mut self, ticket: Ticket, outcome: Outcome) {
        self.pending[ticket.lane].push(Completion { id: ticket.id, outcome });
    }

    fn refuse(&mut self, jobs: &[WriteJob], error: &Error) {
        let (reason, text) = refusal(error);
        for job in jobs {
            self.push(job.ticket, Outcome::Failed(reason, text.clone()));
        }
    }

    /// Sends the pending completions. Those of a lane that has stopped are dropped.
    fn send(&mut self) {
        for (lane, pending) in self.lanes.iter().zip(&mut self.pending) {
            if !pending.is_empty() {
                // The next group will be about as large.
                let room = Vec::with_capacity(pending.len());
                let _ = lane.send(std::mem::replace(pending, room));
            }
        }
    }
}
