//! Hands a serial operation to its leader, or an encoded mutation to a replica, and tries the next node if that is safe.
//!
//! **Invariants:**
//!
//! - The receiver forwards the operation only if its metadata is newer than the sender's.
//! - A conditional write is sent again only if it certainly had no effect.
//! - Once an attempt had an unknown outcome, any failure of the operation has one too.

use bytes::Bytes;
use trefoil_model::{Instant, InternalTable, Invalid, NodeId, TableId};

use super::Context;
use super::failure::{Cause, Effect, Failure};
use super::host::{Callers, Host};
use super::in_flight::Op;
use super::messages::wire::{self, Body, Message};
use super::messages::{Reply, ToPeer};
use super::operation::TableView;
use super::recipient::Caller;
use super::replica::admission::Obstacle;
use super::roles::SerialOps;
use super::serial::SerialRequest;
use super::truncation::DROPPED;
use super::write::forward::is_refusal;
use super::write::part::Part;
use super::write::waiting::Waiting;
use crate::coordinator::FailureReason;

/// An operation that another node runs for this one.
pub(super) struct Handoff<C: Callers> {
    pub(super) node: NodeId,
    /// The remaining candidates, best last. This node is among them if it can lead the operation.
    others: Vec<NodeId>,
    message: Bytes,
    subject: Subject,
    pub(super) deadline: Instant,
    caller: Caller<C>,
    effect: Effect,
}

/// The operation that is handed off.
pub(super) enum Subject {
    /// A conditional write or a serial read, and the node that received it.
    Serial(Box<SerialRequest>, NodeId),
    /// An encoded mutation of this table. Running it twice is harmless.
    Part(TableId),
}

impl Subject {
    fn table(&self) -> TableId {
        match self {
            Subject::Serial(request, _) => request.read.table.table.id,
            Subject::Part(table) => *table,
        }
    }

    /// Whether the operation may write. If so, its outcome is unknown when it is lost on its way.
    fn writes(&self) -> bool {
        !matches!(self, Subject::Serial(request, _) if request.program.is_none())
    }
}

impl<H: Host> Context<'_, H> {
    /// Decodes a peer's message, and checks that this node has the metadata for it.
    pub(super) fn admit_message(&self, bytes: &Bytes, placement: u64) -> Result<Message, Obstacle> {
        let malformed = |error: trefoil_model::Error| Obstacle::failed((FailureReason::Malformed, error.to_string()));
        let Message { epoch, body } = Message::decode(bytes.clone()).map_err(malformed)?;
        if epoch > self.state.epoch() {
            return Err(Obstacle::PlacementBehind);
        }

        if let Body::Prepare { table, key, .. } = &body {
            let ring = self.state.ring();
            let own = ring.placement(ring.vnode_bits().vnode(key.token()));
            let table = self.state.schema().table(*table).ok_or_else(|| Obstacle::stale(own))?;
            self.check_version(TableId::internal(table.keyspace, InternalTable::Proposals), placement, own)?;
        }
        if let Body::Search { command } = &body {
            self.admit_search(command, placement)?;
        }
        Ok(Message { epoch, body })
    }
}

impl<H: Host> SerialOps<'_, '_, H> {
    /// Sends an operation to the first of `candidates` that is connected.
    pub(super) fn hand_off(
        &mut self,
        (body, subject): (Body, Subject),
        mut candidates: Vec<NodeId>,
        deadline: Instant,
        caller: Caller<H::Callers>,
    ) {
        candidates.reverse();
        let node = self.node.host.id();
        let message = Message { epoch: self.node.state.epoch(), body }.encode();
        let effect = Effect::NotApplied;
        self.hand_to_next(Handoff { node, others: candidates, message, subject, deadline, caller, effect });
    }

    fn hand_to_next(&mut self, mut handoff: Handoff<H::Callers>) {
        if self.node.state.is_dropped(handoff.subject.table()) {
            return self.hand_off_after_drop(handoff);
        }

        let failure = loop {
            let Some(node) = handoff.others.pop() else {
                break Failure::not_applied(Cause::Unavailable(
                    "no replica of the partition can be reached".to_owned(),
                ));
            };
            if node == self.node.host.id() {
                let Ok(Message { body, .. }) = Message::decode(handoff.message.clone()) else { continue };
                return self.run_handed_off(body, false, handoff.deadline, handoff.caller);
            }

            let id = self.ops.reserve();
            let sent = self.node.host.send(node, id, 0, handoff.deadline, ToPeer::Serial(&handoff.message));
            if sent.is_ok() {
                handoff.node = node;
                return self.ops.settle(id, Some(Op::Handoff(Box::new(handoff))));
            }

            self.ops.settle(id, None);
            if sent == Err(FailureReason::Malformed) {
                let reason = "the request is too large to forward to a replica; split it into several writes";
                break Failure::not_applied(Cause::Invalid(Invalid::new(reason)));
            }
        };
        self.fail_handoff(handoff, failure);
    }

    pub(super) fn on_handoff_reply(&mut self, mut handoff: Handoff<H::Callers>, reply: Reply) {
        let reason = match reply {
            Reply::Serial(bytes) => match wire::decode_result(bytes) {
                Some(result) => return self.node.conclude(handoff.caller, Ok(result)),
                None => FailureReason::Malformed,
            },
            Reply::Forwarded(Err(failure)) if failure.allows_failover() && !handoff.others.is_empty() => {
                return self.hand_to_next(handoff);
            }
            Reply::Forwarded(Err(failure)) => return self.fail_handoff(handoff, failure),
            Reply::Stale(DROPPED) => return self.hand_off_after_drop(handoff),
            reply => reply.into_reason(),
        };

        if !is_refusal(reason) && handoff.subject.writes() {
            handoff.effect = Effect::Unknown;
        }
        let may_repeat = matches!(handoff.subject, Subject::Part(_)) || handoff.effect == Effect::NotApplied;
        if may_repeat && !handoff.others.is_empty() {
            return self.hand_to_next(handoff);
        }

        let message = format!("{} did not coordinate the request: {}", handoff.node, reason.name());
        self.fail_handoff(handoff, Failure::not_applied(Cause::Unavailable(message)));
    }

    /// Waits until this node knows that the table was dropped. Starts a serial operation again if the table was
    /// truncated.
    pub(super) fn hand_off_after_drop(&mut self, handoff: Handoff<H::Callers>) {
        let state = self.node.state;
        let deadline = handoff.deadline;
        if self.node.host.now() >= deadline {
            return self.fail_handoff(handoff, Failure::schema_behind());
        }
        if !state.is_dropped(handoff.subject.table()) {
            return self.node.wait_for_stamp(self.ops, Waiting::Handoff(Box::new(handoff)), deadline);
        }
        match handoff.subject {
            Subject::Serial(request, origin) if TableView::successor(state, &request.read.table.table).is_some() => {
                self.route_serial(*request, origin, handoff.caller);
            }
            _ => self.fail_handoff(handoff, Failure::table_dropped()),
        }
    }

    pub(super) fn on_handoff_due(&mut self, mut handoff: Handoff<H::Callers>) {
        if handoff.subject.writes() {
            handoff.effect = Effect::Unknown;
        }
        let message = format!("{} did not answer in time", handoff.node);
        self.fail_handoff(handoff, Failure::not_applied(Cause::DeadlineExceeded(message)));
    }

    fn fail_handoff(&mut self, handoff: Handoff<H::Callers>, mut failure: Failure) {
        if handoff.effect == Effect::Unknown {
            failure.effect = Effect::Unknown;
        }
        self.node.conclude(handoff.caller, Err(failure));
    }

    /// Runs an operation that was handed to this node. If the sender's metadata `is_outdated`, a serial operation is
    /// routed again, because the sender may have chosen a former leader, which would contend with the present one.
    pub(super) fn run_handed_off(
        &mut self,
        body: Body,
        is_outdated: bool,
        deadline: Instant,
        caller: Caller<H::Callers>,
    ) {
        let invalid = |error: trefoil_model::Error| Failure::not_applied(Cause::Invalid(error.into()));
        let failure = match body {
            Body::Lead { origin, serial, read, program } => match TableView::of(self.node.state, read.table) {
                Some(table) => match read.resolve(table, deadline) {
                    Ok(read) if is_outdated => {
                        return self.route_serial(SerialRequest { read, serial, program }, origin, caller);
                    }
                    Ok(read) => return self.lead(SerialRequest { read, serial, program }, origin, caller),
                    Err(error) => invalid(error),
                },
                None => Failure::table_dropped(),
            },
            Body::Write { mutation, level, observed } => match Part::check(mutation, level, observed, deadline) {
                Ok(part) => return self.write_part_here(part, caller),
                Err(error) => invalid(error),
            },
            Body::BatchPart { mutation, level, observed } => match Part::check(mutation, level, observed, deadline) {
                Ok(part) => return self.write_part_here(part.after_entry(observed), caller),
                Err(error) => invalid(error),
            },
            Body::ReplayedPart { mutation, level, observed, logged_at } => {
                match Part::check(mutation, level, observed, deadline) {
                    Ok(part) => {
                        let part = part.after_entry(observed).replayed(logged_at);
                        return self.write_part_here(part, caller);
                    }
                    Err(error) => invalid(error),
                }
            }
            Body::TimedPart { mutation, level, observed, timestamp } => {
                match Part::check(mutation, level, observed, deadline) {
                    Ok(part) => {
                        let part = part.after_entry(observed).with_clock_reading(Some(timestamp));
                        return self.write_part_here(part, caller);
                    }
                    Err(error) => invalid(error),
                }
            }
            Body::Compensation { mutation, level, compensation } => {
                match Part::check(mutation, level, compensation.reversal.until, deadline) {
                    Ok(part) => return self.write_part_here(part.compensating(Some(compensation)), caller),
                    Err(error) => invalid(error),
                }
            }
            Body::Prepare { .. } | Body::Search { .. } => unreachable!("prepares and searches are not handed off"),
        };
        self.node.conclude(caller, Err(failure));
    }
}
