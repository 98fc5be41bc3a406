//! A receiver's calls in flight, and the replies that it has not used yet.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{KeyspaceId, NodeId};

use super::Call;
use super::error::ReplyError;
use super::message::{Question, Request, WHAT};

pub(super) struct Calls {
    own: NodeId,
    keyspace: KeyspaceId,
    /// The epoch that the metadata of a source must have reached.
    pub(super) epoch: Epoch,
    last_id: u64,
    unsent: Vec<Call>,
    /// The reply to each awaited call, by its ID; `None` until it has arrived.
    awaited: BTreeMap<u64, Option<Result<Bytes, ReplyError>>>,
}

impl Calls {
    pub(super) fn new(own: NodeId, keyspace: KeyspaceId) -> Calls {
        Calls { own, keyspace, epoch: Epoch::default(), last_id: 0, unsent: Vec::new(), awaited: BTreeMap::new() }
    }

    /// Queues a call whose reply is ignored.
    pub(super) fn notify(&mut self, to: NodeId, question: Question) {
        self.last_id += 1;
        let request = Request { from: self.own, epoch: self.epoch, keyspace: self.keyspace, question };
        self.unsent.push(Call { id: self.last_id, to, body: request.to_wire().into() });
    }

    /// Queues a call, and returns the ID of its reply.
    pub(super) fn send(&mut self, to: NodeId, question: Question) -> u64 {
        self.notify(to, question);
        self.awaited.insert(self.last_id, None);
        self.last_id
    }

    /// The calls to send now; `None` if there are none.
    pub(super) fn take_unsent(&mut self) -> Option<Vec<Call>> {
        Some(std::mem::take(&mut self.unsent)).filter(|calls| !calls.is_empty())
    }

    pub(super) fn on_reply(&mut self, id: u64, reply: Result<Bytes, ReplyError>) {
        if let Some(slot @ None) = self.awaited.get_mut(&id) {
            *slot = Some(reply);
        }
    }

    /// Whether all these calls have been answered or have failed.
    pub(super) fn have_ended(&self, calls: &[(NodeId, u64)]) -> bool {
        calls.iter().all(|(_, id)| self.has_ended(*id))
    }

    pub(super) fn has_ended(&self, id: u64) -> bool {
        !matches!(self.awaited.get(&id), Some(None))
    }

    /// The reply to a call that has ended.
    pub(super) fn take_bytes(&mut self, id: u64) -> Result<Bytes, ReplyError> {
        self.awaited.remove(&id).flatten().unwrap_or(Err(ReplyError::Abandoned))
    }

    /// Like `take_bytes`, but decodes the reply.
    pub(super) fn take<T: Wire>(&mut self, id: u64) -> Result<T, ReplyError> {
        Ok(T::from_wire(WHAT, self.take_bytes(id)?)?)
    }

    /// Discards the replies to these calls.
    pub(super) fn forget(&mut self, calls: &[(NodeId, u64)]) {
        for (_, id) in calls {
            self.awaited.remove(id);
        }
    }

    /// Discards the replies to all calls so far.
    pub(super) fn abandon(&mut self) {
        self.awaited.clear();
    }
}
