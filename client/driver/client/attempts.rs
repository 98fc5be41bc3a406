//! The failed attempts of one request, from which its final error is made.

use tokio::time::Instant;
use trefoil_proto::v1::Outcome;

use crate::error::Error;
use crate::retry::Failure;

/// The attempts of one request so far.
#[derive(Debug)]
pub(super) struct Attempts {
    pub(super) started: Instant,
    /// Attempts that reached a node, or may have.
    pub(super) sent: u32,
    /// All attempts.
    pub(super) tries: u32,
    /// The combined outcome: unknown if any attempt's outcome was unknown.
    pub(super) outcome: Outcome,
}

impl Attempts {
    pub(super) fn note(&mut self, failure: &Failure) {
        self.tries += 1;
        self.sent += u32::from(!matches!(failure, Failure::NotSent(_) | Failure::QueueTimeout));
        if failure.outcome() != Outcome::NotApplied {
            self.outcome = Outcome::Unknown;
        }
    }

    pub(super) fn give_up(&self, failure: Failure) -> Error {
        match failure {
            Failure::Refused(error) => {
                Error::Refused { error: Box::new(error), outcome: self.outcome, attempts: self.sent }
            }
            other => self.no_answer(other.reason()),
        }
    }

    pub(super) fn no_answer(&self, reason: String) -> Error {
        Error::NoAnswer { outcome: self.outcome, waited: self.started.elapsed(), attempts: self.sent, reason }
    }

    /// [`Error::Unreachable`] is returned only for a request that was never sent.
    pub(super) fn or_no_answer(&self, unreachable: Error) -> Error {
        if self.sent == 0 { unreachable } else { self.no_answer(unreachable.to_string()) }
    }
}
