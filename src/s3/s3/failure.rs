//! A failed attempt at a request, with the facts that the retry policy and the fallbacks decide by.

use crate::{Class, Error};

/// The outcome of one attempt.
pub(super) type Attempted<T> = Result<T, Failure>;

/// Why an attempt failed.
pub(super) struct Failure {
    pub(super) error: Error,
    pub(super) origin: Origin,
}

/// Where an attempt failed.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// The store answered with this HTTP status and error code. The response to a HEAD has no code.
    Response { status: u16, code: String },
    /// There was no response, or an unusable one.
    Transport,
    /// The data to upload could not be read. Its source has made its own retries.
    Source,
}

impl Failure {
    pub(super) fn status(&self) -> Option<u16> {
        match self.origin {
            Origin::Response { status, .. } => Some(status),
            Origin::Transport | Origin::Source => None,
        }
    }

    pub(super) fn has_code(&self, expected: &str) -> bool {
        matches!(&self.origin, Origin::Response { code, .. } if code == expected)
    }

    /// Whether another attempt may succeed.
    pub(super) fn is_transient(&self) -> bool {
        self.error.class == Class::Retry && self.origin != Origin::Source
    }

    pub(super) fn is_throttled(&self) -> bool {
        matches!(self.status(), Some(429 | 503))
    }

    /// Whether the store may have rejected the checksum header. Stores share no error code for an unsupported checksum.
    pub(super) fn may_reject_checksum(&self) -> bool {
        self.error.class == Class::Invalid && matches!(self.status(), Some(400 | 501))
    }

    /// Adds the reason of the `first` attempt if that failed differently: it is often the cause of the later failures.
    pub(super) fn after(mut self, first: Option<Failure>) -> Failure {
        let Some(first) = first else { return self };

        // The reasons of equal responses differ by their request IDs.
        let is_same =
            first.origin == self.origin && (self.status().is_some() || first.error.reason == self.error.reason);
        if !is_same {
            self.error.reason.push_str(&format!("; the first attempt failed with: {}", first.error.reason));
        }
        self
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure { error, origin: Origin::Transport }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        failure.error
    }
}
