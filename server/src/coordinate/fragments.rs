//! The reads of a change stream. They pass admission and the fair queue as requests of its consumer.
//!
//! **Invariant:** the lane holds their permit and drops it when they end, whether or not the consumer continues.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tonic::Code;
use trefoil_cluster::coordinator::{Consistency, PagingState, ReadAnswer, ReadGuards, Resume, Start};
use trefoil_cluster::overload::Caller;
use trefoil_cluster::requests::{Allowance, Failure, ReadRequest, ReadTarget, ResultPage, TableView};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Direction, Instant, NodeId, PagePosition, Stamp};
use trefoil_proto::v1;
use trefoil_storage::store::Store;

use super::admission::Permit;
use super::entrance::{Demand, Entrance, Job};
use super::grpc::encode_failure;
use super::host::Reader;
use super::lane::Lane;
use crate::clock;
use crate::memory::Account;
use crate::metrics::labels::Kind;

type Answer = Result<FragmentPage, v1::Error>;

/// A lane, for the reads of one consumer.
#[derive(Clone)]
pub(crate) struct FragmentReader {
    pub(crate) lane: Arc<Lane>,
    pub(crate) caller: Caller,
    pub(crate) account: Arc<Account>,
}

/// One command, within one vnode.
pub(crate) struct FragmentRead {
    pub(crate) target: ReadTarget,
    pub(crate) after: Option<PagePosition>,
    pub(crate) rows_max: usize,
    pub(crate) bytes_max: usize,
}

/// The merged data of a quorum, including tombstones.
pub(crate) struct FragmentPage {
    pub(crate) answer: ReadAnswer,
    /// The time by which expiry is judged, in seconds since 1970.
    pub(crate) now_s: i64,
}

/// Reads that are admitted as one request, and have not started.
pub(super) struct Admitted {
    pub(super) permit: Permit,
    replica: NodeId,
    reads: Vec<(ReadRequest, oneshot::Sender<Answer>)>,
}

/// Waits for one read.
pub(super) struct FragmentReceiver {
    permit: Arc<Permit>,
    answer: Mutex<Option<ReadAnswer>>,
    sender: oneshot::Sender<Answer>,
}

impl FragmentReader {
    /// Runs reads side by side at LOCAL_QUORUM, including `replica`. Must be called on the runtime of the lane.
    pub(crate) async fn read(
        &self,
        table: &TableView,
        replica: NodeId,
        reads: Vec<FragmentRead>,
    ) -> Result<Vec<FragmentPage>, v1::Error> {
        let receivers = self.begin(table, replica, reads)?;

        let mut pages = Vec::with_capacity(receivers.len());
        for receiver in receivers {
            let answer = receiver.await.map_err(|_| unavailable("the node is stopping"))?;
            pages.push(answer?);
        }
        Ok(pages)
    }

    fn begin(
        &self,
        table: &TableView,
        replica: NodeId,
        wanted: Vec<FragmentRead>,
    ) -> Result<Vec<oneshot::Receiver<Answer>>, v1::Error> {
        let deadline = clock::after(self.lane.shared.limits.timeout_default);
        let mut reads = Vec::with_capacity(wanted.len());
        let mut receivers = Vec::with_capacity(wanted.len());
        for read in wanted {
            let (sender, receiver) = oneshot::channel();
            reads.push((read.into_request(table, deadline), sender));
            receivers.push(receiver);
        }
        let Some((first, _)) = reads.first() else { return Ok(receivers) };

        let state = self.lane.shared.cluster.load_full();
        let entrance = Entrance::new(&self.lane, &state, &self.caller, &self.account, clock::now());
        let (permit, flow) = entrance.admit(&ReadDemand(first), 0)?;

        let admitted = Admitted { permit, replica, reads };
        match flow {
            Some(flow) => entrance.enqueue(flow, Job::Fragments(admitted), deadline),
            None => admitted.start(&self.lane),
        }
        Ok(receivers)
    }
}

impl FragmentRead {
    fn into_request(self, table: &TableView, deadline: Instant) -> ReadRequest {
        let start = self.after.map(|position| Start::Resume(Resume { position, rows_in_partition: 0 }));
        ReadRequest {
            table: table.clone(),
            targets: vec![self.target],
            direction: Direction::Forward,
            limit: None,
            per_partition_limit: None,
            page_rows: u32::try_from(self.rows_max).unwrap_or(u32::MAX),
            page_bytes: u32::try_from(self.bytes_max).unwrap_or(u32::MAX),
            paging: start.map(|start| Box::new(PagingState { target: 0, start, rows_left: None })),
            guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
            level: Consistency::LocalQuorum,
            deadline,
            observed: Stamp::default(),
        }
    }
}

/// Describes a read to admission.
struct ReadDemand<'r>(&'r ReadRequest);

impl Demand for ReadDemand<'_> {
    fn kind(&self) -> Kind {
        Kind::Read
    }

    fn is_scan(&self, _: &Store) -> bool {
        self.0.is_scan()
    }

    fn level(&self) -> Option<Consistency> {
        Some(self.0.level)
    }

    fn timestamp_us(&self) -> Option<i64> {
        None
    }

    fn tables<'a>(&'a self, _: &'a ClusterState) -> Vec<(&'a str, &'a str)> {
        vec![(self.0.table.keyspace.name.as_str(), self.0.table.table.name.as_str())]
    }
}

impl Admitted {
    pub(super) fn start(self, lane: &Lane) {
        let permit = Arc::new(self.permit);
        let mut reads = Vec::with_capacity(self.reads.len());
        for (request, sender) in self.reads {
            let receiver = FragmentReceiver { permit: permit.clone(), answer: Mutex::default(), sender };
            reads.push((request, Reader::Fragments(Box::new(receiver))));
        }

        let replica = self.replica;
        lane.coordinate(|coordinator| coordinator.reads().read_fragments(reads, replica));
    }

    pub(super) fn fail(self, error: &v1::Error) {
        for (_, sender) in self.reads {
            drop(sender.send(Err(error.clone())));
        }
    }
}

impl FragmentReceiver {
    pub(super) fn allowance(&self) -> Option<Allowance> {
        Some(self.permit.account.as_ref()?.allowance(None))
    }

    pub(super) fn observe(&self, answer: &ReadAnswer) {
        *self.answer.lock() = Some(answer.clone());
    }

    pub(super) fn finish(self, result: Result<ResultPage, Failure>) {
        drop(self.permit);
        let answer = match (result, self.answer.into_inner()) {
            (Ok(page), Some(answer)) => Ok(FragmentPage { answer, now_s: page.now_s }),
            (Ok(_), None) => Err(unavailable("the read ended before any replica had answered")),
            (Err(failure), _) => Err(encode_failure(failure)),
        };

        // The consumer may be gone.
        drop(self.sender.send(answer));
    }
}

fn unavailable(text: &str) -> v1::Error {
    v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied)
}
