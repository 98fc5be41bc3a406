//! Tells the jobs that poll the bucket when its list of backups may have changed, so that an idle cluster reads it
//! seldom.
//!
//! Every backup calls all live data nodes when it begins and when it ends. Only a prune or damage changes the list
//! without that, and a node notices those when its reading expires.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::archive::BackupSettings;

/// The longest time for which a reading of the bucket is trusted.
const READING_AGE_MAX: Duration = Duration::from_secs(60);

/// The starts and ends of backups that this node has heard of.
#[derive(Default)]
pub(super) struct Activity {
    pub count: AtomicU64,
    /// Wakes the scheduler.
    pub(super) noticed: Notify,
}

/// When a reading of the bucket began.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadAt {
    count: u64,
    time: Instant,
}

impl Activity {
    pub(super) fn notice(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.noticed.notify_one();
    }

    /// Call it before the reading, so that a change during it is not missed.
    pub(super) fn now(&self) -> ReadAt {
        ReadAt { count: self.count.load(Ordering::Relaxed), time: Instant::now() }
    }

    /// Whether a reading can be used again.
    pub(super) fn is_current(&self, read_at: ReadAt, settings: &BackupSettings) -> bool {
        read_at.count == self.count.load(Ordering::Relaxed)
            && read_at.time.elapsed() < READING_AGE_MAX.min(settings.absent_after)
    }
}
