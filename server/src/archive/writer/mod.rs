//! Whether this process may write its node's archive. A copy of a data directory has the same cluster and node IDs, and
//! must not. `jobs::backup::admission` decides.
//!
//! **Invariant:** every client through which a node changes its own repository is [`Writer::guard`]ed. Only the
//! records of writers bypass that.

mod gate;
mod marks;
mod records;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use trefoil_s3::ObjectStore;
use trefoil_storage::commitlog::Position;

use self::gate::Gate;
pub(crate) use self::marks::{Mark, Marks};
pub(crate) use self::records::Found;
use super::{StepError, off_runtime};

/// How long a request waits for a decision.
const PATIENCE: Duration = Duration::from_secs(5);

/// Where this process runs, and what it has started with.
#[derive(Debug, Clone, Default)]
pub(crate) struct Site {
    /// Differs if the machine, its boot, the directory, the address or the bucket does.
    pub(crate) id: u64,
    /// The advertised peer address.
    pub(crate) address: String,
    /// The commit log before this run's first write: its first position, and its end.
    pub(crate) log: Option<(Position, Position)>,
}

impl Site {
    /// Whether the log had not come as far as `archived` when this run began.
    pub(crate) fn lacks(&self, archived: Position) -> bool {
        // After a sealed segment, the archive ends at the start of the next one, which may not exist yet.
        self.log
            .is_some_and(|(first, end)| archived > end && archived != Position { segment: end.segment + 1, ..first })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Access {
    /// The node is finding out; the text says how.
    Undecided(String),
    /// It watches the archive for another writer, and decides within a bounded time.
    Watching(String),
    /// It waits for an operator, or for a peer that is admitted.
    Refused {
        reason: String,
        /// Whether the other writer has been silent for long enough that an operator may take over.
        is_silent: bool,
    },
    Granted,
}

impl Access {
    /// Why the node does not write.
    pub(crate) fn objection(&self) -> Option<&str> {
        match self {
            Access::Undecided(reason) | Access::Watching(reason) | Access::Refused { reason, .. } => Some(reason),
            Access::Granted => None,
        }
    }
}

pub(crate) struct Writer {
    pub(crate) marks: Arc<Marks>,
    site: OnceLock<Site>,
    access: watch::Sender<Access>,
    /// Whether an operator is waiting for this node to take the archive over.
    has_consent: AtomicBool,
    /// Whether one has ever asked for that.
    was_asked: AtomicBool,
    /// The message of the alarm `archive_contested`, and when that ends.
    contest: Mutex<Option<(String, Instant)>>,
}

impl Writer {
    pub(super) fn new(marks: Arc<Marks>) -> Writer {
        let starting = Access::Undecided("this node has not yet read who writes its backup archive".to_owned());
        Writer {
            marks,
            site: OnceLock::new(),
            access: watch::Sender::new(starting),
            has_consent: AtomicBool::default(),
            was_asked: AtomicBool::default(),
            contest: Mutex::default(),
        }
    }

    /// Only the first call counts.
    pub(crate) fn set_site(&self, site: Site) {
        self.site.get_or_init(|| site);
    }

    /// Without [`Writer::set_site`], no start counts as a restart.
    pub(crate) fn site(&self) -> &Site {
        self.site.get_or_init(|| Site { id: rand::random(), ..Site::default() })
    }

    /// The same objects, which cannot be changed unless this node is the writer.
    pub(crate) fn guard(self: &Arc<Self>, store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        Arc::new(Gate { store, writer: self.clone() })
    }

    pub(crate) fn access(&self) -> Access {
        self.access.borrow().clone()
    }

    pub(crate) fn set_access(&self, access: Access) {
        self.access.send_replace(access);
    }

    /// Waits until the node is the writer, or until it is not.
    pub(crate) async fn until_granted(&self, is_granted: bool) {
        // The sender lives as long as `self`.
        let _ = self.access.subscribe().wait_for(|access| (*access == Access::Granted) == is_granted).await;
    }

    /// The access, after a short wait for a decision.
    pub(crate) async fn settled(&self) -> Access {
        let mut changes = self.access.subscribe();
        let _ =
            timeout(PATIENCE, changes.wait_for(|access| !matches!(access, Access::Undecided(_) | Access::Watching(_))))
                .await;
        self.access()
    }

    /// Whether this very directory was the writer when it last ran here.
    pub(crate) fn is_original(&self) -> bool {
        self.marks.has_claimed_at(self.site().id) && !self.marks.has(Mark::Refused)
    }

    /// Lets a refused node take the archive over if the other writer is silent, and returns the outcome.
    pub(crate) async fn take_over(&self) -> Access {
        self.was_asked.store(true, Ordering::Relaxed);
        if matches!(self.settled().await, Access::Refused { is_silent: true, .. }) {
            self.has_consent.store(true, Ordering::Relaxed);
            let _ = timeout(PATIENCE * 2, self.until_granted(true)).await;
            self.has_consent.store(false, Ordering::Relaxed);
        }
        self.access()
    }

    pub(crate) fn was_asked(&self) -> bool {
        self.was_asked.load(Ordering::Relaxed)
    }

    pub(crate) fn has_consent(&self) -> bool {
        self.has_consent.load(Ordering::Relaxed)
    }

    pub(crate) async fn change_marks(
        &self,
        change: impl FnOnce(&mut BTreeSet<Mark>) + Send + 'static,
    ) -> Result<(), StepError> {
        let marks = self.marks.clone();
        off_runtime(move || {
            marks.change(change);
            Ok(())
        })
        .await
    }

    pub(crate) async fn set_mark(&self, mark: Mark, is_set: bool) -> Result<(), StepError> {
        if self.marks.has(mark) == is_set {
            return Ok(());
        }
        self.change_marks(move |marks| {
            marks.remove(&mark);
            marks.extend(is_set.then_some(mark));
        })
        .await
    }

    /// Raises the alarm `archive_contested` for some time. Returns whether it is new.
    pub(crate) fn raise_contest(&self, message: String, lasts: Duration) -> bool {
        let is_new = self.contest().is_none();
        *self.contest.lock() = Some((message, Instant::now() + lasts));
        is_new
    }

    pub(crate) fn contest(&self) -> Option<String> {
        self.contest.lock().clone().filter(|(_, end)| Instant::now() < *end).map(|(message, _)| message)
    }
}
