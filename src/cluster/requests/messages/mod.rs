//! Messages between a coordinator and a replica, without a wire format.
//!
//! Those of conditional writes, logged batches and searches are bytes here. `wire` encodes them, and `reencode` exposes
//! their decoders for fuzzing.

pub(super) mod reencode;
pub(super) mod wire;

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{ColumnId, Instant, NodeId, Page, ReadCommand, ReadCost, Stamp};

use super::failure::Failure;
use super::host::Callers;
use super::operation::{WriteRequest, WriteResult};
use crate::coordinator::{Digest, FailureReason, Unseen};

/// A request to send to a peer.
#[derive(Debug, Clone, Copy)]
pub enum ToPeer<'a> {
    /// Log this record.
    Write(&'a Bytes),
    /// Log this record, send it to other replicas, and return all answers.
    Relay {
        /// The record.
        record: &'a Bytes,
        /// The other replicas, which are in the peer's region.
        others: &'a [NodeId],
        /// Whether a caller may be waiting for the answers.
        is_awaited: bool,
    },
    /// Log this record, which the peer missed earlier.
    Hint(&'a Bytes),
    /// Read; if the second field is set, a digest is enough.
    Read(&'a Arc<ReadCommand>, Option<Unseen>),
    /// Make all readable data durable.
    Sync,
    /// Coordinate this write.
    Forward(&'a WriteRequest),
    /// An encoded message of a conditional write, a logged batch or a search.
    Serial(&'a Bytes),
}

/// A request received from a peer.
pub struct PeerRequest<C: Callers> {
    /// Where the reply is sent.
    pub peer: C::Peer,
    /// The placement version by which the sender routed the request.
    pub placement: u64,
    /// The time until which the sender waits for the reply.
    pub deadline: Instant,
    /// The work that is requested.
    pub work: PeerWork<C>,
}

/// [`ToPeer`] on the receiving side.
pub enum PeerWork<C: Callers> {
    /// A record to log, and the highest column id in it.
    Write(CheckedRecord, Option<ColumnId>),
    /// Like `Write`, for a hint. A hint never waits for metadata, because the sender retries.
    Hint(CheckedRecord, Option<ColumnId>),
    /// A record to log and to relay.
    Relay(Box<RelayRequest>),
    /// A read; if the second field is set, a digest is enough.
    Read(Arc<ReadCommand>, Option<Unseen>),
    /// Make all readable data durable.
    Sync,
    /// A write to coordinate, not resolved yet, and its size in bytes.
    Forward(C::Forwarded, usize),
    /// An encoded message of a conditional write, a logged batch or a search, not checked yet.
    Serial(Bytes),
}

/// [`ToPeer::Relay`] on the receiving side.
pub struct RelayRequest {
    /// The record.
    pub record: CheckedRecord,
    /// The highest column id in the record.
    pub last_column: Option<ColumnId>,
    /// The other replicas.
    pub others: Vec<NodeId>,
    /// Whether a caller may be waiting for the answers.
    pub is_awaited: bool,
}

/// One reply to [`ToPeer::Relay`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relayed {
    /// The answers since the previous reply. [`FailureReason::Disconnected`] refers to the delegate's link.
    pub answers: Vec<(NodeId, Result<(), FailureReason>)>,
    /// Whether no further reply follows.
    pub is_last: bool,
}

/// The reply of a peer or of the node's own replica.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The record is visible, and as durable as its table requires.
    Acknowledged,
    /// The answers of replicas to a relayed write.
    Relayed(Relayed),
    /// The data that was read. Only peers send watermarks.
    Page(Page, ReadCost, Option<Watermarks>),
    /// The digest of the data that was read.
    Digest(Digest, ReadCost),
    /// All data that was readable is durable.
    Synced,
    /// The result of a forwarded write.
    Forwarded(Result<WriteResult, Failure>),
    /// An encoded answer to [`ToPeer::Serial`].
    Serial(Bytes),
    /// The replica has other metadata or does not serve the vnode yet. Holds its placement version, or 0.
    Stale(u64),
    /// The replica failed, with a message for the log.
    Failed(FailureReason, String),
}

/// The timestamps that accompany a peer's page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// The reconciled watermark: all replicas held every mutation up to this time before the page was read.
    pub reconciled: Stamp,
    /// The latest HLC timestamp that the peer has seen.
    pub seen: Stamp,
    /// Whether the peer is catching up. Its page then counts only in a read of all replicas.
    pub is_catching_up: bool,
}

impl Reply {
    /// The reason why an operation that expects another kind of reply fails.
    pub(super) fn into_reason(self) -> FailureReason {
        match self {
            Reply::Failed(reason, _) => reason,
            Reply::Stale(_) => FailureReason::Stale,
            _ => FailureReason::Malformed,
        }
    }
}
