//! Peer requests for tables or columns, or under placement versions, that this node does not know yet. They wait for
//! the metadata.
//!
//! A table is created on all nodes at about the same time, and the first node to learn of it may use it at once. The
//! lagging node is already fetching the metadata, because a node announces its epoch before it sends the first request.

use trefoil_meta::metadata::Epoch;
use trefoil_model::Instant;

use super::relay::OwnCopy;
use crate::requests::host::Callers;
use crate::requests::messages::{PeerRequest, PeerWork};

/// The maximum number of waiting requests; more are refused as stale.
const WAITING_MAX: usize = 4_096;

/// The maximum total size of the waiting mutations, in bytes.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// How long a request waits for a placement version, in microseconds. It is then refused as stale, so that its
/// coordinator can turn to other replicas.
const PLACEMENT_WAIT_US: u64 = 500_000;

/// The time until which a request that arrives `now` waits for a placement version. It waits at most half of its
/// remaining time.
pub(super) fn placement_deadline(now: Instant, deadline: Instant) -> Instant {
    now.plus_us(PLACEMENT_WAIT_US.min(deadline.since_us(now) / 2))
}

/// A request that waits.
pub(in crate::requests) enum Waiter<C: Callers> {
    Request(PeerRequest<C>),
    /// A write that was already relayed to the other replicas.
    OwnCopy(OwnCopy),
}

/// The waiting requests of one request thread.
pub(in crate::requests) struct SchemaWait<C: Callers> {
    /// The requests, each with the time at which it is refused.
    waiting: Vec<(Waiter<C>, Instant)>,
    bytes: usize,
    /// The epoch under which the requests were last checked.
    epoch: Epoch,
}

impl<C: Callers> Default for SchemaWait<C> {
    fn default() -> SchemaWait<C> {
        SchemaWait { waiting: Vec::new(), bytes: 0, epoch: Epoch::default() }
    }
}

impl<C: Callers> SchemaWait<C> {
    pub(in crate::requests) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(in crate::requests) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX && self.bytes < WAITING_BYTES_MAX
    }

    pub(in crate::requests) fn push(&mut self, waiter: Waiter<C>, until: Instant) {
        self.bytes += waiter.bytes();
        self.waiting.push((waiter, until));
    }

    /// Removes the requests to retry now that the metadata is at `epoch`, and those that have expired.
    pub(in crate::requests) fn take(&mut self, epoch: Epoch, now: Instant) -> (Vec<Waiter<C>>, Vec<Waiter<C>>) {
        if self.waiting.is_empty() {
            return (Vec::new(), Vec::new());
        }

        let expired = self.waiting.extract_if(.., |(_, until)| *until <= now).map(|(waiter, _)| waiter).collect();
        let has_changed = std::mem::replace(&mut self.epoch, epoch) != epoch;
        let retry = if has_changed { self.waiting.drain(..).map(|(waiter, _)| waiter).collect() } else { Vec::new() };
        self.bytes = self.waiting.iter().map(|(waiter, _)| waiter.bytes()).sum();
        (retry, expired)
    }
}

impl<C: Callers> Waiter<C> {
    fn bytes(&self) -> usize {
        match self {
            Waiter::Request(request) => match &request.work {
                PeerWork::Write(record, _) | PeerWork::Hint(record, _) => record.bytes().len(),
                PeerWork::Relay(relay) => relay.record.bytes().len(),
                PeerWork::Forward(_, bytes) => *bytes,
                PeerWork::Serial(message) => message.len(),
                PeerWork::Read(..) | PeerWork::Sync => 0,
            },
            Waiter::OwnCopy(copy) => copy.record.bytes().len(),
        }
    }
}
