//! The queue of the hint thread: new hints, delivery outcomes and operators' requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;
use trefoil_cluster::hints::delivery::Outcome;
use trefoil_cluster::hints::{Hint, Place};
use trefoil_model::NodeId;

use super::{Action, TargetStatus};

/// The memory that a hint takes in addition to its record.
const OVERHEAD_BYTES: usize = 96;

/// How long the thread lets further hints accumulate after the first, unless it has urgent work. No request waits for
/// them, and waking the thread for each hint would take the processor from a lane in the middle of a message.
const GATHER_DELAY: Duration = Duration::from_millis(10);

/// An operator's request, and the channel for its answer.
pub(super) struct Wanted {
    pub(super) action: Action,
    pub(super) target: Option<NodeId>,
    pub(super) answer: oneshot::Sender<BTreeMap<NodeId, TargetStatus>>,
}

/// The contents of the inbox.
#[derive(Default)]
pub(super) struct Waiting {
    pub(super) hints: Vec<(NodeId, Hint)>,
    pub(super) outcomes: Vec<(NodeId, Place, Outcome)>,
    pub(super) wanted: Vec<Wanted>,
    pub(super) is_closed: bool,
    bytes: usize,
}

impl Waiting {
    /// Whether the thread should wake at once: there is other work than hints, or they fill over an eighth of the
    /// inbox.
    fn is_urgent(&self, bytes_max: usize) -> bool {
        !self.outcomes.is_empty() || !self.wanted.is_empty() || self.is_closed || self.bytes > bytes_max / 8
    }
}

/// The queue of the hint thread. Hints are limited by their bytes; outcomes are bounded by the delivery windows.
pub(super) struct Inbox {
    waiting: Mutex<Waiting>,
    ready: Condvar,
    bytes_max: usize,
    refused: AtomicU64,
}

impl Inbox {
    pub(super) fn new(bytes_max: usize) -> Inbox {
        Inbox { waiting: Mutex::default(), ready: Condvar::new(), bytes_max, refused: AtomicU64::new(0) }
    }

    pub(super) fn push_hint(&self, target: NodeId, hint: Hint) {
        let size = OVERHEAD_BYTES + hint.record.len();
        let mut waiting = self.waiting.lock();
        if waiting.is_closed || waiting.bytes + size > self.bytes_max {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return;
        }

        waiting.bytes += size;
        waiting.hints.push((target, hint));
        if waiting.hints.len() == 1 || waiting.is_urgent(self.bytes_max) {
            self.ready.notify_one();
        }
    }

    pub(super) fn push_outcome(&self, target: NodeId, place: Place, outcome: Outcome) {
        self.waiting.lock().outcomes.push((target, place, outcome));
        self.ready.notify_one();
    }

    pub(super) fn push_request(&self, wanted: Wanted) {
        let mut waiting = self.waiting.lock();
        // Dropping the request closes its channel, from which the caller learns that the thread has ended.
        if !waiting.is_closed {
            waiting.wanted.push(wanted);
            self.ready.notify_one();
        }
    }

    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    pub(super) fn close(&self) {
        self.waiting.lock().is_closed = true;
        self.ready.notify_one();
    }

    /// Takes the contents of the inbox, waiting at most `patience` for work to arrive.
    pub(super) fn take(&self, patience: Duration) -> Waiting {
        let mut waiting = self.waiting.lock();
        let until = std::time::Instant::now() + patience;
        if waiting.hints.is_empty() && !waiting.is_urgent(self.bytes_max) {
            self.ready.wait_until(&mut waiting, until);
        }
        if !waiting.is_urgent(self.bytes_max) {
            self.ready.wait_until(&mut waiting, until.min(std::time::Instant::now() + GATHER_DELAY));
        }

        let is_closed = waiting.is_closed;
        let taken = std::mem::take(&mut *waiting);
        waiting.is_closed = is_closed;
        Waiting { is_closed, ..taken }
    }
}
