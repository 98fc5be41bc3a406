//! The actions and results of a [`ReadOp`](super::ReadOp).

use crate::codec::EncodedRow;
use crate::coordinator::write::FailureReason;
use crate::model::{Fragment, Mutation, PageEnd};

/// What a replica is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Want {
    /// Its page.
    Page,
    /// The digest of its page; the page does as well.
    Digest,
}

/// What the shell is to do. Everything asked for is answered by an event, or by
/// [`ReadOp::expire`](super::ReadOp::expire).
#[derive(Debug)]
pub enum ReadAction {
    /// Ask this replica.
    Ask(usize, Want),
    /// Have this replica make durable whatever could be read of it; then
    /// [`ReadOp::secured`](super::ReadOp::secured).
    Secure(usize),
    /// Write these back to this replica, as data without a name.
    Repair(usize, Vec<Mutation>),
    /// The read is over.
    Answer(Result<ReadAnswer, ReadError>),
}

/// What a read waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiting {
    /// As many answers as the level needs.
    Answers,
    /// The pages of every live replica, since answers differ.
    Pages,
    /// That enough replicas have taken what they lacked, or before, that this is durable where it is.
    Repairs,
    /// Nothing: it is over.
    Nothing,
}

/// What the replicas hold together, as far as `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadAnswer {
    /// Merged fragments, tombstones included.
    pub fragments: Vec<Fragment<EncodedRow>>,
    /// How far they reach.
    pub end: PageEnd,
    /// Whether the replicas differed.
    pub repaired: bool,
}

/// Why a read has no answer. Nothing was changed but for the better.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadError {
    /// The deadline passed.
    Timeout {
        /// Answers that the level demands.
        required: u32,
        /// Those that came (while repairing: replicas known to have everything).
        received: u32,
        /// Whether data had come and only its repair was missing.
        data_present: bool,
    },
    /// So many replicas failed that the level cannot be met.
    Failed {
        /// Answers that the level demands.
        required: u32,
        /// Those that came (while repairing: replicas known to have everything).
        received: u32,
        /// Who failed, and why.
        reasons: Vec<(usize, FailureReason)>,
    },
}
