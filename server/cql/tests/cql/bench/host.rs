//! The surroundings of a single node's coordinator: a store in memory, a clock that the test sets, and no peers.

use std::cell::RefCell;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::{FailureReason, PlainRows, ReplicaMask};
use trefoil_cluster::hints::Place;
use trefoil_cluster::hints::delivery::Outcome;
use trefoil_cluster::requests::admission::Judgement;
use trefoil_cluster::requests::changes::Change;
use trefoil_cluster::requests::{
    Callers, ClockFault, Deferred, Failure, Host, Limits, ReadMetric, ReadRequest, Refusal, Reply, ResultPage,
    SearchJob, SerialResult, TableView, ToPeer, WriteRequest, WriteResult,
};
use trefoil_meta::ring::Replicas;
use trefoil_model::catch_up::CatchUp;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{
    Durability, Instant, Invalid, Mutation, NodeId, Page, ReadCommand, ReadCost, Stamp, Table, TableId, Timestamp,
};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Whereabouts;
use trefoil_storage::store::{Access, Store};

pub const NODE: NodeId = NodeId(1);

/// One request runs at a time, so callers need no handles.
pub struct OneCaller;

impl Callers for OneCaller {
    type Writer = ();
    type Reader = ();
    type Serial = ();
    type Peer = Infallible;
    type Forwarded = Infallible;
    type Lane = ();
}

/// What the coordinator has asked for or answered.
#[derive(Default)]
pub struct Output {
    pub logged: Vec<u64>,
    pub deferred: Vec<Deferred<OneCaller>>,
    pub backdated: Option<(TableId, Stamp)>,
    pub written: Option<Result<WriteResult, Failure>>,
    pub read: Option<Result<ResultPage, Failure>>,
    pub serial: Option<Result<SerialResult, Failure>>,
    pub replica_rows: u64,
    /// The sizes of the groups of read commands that were started together.
    pub command_groups: RefCell<Vec<usize>>,
    /// Whether the current read may be answered with plain rows, and those rows.
    pub takes_plain_rows: bool,
    pub plain_rows: Option<PlainRows>,
}

pub struct MemoryHost<'a> {
    pub store: &'a Store,
    pub now_us: i64,
    pub page_bytes_max: u32,
    pub output: &'a mut Output,
}

type Read = Option<Result<(Page, ReadCost), Refusal>>;

impl Host for MemoryHost<'_> {
    type Callers = OneCaller;

    fn id(&self) -> NodeId {
        NODE
    }

    fn incarnation(&self) -> u64 {
        1
    }

    fn limits(&self) -> Limits {
        Limits { mutation_bytes_max: 16 << 20, page_bytes_max: self.page_bytes_max }
    }

    fn new_request_id(&mut self) -> Bytes {
        Bytes::copy_from_slice(&self.now_us.to_be_bytes())
    }

    fn now(&self) -> Instant {
        Instant(self.now_us as u64)
    }

    fn recently(&self) -> Instant {
        self.now()
    }

    fn wall_us(&self) -> i64 {
        self.now_us
    }

    fn majority_wall_us(&self) -> i64 {
        self.now_us
    }

    fn trusted_wall_us(&self) -> i64 {
        self.now_us
    }

    fn catch_up(&self) -> CatchUp {
        CatchUp::default()
    }

    fn clock_fault(&self) -> Option<ClockFault> {
        None
    }

    fn alive(&self, _: &Replicas) -> ReplicaMask {
        1
    }

    fn backlog(&self, _: NodeId) -> u64 {
        0
    }

    fn round_trip_us(&self, _: NodeId) -> u64 {
        0
    }

    fn send(&mut self, _: NodeId, _: u64, _: u64, _: Instant, _: ToPeer<'_>) -> Result<(), FailureReason> {
        unreachable!("there are no peers")
    }

    fn log(&mut self, id: u64, record: CheckedRecord, _: Durability, _: Instant) -> Result<(), Refusal> {
        let mut ends = Vec::new();
        self.store.append(&[&record], &mut ends).unwrap();
        self.store.sync().unwrap();
        self.store.insert(&record, ends[0]).unwrap();
        self.output.logged.push(id);
        Ok(())
    }

    fn newest_timestamp(&self, table: TableId) -> Option<Timestamp> {
        self.store.newest_timestamp(table)
    }

    fn queued_writes(&self) -> usize {
        0
    }

    fn read(&mut self, _: u64, command: &Arc<ReadCommand>, _: Instant) -> Read {
        Some(Ok(self.store.read_with_cost(command, Access::Disk).unwrap()))
    }

    fn prefetch<'c>(&self, commands: impl Iterator<Item = &'c ReadCommand>) {
        self.output.command_groups.borrow_mut().extend(Some(commands.count()).filter(|count| *count > 0));
    }

    fn is_catching_up(&self, _: &ReadCommand) -> bool {
        false
    }

    fn read_catching_up(&mut self, id: u64, command: &Arc<ReadCommand>, deadline: Instant) -> Read {
        self.read(id, command, deadline)
    }

    fn search(&mut self, _: u64, job: Arc<SearchJob>, _: Instant) -> Read {
        Some(Ok(job.run(self.store, Access::Disk).unwrap()))
    }

    fn sync(&mut self, _: u64) {
        unreachable!("a single replica needs no read repair")
    }

    fn is_intact(&self, _: Slice) -> bool {
        true
    }

    fn withdrawals(&self, _: Slice) -> u64 {
        0
    }

    fn reconciled(&self, _: Slice) -> Stamp {
        Stamp::default()
    }

    fn judge(&mut self, _: &CheckedRecord) -> Judgement {
        Judgement::Apply
    }

    fn whereabouts(&self, _: &CheckedRecord, _: NodeId) -> Whereabouts {
        Whereabouts::There
    }

    fn store_hint(&mut self, _: NodeId, _: Slice, _: &Bytes) {}

    fn finish_hint(&mut self, _: NodeId, _: Place, _: Outcome) {}

    fn on_backdated(&mut self, table: TableId, stamp: Stamp) {
        self.output.backdated = Some((table, stamp));
    }

    fn check_mutation(&self, _: &Mutation, _: &Table) -> Result<Vec<String>, Invalid> {
        Ok(Vec::new())
    }

    fn lacks_schema(&self, forwarded: &Infallible, _: &Infallible) -> bool {
        match *forwarded {}
    }

    fn resolve(&mut self, forwarded: Infallible, _: Infallible, _: Instant) -> Option<(WriteRequest, ())> {
        match forwarded {}
    }

    fn finish_write(&mut self, (): (), result: Result<WriteResult, Failure>) {
        self.output.written = Some(result);
    }

    fn finish_read(&mut self, (): (), _: &ReadRequest, cost: ReadCost, result: Result<ResultPage, Failure>) {
        self.output.replica_rows += cost.rows;
        self.output.read = Some(result);
    }

    fn takes_plain_rows(&self, (): &()) -> bool {
        self.output.takes_plain_rows
    }

    fn finish_plain_read(&mut self, (): (), read: &ReadRequest, cost: ReadCost, page: ResultPage, rows: &PlainRows) {
        self.output.plain_rows = Some(rows.clone());
        self.finish_read((), read, cost, Ok(page));
    }

    fn decide(&self, table: &TableView, program: &Bytes, page: &ResultPage) -> Result<Option<Vec<Change>>, Invalid> {
        trefoil_cql::conditional::decide(table, program, page)
    }

    fn finish_serial(&mut self, (): (), result: Result<SerialResult, Failure>) {
        self.output.serial = Some(result);
    }

    fn reply(&mut self, peer: Infallible, _: Reply) {
        match peer {}
    }

    fn lane(&self) {}

    fn defer(&mut self, (): (), work: Deferred<OneCaller>) {
        self.output.deferred.push(work);
    }

    fn count(&mut self, _: ReadMetric) {}
}
