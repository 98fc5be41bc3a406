//! Counter increments, after their [probe](super::counter_order).
//!
//! ```text
//!   lock the partition ─► read this node's shard ─► log its next state ─► unlock ─► send it to the other replicas
//! ```
//!
//! Each replica adds to a shard of its own, so replicas never contend for one. A shard is safe to continue only if no
//! replica has a later state of it, and no disk can prove that: it may have been rolled back. So a shard belongs to one
//! process, one table ID and one copy of the vnode. A restart, a restore and a rebuild each begin a new one, and so
//! does a deletion of the counter.
//!
//! **Invariants:**
//!
//! - Between reading the shard and inserting its next state, no other increment of the partition runs on this node, so
//!   no shard clock is used twice.
//! - No other replica sees a state that this one has not logged.
//! - A process never writes a shard that it has not begun (B029).
//! - An increment goes to a shard that was born after every deletion which its probe or this replica has shown.
//! - An increment that may have been applied is never repeated (B011).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_meta::metadata::Level;
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    ColumnId, Direction, Fragment, Instant, Invalid, Page, PartitionKey, ReadCommand, Result, Row, Shard, Stamp,
    TableId, Target, Timestamp,
};

use super::waiting::Waiting;
use super::{Source, Write};
use crate::coordinator::FailureReason;
use crate::requests::changes::Increment;
use crate::requests::dispatch::{Deferred, DeferredWork};
use crate::requests::failure::{Cause, Failure, RETRY_AFTER_MS};
use crate::requests::host::{Callers, Host, Writer};
use crate::requests::in_flight::Op;
use crate::requests::messages::Reply;
use crate::requests::operation::{TableView, WriteBody, WriteRequest, WriteResult};
use crate::requests::recipient::Recipient;
use crate::requests::roles::Writes;
use crate::requests::route::Route;
use crate::requests::stamps::NoStamp;
use crate::requests::trace::Trace;

/// The maximum number of increments that wait for one partition; more are refused.
const WAITING_MAX: usize = 1_024;

/// A read of counters ends after this many bytes; the counters of one row are far smaller.
const READ_BYTES_MAX: u32 = 16 << 20;

/// The number of bits of a shard's incarnation. With more, it would take another byte, and JSON readers would round it.
const INCARNATION_BITS: u32 = 53;

type Partition = (TableId, PartitionKey);

/// Increments that wait for a lock, each with the request thread that it belongs to.
type Queue<C> = VecDeque<(<C as Callers>::Lane, Box<CounterWrite<C>>)>;

/// A node's locks on counter partitions. A partition is locked while it has an entry.
pub struct CounterLocks<C: Callers> {
    partitions: Mutex<BTreeMap<Partition, Queue<C>>>,
    /// Distinguishes this process from all other processes of its node. If `None`, [`Host::incarnation`] is used
    /// instead.
    run: Option<u64>,
}

impl<C: Callers> Default for CounterLocks<C> {
    fn default() -> CounterLocks<C> {
        CounterLocks { partitions: Mutex::default(), run: None }
    }
}

impl<C: Callers> CounterLocks<C> {
    /// Creates the locks of a process whose shards derive from the random number `run`, so that they depend on neither
    /// disk nor clock.
    pub fn of_run(run: u64) -> CounterLocks<C> {
        CounterLocks { partitions: Mutex::default(), run: Some(run) }
    }

    /// Whether no partition is locked.
    pub fn is_empty(&self) -> bool {
        self.partitions.lock().is_empty()
    }
}

/// An increment that the node's own replica has not logged yet.
pub(in crate::requests) struct CounterWrite<C: Callers> {
    request: WriteRequest,
    /// The caller; `None` once it has been answered at the deadline.
    writer: Option<C::Writer>,
    /// Set while the next state of the shard is being logged; until then the shard is being read.
    logging: Option<Box<Write<C>>>,
    /// The increment keeps its own trace, because it is outside the slab while it waits for the lock.
    pub(in crate::requests) trace: Option<Trace>,
}

impl<C: Callers> CounterWrite<C> {
    pub(in crate::requests) fn deadline(&self) -> Instant {
        self.request.deadline
    }

    /// The time at which the caller must be answered. `None` once it has been: the lock is held until the replica
    /// replies, however long that takes.
    pub(in crate::requests) fn due(&self) -> Option<Instant> {
        self.writer.is_some().then_some(self.request.deadline)
    }

    pub(in crate::requests) fn stamp(&self) -> Option<Stamp> {
        self.logging.as_ref().map(|write| write.stamp())
    }

    fn increment(&self) -> &Increment {
        match &self.request.body {
            WriteBody::Increment(increment) => increment,
            WriteBody::Changes(_) => unreachable!("only increments become counter writes"),
        }
    }

    fn increment_mut(&mut self) -> &mut Increment {
        match &mut self.request.body {
            WriteBody::Increment(increment) => increment,
            WriteBody::Changes(_) => unreachable!("only increments become counter writes"),
        }
    }

    fn partition(&self) -> Partition {
        (self.request.table.table.id, self.request.key.clone())
    }
}

impl<H: Host> Writes<'_, '_, H> {
    /// Starts an increment that this node may coordinate.
    pub(in crate::requests) fn increment(&mut self, request: WriteRequest, writer: Writer<H>, route: &Route) {
        // Refuse a level that cannot be met before anything waits for it (B110).
        if let Err(failure) = self.node.write_op(request.level, &request.table, route) {
            return self.node.host.finish_write(writer, Err(failure));
        }

        self.node.host.trace_step(|| "Locking the partition of the counters".to_owned());
        let trace = self.node.host.current_trace().cloned();
        let mut counter = Box::new(CounterWrite { request, writer: Some(writer), logging: None, trace });
        let is_locked = match self.counter_locks.partitions.lock().entry(counter.partition()) {
            Entry::Vacant(vacant) => {
                vacant.insert(Queue::new());
                true
            }
            Entry::Occupied(queue) if queue.get().len() >= WAITING_MAX => false,
            Entry::Occupied(mut queue) => return queue.get_mut().push_back((self.node.host.lane(), counter)),
        };

        match is_locked {
            true => self.read_shard(counter),
            false => self.fail_increment(&mut counter, Failure::overloaded("counters", RETRY_AFTER_MS)),
        }
    }

    /// Reads this node's shard, which holds the sum of its increments so far. The increment holds the lock.
    pub(in crate::requests) fn read_shard(&mut self, mut counter: Box<CounterWrite<H::Callers>>) {
        if self.current_route(&mut counter).is_none() {
            return self.forward_increment(counter);
        }

        self.node.host.trace_step(|| "Reading this node's counter shard".to_owned());
        let command = Arc::new(ReadCommand {
            table: counter.request.table.table.id,
            target: Target::Partition(counter.request.key.clone()),
            slices: vec![counter.increment().slice()],
            direction: Direction::Forward,
            after: None,
            now_s: self.node.host.wall_us().div_euclid(1_000_000),
            limit_rows: 1,
            limit_bytes: READ_BYTES_MAX,
        });

        let id = self.ops.reserve();
        let reply = match self.node.host.read(id, &command, counter.deadline()) {
            None => return self.ops.settle(id, Some(Op::Counter(counter))),
            Some(Ok((page, cost))) => Reply::Page(page, cost, None),
            Some(Err((reason, text))) => Reply::Failed(reason, text),
        };
        self.ops.settle(id, None);
        self.on_counter_reply(counter, reply);
    }

    /// The route by the current metadata, if this node may still coordinate the increment under its lock.
    fn current_route(&self, counter: &mut CounterWrite<H::Callers>) -> Option<Route> {
        let WriteRequest { table, key, .. } = &mut counter.request;
        table.refresh(self.node.state);
        if TableView::successor(self.node.state, &table.table).is_some() {
            return None;
        }
        Some(table.route(key.token())).filter(|route| self.node.may_coordinate(table.keyspace.id, route))
    }

    /// Whether another replica can be asked to coordinate. For a forwarded increment, its sender does that.
    fn has_substitute(&self, request: &WriteRequest) -> bool {
        let route = request.table.route(request.key.token());
        request.hops == 0 && !self.node.candidates(request.level, &request.table, &route).is_empty()
    }

    /// Forwards an increment that holds the lock and has logged nothing, or starts it again after a TRUNCATE.
    #[expect(clippy::boxed_local, reason = "every caller has it boxed")]
    fn forward_increment(&mut self, counter: Box<CounterWrite<H::Callers>>) {
        self.unlock(&counter.partition());
        let CounterWrite { mut request, writer, .. } = *counter;
        if let Some(writer) = writer {
            if request.follow_truncation(self.node.state) {
                return self.write(request, writer);
            }
            let route = request.table.route(request.key.token());
            self.forward(request, writer, &route);
        }
    }

    /// Handles the reply of the node's own replica, which has read or logged the shard.
    pub(in crate::requests) fn on_counter_reply(&mut self, mut counter: Box<CounterWrite<H::Callers>>, reply: Reply) {
        match (counter.logging.take(), reply) {
            (None, Reply::Page(page, ..)) if counter.writer.is_some() => self.log_shard(counter, page),
            (Some(mut write), Reply::Acknowledged) => {
                self.unlock(&counter.partition());
                let stamp = write.stamp();
                let result = WriteResult { stamp, timestamp: stamp.timestamp(), warnings: Vec::new() };
                write.caller = counter.writer.map(|writer| (Recipient::Host(writer), result));
                write.source = Source::Increment(Box::new(counter.request));
                self.replicator().replicate(write, None);
            }
            (None, Reply::Failed(..)) if self.current_route(&mut counter).is_none() => self.forward_increment(counter),
            // The replica is catching up after a restart.
            (None, Reply::Failed(FailureReason::Stale, _)) if self.has_substitute(&counter.request) => {
                self.forward_increment(counter);
            }
            (logging, Reply::Failed(reason, text)) => {
                self.abort_increment(counter, replica_failed(logging.is_some(), reason, &text));
            }
            _ => self.abort_increment(counter, Failure::expired_in_queue()),
        }
    }

    /// Logs the next state of this node's shard.
    fn log_shard(&mut self, mut counter: Box<CounterWrite<H::Callers>>, page: Page) {
        let Some(route) = self.current_route(&mut counter) else { return self.forward_increment(counter) };

        let rows = rows_of(page, counter.increment_mut()).map_err(Failure::unreadable_counters);
        let request = &counter.request;
        let table = &request.table.table;
        let deadline = request.deadline;
        let checked = rows.and_then(|rows| Ok((rows, self.node.write_op(request.level, &request.table, &route)?)));
        let ((static_row, row), op) = match checked {
            Ok(checked) => checked,
            Err(failure) => return self.abort_increment(counter, failure),
        };

        let deletion = counter.increment().last_deletion();
        if let Some((deleted_at, _)) = deletion {
            // A timestamp that is too far ahead is refused below.
            let _ = self.node.observe(Stamp(deleted_at.0));
        }
        let mut guard = match self.node.next_stamp(request.observed) {
            Ok(guard) => guard,
            Err(NoStamp::Soon) => return self.node.wait_for_stamp(self.ops, Waiting::Counter(counter), deadline),
            Err(no_stamp) => return self.abort_increment(counter, no_stamp.into()),
        };

        let born = (self.node.state.level() >= Level::SEVEN).then_some(guard.stamp.timestamp());
        if let Some((deleted_at, column)) = deletion.filter(|(deleted_at, _)| born <= Some(*deleted_at)) {
            drop(guard);
            let failure = still_deleted(&request.table, column, born.map(|_| deleted_at));
            return self.abort_increment(counter, failure);
        }

        let host = &mut self.node.host;
        let vnode = route.replicas.vnode;
        let slice = (table.keyspace, vnode);
        let run = self.counter_locks.run.unwrap_or(host.incarnation());
        let incarnation = shard_incarnation(run, table.id, host.withdrawals(slice));
        let shard = Shard { node: host.id(), incarnation, born, clock: 0, value: 0 };
        let mutation = counter.increment().mutation(shard, guard.stamp.timestamp(), &static_row, &row);
        let name = guard.name(table.keyspace, vnode);
        let record = CheckedRecord::encode(RecordKind::Named(name), table.keyspace, guard.stamp, &mutation);
        host.on_stamped(&record, counter.writer.as_ref().map(|writer| (writer, guard.stamp.timestamp())));

        let id = self.ops.reserve();
        let queued = host.log(id, record.clone(), table.options.durability, deadline);
        drop(guard);

        match queued {
            Ok(()) => {
                counter.logging = Some(Write::new(op, route, record, request.level, deadline));
                self.ops.settle(id, Some(Op::Counter(counter)));
            }
            Err((reason, text)) => {
                self.ops.settle(id, None);
                self.abort_increment(counter, replica_failed(false, reason, &text));
            }
        }
    }

    /// Fails an increment that holds the lock.
    pub(in crate::requests) fn abort_increment(
        &mut self,
        mut counter: Box<CounterWrite<H::Callers>>,
        failure: Failure,
    ) {
        self.unlock(&counter.partition());
        self.fail_increment(&mut counter, failure);
    }

    fn fail_increment(&mut self, counter: &mut CounterWrite<H::Callers>, failure: Failure) {
        if let Some(writer) = counter.writer.take() {
            self.node.host.finish_write(writer, Err(failure));
        }
    }

    /// Passes the lock to the next increment that still has time.
    fn unlock(&mut self, partition: &Partition) {
        loop {
            let mut partitions = self.counter_locks.partitions.lock();
            let Some((lane, mut counter)) = partitions.get_mut(partition).and_then(Queue::pop_front) else {
                partitions.remove(partition);
                return;
            };
            drop(partitions);

            if counter.deadline() > self.node.host.now() {
                // Deferred, because a queue of increments that fail at once would otherwise recurse.
                return self.node.host.defer(lane, Deferred(DeferredWork::Counter(counter)));
            }
            self.fail_increment(&mut counter, Failure::expired_in_queue());
        }
    }

    /// Fails the increments that have waited for a lock until their deadline.
    pub(in crate::requests) fn expire_counter_waiters(&mut self) {
        let now = self.node.host.now();
        let is_late = |(_, counter): &(_, Box<CounterWrite<H::Callers>>)| counter.deadline() <= now;
        let mut late = Queue::new();

        for queue in self.counter_locks.partitions.lock().values_mut().filter(|queue| queue.iter().any(is_late)) {
            let (expired, left): (Queue<_>, Queue<_>) = std::mem::take(queue).into_iter().partition(is_late);
            late.extend(expired);
            *queue = left;
        }

        for (_, mut counter) in late {
            self.fail_increment(&mut counter, Failure::expired_in_queue());
        }
    }

    /// Answers the caller at the deadline. The increment keeps the lock until the replica replies.
    pub(in crate::requests) fn on_counter_due(&mut self, mut counter: Box<CounterWrite<H::Callers>>) -> Op<H::Callers> {
        let cause = Cause::DeadlineExceeded("the coordinating replica did not answer in time".to_owned());
        let failure = if counter.logging.is_some() { Failure::unknown(cause) } else { Failure::not_applied(cause) };
        self.fail_increment(&mut counter, failure);
        Op::Counter(counter)
    }
}

/// The incarnation of the shard of process `run` in a table, for a vnode that the process has given up `withdrawals`
/// times.
fn shard_incarnation(run: u64, table: TableId, withdrawals: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (run, table, withdrawals).hash(&mut hasher);
    hasher.finish() >> (u64::BITS - INCARNATION_BITS)
}

/// The static row and the regular row in a page. Its deletions are noted in `increment`.
fn rows_of(page: Page, increment: &mut Increment) -> Result<(Row, Row)> {
    let mut static_row = Row::default();
    let mut row = Row::default();
    let mut reader = Reader::new("counters", page.entries);
    while reader.remaining() > 0 {
        let fragment = read_entry(&mut reader, Trust::Trusted)?;
        increment.note_deletions(&fragment)?;
        match fragment {
            Fragment::Partition(header) => {
                static_row = header.static_row.map(|row| row.decode()).transpose()?.unwrap_or_default();
            }
            Fragment::Row(_, found) => row = found.decode()?,
            Fragment::Change(..) => {}
        }
    }
    Ok((static_row, row))
}

/// The refusal of an increment that a deletion would hide: `until` its timestamp, or else until cluster level 7.
fn still_deleted(table: &TableView, column: ColumnId, until: Option<Timestamp>) -> Failure {
    let name = table.table.column_by_id(column).map_or("", |column| column.name.as_str());
    let Some(until) = until else {
        let reason = "was deleted in this row, and incrementing it again needs cluster level 7; run `trefoil upgrade \
                      finish`, or use another key";
        return table.refuse(Invalid::new(reason).column(name));
    };
    Failure::not_applied(Cause::Unavailable(format!(
        "counter {name} of {} was deleted in this row with the timestamp {} µs, which is ahead of the clock; retry \
         after that time, or use another key",
        table.name(),
        until.0
    )))
}

/// The failure of an increment whose shard the node's own replica could not read or log. No other replica has seen the
/// increment.
fn replica_failed(was_logging: bool, reason: FailureReason, text: &str) -> Failure {
    let message = format!("the coordinating replica did not apply the increment: {text}");
    match reason {
        FailureReason::Overloaded => Failure::not_applied(Cause::Overloaded {
            stage: "replica",
            retry_after_ms: RETRY_AFTER_MS,
            message: Some(message),
        }),
        FailureReason::Expired => Failure::not_applied(Cause::DeadlineExceeded(message)),
        // The record may be in the log anyway, where the next start would find it.
        _ if was_logging => Failure::unknown(Cause::Unavailable(message)),
        _ => Failure::not_applied(Cause::Unavailable(message)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;

    use super::*;

    #[test]
    fn each_run_table_and_copy_of_a_vnode_has_a_shard_of_its_own() {
        let mut seen = BTreeSet::new();
        for run in 0..10 {
            for table in (0..10).map(|id| TableId(Uuid::from_u128(id))) {
                for withdrawals in 0..10 {
                    let incarnation = shard_incarnation(run, table, withdrawals);
                    assert_eq!(incarnation, shard_incarnation(run, table, withdrawals));
                    assert!(seen.insert(incarnation), "run {run}, table {table}, {withdrawals} withdrawals");
                }
            }
        }
    }
}
