//! The error type of object store operations.

use std::time::Duration;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A kind of error within a [`Class`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The credentials may read neither the bucket's default retention nor the locks of its objects.
    UnknownLocks,
    /// The object is in Glacier or in an archive tier.
    Archived,
    /// The store has answered, but the archived logs lag. A request for a point in time is `Invalid` meanwhile.
    AwaitsLogs,
    /// The source of an upload was stopped.
    Stopped,
    /// A node has not sent a change, because it is not the archive's writer.
    Withheld,
    /// The target of a mirror is its source.
    OntoSource,
}

/// The class of an [`Error`], which tells the caller how to react.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The store or the network has failed on every attempt. A later retry may succeed.
    Retry,
    /// There is no such object or bucket.
    NotFound,
    /// The object is not the one that was expected.
    Conflict,
    /// The store denies the request to these credentials.
    Denied,
    /// The data received is not the data requested.
    Damaged,
    /// The request can never be fulfilled.
    Invalid,
}

/// The failure of an operation on an object.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{call} {place}: {reason}{}", self.advice())]
pub struct Error {
    /// The class of the error, which says how to react.
    pub class: Class,
    /// The kind of error within its class, if callers tell it apart.
    pub cause: Option<Cause>,
    /// The operation that was attempted, such as `GET`.
    pub call: &'static str,
    /// The object, as `s3://bucket/key` or an equivalent description.
    pub place: String,
    /// The cause, with the status and the error code of the store if it answered.
    pub reason: String,
    /// The delay before a retry that the store has asked for.
    pub retry_after: Option<Duration>,
}

impl Error {
    /// Creates an error without a retry delay.
    pub fn new(class: Class, call: &'static str, place: impl Into<String>, reason: impl Into<String>) -> Error {
        Error { class, cause: None, call, place: place.into(), reason: reason.into(), retry_after: None }
    }

    /// The error for an object in Glacier or in an archive tier of Intelligent-Tiering; `answer` is the store's.
    pub(crate) fn archived(call: &'static str, place: String, answer: &str) -> Error {
        let reason = format!(
            "the object is archived (Glacier or an archive tier) and cannot be read: {answer}; restore it with S3 \
             RestoreObject, and exclude the backup prefix from lifecycle rules that archive"
        );
        Error::new(Class::Damaged, call, place, reason).caused_by(Cause::Archived)
    }

    /// The error for an upload whose source was stopped. It may be repeated later.
    pub(crate) fn stopped(place: String) -> Error {
        Error::new(Class::Retry, "cancelled PUT", place, trefoil_model::Error::Stopped.to_string())
            .caused_by(Cause::Stopped)
    }

    /// The error for a change that a node does not send, because it is not the archive's writer. It may become that.
    pub fn withheld(key: &str, reason: &str) -> Error {
        Error::new(Class::Retry, "cannot write", key, reason).caused_by(Cause::Withheld)
    }

    /// The error that clears once the nodes have archived more of their logs after the backup at `place`.
    pub(crate) fn lagging_logs(place: String, reason: impl Into<String>) -> Error {
        Error::new(Class::Retry, "waiting for the logs after", place, reason).caused_by(Cause::AwaitsLogs)
    }

    pub(crate) fn caused_by(self, cause: Cause) -> Error {
        Error { cause: Some(cause), ..self }
    }

    /// Marks a denial that hides whether the bucket has Object Lock.
    pub(crate) fn with_unknown_locks(self) -> Error {
        Error { call: "GET the lock of", ..self.caused_by(Cause::UnknownLocks) }
    }

    /// Whether this is a denial that hides whether the bucket has Object Lock.
    pub(crate) fn has_unknown_locks(&self) -> bool {
        self.cause == Some(Cause::UnknownLocks)
    }

    /// Whether the object exists but is archived, so that it cannot be read until the store has restored it.
    pub fn is_archived(&self) -> bool {
        self.cause == Some(Cause::Archived)
    }

    /// Whether the archived logs do not reach a time yet, and will if their cluster is running.
    pub fn awaits_logs(&self) -> bool {
        self.cause == Some(Cause::AwaitsLogs)
    }

    /// Whether the object is not there.
    pub fn is_not_found(&self) -> bool {
        self.class == Class::NotFound
    }

    /// Whether the object is not the expected one.
    pub fn is_conflict(&self) -> bool {
        self.class == Class::Conflict
    }

    fn advice(&self) -> &'static str {
        match self.class {
            Class::Retry if matches!(self.cause, Some(Cause::AwaitsLogs | Cause::Stopped | Cause::Withheld)) => "",
            Class::Retry => "; if this persists, check the endpoint and the network path to it",
            Class::Denied => "; check the credentials and the role's policy",
            Class::NotFound | Class::Conflict | Class::Damaged | Class::Invalid => "",
        }
    }
}
