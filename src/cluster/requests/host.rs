//! The `Host` trait, through which request handling reaches clocks, links, storage and callers.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Replicas;
use trefoil_model::catch_up::CatchUp;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{
    Durability, Instant, Invalid, Mutation, NodeId, Page, ReadCommand, ReadCost, Stamp, Table, TableId, Timestamp,
};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Whereabouts;

use super::changes::Change;
use super::dispatch::Deferred;
use super::failure::Failure;
use super::messages::{Reply, ToPeer};
use super::operation::{ReadRequest, ResultPage, TableView, WriteRequest, WriteResult};
use super::read::Allowance;
use super::read::search::SearchJob;
use super::replica::admission::Judgement;
use super::serial::SerialResult;
use super::trace::Trace;
use crate::coordinator::{FailureReason, PlainRows, ReadAnswer, ReplicaMask};
use crate::hints::Place;
use crate::hints::delivery::Outcome;

/// Why the node's own replica refuses an operation, and a message for the log.
pub type Refusal = (FailureReason, String);

/// The host's handles that operations keep while they are in flight.
pub trait Callers: Sized {
    /// Receives the result of a write.
    type Writer;
    /// Receives the result of a read.
    type Reader;
    /// Receives the result of a conditional write, a serial read or a logged batch, on any request thread.
    type Serial;
    /// Receives the reply to a peer's request. A relayed write may have several.
    type Peer: Clone;
    /// A forwarded write as it arrived.
    type Forwarded;
    /// A request thread.
    type Lane;
}

/// Size limits from the node's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of an encoded mutation, in bytes.
    pub mutation_bytes_max: usize,
    /// A replica ends its page after this many bytes.
    pub page_bytes_max: u32,
}

/// Why a node must not use its clock for the HLC timestamps of mutations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockFault {
    /// The system clock has stepped ahead by this many microseconds, and the step is not accepted.
    Stepped(i64),
    /// The clock is this many microseconds ahead of the majority of nodes.
    Offset(i64),
}

/// Events of reads that the host counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMetric {
    /// Replicas returned different data.
    DigestMismatch,
    /// A read repair mutation was sent.
    Repair,
    /// A speculative read was sent.
    Speculated,
    /// A speculative read answered before the replica that it replaced.
    SpeculationWon,
}

/// Events of conditional writes and logged batches that the host counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SerialMetric {
    /// A ballot failed, and the operation prepares another.
    BallotFailed,
    /// An operation finishes an earlier proposal before its own.
    ProposalAdopted,
    /// A logged batch is replayed.
    BatchReplayed,
    /// A part of a logged batch was too old to replay.
    BatchPartDropped,
}

/// Why a coordinator sends a write to another region once more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takeover {
    /// The delegate or its link failed.
    Failed,
    /// Answers are overdue.
    Slow,
    /// The delegate cannot send to a replica.
    Unreachable,
}

/// A node's clocks, links, storage and callers. No method may block or call back into the coordinator.
pub trait Host {
    /// The handles of this host.
    type Callers: Callers;

    /// This node's id.
    fn id(&self) -> NodeId;
    /// The incarnation of this process.
    fn incarnation(&self) -> u64;
    /// The size limits.
    fn limits(&self) -> Limits;
    /// A request id that no other request has.
    fn new_request_id(&mut self) -> Bytes;

    /// Reads the monotonic clock.
    fn now(&self) -> Instant;
    /// The last result of [`Host::now`], which is cheaper than another reading.
    fn recently(&self) -> Instant;
    /// The node's time in microseconds since 1970.
    fn wall_us(&self) -> i64;
    /// Like `wall_us`, but corrected by the majority of nodes if this node's clock is off.
    fn majority_wall_us(&self) -> i64;
    /// A time that has certainly passed, in microseconds since 1970. Decisions to discard data use only this time.
    fn trusted_wall_us(&self) -> i64;
    /// The mapping from wall time to HLC timestamps.
    fn catch_up(&self) -> CatchUp;
    /// The fault of the node's clock, if it has one.
    fn clock_fault(&self) -> Option<ClockFault>;

    /// The live replicas. This node is always alive.
    fn alive(&self, replicas: &Replicas) -> ReplicaMask;
    /// The live replicas that keep failing. They count for every level, but are the last choice for any duty.
    fn on_probation(&self, _replicas: &Replicas) -> ReplicaMask {
        0
    }
    /// The number of requests that were sent to `node` and are not answered yet.
    fn backlog(&self, node: NodeId) -> u64;
    /// Whether requests to `node` are late only because they wait for a link that is full.
    fn is_congested(&self, _node: NodeId) -> bool {
        false
    }
    /// The latest heartbeat round trip to `node` in microseconds, or 0 if there is none. Not for the common path.
    fn round_trip_us(&self, node: NodeId) -> u64;
    /// Sends a request. [`FailureReason::Malformed`] means that it is too large for a message.
    fn send(
        &mut self,
        node: NodeId,
        id: u64,
        placement: u64,
        deadline: Instant,
        request: ToPeer<'_>,
    ) -> Result<(), FailureReason>;

    /// Queues a record for the commit log. Unless it is refused here, a reply with `id` follows.
    fn log(&mut self, id: u64, record: CheckedRecord, durability: Durability, deadline: Instant)
    -> Result<(), Refusal>;
    /// See [`trefoil_storage::store::Store::newest_timestamp`].
    fn newest_timestamp(&self, table: TableId) -> Option<Timestamp>;
    /// The number of records that wait for the commit log.
    fn queued_writes(&self) -> usize;
    /// Whether new writes to a table are refused here, because they outrun its compaction.
    fn holds_writes(&self, _table: TableId) -> bool {
        false
    }
    /// False if no peer has reported newer metadata than `state`.
    fn may_be_outdated(&self, _state: &ClusterState) -> bool {
        true
    }
    /// Whether the store has closed a table. It does so before requests get the metadata that removes the table.
    fn has_closed(&self, _table: TableId) -> bool {
        false
    }
    /// Reads from the node's own replica. `None` means that a reply with `id` follows.
    fn read(
        &mut self,
        id: u64,
        command: &Arc<ReadCommand>,
        deadline: Instant,
    ) -> Option<Result<(Page, ReadCost), Refusal>>;
    /// Whether [`Host::read`] refuses the command because the replica lacks writes that its peers had when it started.
    fn is_catching_up(&self, command: &ReadCommand) -> bool;
    /// Like [`Host::read`], but reads even though the replica is catching up.
    fn read_catching_up(
        &mut self,
        id: u64,
        command: &Arc<ReadCommand>,
        deadline: Instant,
    ) -> Option<Result<(Page, ReadCost), Refusal>>;
    /// Runs a search on the node's own replica, as [`Host::read`] runs a read. After a refusal the coordinator falls
    /// back to plain reads.
    fn search(
        &mut self,
        _id: u64,
        _job: Arc<SearchJob>,
        _deadline: Instant,
    ) -> Option<Result<(Page, ReadCost), Refusal>> {
        Some(Err((FailureReason::Malformed, "this host runs no searches".to_owned())))
    }
    /// Announces reads that are about to start, so that their cache misses can overlap.
    fn prefetch<'c>(&self, _commands: impl Iterator<Item = &'c ReadCommand>) {}
    /// The memory allowance for the pages of a read or, if `reader` is `None`, of a serial operation. Returns `None` if
    /// memory is unlimited.
    fn allowance(&self, _reader: Option<&Reader<Self>>) -> Option<Allowance> {
        None
    }
    /// Counts a read that fails for lack of memory.
    fn on_memory_refused(&mut self) {}
    /// Makes all readable data durable. A reply with `id` follows.
    fn sync(&mut self, id: u64);

    /// Whether the node holds the vnode and is not awaiting a rebuild of it.
    fn is_intact(&self, slice: Slice) -> bool;
    /// How often this process has given up its copy of the vnode: see [`trefoil_storage::store::Store::withdrawals`].
    fn withdrawals(&self, slice: Slice) -> u64;
    /// The reconciled watermark as it stood before any read in flight started.
    fn reconciled(&self, slice: Slice) -> Stamp;
    /// The purge watermark, if the host knows it. Not for the common path.
    fn purged_through(&self, _slice: Slice) -> Option<Stamp> {
        None
    }
    /// Applies [`super::admission::judge`] to a record.
    fn judge(&mut self, record: &CheckedRecord) -> Judgement;
    /// Which replicas have reported a record that `node` missed.
    fn whereabouts(&self, record: &CheckedRecord, node: NodeId) -> Whereabouts;
    /// Stores a hint for a replica that missed a record.
    fn store_hint(&mut self, target: NodeId, slice: Slice, record: &Bytes);
    /// Reports the outcome of a hint that was sent.
    fn finish_hint(&mut self, target: NodeId, place: Place, outcome: Outcome);

    /// Reports a backdated write at `stamp`. The host proposes the entry that
    /// `Suspensions::suspension_needed` returns; without it such writes fail.
    fn on_backdated(&mut self, _table: TableId, _stamp: Stamp) {}
    /// The table's suspension count at this instant. `None` if the metadata cannot change during a call.
    fn latest_suspension_count(&self, _table: TableId) -> Option<u32> {
        None
    }

    /// Applies the guardrails to a mutation and returns their warnings.
    fn check_mutation(&self, mutation: &Mutation, table: &Table) -> Result<Vec<String>, Invalid>;
    /// Whether a forwarded write names a table that the sender may know and this node does not know yet.
    fn lacks_schema(&self, forwarded: &Forwarded<Self>, peer: &Peer<Self>) -> bool;
    /// Admits and resolves a forwarded write. Returns `None` after answering the peer with an error.
    fn resolve(
        &mut self,
        forwarded: Forwarded<Self>,
        peer: Peer<Self>,
        deadline: Instant,
    ) -> Option<(WriteRequest, Writer<Self>)>;
    /// Answers a write.
    fn finish_write(&mut self, writer: Writer<Self>, result: Result<WriteResult, Failure>);
    /// Answers a read.
    fn finish_read(
        &mut self,
        reader: Reader<Self>,
        request: &ReadRequest,
        cost: ReadCost,
        result: Result<ResultPage, Failure>,
    );
    /// Whether a read may be answered by [`Host::finish_plain_read`]. That skips [`Host::on_command_answered`].
    fn takes_plain_rows(&self, _reader: &Reader<Self>) -> bool {
        false
    }
    /// Answers a read with a page that lacks its rows, and with those rows as a replica has encoded them.
    fn finish_plain_read(
        &mut self,
        _reader: Reader<Self>,
        _request: &ReadRequest,
        _cost: ReadCost,
        _page: ResultPage,
        _rows: &PlainRows,
    ) {
        unreachable!("the host takes no plain rows");
    }
    /// Evaluates the program of a conditional write on the complete result of its read. Returns its changes, which have no
    /// timestamps, or `None` if a condition fails.
    fn decide(&self, table: &TableView, program: &Bytes, page: &ResultPage) -> Result<Option<Vec<Change>>, Invalid>;
    /// Answers a conditional write, a serial read or a logged batch.
    fn finish_serial(&mut self, caller: <Self::Callers as Callers>::Serial, result: Result<SerialResult, Failure>);
    /// Answers a peer.
    fn reply(&mut self, peer: Peer<Self>, reply: Reply);

    /// The current request thread.
    fn lane(&self) -> Lane<Self>;
    /// Passes `work` to [`super::Coordinator::resume`] of `lane`, after the current call has returned.
    fn defer(&mut self, lane: Lane<Self>, work: Deferred<Self::Callers>);

    /// Counts an event.
    fn count(&mut self, metric: ReadMetric);
    /// Counts an event of a conditional write or a logged batch.
    fn count_serial(&mut self, _metric: SerialMetric) {}
    /// Counts a write that is sent to another region once more.
    fn on_takeover(&mut self, _reason: Takeover) {}
    /// Observes a record that has received a new mutation ID. If this is the first ID that the node gives to a write, the
    /// write's caller and default timestamp are included.
    fn on_stamped(&mut self, _record: &CheckedRecord, _write: Option<(&Writer<Self>, Timestamp)>) {}
    /// Observes the merged answer to one command of a read.
    fn on_command_answered(&mut self, _reader: &Reader<Self>, _command: &ReadCommand, _answer: &ReadAnswer) {}

    /// The trace of the request that is being worked on, if it has one.
    fn current_trace(&self) -> Option<&Trace> {
        None
    }
    /// Sets the current trace. A host that traces passes it on with the requests that it sends and the work that it
    /// defers.
    fn set_trace(&mut self, _trace: Option<Trace>) {}
    /// Adds a step to the current trace, if there is one.
    #[inline]
    fn trace_step(&self, text: impl FnOnce() -> String) {
        if let Some(trace) = self.current_trace() {
            trace.add(self.now(), text);
        }
    }
}

type Forwarded<H> = <<H as Host>::Callers as Callers>::Forwarded;
type Lane<H> = <<H as Host>::Callers as Callers>::Lane;
pub(super) type Peer<H> = <<H as Host>::Callers as Callers>::Peer;
pub(super) type Reader<H> = <<H as Host>::Callers as Callers>::Reader;
pub(super) type Writer<H> = <<H as Host>::Callers as Callers>::Writer;
