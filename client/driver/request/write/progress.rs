//! What the rounds of a batch have achieved so far.

use std::time::Duration;

use trefoil_proto::v1::WriteResult;

use crate::error::Result;
use crate::retry::Repetition;

/// The state of a batch's writes, by index.
pub(super) struct Progress {
    /// How many times a request was sent.
    pub(super) round: u32,
    pub(super) results: Vec<Option<Result<WriteResult>>>,
    /// The writes whose outcome was unknown in any round. It stays unknown unless a later round succeeds.
    pub(super) doubtful: Vec<bool>,
    /// Whether a table has changed, so that its schema must be fetched again.
    pub(super) stale: bool,
    /// The delay before the next round.
    pub(super) delay: Duration,
    pub(super) repetition: Repetition,
}

impl Progress {
    pub(super) fn new(writes: usize, repetition: Repetition) -> Progress {
        let results = (0..writes).map(|_| None).collect();
        Progress { round: 0, results, doubtful: vec![false; writes], stale: false, delay: Duration::ZERO, repetition }
    }

    /// Whether it is certain that no write was applied.
    pub(super) fn is_untouched(&self) -> bool {
        !self.doubtful.contains(&true) && self.results.iter().flatten().all(Result::is_err)
    }
}
