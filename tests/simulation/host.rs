//! The core's [`Host`] on a simulated node. Its callbacks also feed the oracle and the history.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::{Consistency, FailureReason, ReadAnswer, ReplicaMask, bit};
use trefoil_cluster::hints::Place;
use trefoil_cluster::hints::delivery::Outcome;
use trefoil_cluster::requests::admission::{self, Judgement, NOT_WHOLE};
use trefoil_cluster::requests::changes::Change;
use trefoil_cluster::requests::{
    Callers, ClockFault, Context, Coordinator, Deferred, Effect, Failure, Host, Limits, ReadMetric, ReadRequest,
    Refusal, Reply, ResultPage, SearchJob, SerialMetric, SerialPartitions, SerialResult, TableView, Takeover, ToPeer,
    WriteRequest, WriteResult,
};
use trefoil_meta::ring::Replicas;
use trefoil_model::catch_up::{AHEAD_MAX_US, CatchUp};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{
    Durability, Instant, Invalid, Mutation, NodeId, Page, ReadCommand, ReadCost, Stamp, Table, TableId, Timestamp,
};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Whereabouts;
use trefoil_storage::store::Access;

use super::copies::Demand;
use super::delegation::Crossings;
use super::event::{Answer, Message, Return, Timer, Work};
use super::increments;
use super::log::{Job, Ticket};
use super::node::{Node, Process};
use super::oracle::Stamped;
use super::scheduler::Sim;
use super::schema::{COUNTERS, FINGERPRINT};
use super::search::PROBE;
use super::shape::place_of;

/// The sweep interval, as in the server.
const SWEEP_US: u64 = 10_000;

pub struct SimCallers;

impl Callers for SimCallers {
    type Writer = Writer;
    type Reader = Reader;
    type Peer = (usize, Return);
    type Forwarded = Box<WriteRequest>;
    /// The number of the call.
    type Serial = usize;
    type Lane = ();
}

/// A write's caller, and what the checks need to know about the write.
pub struct Writer {
    caller: Caller,
    /// Its number in the history, or among the increments.
    number: u64,
    table: usize,
    level: Consistency,
    observed: Stamp,
    default_timestamp: Option<Timestamp>,
    /// Set once this node has stamped the write, with the placement version of that moment.
    slice: Cell<Option<(Slice, u64)>>,
}

pub enum Caller {
    Client(u64),
    /// The result is recorded directly.
    Increments,
    Peer(usize, Return),
}

pub struct Reader {
    pub call: u64,
    pub demand: Demand,
    pub began_us: u64,
    /// The number of the suspension that was in force here when it began.
    pub suspension: Option<u32>,
}

/// Work that a real node hands to another thread or task.
pub enum Pending {
    Read(u64, Arc<ReadCommand>),
    Search(u64, Arc<SearchJob>),
    Sync(u64),
    Deferred(Deferred<SimCallers>),
}

/// The lane of a simulated node.
#[derive(Default)]
pub struct Lane {
    pub in_flight: trefoil_cluster::requests::InFlight<SimCallers>,
    pub counters: Rc<trefoil_cluster::requests::CounterLocks<SimCallers>>,
    pub partitions: Rc<SerialPartitions<SimCallers>>,
    pub crossings: Crossings,
    pending: VecDeque<Pending>,
    is_sweeping: bool,
}

pub struct SimHost<'a> {
    node: &'a mut Node,
    sim: &'a mut Sim,
    /// Whether this call has sent a prepare.
    has_prepared: bool,
}

impl Lane {
    /// Every other node remembers so few partitions that it evicts promises all the time.
    pub fn new(at: usize) -> Lane {
        let partitions = Rc::new(SerialPartitions::with_capacity(if at % 2 == 1 { 2 } else { 64 }));
        Lane { partitions, ..Lane::default() }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_idle() && self.counters.is_empty() && self.partitions.is_empty()
    }
}

impl Writer {
    /// The request id holds the write's number, so that it survives forwarding.
    pub fn new(sim: &Sim, request: &WriteRequest, caller: Caller) -> Writer {
        let number = u64::from_be_bytes(request.request_id[..].try_into().unwrap());
        let table = sim.shape.schema.table_of(request.table.table.id).unwrap();
        let WriteRequest { level, observed, default_timestamp, .. } = *request;
        Writer { caller, number, table, level, observed, default_timestamp, slice: Cell::new(None) }
    }
}

impl Node {
    /// Calls into the core's request handling.
    pub fn coordinate<T>(&mut self, sim: &mut Sim, call: impl FnOnce(&mut Coordinator<'_, SimHost<'_>>) -> T) -> T {
        let state = self.state.clone();
        let Process { lane, stamper, .. } = self.running();
        let (mut in_flight, counters, stamper) =
            (std::mem::take(&mut lane.in_flight), lane.counters.clone(), stamper.clone());
        let partitions = lane.partitions.clone();
        let node = Context { host: SimHost { node: self, sim, has_prepared: false }, state: &state, stamper: &stamper };
        let result =
            call(&mut Coordinator { node, in_flight: &mut in_flight, counters: &counters, partitions: &partitions });
        sim.note_proposals(self.at);
        let lane = &mut self.running().lane;
        lane.in_flight = in_flight;
        if !lane.in_flight.is_idle() && !std::mem::replace(&mut lane.is_sweeping, true) {
            self.timer(sim, SWEEP_US, Timer::Sweep);
        }
        result
    }

    pub fn sweep(&mut self, sim: &mut Sim) {
        self.running().lane.is_sweeping = false;
        self.coordinate(sim, |coordinator| coordinator.sweep());
    }

    /// Runs the oldest pending work.
    pub fn run_pending(&mut self, sim: &mut Sim) {
        let (id, result) = match self.running().lane.pending.pop_front().unwrap() {
            Pending::Deferred(work) => return self.coordinate(sim, |coordinator| coordinator.resume(work)),
            Pending::Read(id, command) => {
                (id, self.read_store(sim, &command).map(|(page, cost)| Reply::Page(page, cost, None)))
            }
            Pending::Search(id, job) => {
                (id, self.search_store(sim, &job).map(|(page, cost)| Reply::Page(page, cost, None)))
            }
            Pending::Sync(id) => {
                let synced = self.running().store.sync().inspect(|_| sim.synced(self.at));
                (id, synced.map(|_| Reply::Synced).map_err(|error| admission::refusal(&error)))
            }
        };
        self.on_own_reply(sim, id, result);
    }

    pub fn on_own_reply(&mut self, sim: &mut Sim, id: u64, result: Result<Reply, Refusal>) {
        let (own, reply) = (self.id(), result.unwrap_or_else(|(reason, text)| Reply::Failed(reason, text)));
        self.coordinate(sim, |coordinator| coordinator.on_replies(own, [(id, reply)]));
    }

    fn read_store(&mut self, sim: &mut Sim, command: &ReadCommand) -> Result<(Page, ReadCost), Refusal> {
        self.running().store.read_with_cost(command, Access::Disk).map_err(|error| {
            sim.note(|| format!("n{} cannot read: {error}", self.at));
            admission::refusal(&error)
        })
    }
}

impl SimHost<'_> {
    fn process(&self) -> &Process {
        self.node.process.as_ref().unwrap()
    }

    fn later(&mut self, work: Pending) {
        self.node.running().lane.pending.push_back(work);
        let delay = self.sim.delay(20, 400);
        self.node.timer(self.sim, delay, Timer::Pending);
    }
}

impl Host for SimHost<'_> {
    type Callers = SimCallers;

    fn id(&self) -> NodeId {
        self.node.id()
    }

    fn incarnation(&self) -> u64 {
        self.process().incarnation
    }

    fn limits(&self) -> Limits {
        Limits { mutation_bytes_max: 1 << 20, page_bytes_max: self.sim.shape.page_bytes_max }
    }

    fn new_request_id(&mut self) -> Bytes {
        unreachable!("every simulated write has an id")
    }

    fn now(&self) -> Instant {
        Instant(self.sim.now_us)
    }

    fn recently(&self) -> Instant {
        self.now()
    }

    fn wall_us(&self) -> i64 {
        self.node.wall_us(self.sim)
    }

    /// Backups are exact only if a node with a wrong clock knows the right time. In other seeds it never finds out.
    fn majority_wall_us(&self) -> i64 {
        self.wall_us() - if self.sim.shape.is_archiving { self.node.skew_us } else { 0 }
    }

    fn trusted_wall_us(&self) -> i64 {
        self.wall_us()
    }

    fn catch_up(&self) -> CatchUp {
        CatchUp::default()
    }

    fn clock_fault(&self) -> Option<ClockFault> {
        None
    }

    fn alive(&self, replicas: &Replicas) -> ReplicaMask {
        let is_alive = |node: NodeId| node == self.id() || self.process().liveness.is_alive(node, self.now());
        let alive = replicas.nodes.iter().enumerate().filter(|(_, replica)| is_alive(replica.node));
        alive.fold(0, |mask, (at, _)| mask | bit(at))
    }

    fn backlog(&self, _node: NodeId) -> u64 {
        0
    }

    fn round_trip_us(&self, node: NodeId) -> u64 {
        2 * self.sim.network.least_delay_us(self.node.at, place_of(node))
    }

    fn send(
        &mut self,
        node: NodeId,
        id: u64,
        placement: u64,
        deadline: Instant,
        request: ToPeer<'_>,
    ) -> Result<(), FailureReason> {
        let work = match request {
            ToPeer::Write(record) => Work::Write(record.clone()),
            ToPeer::Relay { record, others, is_awaited } => {
                Work::Relay { record: record.clone(), others: others.to_vec(), is_awaited }
            }
            ToPeer::Hint(record) => Work::Hint(record.clone()),
            ToPeer::Read(command, unseen) => Work::Read(command.clone(), unseen),
            ToPeer::Serial(bytes) => Work::Serial(bytes.clone()),
            ToPeer::Sync => Work::Sync,
            ToPeer::Forward(request) => {
                self.sim.count("writes forwarded");
                Work::Forward(Box::new(request.clone()))
            }
        };
        match work {
            Work::Serial(_) => self.has_prepared = self.sim.shape.is_serial && placement > 0,
            Work::Read(..) if self.has_prepared => self.sim.count("reads beside a prepare"),
            _ => {}
        }
        self.sim.note(|| format!("n{} asks {node} under {placement}: {id:x} {}", self.node.at, work.name()));
        let (to, timeout_us) = (Return { run: self.node.run, id }, deadline.since_us(self.now()));
        self.node.send(self.sim, place_of(node), Message::Request { to, placement, timeout_us, work: work.clone() })?;
        self.node.on_sent(self.sim, place_of(node), id, &work);
        Ok(())
    }

    fn log(
        &mut self,
        id: u64,
        record: CheckedRecord,
        durability: Durability,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        self.sim.audit_logged(self.node.at, &self.node.state, &record);
        self.node.submit(self.sim, Job { record, durability, deadline_us: deadline.0, ticket: Ticket::Request(id) });
        Ok(())
    }

    fn newest_timestamp(&self, table: TableId) -> Option<Timestamp> {
        self.process().store.newest_timestamp(table)
    }

    fn queued_writes(&self) -> usize {
        self.process().log.queued()
    }

    fn read(&mut self, id: u64, command: &Arc<ReadCommand>, _: Instant) -> Option<Result<(Page, ReadCost), Refusal>> {
        let Process { store, exchange, .. } = self.process();
        let (keyspace, first, last) = store.asked(command).unwrap();
        if !(first.0..=last.0).all(|vnode| exchange.may_answer((keyspace, trefoil_model::Vnode(vnode)))) {
            return Some(Err((FailureReason::Stale, NOT_WHOLE.to_owned())));
        }
        // A cache miss.
        if self.sim.random.one_in(4) {
            self.later(Pending::Read(id, command.clone()));
            return None;
        }
        Some(self.node.read_store(self.sim, command))
    }

    fn is_catching_up(&self, command: &ReadCommand) -> bool {
        let Process { store, exchange, .. } = self.process();
        let (keyspace, first, last) = store.asked(command).unwrap();
        let slices = || (first.0..=last.0).map(|vnode| (keyspace, trefoil_model::Vnode(vnode)));
        slices().all(|slice| exchange.is_whole(slice)) && !slices().all(|slice| exchange.may_answer(slice))
    }

    fn read_catching_up(
        &mut self,
        id: u64,
        command: &Arc<ReadCommand>,
        _: Instant,
    ) -> Option<Result<(Page, ReadCost), Refusal>> {
        self.sim.count("reads of replicas that catch up");
        self.later(Pending::Read(id, command.clone()));
        None
    }

    fn search(&mut self, id: u64, job: Arc<SearchJob>, _: Instant) -> Option<Result<(Page, ReadCost), Refusal>> {
        if let Err(refusal) = self.node.check_search(&job) {
            return Some(Err(refusal));
        }
        if self.sim.random.one_in(2) {
            self.later(Pending::Search(id, job));
            return None;
        }
        Some(self.node.search_store(self.sim, &job))
    }

    fn sync(&mut self, id: u64) {
        self.later(Pending::Sync(id));
    }

    fn is_intact(&self, slice: Slice) -> bool {
        self.process().exchange.is_intact(slice)
    }

    fn withdrawals(&self, slice: Slice) -> u64 {
        self.process().store.withdrawals(slice)
    }

    fn reconciled(&self, slice: Slice) -> Stamp {
        self.process().watermarks.through(slice)
    }

    fn purged_through(&self, slice: Slice) -> Option<Stamp> {
        Some(self.process().exchange.purged(slice))
    }

    fn judge(&mut self, record: &CheckedRecord) -> Judgement {
        let judgement = admission::judge(self.process(), record);
        if judgement == Judgement::TooLate {
            self.sim.count("records too late");
        }
        judgement
    }

    fn whereabouts(&self, record: &CheckedRecord, node: NodeId) -> Whereabouts {
        let Process { store, exchange, .. } = self.process();
        let Some((slice, name)) = record.name(self.sim.shape.schema.bits) else { return Whereabouts::Nowhere };
        match exchange.whereabouts(slice, name, node) {
            Whereabouts::Nowhere if store.has_name(slice, name) => Whereabouts::Elsewhere,
            whereabouts => whereabouts,
        }
    }

    fn store_hint(&mut self, target: NodeId, slice: Slice, record: &Bytes) {
        self.node.store_hint(self.sim, target, slice, record);
    }

    fn finish_hint(&mut self, target: NodeId, place: Place, outcome: Outcome) {
        self.node.finish_hint(self.sim, target, place, outcome);
    }

    fn on_backdated(&mut self, table: TableId, stamp: Stamp) {
        self.sim.on_backdated(table, stamp);
    }

    fn check_mutation(&self, _mutation: &Mutation, _table: &Table) -> Result<Vec<String>, Invalid> {
        Ok(Vec::new())
    }

    fn lacks_schema(&self, forwarded: &Box<WriteRequest>, _peer: &(usize, Return)) -> bool {
        let table = &forwarded.table.table;
        self.node.state.schema().table(table.id).is_none_or(|own| own.version < table.version)
    }

    fn resolve(
        &mut self,
        forwarded: Box<WriteRequest>,
        (peer, to): (usize, Return),
        deadline: Instant,
    ) -> Option<(WriteRequest, Writer)> {
        let table = TableView::of(&self.node.state, forwarded.table.table.id).unwrap();
        let request = WriteRequest { table, deadline, ..*forwarded };
        let writer = Writer::new(self.sim, &request, Caller::Peer(peer, to));
        Some((request, writer))
    }

    fn finish_write(&mut self, writer: Writer, result: Result<WriteResult, Failure>) {
        if let (Ok(result), Some((slice, placement))) = (&result, writer.slice.get()) {
            let (state, demand) = (&self.node.state, self.sim.shape.demand(writer.level, self.node.at));
            let name = self.sim.oracle.name(self.node.id(), slice, result.stamp);
            self.sim.acknowledged(slice, name, demand);
            if self.sim.shape.is_archiving {
                let region = self.sim.shape.regions[self.node.at];
                self.sim.backups.acknowledged(writer.table, (writer.number, result.stamp), writer.level, region);
                self.sim.check_not_drained(result.stamp);
            }
            if state.ring().placement(slice.1) == placement {
                self.sim.check_joint_write(state, slice, name, demand);
            }
        }
        if let (Err(failure), Caller::Client(_) | Caller::Increments) = (&result, &writer.caller) {
            self.sim.check_failure(self.node.id(), writer.level, failure);
        }
        let answer = match &result {
            Ok(result) => Answer::Written { stamp: result.stamp },
            Err(Failure { effect: Effect::NotApplied, .. }) => Answer::NotApplied,
            Err(Failure { effect: Effect::Unknown, .. }) => Answer::Unknown,
        };
        self.sim
            .note(|| format!("n{} ends write {} of table {}: {result:?}", self.node.at, writer.number, writer.table));
        match writer.caller {
            Caller::Client(call) => self.sim.answer(call, answer),
            Caller::Increments => self.sim.increment_ended(writer.number, &answer),
            Caller::Peer(peer, to) => self.reply((peer, to), Reply::Forwarded(result)),
        }
    }

    fn finish_read(&mut self, reader: Reader, _: &ReadRequest, _: ReadCost, result: Result<ResultPage, Failure>) {
        if reader.call == PROBE {
            self.sim.probed = Some(result);
            return;
        }
        let answer = match result {
            Ok(ResultPage { rows, next, now_s, stamp, .. }) => {
                let next = next.map_or_else(Bytes::new, |next| next.encode(FINGERPRINT));
                Answer::Page { rows: self.sim.shape.schema.results(&rows, now_s), now_s, next, stamp }
            }
            Err(failure) => {
                if matches!(*failure.cause, trefoil_cluster::requests::Cause::Corrupt(_)) {
                    self.sim.fail(format!("n{}: {failure:?}", self.node.at));
                }
                self.sim.check_failure(self.node.id(), reader.demand.level, &failure);
                Answer::NotApplied
            }
        };
        self.sim.answer(reader.call, answer);
    }

    fn decide(&self, _: &TableView, program: &Bytes, page: &ResultPage) -> Result<Option<Vec<Change>>, Invalid> {
        Ok(self.sim.serial.calls.decide(program, page))
    }

    fn finish_serial(&mut self, call: usize, result: Result<SerialResult, Failure>) {
        self.sim.on_call_ended(call, result);
    }

    fn reply(&mut self, (peer, to): (usize, Return), reply: Reply) {
        if matches!(reply, Reply::Stale(_)) {
            self.sim.count("requests refused as stale");
        }
        if matches!(&reply, Reply::Serial(answer) if answer[0] == 1) {
            self.sim.count("prepares preempted");
        }
        if matches!(reply, Reply::Acknowledged) {
            self.sim.check_acknowledgement(self.node.at, &self.node.state, (peer, to));
        }
        if let Reply::Relayed(relayed) = &reply {
            self.node.on_relayed(self.sim, (peer, to), relayed);
        }
        // Without a connection the peer's operation times out.
        let _ = self.node.send(self.sim, peer, Message::Reply { to, reply });
    }

    fn lane(&self) {}

    fn defer(&mut self, (): (), work: Deferred<SimCallers>) {
        self.sim.count("increments queued");
        self.later(Pending::Deferred(work));
    }

    fn count(&mut self, metric: ReadMetric) {
        self.sim.count(match metric {
            ReadMetric::DigestMismatch => "digest mismatches",
            ReadMetric::Repair => "read repairs",
            ReadMetric::Speculated => "speculative reads",
            ReadMetric::SpeculationWon => "speculative reads that won",
        });
    }

    fn count_serial(&mut self, metric: SerialMetric) {
        self.sim.count(match metric {
            SerialMetric::BallotFailed => "ballots failed",
            SerialMetric::ProposalAdopted => "proposals adopted",
            SerialMetric::BatchReplayed => "batches replayed",
            SerialMetric::BatchPartDropped => "parts of batches dropped",
        });
    }

    fn on_takeover(&mut self, reason: Takeover) {
        self.sim.count(match reason {
            Takeover::Failed => "failed delegates replaced",
            Takeover::Slow => "slow delegates replaced",
            Takeover::Unreachable => "delegates bypassed",
        });
    }

    fn on_stamped(&mut self, record: &CheckedRecord, write: Option<(&Writer, Timestamp)>) {
        let ((slice, name), stamp) = (record.name(self.sim.shape.schema.bits).unwrap(), record.stamp());
        self.node.gave(self.sim, stamp);
        self.sim.named(slice, name, stamp);
        self.sim.check_origin(&self.node.state, slice, name);
        self.sim.audit_stamped(&self.node.state, record);
        let number = write.map(|(writer, _)| (writer.table, writer.number));
        self.sim.note(|| format!("n{} gives {name:?} at {} to (table, write) {number:?}", self.node.at, stamp.0));
        let Some((writer, timestamp)) = write else {
            let is_plain = self.sim.shape.schema.table_of(record.table()).is_some();
            return self.sim.count(if is_plain { "records given a new ID" } else { "internal writes" });
        };
        writer.slice.set(Some((slice, self.node.state.ring().placement(slice.1))));
        if timestamp != writer.default_timestamp.unwrap_or(stamp.timestamp()) {
            self.sim.fail(format!("write {} gets {timestamp:?} at {stamp:?}", writer.number));
        }
        if stamp <= writer.observed && writer.observed.0 <= self.wall_us() + AHEAD_MAX_US {
            self.sim
                .fail(format!("n{} issues {stamp:?} to a client that has seen {:?}", self.node.at, writer.observed));
        }
        let stamped = Stamped { number: writer.number, name, stamp, timestamp };
        self.sim.oracle.writes.entry((writer.table, slice.1)).or_default().push(stamped);
        let lateness_s = self.node.state.lateness_at(self.node.state.schema().table(record.table()).unwrap(), stamp);
        if writer.table == COUNTERS {
            if increments::deletion(writer.number).is_none() {
                self.sim.check_shard(slice, record);
            }
        } else if let Err(fault) = self.sim.history.stamped(writer.number, stamp, timestamp.0, lateness_s) {
            self.sim.fail(fault);
        }
    }

    fn on_command_answered(&mut self, reader: &Reader, command: &ReadCommand, answer: &ReadAnswer) {
        if reader.call == PROBE {
            return;
        }
        self.sim.note(|| format!("n{} has read {:?} at {:?}", self.node.at, command.target, reader.demand));
        self.sim.history.answered(&self.sim.shape.schema, command, answer, reader.demand, reader.began_us);
        self.sim.audit_answer(reader, command, answer);
    }
}
