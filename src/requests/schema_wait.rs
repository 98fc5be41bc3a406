//! Peer requests for tables or columns that this node does not know yet. They wait for the metadata or their deadline.
//!
//! A table is created on all nodes at about the same time, and the first node to learn of it may use it at once. The
//! lagging node is already fetching the metadata, because a node announces its epoch before it sends the first request.

use super::host::Callers;
use super::messages::{PeerRequest, PeerWork};
use super::relay::OwnCopy;
use crate::metadata::Epoch;
use crate::model::Instant;

/// Requests that may wait; more are refused as stale.
const WAITING_MAX: usize = 4_096;

/// Bytes of mutations that may wait.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// A request that waits.
pub(super) enum Waiter<C: Callers> {
    Request(PeerRequest<C>),
    /// A write that was already relayed to the other replicas.
    OwnCopy(OwnCopy),
}

/// The waiting requests of one request thread.
pub(super) struct SchemaWait<C: Callers> {
    waiting: Vec<Waiter<C>>,
    bytes: usize,
    /// The epoch under which they were last checked.
    epoch: Epoch,
}

impl<C: Callers> Default for SchemaWait<C> {
    fn default() -> SchemaWait<C> {
        SchemaWait { waiting: Vec::new(), bytes: 0, epoch: Epoch::default() }
    }
}

impl<C: Callers> SchemaWait<C> {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX && self.bytes < WAITING_BYTES_MAX
    }

    pub(super) fn push(&mut self, waiter: Waiter<C>) {
        self.bytes += waiter.bytes();
        self.waiting.push(waiter);
    }

    /// Removes the requests to retry now that the metadata is at `epoch`, and those that have expired.
    pub(super) fn take(&mut self, epoch: Epoch, now: Instant) -> (Vec<Waiter<C>>, Vec<Waiter<C>>) {
        if self.waiting.is_empty() {
            return (Vec::new(), Vec::new());
        }
        let expired = self.waiting.extract_if(.., |waiter| waiter.deadline() <= now).collect();
        let has_changed = std::mem::replace(&mut self.epoch, epoch) != epoch;
        let retry = if has_changed { std::mem::take(&mut self.waiting) } else { Vec::new() };
        self.bytes = self.waiting.iter().map(Waiter::bytes).sum();
        (retry, expired)
    }
}

impl<C: Callers> Waiter<C> {
    fn deadline(&self) -> Instant {
        match self {
            Waiter::Request(request) => request.deadline,
            Waiter::OwnCopy(copy) => copy.deadline,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Waiter::Request(request) => match &request.work {
                PeerWork::Write(record, _) | PeerWork::Hint(record, _) => record.bytes().len(),
                PeerWork::Relay(relay) => relay.record.bytes().len(),
                PeerWork::Forward(_, bytes) => *bytes,
                PeerWork::Read(..) | PeerWork::Sync => 0,
            },
            Waiter::OwnCopy(copy) => copy.record.bytes().len(),
        }
    }
}
