//! Reads and writes of a job that runs on threads of its own. They pass through a lane, but not through admission:
//! the job limits how many it has in flight.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::Code;
use trefoil_backup::restore::partitions::WriteTimes;
use trefoil_cluster::coordinator::{Consistency, PagingState, ReadAnswer, ReadGuards};
use trefoil_cluster::requests::{Compensation, Failure, ReadRequest, ReadTarget, ResultPage, TableView};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Direction, Fragment, PartitionKey, Slice, Stamp, Target, TokenRange};
use trefoil_proto::v1;

use super::grpc::encode_failure;
use super::host::{Reader, SerialCallback};
use super::lane::Lane;
use super::shared::Shared;
use crate::clock;

/// The timeout of one request, unless the node's limit is lower.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A lane answers by the deadline. If it has not answered this long after the deadline, it is taken to have stopped.
const STOPPED_AFTER: Duration = Duration::from_secs(30);

type Answer<T> = Result<T, v1::Error>;

/// A lane, for threads that may block.
#[derive(Clone)]
pub(crate) struct BlockingLane {
    lane: Arc<Lane>,
    runtime: Handle,
}

/// A page of one partition, or of a scan.
pub(crate) struct PartitionPage {
    pub(crate) page: ResultPage,
    /// The write times of the cells and deletions that the read has passed.
    pub(crate) times: WriteTimes,
    /// In a scan: the merged answers of the replicas, tombstones included. The next page may repeat some.
    pub(crate) fragments: Vec<Fragment<EncodedRow>>,
}

/// Waits for a read of a [`BlockingLane`].
pub(super) struct PageReceiver {
    times: Mutex<WriteTimes>,
    /// `None` unless it is a scan.
    fragments: Option<Mutex<Vec<Fragment<EncodedRow>>>>,
    sender: Sender<Answer<PartitionPage>>,
}

impl BlockingLane {
    /// Must be called on the runtime of `lane`.
    pub(crate) fn new(lane: Arc<Lane>) -> BlockingLane {
        BlockingLane { lane, runtime: Handle::current() }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.lane.shared
    }

    /// The present as an HLC timestamp, by the clocks of the majority.
    pub(crate) fn now(&self) -> Stamp {
        self.lane.with_node(|node| node.now_or_seen())
    }

    /// Reads a page of a whole partition, however many tombstones it has.
    pub(crate) fn read(
        &self,
        table: &TableView,
        key: &PartitionKey,
        paging: Option<PagingState>,
        level: Consistency,
    ) -> Answer<PartitionPage> {
        self.read_page(table, Target::Partition(key.clone()), paging, level)
    }

    /// Reads a page of a whole table.
    pub(crate) fn scan(
        &self,
        table: &TableView,
        paging: Option<PagingState>,
        level: Consistency,
    ) -> Answer<PartitionPage> {
        self.read_page(table, Target::Scan(TokenRange::ALL), paging, level)
    }

    fn read_page(
        &self,
        table: &TableView,
        target: Target,
        paging: Option<PagingState>,
        level: Consistency,
    ) -> Answer<PartitionPage> {
        let fragments = matches!(target, Target::Scan(_)).then(Mutex::default);
        let limits = &self.shared().limits;
        let request = ReadRequest {
            table: table.clone(),
            targets: vec![ReadTarget { target, slices: vec![Slice::all()] }],
            direction: Direction::Forward,
            limit: None,
            per_partition_limit: None,
            page_rows: limits.page_rows_default,
            page_bytes: limits.page_bytes_default,
            paging: paging.map(Box::new),
            guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
            level,
            deadline: clock::after(self.timeout()),
            observed: Stamp::default(),
        };

        self.call(move |lane, sender| {
            let reader = Reader::Blocking(PageReceiver { times: Mutex::default(), fragments, sender });
            lane.coordinate(|coordinator| coordinator.reads().read([(request, reader)]));
        })
    }

    /// Writes an encoded mutation under an HLC timestamp after `observed`.
    pub(crate) fn write(&self, mutation: Bytes, observed: Stamp, level: Consistency) -> Answer<()> {
        let deadline = clock::after(self.timeout());
        self.call(move |lane, sender| {
            let caller = acknowledging(sender);
            lane.coordinate(|coordinator| {
                coordinator.serial_ops().write_encoded(mutation, level, observed, deadline, caller)
            });
        })
    }

    /// Starts the write of an encoded mutation of a revert.
    pub(crate) fn compensate(&self, mutation: Bytes, kind: Compensation, level: Consistency) -> Awaited<()> {
        let deadline = clock::after(self.timeout());
        self.begin(move |lane, sender| {
            let caller = acknowledging(sender);
            lane.coordinate(|coordinator| {
                coordinator.serial_ops().write_compensation(mutation, level, kind, deadline, caller)
            });
        })
    }

    /// Starts the write of an encoded mutation that a lost region had logged at `logged_at`.
    pub(crate) fn salvage(&self, mutation: Bytes, logged_at: Stamp, level: Consistency) -> Awaited<()> {
        let deadline = clock::after(self.timeout());
        self.begin(move |lane, sender| {
            let caller = acknowledging(sender);
            lane.coordinate(|coordinator| {
                coordinator.serial_ops().write_salvaged(mutation, level, logged_at, deadline, caller)
            });
        })
    }

    fn timeout(&self) -> Duration {
        TIMEOUT.min(self.shared().limits.timeout_max)
    }

    fn call<T: Send + 'static>(&self, start: impl FnOnce(&Lane, Sender<Answer<T>>) + Send + 'static) -> Answer<T> {
        self.begin(start).wait()
    }

    fn begin<T: Send + 'static>(&self, start: impl FnOnce(&Lane, Sender<Answer<T>>) + Send + 'static) -> Awaited<T> {
        let (lane, (sender, receiver)) = (self.lane.clone(), channel());
        self.runtime.spawn(async move {
            clock::tick();
            start(&lane, sender);
        });
        Awaited { receiver, patience: self.timeout() + STOPPED_AFTER }
    }
}

/// A request that has begun.
pub(crate) struct Awaited<T> {
    receiver: Receiver<Answer<T>>,
    patience: Duration,
}

impl<T> Awaited<T> {
    pub(crate) fn wait(self) -> Answer<T> {
        let stopped = |_| Err(v1::Error::new(Code::Unavailable, "the node is stopping", v1::Outcome::Unknown));
        self.receiver.recv_timeout(self.patience).unwrap_or_else(stopped)
    }
}

fn acknowledging(sender: Sender<Answer<()>>) -> SerialCallback {
    Box::new(move |_, result| drop(sender.send(result.map(drop).map_err(encode_failure))))
}

impl PageReceiver {
    /// Notes the timestamps of the replicas' merged answer. The page will have only its visible rows.
    pub(super) fn observe(&self, answer: &ReadAnswer) {
        if let Some(fragments) = &self.fragments {
            fragments.lock().extend_from_slice(&answer.fragments);
        }
        // A row that cannot be decoded fails the page.
        let mut times = self.times.lock();
        for fragment in answer.fragments.iter() {
            drop(times.add(fragment));
        }
    }

    pub(super) fn finish(self, result: Result<ResultPage, Failure>) {
        let times = self.times.into_inner();
        let fragments = self.fragments.map(Mutex::into_inner).unwrap_or_default();
        // The job may have stopped waiting.
        drop(self.sender.send(result.map(|page| PartitionPage { page, times, fragments }).map_err(encode_failure)));
    }
}
