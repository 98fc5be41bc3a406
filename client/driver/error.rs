//! The client's errors, and whether a failed write may have been applied.

use std::error::Error as StdError;
use std::time::Duration;

use tonic::Code;
use trefoil_proto::v1::error_detail::Kind;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::{self, InvalidDetail, Outcome};

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a request failed. After a failed write, check [`Error::outcome`].
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No node could be reached in time. Nothing was sent.
    #[error("cannot reach any node (tried {tried}): {reason}")]
    Unreachable {
        /// The addresses that were tried.
        tried: String,
        /// The last failure.
        reason: String,
    },

    /// The endpoints are ports of another protocol, such as a node's CQL or HTTP port. No request was sent.
    #[error("cannot reach any node (tried {tried}): {reason}")]
    WrongPort {
        /// The last address that was tried.
        tried: String,
        /// What listens there.
        reason: String,
    },

    /// The client found the request invalid, for example because of an unknown column. Nothing was sent.
    #[error(transparent)]
    Invalid(#[from] InvalidDetail),

    /// The cluster returned an error, and a retry was useless, unsafe, or beyond the deadline or the retry budget.
    #[error("{}{}", error.message, after_attempts(*attempts))]
    Refused {
        /// The last error that the cluster returned.
        error: Box<v1::Error>,
        /// Whether a write may have been applied by any of the attempts.
        outcome: Outcome,
        /// The number of times the request was sent.
        attempts: u32,
    },

    /// No response arrived: the request timed out, or its connection was lost and it could not be retried.
    #[error("no response in {:.2} s{}: {reason}", waited.as_secs_f64(), after_attempts(*attempts))]
    NoAnswer {
        /// Whether a write may have been applied by any of the attempts.
        outcome: Outcome,
        /// Time since the request began.
        waited: Duration,
        /// The number of times the request was sent.
        attempts: u32,
        /// The last failure.
        reason: String,
    },

    /// The client already has [`crate::ClientBuilder::requests_max`] unfinished requests. Nothing was sent.
    #[error("the client already has {requests_max} unfinished requests; send fewer at once, or raise requests_max")]
    Overloaded {
        /// The limit.
        requests_max: usize,
    },

    /// The TLS settings cannot be used. Nothing was sent.
    #[error("invalid TLS settings: {reason}")]
    Tls {
        /// The file or setting, and its fault.
        reason: String,
    },

    /// A column of a result cannot be read as the requested type, or the response is malformed.
    #[error("{}{reason}", column_prefix(column))]
    Column {
        /// The column's name; empty if the error concerns the whole response.
        column: String,
        /// Why it cannot be read.
        reason: String,
    },
}

impl Error {
    /// Whether a failed write may have been applied: [`Outcome::NotApplied`] if it certainly was not, otherwise
    /// [`Outcome::Unknown`]. A write with an unknown outcome may still become visible later.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Unreachable { .. }
            | Error::WrongPort { .. }
            | Error::Invalid(_)
            | Error::Overloaded { .. }
            | Error::Tls { .. }
            | Error::Column { .. } => Outcome::NotApplied,
            Error::Refused { outcome, .. } | Error::NoAnswer { outcome, .. } => *outcome,
        }
    }

    /// The gRPC status code of the error.
    pub fn code(&self) -> Code {
        match self {
            Error::Unreachable { .. } | Error::WrongPort { .. } => Code::Unavailable,
            Error::Invalid(_) | Error::Tls { .. } | Error::Column { .. } => Code::InvalidArgument,
            Error::Refused { error, .. } => error.status_code(),
            Error::NoAnswer { .. } => Code::DeadlineExceeded,
            Error::Overloaded { .. } => Code::ResourceExhausted,
        }
    }

    /// The structured details of an error that the cluster returned, if it has any.
    pub fn detail(&self) -> Option<&Kind> {
        match self {
            Error::Refused { error, .. } => error.kind(),
            _ => None,
        }
    }

    /// The error of a call that is sent only once.
    pub(crate) fn from_status(status: &tonic::Status) -> Error {
        let mut error = v1::Error::from_status(status);
        // Only a failure of the transport has a source. Its own message may be as bare as "http2 error".
        if let Some(source) = status.source() {
            error.message = format!(
                "the node did not answer ({}); the request may have taken effect, so check that and `trefoil status` \
                 before you repeat it",
                causes(source)
            );
        }
        Error::Refused { outcome: error.outcome(), error: Box::new(error), attempts: 1 }
    }

    /// The error for a response of a different kind than its request.
    pub(crate) fn unexpected(answer: &Answer) -> Error {
        let kind = match answer {
            Answer::Write(_) => "a write result",
            Answer::Batch(_) => "a batch result",
            Answer::Page(_) => "a page",
            Answer::Error(_) => "an error",
            Answer::Executed(_) => "a statement's result",
            Answer::Conditional(_) => "a conditional write's result",
            Answer::Prepared(_) => "a prepared statement",
        };
        Error::Column { column: String::new(), reason: format!("the response ({kind}) does not match the request") }
    }

    /// The same error with an unknown outcome, for a request that an earlier attempt may have applied.
    pub(crate) fn with_unknown_outcome(self) -> Error {
        let outcome = Outcome::Unknown;
        match self {
            Error::Refused { error, attempts, .. } => Error::Refused { error, outcome, attempts },
            Error::NoAnswer { waited, attempts, reason, .. } => Error::NoAnswer { outcome, waited, attempts, reason },
            Error::Unreachable { reason, .. } => {
                Error::NoAnswer { outcome, waited: Duration::ZERO, attempts: 1, reason }
            }
            Error::Invalid(invalid) => {
                Error::Refused { error: Box::new(v1::Error::invalid(invalid)), outcome, attempts: 1 }
            }
            other @ (Error::WrongPort { .. } | Error::Overloaded { .. } | Error::Tls { .. } | Error::Column { .. }) => {
                Error::NoAnswer { outcome, waited: Duration::ZERO, attempts: 1, reason: other.to_string() }
            }
        }
    }

    /// The same error with the outcome `NotApplied`, for a failure in a step before the write was sent.
    pub(crate) fn not_applied(mut self) -> Error {
        if let Error::Refused { outcome, .. } | Error::NoAnswer { outcome, .. } = &mut self {
            *outcome = Outcome::NotApplied;
        }
        self
    }

    /// Whether the cached schema is stale: the table was altered, replaced or dropped.
    pub(crate) fn is_schema_out_of_date(&self) -> bool {
        matches!(self.detail(), Some(Kind::SchemaMismatch(_))) || self.code() == Code::NotFound
    }
}

/// An error with all of its causes. The outermost one alone says only "transport error".
pub(crate) fn causes(error: &(dyn StdError + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    let mut texts: Vec<String> = chain.map(ToString::to_string).collect();
    texts.dedup();
    texts.join(": ")
}

/// A suffix with the number of attempts. It is empty unless the request was retried.
fn after_attempts(attempts: u32) -> String {
    if attempts > 1 { format!(" (after {attempts} attempts)") } else { String::new() }
}

fn column_prefix(column: &str) -> String {
    if column.is_empty() { String::new() } else { format!("column {column}: ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_mention_attempts_only_after_a_retry() {
        let outcome = Outcome::Unknown;
        let error = || Box::new(v1::Error::new(Code::Unavailable, "down", outcome));
        let refused = |attempts| Error::Refused { error: error(), outcome, attempts }.to_string();
        assert_eq!([1, 3].map(refused), ["down", "down (after 3 attempts)"]);
        let waited = Duration::from_micros(1_502_345);
        let silent = |attempts| Error::NoAnswer { outcome, waited, attempts, reason: "lost".to_owned() }.to_string();
        assert_eq!(
            [0, 2].map(silent),
            ["no response in 1.50 s: lost", "no response in 1.50 s (after 2 attempts): lost"]
        );
    }

    #[test]
    fn a_broken_connection_names_its_cause_and_the_next_step() {
        let mut status = tonic::Status::unavailable("http2 error");
        assert_eq!(Error::from_status(&status).to_string(), "http2 error", "a node's own message is kept");

        status.set_source(std::sync::Arc::new(std::io::Error::other("keep-alive timed out")));
        let error = Error::from_status(&status);
        let text = error.to_string();
        assert!(text.contains("did not answer (keep-alive timed out)") && text.contains("trefoil status"), "{text}");
        assert_eq!((error.code(), error.outcome()), (Code::Unavailable, Outcome::Unknown));
    }

    #[test]
    fn an_error_about_the_whole_response_names_no_column() {
        let error = Error::unexpected(&Answer::Write(v1::WriteResult::default()));
        assert_eq!(error.to_string(), "the response (a write result) does not match the request");
    }
}
