//! Why a request failed, independent of the protocol that reports it.

use bytes::Bytes;
use trefoil_meta::ring::ReplicaList;
use trefoil_model::{Error, Invalid, NodeId, PartitionKey};

use super::stamps::NoStamp;
use crate::coordinator::{Consistency, FailureReason, ReadError, WriteError};

/// How long a client should wait after replicas or a counter queue were full, in milliseconds.
pub(super) const RETRY_AFTER_MS: u32 = 50;

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Why the request failed.
    pub cause: Box<Cause>,
    /// Whether it may have changed data anyway.
    pub effect: Effect,
}

/// Whether a failed request may have changed data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The request changed nothing and never will.
    NotApplied,
    /// The request may have been applied, or may be applied later.
    Unknown,
}

/// The kinds of failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The request can never succeed.
    Invalid(Invalid),
    /// Too few replicas are alive for the consistency level.
    TooFewAlive {
        /// The requested level.
        level: Consistency,
        /// Replicas that the level needs.
        required: u32,
        /// Live replicas that count for the level.
        alive: u32,
        /// Set if the keyspace has too few replicas for the level even with all nodes up.
        misconfiguration: Option<String>,
    },
    /// Too few replicas answered before the deadline.
    Timeout {
        /// The requested level.
        level: Consistency,
        /// Answers that the level needs.
        required: u32,
        /// Answers that arrived.
        received: u32,
    },
    /// So many replicas failed that the level cannot be met.
    ReplicasFailed {
        /// The requested level.
        level: Consistency,
        /// Answers that the level needs.
        required: u32,
        /// Answers that arrived.
        received: u32,
        /// The replicas that failed.
        failures: Vec<(NodeId, FailureReason)>,
    },
    /// A stored row does not fit in a message between nodes.
    RowTooLarge,
    /// A page exceeded the tombstone limit.
    TooManyTombstones {
        /// The partition of the last tombstone.
        partition: PartitionKey,
        /// Tombstones read.
        found: u64,
    },
    /// A queue is full.
    Overloaded {
        /// The queue, by the name that clients see.
        stage: &'static str,
        /// How long the client should wait.
        retry_after_ms: u32,
        /// Replaces the standard message.
        message: Option<String>,
    },
    /// This node cannot serve the request now; another one might.
    Unavailable(String),
    /// The deadline passed.
    DeadlineExceeded(String),
    /// Stored data cannot be decoded.
    Corrupt(String),
    /// The error of the node to which the request was forwarded. It is passed on unchanged.
    Remote {
        /// Whether the error means that the remote node was unavailable or overloaded.
        is_transient: bool,
        /// The error, as the host encoded it.
        encoded: Bytes,
    },
}

impl Failure {
    /// A failure that changed nothing.
    pub fn not_applied(cause: Cause) -> Failure {
        Failure { cause: Box::new(cause), effect: Effect::NotApplied }
    }

    /// A failure of a write that may have been applied.
    pub fn unknown(cause: Cause) -> Failure {
        Failure { cause: Box::new(cause), effect: Effect::Unknown }
    }

    /// The deadline passed while the request was still queued.
    pub fn expired_in_queue() -> Failure {
        Failure::not_applied(Cause::DeadlineExceeded("the deadline passed before the request started".to_owned()))
    }

    /// The deadline of a search passed while it was not waiting for a replica.
    pub(super) fn search_expired() -> Failure {
        let message = "the deadline passed before the query had read a page; restrict it, or allow more time";
        Failure::not_applied(Cause::DeadlineExceeded(message.to_owned()))
    }

    pub(super) fn table_dropped() -> Failure {
        Failure::not_applied(Cause::Invalid(Invalid::new("the table was dropped or truncated during the request")))
    }

    pub(super) fn schema_behind() -> Failure {
        Failure::not_applied(Cause::Unavailable("the coordinator's schema was out of date; retry".to_owned()))
    }

    pub(super) fn cannot_coordinate() -> Failure {
        let message = "the coordinator is not an intact replica of the partition, or its clock is off";
        Failure::not_applied(Cause::Unavailable(message.to_owned()))
    }

    pub(super) fn unreadable_counters(error: Error) -> Failure {
        Failure::not_applied(Cause::Corrupt(format!("cannot read the counters: {error}")))
    }

    pub(super) fn overloaded(stage: &'static str, retry_after_ms: u32) -> Failure {
        Failure::not_applied(Cause::Overloaded { stage, retry_after_ms, message: None })
    }

    /// Whether the request changed nothing and another coordinator might accept it.
    pub(super) fn allows_failover(&self) -> bool {
        self.effect == Effect::NotApplied
            && matches!(
                *self.cause,
                Cause::TooFewAlive { .. }
                    | Cause::Overloaded { .. }
                    | Cause::Unavailable(_)
                    | Cause::Remote { is_transient: true, .. }
            )
    }

    pub(super) fn of_write(level: Consistency, error: WriteError, nodes: &ReplicaList) -> Failure {
        Failure::unknown(match error {
            WriteError::Timeout { required, received } => Cause::Timeout { level, required, received },
            WriteError::Failed { required, received, reasons } => failed(level, required, received, &reasons, nodes),
        })
    }

    pub(super) fn of_read(level: Consistency, error: ReadError, nodes: &ReplicaList) -> Failure {
        Failure::not_applied(match error {
            ReadError::Timeout { required, received, .. } => Cause::Timeout { level, required, received },
            ReadError::Failed { reasons, .. } if all_are(&reasons, FailureReason::Overloaded) => {
                return Failure::overloaded("replicas", RETRY_AFTER_MS);
            }
            ReadError::Failed { required, received, reasons } => failed(level, required, received, &reasons, nodes),
        })
    }
}

impl From<NoStamp> for Failure {
    fn from(no_stamp: NoStamp) -> Failure {
        Failure::not_applied(Cause::Unavailable(match no_stamp {
            NoStamp::Soon | NoStamp::ClockBound => return Failure::overloaded("clock", 20),
            NoStamp::Stuck(reason) => {
                format!("this node cannot coordinate writes, because it cannot persist its clock bound: {reason}")
            }
            NoStamp::Behind(micros) => format!(
                "this node's clock is {} ms behind the timestamps it has issued or seen; it refuses writes until it \
                 has caught up (if that takes too long, see `trefoil clock`)",
                micros / 1_000
            ),
        }))
    }
}

fn all_are(reasons: &[(usize, FailureReason)], wanted: FailureReason) -> bool {
    reasons.iter().all(|(_, reason)| *reason == wanted)
}

fn failed(
    level: Consistency,
    required: u32,
    received: u32,
    reasons: &[(usize, FailureReason)],
    nodes: &ReplicaList,
) -> Cause {
    if all_are(reasons, FailureReason::Expired) {
        return Cause::Timeout { level, required, received };
    }
    if reasons.iter().any(|(_, reason)| *reason == FailureReason::TooLarge) {
        return Cause::RowTooLarge;
    }
    let failures = reasons.iter().map(|(replica, reason)| (nodes[*replica].node, *reason)).collect();
    Cause::ReplicasFailed { level, required, received, failures }
}

#[cfg(test)]
mod tests {
    use trefoil_meta::ring::{RegionNumber, Replica, ZoneNumber};

    use super::*;

    fn read_failure(reasons: &[FailureReason]) -> Failure {
        let replica = |at: u16| Replica { node: NodeId(at.into()), region: RegionNumber(0), zone: ZoneNumber(at) };
        let nodes = (1..=3).map(replica).collect();
        let reasons = reasons.iter().copied().enumerate().collect();
        Failure::of_read(Consistency::Quorum, ReadError::Failed { required: 2, received: 1, reasons }, &nodes)
    }

    #[test]
    fn a_read_is_overloaded_only_if_every_failed_replica_is() {
        let busy = read_failure(&[FailureReason::Overloaded, FailureReason::Overloaded]);
        assert_eq!(busy, Failure::overloaded("replicas", RETRY_AFTER_MS));
        let lost = read_failure(&[FailureReason::Overloaded, FailureReason::Disconnected]);
        assert!(matches!(*lost.cause, Cause::ReplicasFailed { .. }), "{lost:?}");
    }
}
