//! The progress of each node's part of a backup, as the driver knows it.

use std::time::Duration;

use tokio::time::Instant;
use trefoil_proto::v1;

/// The driver's view of one node.
#[derive(Default)]
pub(super) struct NodeProgress {
    pub(super) answer: Option<v1::BackupPart>,
    /// Since when the node has not answered.
    pub(super) silent_since: Option<Instant>,
    /// Whether it counts as absent as soon as it is silent.
    pub(super) is_excused: bool,
    /// Why the node's bucket takes no part, if it does not. The node is then not asked, and counts as silent.
    pub(super) bucket_trouble: Option<String>,
}

impl NodeProgress {
    /// Whether the driver need not wait for the node: its part is ready or has failed, or the node is absent.
    pub(super) fn is_settled(&self, patience: Duration) -> bool {
        let stage = self.answer.as_ref().map(v1::BackupPart::stage);
        matches!(stage, Some(v1::BackupPartStage::Ready | v1::BackupPartStage::Failed)) || self.is_absent(patience)
    }

    /// Whether the node has been silent, or its uploads have been failing, for at least `patience`.
    pub(super) fn is_absent(&self, patience: Duration) -> bool {
        self.silent_since.is_some_and(|since| self.is_excused || since.elapsed() >= patience)
            || self.failing() >= patience
    }

    pub(super) fn away_for(&self) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| since.elapsed()).max(self.failing())
    }

    /// Whether the node is silent or its uploads are failing, so that it may contribute more once it recovers.
    pub(super) fn is_away(&self) -> bool {
        self.silent_since.is_some() || !self.failing().is_zero()
    }

    pub(super) fn failing(&self) -> Duration {
        self.answer.as_ref().map_or(Duration::ZERO, |answer| Duration::from_millis(answer.failing_ms))
    }

    /// Why the node has no part yet.
    pub(super) fn trouble(&self) -> String {
        let reported =
            self.answer.as_ref().map(|answer| answer.trouble.clone()).filter(|reported| !reported.is_empty());
        self.bucket_trouble.clone().or(reported).unwrap_or_else(|| "it did not answer".to_owned())
    }
}
