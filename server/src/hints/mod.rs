//! Hinted handoff: one thread around [`trefoil_cluster::hints`] that stores and delivers hints.
//!
//! ```text
//!   lanes ──keep──► inbox (bounded) ──► hint thread: one log per target node, synced once a second
//!   lanes ◄──send (hint sender)──        └── one delivery per live target: throttled, in order
//!         ──outcome──────────────────────►  acknowledged: position saved, files removed
//! ```
//!
//! **Invariant:** requests never wait for hints. A hint that does not fit in the inbox, exceeds a limit or meets a full
//! disk is counted and dropped; the target misses that mutation until it is repaired some other way.

mod inbox;
mod target;
mod thread;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use trefoil_cluster::hints::Place;
use trefoil_cluster::hints::delivery::Outcome;
use trefoil_model::{Identity, KeyspaceId, NodeId, Vnode};
use trefoil_storage::vfs::Vfs;

use crate::clock::TrustedClock;
use inbox::{Inbox, Wanted};

pub use target::TargetStatus;

/// The limits on hints, from the settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintSettings {
    /// The most bytes of hints on disk, per target node.
    pub bytes_max: u64,
    /// No hints are written for a node while its oldest hint is older than this many seconds.
    pub window_s: u64,
    /// Hints older than this many seconds expire undelivered.
    pub kept_s: u64,
    /// The delivery rate limit per target node, in bytes per second.
    pub bytes_per_s: u64,
    /// Bytes of hints that may wait in memory for the thread that writes them.
    pub queue_bytes: usize,
}

/// The hint sender, which transmits hints to other nodes.
pub trait HintSender: Send + Sync + 'static {
    /// Whether hints for `target` can be delivered at present.
    fn can_reach(&self, target: NodeId) -> bool;

    /// Sends a hint for `target` to the replica that currently has its role. The outcome is reported to
    /// [`Hints::outcome`] within a deadline. An outcome that is known at once is returned as the error instead, and is
    /// not reported again. Never blocks.
    fn send(&self, target: NodeId, place: Place, hint: &trefoil_cluster::hints::Hint) -> Result<(), Outcome>;
}

/// An operator's command on hints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Only report their status.
    Tell,
    /// Pause their delivery.
    Pause,
    /// Resume their delivery.
    Resume,
    /// Discard them.
    Drop,
}

/// The resources that the hint thread uses.
pub struct Ground {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// The directory of all hints.
    pub directory: PathBuf,
    /// The identity of the node that stores the hints.
    pub owner: Identity,
    /// The hint sender.
    pub hint_sender: Arc<dyn HintSender>,
}

/// The hints that a node keeps for others.
pub struct Hints {
    settings: HintSettings,
    /// The delivery rate in force, which replaces that of `settings`.
    bytes_per_s: AtomicU64,
    clock: TrustedClock,
    inbox: Inbox,
    /// The status that the hint thread has last published.
    reported: Mutex<BTreeMap<NodeId, TargetStatus>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Hints {
    /// Creates an empty set of hints. Until [`Hints::start`], new hints wait in memory, up to the limit of the queue.
    pub fn new(settings: HintSettings) -> Hints {
        let inbox = Inbox::new(settings.queue_bytes);
        let bytes_per_s = AtomicU64::new(settings.bytes_per_s);
        let reported = Mutex::default();
        let thread = Mutex::default();
        Hints { settings, bytes_per_s, clock: TrustedClock::default(), inbox, reported, thread }
    }

    /// Changes the delivery rate, also for deliveries that are running.
    pub(crate) fn set_rate(&self, bytes_per_s: u64) {
        self.bytes_per_s.store(bytes_per_s, Ordering::Relaxed);
    }

    /// Sets the clock by which hints expire.
    pub(crate) fn with_clock(self, clock: TrustedClock) -> Hints {
        Hints { clock, ..self }
    }

    /// Starts the hint thread, which also delivers the hints that earlier runs have left.
    pub fn start(self: &Arc<Self>, ground: Ground) -> std::io::Result<()> {
        let hints = self.clone();
        let thread = std::thread::Builder::new().name("hints".to_owned()).spawn(move || thread::run(&hints, ground))?;
        *self.thread.lock() = Some(thread);
        Ok(())
    }

    /// Queues a hint for a node that has missed `record`. Never blocks.
    pub fn keep(&self, target: NodeId, keyspace: KeyspaceId, vnode: Vnode, record: Bytes) {
        let hint = trefoil_cluster::hints::Hint { written_at_us: self.clock.latest_us(), keyspace, vnode, record };
        self.inbox.push_hint(target, hint);
    }

    /// Reports the outcome of a hint that was sent.
    pub fn outcome(&self, target: NodeId, place: Place, outcome: Outcome) {
        self.inbox.push_outcome(target, place, outcome);
    }

    /// Applies `action` to the hints for `target`, or for all nodes, and returns their status. Returns `None` if the
    /// thread has ended.
    pub async fn ask(&self, action: Action, target: Option<NodeId>) -> Option<BTreeMap<NodeId, TargetStatus>> {
        let (answer, answered) = oneshot::channel();
        self.inbox.push_request(Wanted { action, target, answer });
        answered.await.ok()
    }

    /// The status of the hints for each node, as the hint thread has last published it.
    pub fn status(&self) -> BTreeMap<NodeId, TargetStatus> {
        self.reported.lock().clone()
    }

    /// The number of hints that were dropped since the start because the queue had no room.
    pub fn refused_queue(&self) -> u64 {
        self.inbox.refused()
    }

    /// Stops the hint thread, after it has made the queued hints durable. Blocks.
    pub fn stop(&self) {
        self.inbox.close();
        if let Some(thread) = self.thread.lock().take()
            && thread.join().is_err()
        {
            tracing::error!("the hint thread panicked");
        }
    }
}

#[cfg(test)]
mod tests;
