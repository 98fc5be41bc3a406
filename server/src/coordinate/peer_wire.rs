//! The core's requests and replies in the peer protocol. Everything that arrives is checked here.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use trefoil_cluster::coordinator::{FailureReason, REPLICAS_MAX};
use trefoil_cluster::requests::{PeerRequest, PeerWork, RelayRequest, Relayed, Reply, ToPeer, Watermarks};
use trefoil_convert::{forward, peer as convert};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Instant, NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_proto::v1::peer_operation::Op;
use trefoil_proto::v1::peer_reply::Result as WireReply;

use super::grpc::{self, Forwarded};
use super::host::NodeCallers;
use super::shared::Shared;
use crate::clock;
use crate::peers::{ReplyQueue, epoch_from_proto, epoch_to_proto};

/// Where the reply to a peer's request is sent.
#[derive(Clone)]
pub(super) struct PeerCaller {
    pub(super) node: NodeId,
    pub(super) replies: ReplyQueue,
    pub(super) id: u64,
}

impl PeerCaller {
    pub(super) fn send(&self, reply: WireReply) {
        self.replies.send(v1::PeerReply { id: self.id, result: Some(reply), trace: None });
    }
}

#[inline]
pub(super) fn encode_request(
    id: u64,
    placement: u64,
    deadline: Instant,
    request: ToPeer<'_>,
) -> Result<v1::PeerOperation, FailureReason> {
    let op = match request {
        ToPeer::Write(record) => Op::Write(record.clone()),
        ToPeer::Relay { record, others, is_awaited } => {
            let others = others.iter().map(|node| node.0).collect();
            Op::Relay(Box::new(v1::RelayedWrite { record: record.clone(), others, awaited: is_awaited }))
        }
        ToPeer::Hint(record) => Op::Hint(record.clone()),
        ToPeer::Read(command, None) => Op::Read(Box::new(convert::read_operation(command))),
        ToPeer::Read(command, Some(unseen)) => Op::Read(Box::new(convert::digest_operation(command, unseen))),
        ToPeer::Serial(message) => Op::Serial(message.clone()),
        ToPeer::Sync => Op::Sync(v1::Sync {}),
        ToPeer::Forward(request) => {
            let op = Some(forward::operation(request).map_err(|_| FailureReason::Malformed)?);
            let operation = Some(v1::PipeOperation { id: 0, timeout_ms: 0, op });
            Op::Forward(Box::new(v1::ForwardedRequest { operation, hops: request.hops }))
        }
    };

    let timeout_ms = u32::try_from(deadline.since_us(clock::lately()) / 1_000).unwrap_or(u32::MAX).max(1);
    Ok(v1::PeerOperation { id, timeout_ms, placement, op: Some(op), trace_us: 0 })
}

/// Decodes a request that arrived at `now`. Answers a malformed one and returns `None`.
pub(super) fn decode_request(
    node: NodeId,
    operation: v1::PeerOperation,
    replies: &ReplyQueue,
    now: Instant,
) -> Option<PeerRequest<NodeCallers>> {
    let v1::PeerOperation { id, timeout_ms, placement, op, .. } = operation;
    let peer = PeerCaller { node, replies: replies.clone(), id };
    match decode_work(op) {
        Ok(work) => Some(PeerRequest { peer, placement, deadline: now.plus_us(u64::from(timeout_ms) * 1_000), work }),
        Err(reason) => {
            tracing::debug!(peer = node.0, reason, "refused a peer's malformed request");
            peer.send(failure(FailureReason::Malformed, reason));
            None
        }
    }
}

fn decode_work(op: Option<Op>) -> Result<PeerWork<NodeCallers>, String> {
    // Every byte is checked: a record that cannot be decoded must never reach the log.
    let check = |record: Bytes| CheckedRecord::check(record).map_err(|error| error.to_string());
    match op {
        Some(Op::Write(record)) => check(record).map(|(record, last_column)| PeerWork::Write(record, last_column)),
        Some(Op::Hint(record)) => check(record).map(|(record, last_column)| PeerWork::Hint(record, last_column)),
        Some(Op::Relay(relay)) if relay.others.len() >= REPLICAS_MAX => Err(format!(
            "a write is to be relayed to {} nodes, but a vnode has at most {REPLICAS_MAX}",
            relay.others.len()
        )),
        Some(Op::Relay(relay)) => {
            let v1::RelayedWrite { record, others, awaited: is_awaited } = *relay;
            let ((record, last_column), others) = (check(record)?, others.into_iter().map(NodeId).collect());
            Ok(PeerWork::Relay(Box::new(RelayRequest { record, last_column, others, is_awaited })))
        }
        Some(Op::Read(read)) => {
            let digest = convert::wanted_digest(&read);
            let command = convert::read_command(*read).map_err(|error| error.to_string())?;
            Ok(PeerWork::Read(Arc::new(command), digest))
        }
        Some(Op::Serial(message)) => Ok(PeerWork::Serial(message)),
        Some(Op::Sync(_)) => Ok(PeerWork::Sync),
        Some(Op::Forward(forward)) => {
            let bytes = forward.encoded_len();
            let forwarded = Forwarded::new(*forward, bytes).ok_or("only mutations and increments can be forwarded")?;
            Ok(PeerWork::Forward(Box::new(forwarded), bytes))
        }
        None => Err("the operation is empty or from a later protocol version".to_owned()),
    }
}

#[inline]
pub(super) fn encode_reply(reply: Reply, shared: &Shared) -> WireReply {
    match reply {
        Reply::Acknowledged => WireReply::Acknowledged(v1::Acknowledged {}),
        Reply::Page(page, cost, watermarks) => {
            let (known_through, seen) = watermarks.map_or((0, 0), |marks| (marks.reconciled.0, marks.seen.0));
            let catching_up = watermarks.is_some_and(|marks| marks.is_catching_up);
            let page = convert::replica_page(page, &cost);
            WireReply::Page(Box::new(v1::ReplicaPage { known_through, seen, catching_up, ..page }))
        }
        Reply::Digest(digest, cost) => WireReply::Page(Box::new(convert::replica_digest(digest, &cost))),
        Reply::Relayed(relayed) => WireReply::Relayed(Box::new(encode_relayed(relayed))),
        Reply::Serial(answer) => WireReply::Serial(answer),
        Reply::Synced => WireReply::Synced(v1::Synced {}),
        Reply::Forwarded(result) => grpc::peer_answer(grpc::encode_write(result)),
        Reply::Stale(placement) => {
            WireReply::Stale(v1::Stale { epoch: Some(epoch_to_proto(shared.cluster.load().epoch())), placement })
        }
        Reply::Failed(reason, text) => failure(reason, text),
    }
}

#[inline]
pub(super) fn decode_reply(peer: NodeId, reply: Option<WireReply>, shared: &Shared) -> Reply {
    match reply {
        Some(WireReply::Acknowledged(_)) => Reply::Acknowledged,
        Some(WireReply::Page(page)) => {
            decode_page(*page).unwrap_or_else(|error| Reply::Failed(FailureReason::Malformed, error.to_string()))
        }
        Some(WireReply::Relayed(answers)) => Reply::Relayed(decode_relayed(&answers)),
        Some(WireReply::Serial(answer)) => Reply::Serial(answer),
        Some(WireReply::Synced(_)) => Reply::Synced,
        Some(WireReply::Answer(answer)) => Reply::Forwarded(grpc::decode_write(peer, answer.result)),
        Some(WireReply::Failure(failure)) => {
            tracing::debug!(peer = peer.0, reason = failure.message, "a peer refused an operation");
            Reply::Failed(reason_of(failure.kind()), failure.message)
        }
        Some(WireReply::Stale(stale)) => {
            if let Some(epoch) = stale.epoch {
                shared.peers.observe_epoch(peer, epoch_from_proto(&epoch));
            }
            Reply::Stale(stale.placement)
        }
        None => Reply::Failed(FailureReason::Malformed, String::new()),
    }
}

fn encode_relayed(relayed: Relayed) -> v1::RelayedAnswers {
    let mut wire = v1::RelayedAnswers { more: !relayed.is_last, ..v1::RelayedAnswers::default() };
    for (NodeId(node_id), answer) in relayed.answers {
        match answer {
            Ok(()) => wire.acknowledged.push(node_id),
            Err(FailureReason::Stale) => wire.stale.push(node_id),
            Err(FailureReason::Disconnected) => wire.unreachable.push(node_id),
            Err(reason) => wire.failures.push(v1::RelayedFailure { node_id, kind: kind_of(reason).into() }),
        }
    }
    wire
}

fn decode_relayed(wire: &v1::RelayedAnswers) -> Relayed {
    let acknowledged = wire.acknowledged.iter().map(|node| (*node, Ok(())));
    let failed = wire.failures.iter().map(|failure| (failure.node_id, Err(reason_of(failure.kind()))));
    let stale = wire.stale.iter().map(|node| (*node, Err(FailureReason::Stale)));
    let unreachable = wire.unreachable.iter().map(|node| (*node, Err(FailureReason::Disconnected)));
    let answers = acknowledged.chain(failed).chain(stale).chain(unreachable).take(REPLICAS_MAX);
    Relayed { answers: answers.map(|(node, answer)| (NodeId(node), answer)).collect(), is_last: !wire.more }
}

fn decode_page(page: v1::ReplicaPage) -> trefoil_model::Result<Reply> {
    if let Some(digest) = convert::digest(&page)? {
        return Ok(Reply::Digest(digest, convert::cost(page.cost)));
    }

    let watermarks =
        Watermarks { reconciled: Stamp(page.known_through), seen: Stamp(page.seen), is_catching_up: page.catching_up };
    convert::page(page).map(|(page, cost)| Reply::Page(page, cost, Some(watermarks)))
}

fn reason_of(kind: v1::PeerFailureKind) -> FailureReason {
    match kind {
        v1::PeerFailureKind::Overloaded => FailureReason::Overloaded,
        v1::PeerFailureKind::Unavailable | v1::PeerFailureKind::Corrupt | v1::PeerFailureKind::Unspecified => {
            FailureReason::Storage
        }
        v1::PeerFailureKind::DiskFull => FailureReason::DiskFull,
        v1::PeerFailureKind::Invalid => FailureReason::Malformed,
        v1::PeerFailureKind::Clock => FailureReason::Clock,
        v1::PeerFailureKind::Expired => FailureReason::Expired,
        v1::PeerFailureKind::TooLarge => FailureReason::TooLarge,
        v1::PeerFailureKind::TooLate => FailureReason::TooLate,
        v1::PeerFailureKind::Lagging => FailureReason::Lagging,
        v1::PeerFailureKind::Overtaken => FailureReason::Overtaken,
    }
}

fn failure(reason: FailureReason, message: String) -> WireReply {
    WireReply::Failure(v1::PeerFailure { kind: kind_of(reason).into(), message })
}

fn kind_of(reason: FailureReason) -> v1::PeerFailureKind {
    match reason {
        FailureReason::Overloaded => v1::PeerFailureKind::Overloaded,
        FailureReason::Storage | FailureReason::Disconnected | FailureReason::Stale => v1::PeerFailureKind::Unavailable,
        FailureReason::DiskFull => v1::PeerFailureKind::DiskFull,
        FailureReason::Malformed => v1::PeerFailureKind::Invalid,
        FailureReason::Clock => v1::PeerFailureKind::Clock,
        FailureReason::Expired => v1::PeerFailureKind::Expired,
        FailureReason::TooLarge => v1::PeerFailureKind::TooLarge,
        FailureReason::TooLate => v1::PeerFailureKind::TooLate,
        FailureReason::Lagging => v1::PeerFailureKind::Lagging,
        FailureReason::Overtaken => v1::PeerFailureKind::Overtaken,
    }
}
