//! The delegate's side of a write from another region: relays the record within this region, and the answers back.
//!
//! Answers are collected, so that few messages cross the WAN. They are sent when all replicas have answered, when a
//! majority has acknowledged and a caller waits for that, or when the oldest has been held for too long.
//!
//! **Invariants:**
//!
//! - The record is relayed before this node checks it, so this node's own outcome affects no other replica.
//! - Each replica's answer is relayed at most once, under that replica's ID.
//! - Exactly one reply is marked as the last, and it is sent by the deadline.

use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{ColumnId, Instant, NodeId, TableId, Vnode};

use super::admission::{DroppedTable, Obstacle};
use super::schema_wait::Waiter;
use crate::coordinator::FailureReason;
use crate::requests::Coordinator;
use crate::requests::host::{Callers, Host, Peer};
use crate::requests::in_flight::Op;
use crate::requests::messages::{RelayRequest, Relayed, Reply, ToPeer};
use crate::requests::roles::LocalReplica;
use crate::requests::routing::PerReplica;
use crate::requests::serial::Proposed;
use crate::requests::timestamp_cache::Standing;
use crate::requests::write::during_undo::is_fenced;

/// How long an answer is held for further ones while a caller may wait for it, in microseconds.
const AWAITED_HOLD_US: u64 = 10_000;

/// How long an answer is held for further ones if no caller waits for it, in microseconds.
const HOLD_US: u64 = 250_000;

/// A write that this node relays.
pub(in crate::requests) struct Relay<C: Callers> {
    coordinator: C::Peer,
    deadline: Instant,
    /// The replicas that have not answered, including this one.
    pending: PerReplica<NodeId>,
    /// Answers that are not sent yet.
    held: Vec<(NodeId, Result<(), FailureReason>)>,
    /// When the held answers must be sent, or else the deadline.
    pub(in crate::requests) due: Instant,
    hold_us: u64,
    /// The acknowledgements that are missing for a majority; 0 if no caller waits for one.
    majority_lacks: usize,
    /// The vnode, and the placement version under which this node's own copy was admitted.
    placed: (Vnode, u64),
    proposed: Option<Proposed>,
    table: TableId,
    /// How the timestamp of this node's own copy relates to earlier conditional writes.
    standing: Standing,
    /// The version of the coordinator's request.
    version: u64,
}

/// The delegate's own copy of a relayed write.
pub(in crate::requests) struct OwnCopy {
    /// The id of the [`Relay`].
    pub(in crate::requests) id: u64,
    pub(in crate::requests) record: CheckedRecord,
    last_column: Option<ColumnId>,
    placement: u64,
    deadline: Instant,
}

impl<C: Callers> Relay<C> {
    pub(in crate::requests) fn waits_for(&self, node: NodeId) -> bool {
        self.pending.contains(&node)
    }

    /// Holds the first answer of a replica. Returns whether to send the held answers now.
    fn hold(&mut self, node: NodeId, answer: Result<(), FailureReason>, now: Instant) -> bool {
        let Some(at) = self.pending.iter().position(|pending| *pending == node) else { return false };
        self.pending.swap_remove(at);
        self.held.push((node, answer));
        self.due = self.due.min(now.plus_us(self.hold_us));

        let completes_majority = answer.is_ok() && self.majority_lacks == 1;
        self.majority_lacks = self.majority_lacks.saturating_sub(usize::from(answer.is_ok()));
        completes_majority || self.pending.is_empty()
    }
}

impl<H: Host> Coordinator<'_, H> {
    /// Sends the record to the other replicas of this region, and logs it here.
    pub(in crate::requests) fn relay(
        &mut self,
        coordinator: Peer<H>,
        placement: u64,
        deadline: Instant,
        request: RelayRequest,
    ) {
        let RelayRequest { record, last_column, others, is_awaited } = request;
        let id = self.in_flight.ops.reserve();
        let now = self.node.host.recently();
        let (hold_us, majority_lacks) =
            if is_awaited { (AWAITED_HOLD_US, others.len().div_ceil(2) + 1) } else { (HOLD_US, 0) };
        let pending = PerReplica::from([self.node.host.id()]);
        let held = Vec::with_capacity(others.len() + 1);
        let placed = (self.node.placed(&record).0, ClusterState::placement_of_version(placement));
        let due = deadline;
        let proposed = Proposed::of(&record);

        let mut relay = Box::new(Relay {
            coordinator,
            deadline,
            pending,
            held,
            due,
            hold_us,
            majority_lacks,
            placed,
            proposed,
            table: record.table(),
            standing: self.node.note_record(&record),
            version: placement,
        });

        for node in others {
            if relay.waits_for(node) {
                continue;
            }
            relay.pending.push(node);
            // The coordinator's own link to that replica may work.
            if self.node.host.send(node, id, placement, deadline, ToPeer::Write(record.bytes())).is_err() {
                relay.hold(node, Err(FailureReason::Disconnected), now);
            }
        }

        self.in_flight.ops.settle(id, Some(Op::Relay(relay)));
        self.log_own_copy(OwnCopy { id, record, last_column, placement, deadline });
    }

    /// Admits and logs the delegate's own copy like any write of a peer, or lets it wait for the metadata.
    pub(super) fn log_own_copy(&mut self, copy: OwnCopy) {
        let id = copy.id;
        let admitted = self.node.admit_live_write(&copy.record).and_then(|()| {
            self.node.admit_record(&copy.record, copy.last_column, copy.placement, DroppedTable::Refuse)
        });

        let reply = match admitted {
            Ok(durability) => match self.node.host.log(id, copy.record, durability, copy.deadline) {
                Ok(()) => return,
                Err((reason, text)) => Reply::Failed(reason, text),
            },
            Err(Obstacle::Answered(reply)) => *reply,
            Err(behind) if self.in_flight.schema_wait.has_room() => {
                let until = behind.wait_until(self.node.host.recently(), copy.deadline);
                return self.in_flight.schema_wait.push(Waiter::OwnCopy(copy), until);
            }
            Err(_) => Reply::Stale(0),
        };
        self.on_replies(self.node.host.id(), [(id, reply)]);
    }
}

impl<H: Host> LocalReplica<'_, '_, H> {
    pub(in crate::requests) fn on_relay_reply(
        &mut self,
        mut relay: Box<Relay<H::Callers>>,
        from: NodeId,
        reply: Reply,
    ) -> Option<Op<H::Callers>> {
        let (vnode, placement) = relay.placed;
        let answer = match reply {
            Reply::Acknowledged
                if from == self.node.host.id()
                    && (self.node.has_moved(vnode, placement)
                        || self.node.has_removed(relay.table)
                        || is_fenced(self.node.state, relay.table, relay.version)
                        || self.node.is_preempted(self.partitions, relay.proposed)) =>
            {
                Err(FailureReason::Stale)
            }
            Reply::Acknowledged if from == self.node.host.id() => relay.standing.answer(),
            Reply::Acknowledged => Ok(()),
            failure => Err(failure.into_reason()),
        };

        match relay.hold(from, answer, self.node.host.recently()) {
            true => self.send_answers(relay),
            false => Some(Op::Relay(relay)),
        }
    }

    /// Sends the held answers. The relay ends if no more are expected.
    pub(in crate::requests) fn send_answers(&mut self, mut relay: Box<Relay<H::Callers>>) -> Option<Op<H::Callers>> {
        let is_last = relay.pending.is_empty() || self.node.host.recently() >= relay.deadline;
        let relayed = Relayed { answers: std::mem::take(&mut relay.held), is_last };
        self.node.host.reply(relay.coordinator.clone(), Reply::Relayed(relayed));
        relay.due = relay.deadline;
        (!is_last).then_some(Op::Relay(relay))
    }
}
