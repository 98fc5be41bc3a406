//! Raft's messages to other voters, over [`PeerRpc`].

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{EmptyNode, OptionalSend};
use trefoil_model::NodeId;
use trefoil_proto::v1::CallKind;

use super::types::{Snapshot, Types, Vote, VoterId};
use super::wire::{AppendReply, SnapshotMessage, Wire};
use crate::net::rpc::{CallError, PeerRpc};

/// Raft repeats a refused call at once, ten times, and then backs off. With this pause, those attempts outlast a short
/// refusal, such as that of a new voter that is still starting Raft.
const FAILURE_PAUSE: Duration = Duration::from_millis(25);

/// Makes a [`Voter`] for each target.
pub(super) struct Network {
    pub(super) rpc: Arc<dyn PeerRpc>,
    /// How long a voter may take to answer an append. Raft itself never gives up on a call.
    pub(super) append_timeout: Duration,
}

/// The client for Raft's calls to one voter.
pub(super) struct Voter {
    rpc: Arc<dyn PeerRpc>,
    target: NodeId,
    append_timeout: Duration,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Voter;

    async fn new_client(&mut self, target: VoterId, _node: &EmptyNode) -> Voter {
        Voter { rpc: Arc::clone(&self.rpc), target: target.into(), append_timeout: self.append_timeout }
    }
}

impl Voter {
    async fn ask<A: Wire>(&self, kind: CallKind, question: Bytes, timeout: Duration) -> Result<A, RPCError<Types>> {
        let answer = match self.rpc.call(self.target, kind, question, timeout).await {
            Ok(bytes) => A::decode(bytes).map_err(|error| RPCError::Network(NetworkError::new(&error))),
            Err(error @ CallError::NotSent(_)) => Err(RPCError::Unreachable(Unreachable::new(&error))),
            Err(error) => Err(RPCError::Network(NetworkError::new(&error))),
        };

        if answer.is_err() {
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
        answer
    }
}

/// The protocol has no messages for a pre-vote or a transfer of the leadership.
impl RaftNetworkV2<Types> for Voter {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        match self.ask(CallKind::RaftAppend, rpc.encode(), self.append_timeout).await? {
            AppendReply::Success => Ok(Ok(rpc.last_log_id())),
            AppendReply::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
            AppendReply::Conflict => match rpc.prev_log_id {
                Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
                None => Err(RPCError::Network(NetworkError::from_string("a conflict before the first entry"))),
            },
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask(CallKind::RaftVote, rpc.encode(), option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let message = SnapshotMessage { vote, snapshot }.encode();
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.ask(CallKind::RaftSnapshot, message, option.hard_ttl()) => Ok(answer?),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;
    use tokio::time::Instant;

    use super::*;
    use crate::metadata_log::types::NO_VOTE;

    struct Refusing;

    impl PeerRpc for Refusing {
        fn call(
            &self,
            _: NodeId,
            kind: CallKind,
            body: Bytes,
            timeout: Duration,
        ) -> BoxFuture<'_, Result<Bytes, CallError>> {
            self.call_address("", kind, body, timeout)
        }

        fn call_address<'a>(
            &'a self,
            _: &'a str,
            _: CallKind,
            _: Bytes,
            _: Duration,
        ) -> BoxFuture<'a, Result<Bytes, CallError>> {
            Box::pin(async { Err(CallError::Refused("the disk is full".to_owned())) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_append_cannot_be_repeated_at_once() {
        let mut voter = Voter { rpc: Arc::new(Refusing), target: NodeId(2), append_timeout: Duration::from_secs(1) };
        let request =
            AppendEntriesRequest { vote: NO_VOTE, prev_log_id: None, entries: Vec::new(), leader_commit: None };

        let began = Instant::now();
        assert!(voter.append_entries(request, RPCOption::new(Duration::from_secs(1))).await.is_err());
        assert!(began.elapsed() >= FAILURE_PAUSE);
    }
}
