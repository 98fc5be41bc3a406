//! Requests that cannot get their HLC timestamp yet. They wait in the slab, and start again at short intervals.

use trefoil_model::Instant;

use super::counters::CounterWrite;
use super::forward::Forward;
use super::part::WaitingPart;
use crate::requests::Context;
use crate::requests::handoff::Handoff;
use crate::requests::host::{Callers, Host};
use crate::requests::in_flight::{Op, Ops};
use crate::requests::operation::WriteRequest;

/// The interval at which a write that waits for a timestamp retries, in microseconds.
const STAMP_POLL_US: u64 = 10_000;

/// A request that waits for the clock or its persisted bound, for purging to be suspended, or for metadata.
///
/// A disk sometimes takes a second to persist the bound. Requests wait as they do for a slow commit log, because
/// clients would otherwise use up their retries within a moment.
pub(in crate::requests) struct Unstamped<C: Callers> {
    pub(in crate::requests) waiting: Waiting<C>,
    pub(in crate::requests) retry_at: Instant,
}

pub(in crate::requests) enum Waiting<C: Callers> {
    Write(Box<WriteRequest>, C::Writer),
    /// A backdated write that waits for a suspension of purging.
    Backdated(Box<WriteRequest>, C::Writer),
    /// An increment, which holds the lock on its partition while it waits.
    Counter(Box<CounterWrite<C>>),
    /// A logged batch whose default timestamp is ahead of the clock.
    Batch(Vec<WriteRequest>, C::Serial),
    /// A deletion of counters, which waits until the given time for the clock to pass the births of their shards.
    CounterDeletion(Box<WriteRequest>, C::Writer, Instant),
    /// An encoded mutation.
    Part(Box<WaitingPart<C>>),
    /// A write that was forwarded under this placement version. It waits for that version until the given time.
    Placement(Box<WriteRequest>, C::Writer, u64, Instant),
    /// A write that was forwarded to a node that has dropped its table. It waits until this node has dropped the table
    /// too.
    Forward(Box<Forward<C>>),
    /// Like `Forward`, for a serial operation or a part of a logged batch.
    Handoff(Box<Handoff<C>>),
}

impl<H: Host> Context<'_, H> {
    pub(in crate::requests) fn wait_for_stamp(
        &mut self,
        ops: &mut Ops<H::Callers>,
        waiting: Waiting<H::Callers>,
        deadline: Instant,
    ) {
        self.host.trace_step(|| "Waiting for the clock bound or for newer metadata".to_owned());
        let retry_at = self.host.now().plus_us(STAMP_POLL_US).min(deadline);
        ops.insert(Op::Unstamped(Box::new(Unstamped { waiting, retry_at })));
    }

    /// Holds a request whose default timestamp is ahead of the clock.
    pub(in crate::requests) fn wait_until(
        &mut self,
        ops: &mut Ops<H::Callers>,
        waiting: Waiting<H::Callers>,
        retry_at: Instant,
    ) {
        self.host.trace_step(|| "Waiting for the node's clock to reach the client's timestamp".to_owned());
        ops.insert(Op::Unstamped(Box::new(Unstamped { waiting, retry_at })));
    }
}
