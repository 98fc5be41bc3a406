//! Sends the record of a write to its replicas, counts their replies, and answers the caller.
//!
//! The write stays in the slab after the answer, until every replica has replied or has been given a hint.

use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Durability, Instant, NodeId};

use super::Write;
use super::during_undo::check_written;
use super::raising::Standings;
use super::retry::Retry;
use crate::coordinator::{FailureReason, WriteError, bit, indices};
use crate::requests::Context;
use crate::requests::failure::Failure;
use crate::requests::host::{Callers, Host};
use crate::requests::in_flight::Op;
use crate::requests::messages::{Reply, ToPeer};
use crate::requests::recipient::Recipient;
use crate::requests::roles::Replicator;
use crate::requests::serial::{Proposed, SerialPartitions, SerialResult};
use crate::requests::timestamp_cache::Standing;
use crate::requests::trace::steps;

impl<H: Host> Replicator<'_, '_, H> {
    /// Sends the record to every live replica. `durability` is `None` if the node's own replica has logged it already.
    pub(in crate::requests) fn replicate(&mut self, mut write: Box<Write<H::Callers>>, durability: Option<Durability>) {
        self.node.host.trace_step(|| steps::write(self.node.state, &write));
        let id = self.ops.reserve();
        let own = self.node.host.id();
        let version = self.node.state.suspensions().request_version(write.record.table(), write.replicas.placement);

        write.standings = Standings::default();

        // Choose the replicas that delegates reach, and store hints for those that are down.
        self.node.plan_delegations(&mut write, version);
        self.node.store_hints(&mut write);

        // Send the record: directly, and then through the delegates.
        for replica in indices(write.op.targets() & !write.delegations.remote) {
            let host = &mut self.node.host;
            let node = write.replicas.nodes[replica].node;
            let sent = match (node == own, durability) {
                (true, None) => continue,
                (true, Some(durability)) => {
                    let logged = self.node.log(id, write.record.clone(), durability, write.deadline);
                    logged.map(|standing| write.standings.own = standing)
                }
                (false, _) => host.send(node, id, version, write.deadline, ToPeer::Write(write.record.bytes())),
            };
            if let Err(reason) = sent {
                self.node.count_reply(&mut write, node, Err(reason));
            }
        }
        self.node.start_delegations(id, &mut write);

        // Wait for the replies, which reach `on_write_reply`.
        if durability.is_none() {
            self.node.count_reply(&mut write, own, Ok(()));
        }
        self.ops.settle(id, unless_finished(write));
    }

    /// Counts the reply of a replica or a delegate. Returns the write if it waits for more.
    pub(in crate::requests) fn on_write_reply(
        &mut self,
        id: u64,
        mut write: Box<Write<H::Callers>>,
        from: NodeId,
        reply: Reply,
        partitions: &SerialPartitions<H::Callers>,
    ) -> Option<Op<H::Callers>> {
        if let Some(replica) = write.index_of(from).filter(|replica| write.delegations.remote & bit(*replica) != 0) {
            self.node.on_remote_reply(id, &mut write, replica, reply);
            return self.after_reply(write);
        }

        let outcome = match reply {
            Reply::Acknowledged
                if from == self.node.host.id() && self.node.is_preempted(partitions, Proposed::of(&write.record)) =>
            {
                Err(FailureReason::Stale)
            }
            Reply::Acknowledged => Ok(()),
            reply => Err(reply.into_reason()),
        };
        self.node.count_reply(&mut write, from, outcome);
        self.after_reply(write)
    }

    /// Continues a write whose replies have changed. Returns it if it waits for more.
    #[inline]
    pub(super) fn after_reply(&mut self, mut write: Box<Write<H::Callers>>) -> Option<Op<H::Callers>> {
        if write.standings.is_undecided {
            self.decide_standing(&mut write);
        }
        unless_finished(write)
    }

    /// Ends a write without waiting for the remaining replicas. They get hints.
    pub(super) fn end_write(&mut self, mut write: Box<Write<H::Callers>>) {
        let outcome = write.op.expire();
        self.node.store_hints(&mut write);
        if let Some(outcome) = write.retry.take().map(|retry| Err(retry.error)).or(outcome) {
            self.node.answer(&mut write, outcome);
        } else if write.standings.is_undecided {
            self.fail_undecided(&mut write);
        }
    }

    /// Ends all writes because the node is stopping.
    pub fn end_all_writes(&mut self) {
        for id in self.ops.writes() {
            if let Some(Op::Write(write)) = self.ops.take(id) {
                self.end_write(write);
                self.ops.settle(id, None);
            }
        }
    }
}

impl<H: Host> Context<'_, H> {
    /// Queues a record for the node's own log.
    pub(in crate::requests) fn log(
        &mut self,
        id: u64,
        record: CheckedRecord,
        durability: Durability,
        deadline: Instant,
    ) -> Result<Standing, FailureReason> {
        let standing = self.note_record(&record);
        self.host.log(id, record, durability, deadline).map(|()| standing).map_err(|(reason, text)| {
            tracing::debug!(reason = text, "the local replica refused a record");
            reason
        })
    }

    /// Counts one replica's reply. Answers the caller, or schedules a retry, as soon as the outcome is decided.
    pub(super) fn count_reply(
        &mut self,
        write: &mut Write<H::Callers>,
        from: NodeId,
        reply: Result<(), FailureReason>,
    ) {
        let Some(replica) = write.index_of(from) else { return };
        let is_outdated = from == self.host.id()
            && (self.has_moved(write.replicas.vnode, write.replicas.placement)
                || self.has_removed(write.record.table()));
        let reply = if from == self.host.id() { reply.and(write.standings.own.answer()) } else { reply };
        let outcome = match write.standings.count(replica, reply) {
            Ok(()) if is_outdated => write.op.fail(replica, FailureReason::Stale),
            Ok(()) => write.op.acknowledge(replica),
            Err(reason) => write.op.fail(replica, reason),
        };

        // A proposal or a commit is retried by a new ballot.
        if let (Some(Err(error)), true) = (&outcome, write.caller.is_some())
            && write.record.paxos_tag().is_none()
        {
            write.retry = Retry::after(error, write.attempts, write.is_joint, self.host.now(), write.deadline);
        }

        // Only replicas that miss the last attempt get hints.
        if write.retry.is_none() {
            match outcome {
                Some(Ok(())) if write.clock_reading.is_some() && !write.standings.are_above() => {
                    write.standings.is_undecided = true;
                }
                Some(outcome) => self.answer(write, outcome),
                None => {}
            }
            self.store_hints(write);
        }
    }

    pub(super) fn answer(&mut self, write: &mut Write<H::Callers>, outcome: Result<(), WriteError>) {
        let outcome = match outcome {
            Ok(()) if write.is_recovery => Ok(()),
            Ok(()) => check_written(self.state, &write.record),
            Err(error) => Err(Failure::of_write(write.level, error, &write.replicas.nodes)),
        };
        self.conclude_write(write, outcome);
    }

    /// Answers the caller, unless it has its answer.
    pub(super) fn conclude_write(&mut self, write: &mut Write<H::Callers>, outcome: Result<(), Failure>) {
        let Some((writer, result)) = write.caller.take() else { return };
        match writer {
            Recipient::Host(writer) => self.host.finish_write(writer, outcome.map(|()| result)),
            Recipient::Step(caller) if outcome.is_err() && self.state.is_dropped(write.record.table()) => {
                self.conclude(caller, Err(Failure::table_dropped()));
            }
            Recipient::Step(caller) => self.conclude(caller, outcome.map(|()| SerialResult::of_write(result))),
        }
    }
}

fn unless_finished<C: Callers>(write: Box<Write<C>>) -> Option<Op<C>> {
    (write.retry.is_some() || write.op.outstanding() != 0).then_some(Op::Write(write))
}
