//! The core's failures as Cassandra's errors, by way of the protobuf form in which forwarded writes report them.
//!
//! **Invariant:** drivers retry Unavailable, Overloaded and IsBootstrapping on another node, and applications take
//! Invalid for a refusal, so only a statement that changed nothing gets them. A write with an unknown outcome is a
//! WriteTimeout, a WriteFailure or a CasWriteUnknown.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tonic::Code;
use trefoil_cluster::requests::TableView;
use trefoil_convert::level;
use trefoil_cql::native::consistency::{name as level_name, number as level_number, of_read};
use trefoil_cql::{Error, ErrorKind, Replies, WriteType};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_proto::v1::error_detail::Kind as Detail;

use crate::coordinate::shared::Shared;
use crate::memory;

/// Cassandra's reasons for the failure of a replica.
const UNKNOWN_REASON: u16 = 0;
const TOO_MANY_TOMBSTONES: u16 = 1;

/// Why a statement failed.
#[derive(Debug)]
pub(crate) struct Fault {
    /// For the native protocol.
    pub(super) error: Error,
    /// For gRPC, if the core has reported it: this form has the outcome and the details.
    pub(super) reported: Option<Box<v1::Error>>,
}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        Fault { error, reported: None }
    }
}

impl Fault {
    /// Counts a statement that is refused for lack of memory, and has changed nothing.
    pub(super) fn out_of_memory() -> Fault {
        let error = memory::refusal();
        Fault { error: Error::new(ErrorKind::Overloaded, &error.message), reported: Some(Box::new(error)) }
    }
}

/// Counts a request that is refused for lack of memory before admission, and returns its error.
pub(crate) fn out_of_memory() -> Error {
    Fault::out_of_memory().error
}

/// The kind of access that failed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Access {
    Read,
    Write(WriteType),
}

/// The error for a client that asked for the level numbered `consistency`.
#[cold]
pub(super) fn convert(shared: &Shared, error: v1::Error, access: Access, consistency: u16) -> Fault {
    let kind = kind(&error, access, consistency, |node| address(shared, node));
    Fault { error: with_phrase(kind, &error.message), reported: Some(Box::new(error)) }
}

/// Prefixes a message with Cassandra's wording, by which applications recognize its kind.
fn with_phrase(kind: ErrorKind, message: &str) -> Error {
    let phrase = match &kind {
        ErrorKind::Unavailable { consistency, .. } => {
            format!("Cannot achieve consistency level {}: ", level_name(*consistency))
        }
        ErrorKind::ReadTimeout { .. } | ErrorKind::WriteTimeout { .. } => "Operation timed out: ".to_owned(),
        _ => String::new(),
    };
    Error::new(kind, phrase + message)
}

/// The number of the level to which an error's counts belong. A logged batch or a commit may not run at `asked`.
fn counted_level(error: &v1::Error, asked: u16) -> u16 {
    let counted = match error.kind() {
        Some(Detail::Unavailable(detail)) => detail.consistency,
        Some(Detail::Timeout(detail)) => detail.consistency,
        Some(Detail::ReplicaFailure(detail)) => detail.consistency,
        _ => return asked,
    };
    match level::to_model(counted) {
        Ok(counted) if of_read(asked).ok() != Some(counted) => level_number(counted),
        _ => asked,
    }
}

fn kind(error: &v1::Error, access: Access, consistency: u16, address: impl Fn(NodeId) -> IpAddr) -> ErrorKind {
    let consistency = counted_level(error, consistency);
    let replies = |received: u32, required: u32| match access {
        // Drivers understand a read that had enough responses, but no data.
        Access::Read => Replies { consistency, received, required },
        Access::Write(_) => Replies { consistency, received, required: required.max(received.saturating_add(1)) },
    };
    let timeout = |replies| match access {
        Access::Read => ErrorKind::ReadTimeout { replies, data_present: false },
        Access::Write(write_type) => ErrorKind::WriteTimeout { replies, write_type },
    };
    let failure = |replies, failures| match access {
        Access::Read => ErrorKind::ReadFailure { replies, failures, data_present: false },
        Access::Write(write_type) => ErrorKind::WriteFailure { replies, failures, write_type },
    };

    let is_uncertain = matches!(access, Access::Write(_)) && error.outcome() != v1::Outcome::NotApplied;
    match (error.kind(), error.status_code()) {
        (Some(Detail::Timeout(detail)), _) => timeout(replies(detail.received, detail.required)),
        (Some(Detail::ReplicaFailure(detail)), _) => {
            let failures = detail.failures.iter().map(|failed| (address(NodeId(failed.node)), UNKNOWN_REASON));
            failure(replies(detail.received, detail.required), failures.collect::<Vec<_>>())
        }
        (_, Code::InvalidArgument | Code::OutOfRange) if is_uncertain => {
            failure(replies(0, 1), vec![(Ipv4Addr::UNSPECIFIED.into(), UNKNOWN_REASON)])
        }
        (_, Code::InvalidArgument | Code::OutOfRange) => ErrorKind::Invalid,
        (_, Code::DeadlineExceeded) => timeout(replies(0, 1)),
        _ if is_uncertain && matches!(access, Access::Write(WriteType::Cas)) => {
            ErrorKind::CasWriteUnknown { replies: replies(0, 1) }
        }
        _ if is_uncertain => timeout(replies(0, 1)),
        (Some(Detail::Unavailable(detail)), _) => {
            ErrorKind::Unavailable { consistency, required: detail.required, alive: detail.alive }
        }
        // The write was forwarded to a node with another schema.
        (Some(Detail::SchemaMismatch(_)), _) | (_, Code::ResourceExhausted) => ErrorKind::Overloaded,
        (_, Code::Unavailable) => ErrorKind::Bootstrapping,
        (_, Code::NotFound | Code::FailedPrecondition) => ErrorKind::Invalid,
        _ => ErrorKind::Server,
    }
}

/// The error of a read that exceeded the limit on tombstones.
pub(super) fn too_many_tombstones(shared: &Shared, error: v1::Error, consistency: u16) -> Fault {
    let replies = Replies { consistency, received: 0, required: 1 };
    let failures = vec![(address(shared, shared.identity.node), TOO_MANY_TOMBSTONES)];
    let kind = ErrorKind::ReadFailure { replies, failures, data_present: false };
    Fault { error: Error::new(kind, &error.message), reported: Some(Box::new(error)) }
}

/// The error of a statement whose reads all succeeded, but did not end before the deadline.
pub(super) fn too_much_to_read(table: &TableView, allowed: Duration, consistency: u16) -> Error {
    let replies = Replies { consistency, received: 0, required: 1 };
    let message = format!(
        "the statement could not read enough of {} within {allowed:?}; restrict it, or use paging",
        table.name()
    );
    Error::new(ErrorKind::ReadTimeout { replies, data_present: false }, message)
}

/// The `outcome` under which the request metrics count an error.
pub(super) fn outcome(error: &Error) -> Code {
    match error.kind {
        ErrorKind::Unavailable { .. } | ErrorKind::Bootstrapping => Code::Unavailable,
        ErrorKind::Overloaded => Code::ResourceExhausted,
        ErrorKind::ReadTimeout { .. } | ErrorKind::WriteTimeout { .. } | ErrorKind::CasWriteUnknown { .. } => {
            Code::DeadlineExceeded
        }
        ErrorKind::ReadFailure { .. } | ErrorKind::WriteFailure { .. } => Code::Aborted,
        ErrorKind::Server => Code::Internal,
        _ => Code::InvalidArgument,
    }
}

/// The IP address at which clients reach a node; 0.0.0.0 for one that has a DNS name.
fn address(shared: &Shared, node: NodeId) -> IpAddr {
    let state = shared.cluster.load();
    let address = state.ring().node(node).and_then(|node| node.client_address.parse::<SocketAddr>().ok());
    address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
}

#[cfg(test)]
mod tests {
    use trefoil_cluster::coordinator::Consistency;
    use trefoil_cluster::requests::{Cause, Failure};
    use trefoil_model::Invalid;

    use super::*;
    use crate::coordinate::grpc::encode_failure;

    /// Drivers have sent counter updates twice because an error looked like one that changed nothing.
    #[test]
    fn b011_only_a_write_that_changed_nothing_gets_an_error_that_drivers_retry() {
        let code = |failure| {
            let access = Access::Write(WriteType::Counter);
            Error::new(kind(&encode_failure(failure), access, 1, |_| Ipv4Addr::LOCALHOST.into()), "").code()
        };
        for (cause, retried) in [
            (Cause::TooFewAlive { level: Consistency::One, required: 1, alive: 0, misconfiguration: None }, 0x1000),
            (Cause::Overloaded { stage: "counters", retry_after_ms: 1, message: None }, 0x1001),
            (Cause::Unavailable("stopping".to_owned()), 0x1002),
        ] {
            assert_eq!(code(Failure::not_applied(cause.clone())), retried);
            assert_eq!(code(Failure::unknown(cause)), 0x1100);
        }
    }

    /// As when its table is dropped after the commit was sent: an undo then brings the write back.
    #[test]
    fn a_write_that_may_be_applied_is_never_invalid() {
        for write_type in [WriteType::Cas, WriteType::Batch, WriteType::Simple] {
            let kind =
                |failure| kind(&encode_failure(failure), Access::Write(write_type), 1, |_| Ipv4Addr::LOCALHOST.into());
            let cause = || Cause::Invalid(Invalid::new("the table was dropped"));
            assert!(matches!(kind(Failure::not_applied(cause())), ErrorKind::Invalid));
            assert!(matches!(kind(Failure::unknown(cause())), ErrorKind::WriteFailure { .. }));
        }
    }

    #[test]
    fn timeouts_and_unavailable_start_with_cassandras_words() {
        let replies = Replies { consistency: 6, received: 1, required: 2 };
        for (kind, message) in [
            (
                ErrorKind::Unavailable { consistency: 6, required: 2, alive: 1 },
                "Cannot achieve consistency level LOCAL_QUORUM: why",
            ),
            (ErrorKind::ReadTimeout { replies, data_present: false }, "Operation timed out: why"),
            (ErrorKind::WriteTimeout { replies, write_type: WriteType::Simple }, "Operation timed out: why"),
            (ErrorKind::Overloaded, "why"),
        ] {
            assert_eq!(with_phrase(kind, "why").message, message);
        }
    }

    #[test]
    fn counts_in_errors_do_not_contradict_their_level() {
        let level = Consistency::Quorum;
        for cause in [
            Cause::Timeout { level, required: 2, received: 2 },
            Cause::ReplicasFailed { level, required: 2, received: 2, failures: Vec::new() },
            Cause::TooFewAlive { level, required: 2, alive: 2, misconfiguration: None },
        ] {
            let message = encode_failure(Failure::not_applied(cause)).message;
            assert!(message.contains("enough replicas") && !message.contains('2'), "{message}");
        }

        let error = encode_failure(Failure::unknown(Cause::Timeout { level, required: 2, received: 1 }));
        assert_eq!(error.message, "timed out: QUORUM needs 2 replicas, but 1 completed the request");
        // ONE, SERIAL and LOCAL_SERIAL.
        assert_eq!([1, 8, 9].map(|asked| level_name(counted_level(&error, asked))), ["QUORUM", "SERIAL", "QUORUM"]);
    }
}
