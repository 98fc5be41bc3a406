//! Routes replies and timeouts to the operation that they belong to, and to the type that runs it.

use trefoil_model::NodeId;

use super::failure::Failure;
use super::host::{Callers, Host};
use super::in_flight::Op;
use super::messages::Reply;
use super::read::search::{EarlyReply, PartResult};
use super::read::{Probe, ReadSession, Step};
use super::serial::{SerialResult, Turn};
use super::stamps::NoStamp;
use super::write::backdated::not_suspended;
use super::write::counters::CounterWrite;
use super::write::waiting::{Unstamped, Waiting};
use super::{Coordinator, trace};
use crate::coordinator::FailureReason;
use crate::hints::delivery::Outcome;

/// Work that continues in a later call: see [`Host::defer`].
pub struct Deferred<C: Callers>(pub(super) DeferredWork<C>);

pub(super) enum DeferredWork<C: Callers> {
    /// A long read that has yielded the thread.
    Read(Box<ReadSession<C>>),
    /// The result of a read, for its search.
    Part(Box<PartResult>),
    /// A reply to a search.
    Reply(Box<EarlyReply>),
    /// A write to a counter table, and the failure of its probe.
    Probed(Box<Probe<C>>, Option<Failure>),
    /// An increment that has received the lock on its partition.
    Counter(Box<CounterWrite<C>>),
    /// The next round of a partition's serial operations.
    Turn(Turn),
    /// The result of a read or write, for the operation with this id.
    Step(u64, Box<Result<SerialResult, Failure>>),
}

impl<C: Callers> Deferred<C> {
    /// Whether the work continues a read of token ranges.
    pub fn is_scan(&self) -> bool {
        match &self.0 {
            DeferredWork::Read(session) => session.is_scan(),
            DeferredWork::Reply(early) => early.is_scan,
            _ => false,
        }
    }
}

impl<H: Host> Coordinator<'_, H> {
    /// Handles replies from one node, which may be this one, by the ids of their operations.
    pub fn on_replies(&mut self, from: NodeId, replies: impl IntoIterator<Item = (u64, Reply)>) {
        let mut steps = Vec::new();
        for (id, reply) in replies {
            match self.in_flight.trace_of(id).cloned() {
                None => self.on_reply(id, from, reply, &mut steps),
                Some(trace) => self.handle_traced(trace, |this, steps| {
                    this.node.host.trace_step(|| trace::steps::reply(this.node.host.id(), from, &reply));
                    this.on_reply(id, from, reply, steps);
                }),
            }
        }
        self.reads().continue_reads(steps);
    }

    #[inline]
    fn on_reply(&mut self, id: u64, from: NodeId, reply: Reply, steps: &mut Vec<Step<H::Callers>>) {
        let Some(op) = self.take_op(id, steps) else { return };
        let partitions = self.partitions;
        let next = match op {
            // These operations wait for the node's own replica, so a faulty peer's reply is ignored.
            Op::Served(_) | Op::Counter(_) if from != self.node.host.id() => Some(op),
            Op::Write(write) => self.replicator().on_write_reply(id, write, from, reply, partitions),
            Op::Relay(relay) => self.local_replica().on_relay_reply(relay, from, reply),
            Op::Read(session) => self.reads().on_read_reply(id, session, (from, reply), steps),
            Op::Asked(asked) if asked.node == from => {
                self.searches().on_search_reply(asked, reply);
                None
            }
            Op::Served(served) => {
                self.local_replica().finish_served(served, reply);
                None
            }
            Op::Forward(forward) => {
                self.writes().on_forward_reply(forward, reply);
                None
            }
            Op::Counter(counter) => {
                self.writes().on_counter_reply(counter, reply);
                None
            }
            Op::Hint(hint) => {
                self.replicator().on_hint_reply(*hint, reply);
                None
            }
            Op::Serial(proposer) => self.serial_ops().on_serial_reply(proposer, from, reply),
            Op::Handoff(handoff) => {
                self.serial_ops().on_handoff_reply(*handoff, reply);
                None
            }
            Op::Unstamped(_)
            | Op::Search(_)
            | Op::View(_)
            | Op::Fetch(_)
            | Op::Asked(_)
            | Op::Batch(_)
            | Op::Active => Some(op),
        };
        self.in_flight.ops.settle(id, next);
    }

    /// Handles a broken link. Requests that were in flight on it may or may not have been executed.
    pub fn on_disconnected(&mut self, peer: NodeId) {
        let waiting = self.in_flight.ops.waiting_for(peer);
        let lost = |id: u64| (id, Reply::Failed(FailureReason::Disconnected, String::new()));
        self.on_replies(peer, waiting.into_iter().map(lost));
    }

    /// Handles deadlines, retries and speculative reads. Call it every 10 ms unless [`super::InFlight::is_idle`].
    pub fn sweep(&mut self) {
        self.serve_schema_waiters();
        self.writes().expire_counter_waiters();
        self.serial_ops().expire_serial_waiters();

        let mut steps = Vec::new();
        for id in self.in_flight.ops.due(self.node.host.now()) {
            match self.in_flight.trace_of(id).cloned() {
                None => self.on_due(id, &mut steps),
                Some(trace) => self.handle_traced(trace, |this, steps| this.on_due(id, steps)),
            }
        }
        self.reads().continue_reads(steps);
    }

    fn on_due(&mut self, id: u64, steps: &mut Vec<Step<H::Callers>>) {
        let Some(op) = self.take_op(id, steps) else { return };
        let next = match op {
            Op::Read(session) => self.reads().on_read_due(id, session, steps),
            Op::Search(search) => self.searches().on_search_due(id, search),
            Op::View(read) => self.searches().on_view_due(id, read),
            Op::Fetch(fetch) => self.searches().on_fetch_due(id, fetch),
            Op::Asked(_) => None,
            Op::Counter(counter) => Some(self.writes().on_counter_due(counter)),
            Op::Write(write) => self.writes().on_write_due(id, write),
            Op::Relay(relay) => self.local_replica().send_answers(relay),
            Op::Unstamped(unstamped) => {
                self.retry_unstamped(*unstamped);
                None
            }
            Op::Forward(forward) => {
                self.writes().on_forward_due(forward);
                None
            }
            Op::Hint(hint) => {
                self.replicator().finish_hint(*hint, Outcome::Lost);
                None
            }
            Op::Serial(proposer) => self.serial_ops().on_serial_due(proposer),
            Op::Handoff(handoff) => {
                self.serial_ops().on_handoff_due(*handoff);
                None
            }
            Op::Served(_) | Op::Batch(_) | Op::Active => Some(op),
        };
        self.in_flight.ops.settle(id, next);
    }

    /// Starts a waiting request again, or fails it at its deadline.
    fn retry_unstamped(&mut self, unstamped: Unstamped<H::Callers>) {
        let now = self.node.host.now();
        match unstamped.waiting {
            Waiting::Write(request, writer) | Waiting::Backdated(request, writer) if now < request.deadline => {
                self.writes().write(*request, writer);
            }
            Waiting::Backdated(request, writer) => {
                self.node.host.finish_write(writer, Err(not_suspended(&request.table)));
            }
            Waiting::Write(_, writer) => self.node.host.finish_write(writer, Err(NoStamp::Soon.into())),
            Waiting::Placement(request, writer, placement, until) => {
                self.writes().write_under(*request, writer, placement, until);
            }
            Waiting::Forward(forward) => self.writes().forward_after_drop(forward),
            Waiting::Handoff(handoff) => self.serial_ops().hand_off_after_drop(*handoff),
            Waiting::Batch(parts, caller) => self.serial_ops().logged_batch(parts, caller),
            Waiting::Part(waiting) => self.serial_ops().retry_part(*waiting),
            Waiting::CounterDeletion(request, writer, until) => {
                self.writes().delete_counters_at(request, writer, until)
            }
            Waiting::Counter(counter) if now < counter.deadline() => self.writes().read_shard(counter),
            Waiting::Counter(counter) => self.writes().abort_increment(counter, NoStamp::Soon.into()),
        }
    }

    /// Continues work that was deferred.
    pub fn resume(&mut self, deferred: Deferred<H::Callers>) {
        match deferred.0 {
            DeferredWork::Read(session) => self.reads().run_reads(vec![session]),
            DeferredWork::Part(result) => self.searches().on_part_read(*result),
            DeferredWork::Reply(early) => {
                let EarlyReply { id, from, reply, .. } = *early;
                self.on_replies(from, [(id, reply)]);
            }
            DeferredWork::Probed(probe, failure) => {
                let Probe { request, writer, seen, trace } = *probe;
                self.traced(trace, |this| this.writes().on_probed(request, writer, failure.map_or(Ok(seen), Err)));
            }
            DeferredWork::Counter(counter) => {
                self.traced(counter.trace.clone(), |this| this.writes().read_shard(counter))
            }
            DeferredWork::Turn(turn) => self.serial_ops().take_turn(turn),
            DeferredWork::Step(id, result) => {
                let next = match self.in_flight.ops.take(id) {
                    Some(Op::Batch(batch)) => self.serial_ops().on_batch_step(batch, *result),
                    Some(Op::Serial(proposer)) => self.serial_ops().on_serial_step(proposer, *result),
                    Some(_) => unreachable!("no other operation has steps"),
                    // A round has gone on without its early read.
                    None => return,
                };
                self.in_flight.ops.settle(id, next);
            }
        }
    }

    /// Takes an operation out of the slab. A read that is among the pending `steps` takes its step first.
    fn take_op(&mut self, id: u64, steps: &mut Vec<Step<H::Callers>>) -> Option<Op<H::Callers>> {
        match self.in_flight.ops.take(id)? {
            Op::Active => {
                self.reads().continue_reads(std::mem::take(steps));
                self.in_flight.ops.take(id)
            }
            op => Some(op),
        }
    }
}
