//! Forwarding of writes that this node may not coordinate, because it is not an intact replica or its clock is off.
//!
//! **Invariants:**
//!
//! - The default timestamp and the request id are fixed before the first hop, so changes can be sent to a second
//!   replica after the first was lost.
//! - A write to a counter table is sent again only if it was certainly not applied.
//! - Once any attempt had an unknown outcome, the request has one too (B011).

use trefoil_meta::ring::Replicas;
use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_model::{Instant, Invalid, NodeId, Stamp, Timestamp};

use super::waiting::Waiting;
use crate::coordinator::{Consistency, Distance, FailureReason, Order, bit, nearest_first};
use crate::requests::Context;
use crate::requests::failure::{Cause, Effect, Failure};
use crate::requests::host::{Callers, ClockFault, Host, Writer};
use crate::requests::in_flight::Op;
use crate::requests::messages::{Reply, ToPeer};
use crate::requests::operation::{TableView, WriteRequest};
use crate::requests::roles::Writes;
use crate::requests::route::Route;
use crate::requests::routing::is_local;
use crate::requests::truncation::DROPPED;

/// The maximum number of times that a write is forwarded.
const HOPS_MAX: u32 = 3;

/// A write that another node coordinates for this one.
pub(in crate::requests) struct Forward<C: Callers> {
    /// The current coordinator.
    pub(in crate::requests) node: NodeId,
    /// The remaining candidates, nearest last.
    others: Vec<NodeId>,
    /// The placement version by which the candidates were chosen.
    placement: u64,
    request: WriteRequest,
    writer: C::Writer,
    /// The effect of the attempts so far.
    effect: Effect,
}

impl<C: Callers> Forward<C> {
    pub(in crate::requests) fn deadline(&self) -> Instant {
        self.request.deadline
    }
}

impl<H: Host> Context<'_, H> {
    /// Moves the peers that are on probation to the end of `order`.
    pub(in crate::requests) fn put_probation_last(&self, order: &mut Order, replicas: &Replicas) {
        let on_probation = self.host.on_probation(replicas);
        if on_probation != 0 {
            order.sort_by_key(|at| on_probation & bit(*at) != 0 && replicas.nodes[*at].node != self.host.id());
        }
    }

    /// A timestamp for several writes, which other nodes may coordinate.
    pub(in crate::requests) fn common_stamp(&self, observed: Stamp) -> Stamp {
        let issued = self.host.clock_fault().is_none().then(|| self.next_stamp(observed).ok()).flatten();
        issued.map_or_else(|| Stamp(timestamp_after(observed, self.now_or_seen().0 + 1)), |guard| guard.stamp)
    }

    /// The live replicas that may coordinate the write, nearest last.
    pub(in crate::requests) fn candidates(&self, level: Consistency, table: &TableView, route: &Route) -> Vec<NodeId> {
        let replicas = &route.replicas;
        let distances = self.distances(&table.state, replicas);
        let mut order = nearest_first(&distances, self.host.alive(replicas) & route.new, 0);
        self.put_probation_last(&mut order, replicas);

        // A replica in another region would apply a local level to its own region.
        let is_suitable = |at: &usize| match distances[*at] {
            Distance::Own => false,
            Distance::Remote => !is_local(level),
            Distance::Zone | Distance::Region => true,
        };
        order.into_iter().rev().filter(is_suitable).map(|at| replicas.nodes[at].node).collect()
    }

    /// Gives a write without a default timestamp the `common` one of its statement. The first such write issues it.
    pub fn share_timestamp(&self, request: &mut WriteRequest, common: &mut Option<Stamp>) {
        if request.default_timestamp.is_none() && request.is_idempotent() {
            // A large statement starts its writes gradually, and must not become too late for its table.
            let age_us_max = i64::from(request.table.table.options.lateness_s.max(1)) * 1_000_000 / 2;
            common.take_if(|stamp| self.majority_stamp_us() - stamp.0 > age_us_max);

            request.observed = *common.get_or_insert_with(|| self.common_stamp(request.observed));
            request.default_timestamp = Some(request.observed.timestamp());
        }
    }
}

impl<H: Host> Writes<'_, '_, H> {
    /// Forwards a write to the nearest live replica.
    pub(in crate::requests) fn forward(&mut self, mut request: WriteRequest, writer: Writer<H>, route: &Route) {
        let others = if request.hops < HOPS_MAX {
            self.node.candidates(request.level, &request.table, route)
        } else {
            Vec::new()
        };
        if others.is_empty() {
            let failure = self.cannot_forward(&request, route);
            return self.node.host.finish_write(writer, Err(failure));
        }

        request.hops += 1;
        if request.is_idempotent() {
            if request.default_timestamp.is_none() {
                let timestamp_us = timestamp_after(request.observed, self.node.majority_stamp_us());
                request.default_timestamp = Some(Timestamp(timestamp_us));
                // The caller remembers only the HLC timestamp, so that must not be older than this one.
                request.observed = Stamp(timestamp_us);
            }
            if request.request_id.is_empty() {
                request.request_id = self.node.host.new_request_id();
            }
        }

        let node = self.node.host.id();
        let placement = route.replicas.placement;
        self.send_to_next(Box::new(Forward { node, others, placement, request, writer, effect: Effect::NotApplied }));
    }

    /// Starts a write that was forwarded under `placement`. If this node lacks that version, the write waits for it, at
    /// most until `until`: by its older metadata the node might forward the write back.
    pub(in crate::requests) fn write_under(
        &mut self,
        request: WriteRequest,
        writer: Writer<H>,
        placement: u64,
        until: Instant,
    ) {
        let ring = self.node.state.ring();
        if placement > ring.placement(ring.vnode_bits().vnode(request.key.token())) && self.node.host.now() < until {
            let waiting = Waiting::Placement(Box::new(request), writer, placement, until);
            return self.node.wait_for_stamp(self.ops, waiting, until);
        }
        self.write(request, writer);
    }

    fn cannot_forward(&self, request: &WriteRequest, route: &Route) -> Failure {
        let node = &*self.node;
        let is_out_of_hops = request.hops >= HOPS_MAX;
        let message = match node.host.clock_fault() {
            Some(fault) if is_out_of_hops || route.has(route.new, node.host.id()) => describe(fault),
            _ if is_out_of_hops => "the request was forwarded too often; the nodes disagree about the ring".to_owned(),
            _ => return node.no_coordinator(request.level, &request.table, route),
        };
        Failure::not_applied(Cause::Unavailable(message))
    }

    /// Sends the write to the nearest remaining candidate that is connected.
    fn send_to_next(&mut self, mut forward: Box<Forward<H::Callers>>) {
        let id = self.ops.reserve();
        let failure = loop {
            let Some(node) = forward.others.pop() else {
                let message = "no replica of the partition can be reached".to_owned();
                break Failure::not_applied(Cause::Unavailable(message));
            };
            forward.node = node;
            match self.node.host.send(
                node,
                id,
                forward.placement,
                forward.deadline(),
                ToPeer::Forward(&forward.request),
            ) {
                Ok(()) => return self.ops.settle(id, Some(Op::Forward(forward))),
                Err(FailureReason::Malformed) => {
                    let reason = "the mutation is too large to forward to a replica; split it into several writes";
                    break forward.request.table.refuse(Invalid::new(reason));
                }
                Err(_) => {}
            }
        };

        self.ops.settle(id, None);
        self.fail_forward(forward, failure);
    }

    pub(in crate::requests) fn on_forward_reply(&mut self, mut forward: Box<Forward<H::Callers>>, reply: Reply) {
        let (failure, may_retry) = match reply {
            Reply::Forwarded(Ok(result)) => return self.node.host.finish_write(forward.writer, Ok(result)),
            Reply::Stale(DROPPED) => return self.forward_after_drop(forward),
            Reply::Forwarded(Err(failure)) => {
                let may_retry = failure.allows_failover();
                (failure, may_retry)
            }
            reply => {
                let reason = reply.into_reason();
                if !is_refusal(reason) {
                    forward.effect = Effect::Unknown;
                }
                let is_idempotent = forward.request.is_idempotent();
                let message = format!("{} did not coordinate the request: {}", forward.node, reason.name());
                let failure = Failure::not_applied(Cause::Unavailable(message));
                (failure, is_idempotent || forward.effect == Effect::NotApplied)
            }
        };

        match may_retry && !forward.others.is_empty() {
            true => self.send_to_next(forward),
            false => self.fail_forward(forward, failure),
        }
    }

    /// Waits until this node knows that the table was dropped, and starts the write again if the table was truncated.
    pub(in crate::requests) fn forward_after_drop(&mut self, mut forward: Box<Forward<H::Callers>>) {
        let state = self.node.state;
        let deadline = forward.deadline();
        if self.node.host.now() >= deadline {
            self.fail_forward(forward, Failure::schema_behind());
        } else if !state.is_dropped(forward.request.table.table.id) {
            self.node.wait_for_stamp(self.ops, Waiting::Forward(forward), deadline);
        } else if forward.effect == Effect::NotApplied && forward.request.follow_truncation(state) {
            forward.request.hops -= 1;
            self.write(forward.request, forward.writer);
        } else {
            // A retry finds the table that has this name now, if there is one.
            self.fail_forward(forward, Failure::schema_behind());
        }
    }

    pub(in crate::requests) fn on_forward_due(&mut self, forward: Box<Forward<H::Callers>>) {
        let message = format!("{} did not answer in time", forward.node);
        self.fail_forward(forward, Failure::unknown(Cause::DeadlineExceeded(message)));
    }

    #[expect(clippy::boxed_local, reason = "every caller has it boxed")]
    fn fail_forward(&mut self, forward: Box<Forward<H::Callers>>, mut failure: Failure) {
        if forward.effect == Effect::Unknown {
            failure.effect = Effect::Unknown;
        }
        self.node.host.finish_write(forward.writer, Err(failure));
    }
}

/// Whether a node that fails for this reason has certainly not started the write.
pub(in crate::requests) fn is_refusal(reason: FailureReason) -> bool {
    match reason {
        FailureReason::Overloaded | FailureReason::Stale | FailureReason::Clock | FailureReason::Expired => true,
        FailureReason::Disconnected
        | FailureReason::Storage
        | FailureReason::DiskFull
        | FailureReason::Malformed
        | FailureReason::TooLarge
        | FailureReason::TooLate
        | FailureReason::Lagging
        | FailureReason::Overtaken => false,
    }
}

/// The timestamp for a caller that has seen `observed`: later than that, unless no correct clock can have issued it.
fn timestamp_after(observed: Stamp, now_us: i64) -> i64 {
    let is_credible = observed.0 < now_us.saturating_add(AHEAD_MAX_US);
    if is_credible { now_us.max(observed.0.saturating_add(1)) } else { now_us }
}

fn describe(fault: ClockFault) -> String {
    match fault {
        ClockFault::Stepped(step_us) => format!(
            "this node's system clock has stepped {} s {}, and no other replica can coordinate; see `trefoil clock`",
            step_us.unsigned_abs().saturating_add(500_000) / 1_000_000,
            if step_us > 0 { "ahead" } else { "back" }
        ),
        ClockFault::Offset(offset_us) => format!(
            "this node's clock is {} ms {} the others', and no other replica can be reached; see `trefoil clock`",
            offset_us.unsigned_abs() / 1_000,
            if offset_us > 0 { "ahead of" } else { "behind" }
        ),
    }
}
