//! The core's [`Host`] on a real node.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::runtime::Handle;
use trefoil_cluster::coordinator::{FailureReason, PlainRows, ReadAnswer, ReplicaMask, bit};
use trefoil_cluster::hints::Place;
use trefoil_cluster::hints::delivery::Outcome;
use trefoil_cluster::overload::{Limit, SMALL_BYTES};
use trefoil_cluster::requests::changes::Change;
use trefoil_cluster::requests::trace::{Trace, steps};
use trefoil_cluster::requests::{
    Allowance, Callers, ClockFault, CounterLocks, Deferred, Failure, Host, Limits, ReadMetric, ReadRequest, Refusal,
    Reply, ResultPage, SearchJob, SerialMetric, SerialPartitions, SerialResult, TableView, Takeover, ToPeer,
    WriteRequest, WriteResult,
};
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Replicas;
use trefoil_model::catch_up::CatchUp;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{
    Durability, Instant, Invalid, Mutation, NodeId, Page, ReadCommand, ReadCost, Stamp, Table, TableId, Timestamp,
};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Whereabouts;
use uuid::Uuid;

use super::blocking::PageReceiver;
use super::cql;
use super::fragments::FragmentReceiver;
use super::grpc::{self, Forwarded};
use super::lane::Lane;
use super::peer_wire::{self, PeerCaller};
use crate::replica::{Arrivals, Judgement, Ticket, WriteJob, judge};
use crate::{clock, metrics};

/// A node's per-partition queues: those of counters, and those of conditional writes with their Paxos promises.
#[derive(Default)]
pub struct PartitionQueues(pub(super) CounterLocks<NodeCallers>, pub(super) SerialPartitions<NodeCallers>);

impl PartitionQueues {
    /// For a process whose counter shards derive from the random number `run`.
    pub(crate) fn of_run(run: u64) -> PartitionQueues {
        PartitionQueues(CounterLocks::of_run(run), SerialPartitions::default())
    }
}

/// Receives the result of a conditional write, a serial read or a logged batch. It runs within a call into the core, so
/// it must not start another.
pub(super) type SerialCallback = Box<dyn FnOnce(&Lane, Result<SerialResult, Failure>) + Send>;

/// The handles that operations keep on a real node.
pub(super) struct NodeCallers;

/// The receiver of a write's result.
pub(super) enum Writer {
    Grpc(grpc::Request),
    Cql(cql::Writer),
}

/// The receiver of a read's result.
pub(super) enum Reader {
    Grpc(grpc::Reader),
    Cql(cql::Reader),
    Blocking(PageReceiver),
    Fragments(Box<FragmentReceiver>),
}

impl Callers for NodeCallers {
    type Writer = Writer;
    type Reader = Reader;
    type Serial = SerialCallback;
    type Peer = PeerCaller;
    type Forwarded = Box<Forwarded>;
    type Lane = (Weak<Lane>, Handle);
}

/// A lane during one call into the core, and the current trace.
pub(super) struct LaneHost<'a>(pub(super) &'a Lane, pub(super) Option<Trace>);

impl LaneHost<'_> {
    fn ticket(&self, id: u64) -> Ticket {
        Ticket { lane: self.0.number, id }
    }
}

impl Host for LaneHost<'_> {
    type Callers = NodeCallers;

    fn id(&self) -> NodeId {
        self.0.shared.identity.node
    }

    fn incarnation(&self) -> u64 {
        self.0.shared.incarnation
    }

    fn limits(&self) -> Limits {
        let limits = &self.0.shared.limits;
        Limits { mutation_bytes_max: limits.mutation_bytes_max, page_bytes_max: limits.page_bytes_default }
    }

    fn new_request_id(&mut self) -> Bytes {
        Bytes::copy_from_slice(Uuid::new_v4().as_bytes())
    }

    fn now(&self) -> Instant {
        clock::now()
    }

    fn recently(&self) -> Instant {
        clock::lately()
    }

    fn wall_us(&self) -> i64 {
        clock::wall_us()
    }

    fn majority_wall_us(&self) -> i64 {
        self.0.shared.peers.wall_us()
    }

    fn trusted_wall_us(&self) -> i64 {
        self.0.shared.replica.trusted_clock().now_us()
    }

    fn catch_up(&self) -> CatchUp {
        clock::catch_up()
    }

    fn clock_fault(&self) -> Option<ClockFault> {
        let offset = || self.0.shared.peers.own_clock_off().map(ClockFault::Offset);
        clock::held_step_us().map(ClockFault::Stepped).or_else(offset)
    }

    fn alive(&self, replicas: &Replicas) -> ReplicaMask {
        let alive = self.0.shared.peers.alive();
        let live = replicas.nodes.iter().enumerate().filter(|(_, replica)| alive.contains(&replica.node));
        live.fold(0, |mask, (at, _)| mask | bit(at))
    }

    fn on_probation(&self, replicas: &Replicas) -> ReplicaMask {
        let causes = self.0.shared.peers.health.causes();
        let listed = replicas.nodes.iter().enumerate().filter(|(_, replica)| causes.contains_key(&replica.node));
        listed.fold(0, |mask, (at, _)| mask | bit(at))
    }

    fn backlog(&self, node: NodeId) -> u64 {
        if node == self.id() { 0 } else { self.0.links.read().get(&node).map_or(0, |link| link.in_flight()) }
    }

    fn is_congested(&self, node: NodeId) -> bool {
        self.0.shared.peers.health.is_congested(node)
    }

    fn round_trip_us(&self, node: NodeId) -> u64 {
        self.0.shared.peers.round_trip_us(node).unwrap_or(0)
    }

    fn send(
        &mut self,
        node: NodeId,
        id: u64,
        placement: u64,
        deadline: Instant,
        request: ToPeer<'_>,
    ) -> Result<(), FailureReason> {
        let mut operation = peer_wire::encode_request(id, placement, deadline, request)?;
        if let Some(trace) = &self.1 {
            let now = clock::now();
            trace.add(now, || steps::request(node, request));
            operation.trace_us = trace.at_us(now).max(1);
        }

        let sent =
            self.0.links.read().get(&node).ok_or(FailureReason::Disconnected).and_then(|link| link.send(operation));
        sent.inspect_err(|reason| self.trace_step(|| steps::unsent(node, *reason)))
    }

    fn log(
        &mut self,
        id: u64,
        record: CheckedRecord,
        durability: Durability,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        self.trace_step(|| "Appending the write to the commit log".to_owned());
        self.0.shared.replica.submit(WriteJob { record, durability, deadline, ticket: self.ticket(id) })
    }

    fn holds_writes(&self, table: TableId) -> bool {
        self.0.shared.replica.backpressure().holds(table)
    }

    fn has_closed(&self, table: TableId) -> bool {
        !self.0.shared.replica.store().is_open(table)
    }

    fn newest_timestamp(&self, table: TableId) -> Option<Timestamp> {
        self.0.shared.replica.store().newest_timestamp(table)
    }

    fn queued_writes(&self) -> usize {
        self.0.shared.replica.queued_writes()
    }

    fn read(
        &mut self,
        id: u64,
        command: &Arc<ReadCommand>,
        deadline: Instant,
    ) -> Option<Result<(Page, ReadCost), Refusal>> {
        self.0.shared.replica.read(command, deadline, self.ticket(id))
    }

    fn is_catching_up(&self, command: &ReadCommand) -> bool {
        self.0.shared.replication.withholds(command)
    }

    fn read_catching_up(
        &mut self,
        id: u64,
        command: &Arc<ReadCommand>,
        deadline: Instant,
    ) -> Option<Result<(Page, ReadCost), Refusal>> {
        self.0.shared.replica.read_catching_up(command, deadline, self.ticket(id))
    }

    fn search(&mut self, id: u64, job: Arc<SearchJob>, deadline: Instant) -> Option<Result<(Page, ReadCost), Refusal>> {
        self.0.shared.replica.search(job, deadline, self.ticket(id))
    }

    fn prefetch<'c>(&self, commands: impl Iterator<Item = &'c ReadCommand>) {
        self.0.shared.replica.store().prefetch(commands);
    }

    fn allowance(&self, reader: Option<&Reader>) -> Option<Allowance> {
        match reader {
            Some(Reader::Grpc(reader)) => reader.allowance(),
            Some(Reader::Cql(reader)) => reader.allowance(),
            Some(Reader::Blocking(_)) => None,
            Some(Reader::Fragments(receiver)) => receiver.allowance(),
            None => Some(Allowance { budget: self.0.shared.admission.memory().serial.clone(), held: None }),
        }
    }

    fn on_memory_refused(&mut self) {
        metrics::request_refused(&Limit::Bytes);
    }

    fn sync(&mut self, id: u64) {
        self.0.shared.replica.sync(self.ticket(id));
    }

    fn is_intact(&self, slice: Slice) -> bool {
        self.0.shared.replication.is_whole(slice)
    }

    fn withdrawals(&self, slice: Slice) -> u64 {
        self.0.shared.replica.store().withdrawals(slice)
    }

    fn reconciled(&self, slice: Slice) -> Stamp {
        self.0.shared.replication.known_through(slice)
    }

    fn purged_through(&self, slice: Slice) -> Option<Stamp> {
        Some(self.0.shared.replication.exchange.lock().purged(slice))
    }

    fn judge(&mut self, record: &CheckedRecord) -> Judgement {
        judge(&*self.0.shared.replication, record)
    }

    fn whereabouts(&self, record: &CheckedRecord, node: NodeId) -> Whereabouts {
        self.0.shared.replication.whereabouts(record, node)
    }

    fn store_hint(&mut self, target: NodeId, (keyspace, vnode): Slice, record: &Bytes) {
        self.trace_step(|| format!("Storing a hint for node {}", target.0));
        self.0.shared.hints.keep(target, keyspace, vnode, record.clone());
    }

    fn finish_hint(&mut self, target: NodeId, place: Place, outcome: Outcome) {
        self.0.shared.hints.outcome(target, place, outcome);
    }

    fn on_backdated(&mut self, table: TableId, stamp: Stamp) {
        self.0.shared.replication.on_backdated(&self.0.shared.cluster.load(), table, stamp);
    }

    fn latest_suspension_count(&self, table: TableId) -> Option<u32> {
        Some(self.0.shared.cluster.load().suspensions().suspension_count(table))
    }

    fn check_mutation(&self, mutation: &Mutation, table: &Table) -> Result<Vec<String>, Invalid> {
        self.0.shared.guardrails().check_write(mutation, table)
    }

    fn may_be_outdated(&self, state: &ClusterState) -> bool {
        state.ring().nodes().any(|node| self.0.shared.peers.epoch_of(node.id) > Some(state.epoch()))
    }

    fn lacks_schema(&self, forwarded: &Box<Forwarded>, peer: &PeerCaller) -> bool {
        let state = self.0.shared.cluster.load();
        let peer_is_ahead = || self.0.shared.peers.epoch_of(peer.node).is_some_and(|epoch| epoch > state.epoch());
        // A write can overtake the heartbeat that reports the peer's new epoch.
        !forwarded.fits(&state) && (forwarded.is_ahead_of(&state) || peer_is_ahead())
    }

    fn resolve(
        &mut self,
        forwarded: Box<Forwarded>,
        peer: PeerCaller,
        deadline: Instant,
    ) -> Option<(WriteRequest, Writer)> {
        let state = self.0.shared.cluster.load();
        if forwarded.table_id().is_some_and(|id| state.is_dropped(id)) {
            self.reply(peer, Reply::TABLE_DROPPED);
            return None;
        }

        let resolved = forwarded.resolve(&self.0.shared, &state, deadline, grpc::Reply::Peer(peer.replies, peer.id));
        resolved.map(|(write, request)| (write, Writer::Grpc(request)))
    }

    fn finish_write(&mut self, writer: Writer, result: Result<WriteResult, Failure>) {
        match writer {
            Writer::Grpc(request) => request.finish_write(result),
            Writer::Cql(writer) => writer.finish(&self.0.shared, result),
        }
    }

    fn finish_read(
        &mut self,
        reader: Reader,
        request: &ReadRequest,
        cost: ReadCost,
        result: Result<ResultPage, Failure>,
    ) {
        match reader {
            Reader::Grpc(reader) => reader.finish(&self.0.shared.guardrails(), request, &cost, result),
            Reader::Cql(reader) => reader.finish(self.0, request, cost, result),
            Reader::Blocking(receiver) => receiver.finish(result),
            Reader::Fragments(receiver) => receiver.finish(result),
        }
    }

    fn takes_plain_rows(&self, reader: &Reader) -> bool {
        matches!(reader, Reader::Cql(reader) if reader.takes_plain_rows())
    }

    fn finish_plain_read(
        &mut self,
        reader: Reader,
        request: &ReadRequest,
        cost: ReadCost,
        page: ResultPage,
        rows: &PlainRows,
    ) {
        let Reader::Cql(reader) = reader else { unreachable!("only a statement takes plain rows") };
        reader.finish_plain(self.0, request, cost, page, rows);
    }

    fn on_command_answered(&mut self, reader: &Reader, _: &ReadCommand, answer: &ReadAnswer) {
        match reader {
            Reader::Blocking(receiver) => receiver.observe(answer),
            Reader::Fragments(receiver) => receiver.observe(answer),
            Reader::Grpc(_) | Reader::Cql(_) => {}
        }
    }

    fn decide(&self, table: &TableView, program: &Bytes, page: &ResultPage) -> Result<Option<Vec<Change>>, Invalid> {
        trefoil_cql::conditional::decide(table, program, page)
    }

    fn finish_serial(&mut self, caller: SerialCallback, result: Result<SerialResult, Failure>) {
        caller(self.0, result);
    }

    fn reply(&mut self, peer: PeerCaller, reply: Reply) {
        let reply = match reply {
            Reply::Page(page, ..) if page.entries.len() > 2 * SMALL_BYTES && !peer.replies.has_room() => {
                Reply::Failed(FailureReason::Overloaded, "too many pages are waiting to be sent".to_owned())
            }
            reply => reply,
        };
        peer.send(peer_wire::encode_reply(reply, &self.0.shared));
    }

    fn lane(&self) -> (Weak<Lane>, Handle) {
        (self.0.this.clone(), Handle::current())
    }

    fn defer(&mut self, (lane, runtime): (Weak<Lane>, Handle), work: Deferred<NodeCallers>) {
        let Some(lane) = lane.upgrade() else { return };

        let trace = self.1.clone();
        runtime.spawn(async move {
            if work.is_scan() {
                return lane
                    .continue_scan(|| lane.coordinate_traced(trace, |coordinator| coordinator.resume(work)))
                    .await;
            }
            clock::tick();
            lane.coordinate_traced(trace, |coordinator| coordinator.resume(work));
        });
    }

    fn count_serial(&mut self, metric: SerialMetric) {
        self.trace_step(|| steps::serial_event(metric).to_owned());
        metrics::serial::counter(metric).inspect(|counter| counter.increment(1));
    }

    fn on_takeover(&mut self, reason: Takeover) {
        self.trace_step(|| steps::takeover(reason).to_owned());
        metrics::wan::takeovers(reason).increment(1);
    }

    fn current_trace(&self) -> Option<&Trace> {
        self.1.as_ref()
    }

    fn set_trace(&mut self, trace: Option<Trace>) {
        self.1 = trace;
    }

    fn count(&mut self, metric: ReadMetric) {
        self.trace_step(|| steps::read_event(metric).to_owned());
        match metric {
            ReadMetric::DigestMismatch => metrics::read_differs(),
            ReadMetric::Repair => metrics::read_repair(1),
            ReadMetric::Speculated => metrics::read_speculated(),
            ReadMetric::SpeculationWon => metrics::read_speculation_won(),
        }
    }
}
