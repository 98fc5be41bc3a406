//! The error type of object store operations.
//!
//! [`Error`] and [`Class`] are released and can gain nothing. The finer kinds of `Cause` are therefore encoded in
//! existing fields, by the constructors here, and only `Error::cause` decodes them.

use std::time::Duration;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The start of the reason when an object is archived. Other implementations of the store have no other way to say so.
const ARCHIVED: &str = "the object is archived";

/// The `call` of an error that clears once the nodes have archived more of their logs.
pub(crate) const AWAIT: &str = "waiting for the logs after";

/// The `call` of an upload whose source was stopped.
const STOPPED: &str = "cancelled PUT";

/// The call of a change that a node has not sent, because it is not the archive's writer.
const WITHHELD: &str = "cannot write";

/// The `call` of a denial that hides whether the bucket has Object Lock.
const READ_LOCKS: &str = "GET the lock of";

/// A kind of error within a [`Class`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The credentials may read neither the bucket's default retention nor the locks of its objects.
    UnknownLocks,
    Archived,
    /// The store has answered, but the archived logs lag. A request for a point in time is `Invalid` meanwhile.
    AwaitsLogs,
    Stopped,
    Withheld,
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
        Error { class, call, place: place.into(), reason: reason.into(), retry_after: None }
    }

    /// The error for an object in Glacier or in an archive tier of Intelligent-Tiering; `answer` is the store's.
    pub(crate) fn archived(call: &'static str, place: String, answer: &str) -> Error {
        let reason = format!(
            "{ARCHIVED} (Glacier or an archive tier) and cannot be read: {answer}; restore it with S3 RestoreObject, and \
             exclude the backup prefix from lifecycle rules that archive"
        );
        Error::new(Class::Damaged, call, place, reason)
    }

    /// The error for an upload whose source was stopped. It may be repeated later.
    pub(crate) fn stopped(place: String) -> Error {
        Error::new(Class::Retry, STOPPED, place, trefoil::Error::Stopped.to_string())
    }

    /// The error for a change that a node does not send, because it is not the archive's writer. It may become that.
    pub fn withheld(key: &str, reason: &str) -> Error {
        Error::new(Class::Retry, WITHHELD, key, reason)
    }

    /// Marks a refusal as one that clears once the nodes have archived more of their logs.
    pub(crate) fn until_archived(self) -> Error {
        Error { class: Class::Invalid, retry_after: Some(Duration::from_secs(3)), ..self }
    }

    /// Marks a denial that hides whether the bucket has Object Lock.
    pub(crate) fn with_unknown_locks(self) -> Error {
        Error { call: READ_LOCKS, ..self }
    }

    /// Whether this is a denial that hides whether the bucket has Object Lock.
    pub(crate) fn has_unknown_locks(&self) -> bool {
        matches!(self.cause(), Some(Cause::UnknownLocks))
    }

    fn cause(&self) -> Option<Cause> {
        match (self.class, self.call) {
            (Class::Retry, AWAIT) => Some(Cause::AwaitsLogs),
            (Class::Invalid, "read") if self.retry_after.is_some() => Some(Cause::AwaitsLogs),
            (Class::Retry, STOPPED) => Some(Cause::Stopped),
            (Class::Retry, WITHHELD) => Some(Cause::Withheld),
            (Class::Denied, READ_LOCKS) => Some(Cause::UnknownLocks),
            (Class::Damaged, _) if self.reason.starts_with(ARCHIVED) => Some(Cause::Archived),
            _ => None,
        }
    }

    /// Whether the object exists but is archived, so that it cannot be read until the store has restored it.
    pub fn is_archived(&self) -> bool {
        self.cause() == Some(Cause::Archived)
    }

    /// Whether the archived logs do not reach a time yet, and will if their cluster is running.
    pub fn awaits_logs(&self) -> bool {
        self.cause() == Some(Cause::AwaitsLogs)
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
            Class::Retry if matches!(self.cause(), Some(Cause::AwaitsLogs | Cause::Stopped | Cause::Withheld)) => "",
            Class::Retry => "; if this persists, check the endpoint and the network path to it",
            Class::Denied => "; check the credentials and the role's policy",
            Class::NotFound | Class::Conflict | Class::Damaged | Class::Invalid => "",
        }
    }
}
