//! The core's write results and failures as protobuf answers, and back for forwarded writes.

use std::time::Duration;

use prost::Message;
use tonic::Code;
use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::{Cause, Effect, Failure, WriteResult};
use trefoil_convert::level;
use trefoil_model::{NodeId, Stamp, Timestamp};
use trefoil_proto::v1;
use trefoil_proto::v1::error_detail::Kind;
use trefoil_proto::v1::pipe_answer::Result as Answer;

pub(in crate::coordinate) fn encode_write(result: Result<WriteResult, Failure>) -> Answer {
    match result {
        Ok(written) => Answer::Write(encode_written(written)),
        Err(failure) => Answer::Error(Box::new(encode_failure(failure))),
    }
}

pub(super) fn encode_written(WriteResult { stamp, timestamp, warnings }: WriteResult) -> v1::WriteResult {
    v1::WriteResult { stamp: stamp.0, timestamp_us: timestamp.0, warnings }
}

/// The result of a write that was forwarded to `peer`.
pub(in crate::coordinate) fn decode_write(peer: NodeId, answer: Option<Answer>) -> Result<WriteResult, Failure> {
    let error = match answer {
        Some(Answer::Write(v1::WriteResult { stamp, timestamp_us, warnings })) => {
            return Ok(WriteResult { stamp: Stamp(stamp), timestamp: Timestamp(timestamp_us), warnings });
        }
        Some(Answer::Error(error)) => *error,
        _ => {
            v1::Error::new(Code::Internal, format!("{peer} sent no result for a forwarded write"), v1::Outcome::Unknown)
        }
    };

    let is_transient = matches!(error.status_code(), Code::Unavailable | Code::ResourceExhausted);
    let cause = Cause::Remote { is_transient, encoded: error.encode_to_vec().into() };
    Err(if error.outcome() == v1::Outcome::NotApplied { Failure::not_applied(cause) } else { Failure::unknown(cause) })
}

#[cold]
pub(in crate::coordinate) fn encode_failure(failure: Failure) -> v1::Error {
    let outcome = match failure.effect {
        Effect::NotApplied => v1::Outcome::NotApplied,
        Effect::Unknown => v1::Outcome::Unknown,
    };
    let reworded = |error: v1::Error, message: Option<String>| match message {
        Some(message) => v1::Error { message, ..error },
        None => error,
    };

    let mut error = match *failure.cause {
        Cause::Invalid(invalid) => v1::Error::invalid(invalid.into()),
        Cause::TooFewAlive { level, required, alive, misconfiguration: None } if alive >= required => {
            let text = format!("enough replicas are alive for {level}, but this request also needs another; retry");
            v1::Error::new(Code::Unavailable, text, outcome)
        }
        Cause::TooFewAlive { level, required, alive, misconfiguration } => {
            let consistency = level::from_model(level).into();
            reworded(v1::Error::unavailable(v1::UnavailableDetail { consistency, required, alive }), misconfiguration)
        }
        Cause::Timeout { level, required, received } => {
            let consistency = level::from_model(level).into();
            v1::Error::timeout(v1::TimeoutDetail { consistency, required, received }, outcome)
        }
        Cause::ReplicasFailed { level, required, received, failures } => {
            let named: Vec<String> = failures.iter().map(|(node, why)| format!("{node}: {}", why.name())).collect();
            let replicas = if required == 1 { "replica" } else { "replicas" };
            let place = if level == Consistency::EachQuorum { " in one of the regions" } else { "" };
            let mut message = if received < required {
                format!("{level} needs {required} {replicas}, {received} answered{place}")
            } else {
                format!("enough replicas responded for {level}, but a further step of the request failed")
            };
            if !named.is_empty() {
                message = format!("{message}; {}", named.join(", "));
            }

            let failures =
                failures.iter().map(|(node, why)| v1::ReplicaFailure { node: node.0, reason: why.name().into() });
            let consistency = level::from_model(level).into();
            let failures = failures.collect();
            let detail = v1::ReplicaFailureDetail { consistency, required, received, failures };
            v1::Error::with(Code::Aborted, message, outcome, Kind::ReplicaFailure(detail))
        }
        Cause::RowTooLarge => {
            let text = "a row is larger than a message; delete or overwrite its large values";
            v1::Error::new(Code::OutOfRange, text, outcome)
        }
        // `Reader::finish` knows the table and builds the full error.
        Cause::TooManyTombstones { found, .. } => {
            v1::Error::new(Code::FailedPrecondition, format!("the read scanned {found} tombstones"), outcome)
        }
        Cause::Overloaded { stage, retry_after_ms, message } => {
            reworded(v1::Error::overloaded(stage, Duration::from_millis(retry_after_ms.into())), message)
        }
        Cause::Unavailable(text) => v1::Error::new(Code::Unavailable, text, outcome),
        Cause::DeadlineExceeded(text) => v1::Error::new(Code::DeadlineExceeded, text, outcome),
        Cause::Corrupt(text) => v1::Error::new(Code::DataLoss, text, outcome),
        Cause::Remote { encoded, .. } => v1::Error::decode(encoded)
            .unwrap_or_else(|error| v1::Error::new(Code::Internal, error.to_string(), outcome)),
    };

    error.detail.get_or_insert_default().outcome = outcome.into();
    error
}
