//! The actions and results of a [`ReadOp`](super::ReadOp).

use trefoil_model::codec::EncodedRow;
use trefoil_model::{Fragment, Mutation, PageEnd};

use crate::coordinator::write::FailureReason;

/// The kind of answer that a replica is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Want {
    /// The full page.
    Page,
    /// The digest of the page. The full page is accepted instead.
    Digest,
}

/// An action for the caller to carry out. Every request ends with an event, or with
/// [`ReadOp::expire`](super::ReadOp::expire).
#[derive(Debug)]
pub enum ReadAction {
    /// Send the read command to this replica.
    Ask(usize, Want),
    /// Ask this replica to sync all data that can be read from it, and then call
    /// [`ReadOp::secured`](super::ReadOp::secured).
    Secure(usize),
    /// Write these mutations to this replica, as repair data without mutation IDs.
    Repair(usize, Vec<Mutation>),
    /// The read has ended with this result.
    Answer(Result<ReadAnswer, ReadError>),
}

/// The event that a read is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiting {
    /// As many answers as the level needs.
    Answers,
    /// The pages of every live replica, since answers differ.
    Pages,
    /// Enough acknowledgements of repair data or, before that, the sync on a replica that holds it.
    Repairs,
    /// Nothing, because the read has ended.
    Nothing,
}

/// The merged data of the replicas, up to `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadAnswer {
    /// Merged fragments, tombstones included.
    pub fragments: Vec<Fragment<EncodedRow>>,
    /// The position up to which the fragments are complete.
    pub end: PageEnd,
    /// Whether the replicas differed.
    pub repaired: bool,
}

/// The reason why a read failed. It has changed nothing, except that some replicas may have been repaired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadError {
    /// The deadline passed.
    Timeout {
        /// The number of answers that the level requires.
        required: u32,
        /// The number of answers received or, during a repair, of replicas known to have everything.
        received: u32,
        /// Whether a page of data had arrived.
        data_present: bool,
    },
    /// Too many replicas failed for the level to be met.
    Failed {
        /// The number of answers that the level requires.
        required: u32,
        /// The number of answers received or, during a repair, of replicas known to have everything.
        received: u32,
        /// The failed replicas, each with its reason.
        reasons: Vec<(usize, FailureReason)>,
    },
}
