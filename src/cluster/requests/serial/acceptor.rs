//! The replica's side of Paxos: promises, and the check of a stored proposal before it is acknowledged.
//!
//! A prepare promises and then reads; an accept is inserted and then checked. So of two that race, either the prepare
//! sees the proposal or the proposal is not acknowledged. A proposal that is not acknowledged stays stored and spreads to
//! the other replicas. That is safe, because a proposer may adopt any proposal that was issued, accepted or not.

use std::sync::Arc;

use trefoil_meta::metadata::Level;
use trefoil_model::codec::{CheckedRecord, PaxosTag};
use trefoil_model::{Instant, InternalTable, PartitionKey, Stamp, TableId};

use super::SerialPartitions;
use super::partitions::Partition;
use super::proposal::ProposalRows;
use crate::coordinator::FailureReason;
use crate::requests::Context;
use crate::requests::host::{Host, Peer};
use crate::requests::messages::Reply;
use crate::requests::messages::wire::Answer;
use crate::requests::replica::admission::{AdmittedRead, refusal};
use crate::requests::replica::serve::Served;
use crate::requests::roles::LocalReplica;

/// The partition and ballot of a record that stores a proposal.
#[derive(Debug, Clone, Copy)]
pub(in crate::requests) struct Proposed(Partition, Stamp);

impl Proposed {
    pub(in crate::requests) fn of(record: &CheckedRecord) -> Option<Proposed> {
        let PaxosTag::Proposal(table, ballot) = record.paxos_tag()? else { return None };
        Some(Proposed((table, record.token()), ballot))
    }
}

impl<H: Host> Context<'_, H> {
    /// Whether this replica may have promised a later ballot than that of a proposal which it has just stored.
    pub(in crate::requests) fn is_preempted(
        &self,
        partitions: &SerialPartitions<H::Callers>,
        proposed: Option<Proposed>,
    ) -> bool {
        proposed.is_some_and(|Proposed(partition, ballot)| {
            ballot < partitions.promised(&partition).max(self.promise_floor())
        })
    }

    /// A bound above every promise that an earlier process of this node has made.
    fn promise_floor(&self) -> Stamp {
        Stamp(i64::try_from(self.host.incarnation()).unwrap_or(i64::MAX))
    }
}

impl<H: Host> LocalReplica<'_, '_, H> {
    /// Promises a ballot and reads the highest proposal. Returns the reconciled watermark from before the read, and the
    /// reply. If the reply is `None`, one with `id` follows.
    pub(super) fn promise(
        &mut self,
        id: u64,
        (table, key, ballot): (TableId, &PartitionKey, Stamp),
        deadline: Instant,
    ) -> (Stamp, Option<Reply>) {
        let state = self.node.state;
        let answer = |reply| (Stamp::default(), Some(reply));
        let proposals =
            state.schema().table(table).map(|table| TableId::internal(table.keyspace, InternalTable::Proposals));
        let Some(proposals) = proposals.and_then(|id| state.schema().table(id)) else { return answer(Reply::Stale(0)) };

        // A promise must stay below the persisted clock bound, which stands in for it after a restart.
        if self.node.observe(ballot).is_err() || ballot > self.node.stamper.bound() {
            let text = "the ballot is ahead of this node's clock or of its persisted clock bound";
            return answer(Reply::Failed(FailureReason::Clock, text.to_owned()));
        }
        if let Err(promised) = self.partitions.promise((table, key.token()), ballot, self.node.promise_floor()) {
            return answer(Reply::Serial(Answer::Preempted { promised }.encode()));
        }

        let reconciled = self.node.host.reconciled((proposals.keyspace, state.ring().vnode_bits().vnode(key.token())));
        let read = match (ProposalRows { proposals, table, key }).command() {
            Ok(command) => self.node.host.read(id, &Arc::new(command), deadline),
            Err(error) => Some(Err(refusal(&error))),
        };
        let reply = read.map(|read| match read {
            Ok((page, cost)) => Reply::Page(page, cost, None),
            Err((reason, text)) => Reply::Failed(reason, text),
        });
        (reconciled, reply)
    }

    /// Answers a peer's prepare, which was admitted under this node's placement version.
    pub(in crate::requests) fn serve_prepare(
        &mut self,
        (table, key, ballot): (TableId, PartitionKey, Stamp),
        peer: Peer<H>,
        deadline: Instant,
    ) {
        let id = self.ops.reserve();
        let (reconciled, reply) = self.promise(id, (table, &key, ballot), deadline);
        let has_future_data = self.node.state.level() >= Level::SEVEN && self.node.stores_future_data(table);
        let read = AdmittedRead { reconciled, has_future_data, ..AdmittedRead::default() };
        self.await_own_reply(id, Served::read(peer, read), reply);
    }
}
