//! Raft's messages to other voters, over [`PeerRpc`].

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{AnyError, EmptyNode, OptionalSend};
use trefoil_model::NodeId;
use trefoil_proto::v1::CallKind;

use super::types::{Snapshot, Types, Vote, VoterId};
use super::wire::{SnapshotMessage, Wire};
use crate::net::rpc::{CallError, PeerRpc};

/// Raft backs off only if it cannot connect for an append, and repeats other failed calls at once. Without this pause,
/// a voter that refuses calls, or a proxy in front of a dead one, would keep a core of the leader busy.
const FAILURE_PAUSE: Duration = Duration::from_millis(25);

/// Makes a [`Voter`] for each target.
pub(super) struct Network(pub(super) Arc<dyn PeerRpc>);

/// The client for Raft's calls to one voter.
pub(super) struct Voter {
    rpc: Arc<dyn PeerRpc>,
    target: NodeId,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Voter;

    async fn new_client(&mut self, target: VoterId, _node: &EmptyNode) -> Voter {
        Voter { rpc: Arc::clone(&self.0), target: target.into() }
    }
}

impl Voter {
    async fn ask<A: Wire>(&self, kind: CallKind, question: &impl Wire, timeout: Duration) -> Result<A, AskError> {
        let response = self.rpc.call(self.target, kind, question.encode(), timeout).await;
        let answer = response.map_err(AskError::Call).and_then(|bytes| A::decode(bytes).map_err(AskError::Garbled));
        if answer.is_err() {
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
        answer
    }
}

/// Why there is no answer from a voter.
enum AskError {
    Call(CallError),
    Garbled(trefoil_model::Error),
}

impl<E: std::error::Error> From<AskError> for RPCError<VoterId, EmptyNode, E> {
    fn from(unasked: AskError) -> Self {
        match unasked {
            AskError::Call(error @ CallError::NotSent(_)) => RPCError::Unreachable(Unreachable::new(&error)),
            AskError::Call(error) => RPCError::Network(NetworkError::new(&error)),
            AskError::Garbled(error) => RPCError::Network(NetworkError::new(&error)),
        }
    }
}

type Failure = RPCError<VoterId, EmptyNode, RaftError<VoterId>>;

impl RaftNetwork<Types> for Voter {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<VoterId>, Failure> {
        Ok(self.ask(CallKind::RaftAppend, &rpc, option.hard_ttl()).await?)
    }

    async fn vote(&mut self, rpc: VoteRequest<VoterId>, option: RPCOption) -> Result<VoteResponse<VoterId>, Failure> {
        Ok(self.ask(CallKind::RaftVote, &rpc, option.hard_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<VoterId>, StreamingError<Types, Fatal<VoterId>>> {
        let message = SnapshotMessage { vote, snapshot };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.ask(CallKind::RaftSnapshot, &message, option.hard_ttl()) => match answer {
                Ok(answer) => Ok(answer),
                Err(AskError::Call(error)) => Err(StreamingError::Network(NetworkError::new(&error))),
                Err(AskError::Garbled(error)) => Err(StreamingError::Network(NetworkError::from(AnyError::new(&error)))),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use tokio::time::Instant;

    use super::*;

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
        let mut voter = Voter { rpc: Arc::new(Refusing), target: NodeId(2) };
        let request =
            AppendEntriesRequest { vote: Vote::default(), prev_log_id: None, entries: Vec::new(), leader_commit: None };

        let began = Instant::now();
        assert!(voter.append_entries(request, RPCOption::new(Duration::from_secs(1))).await.is_err());
        assert!(began.elapsed() >= FAILURE_PAUSE);
    }
}
