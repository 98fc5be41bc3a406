//! The store's status for health checks and metrics, which must respond even while the disk hangs.
//!
//! The commit log's lock is held during disk writes. If the lock is busy, these methods report the last status that
//! they saw.

use super::{Store, StoreStatus};
use crate::commitlog::CommitLog;

/// The commit log's sizes and failure, if any. [`StoreStatus`] describes the sizes.
#[derive(Debug, Clone, Default)]
pub(super) struct LogStatus {
    pub(super) bytes: u64,
    pub(super) kept_bytes: u64,
    pub(super) unarchived_bytes: u64,
    pub(super) unarchived_lost: u64,
    failure: Option<String>,
}

impl LogStatus {
    pub(super) fn of(log: &CommitLog) -> LogStatus {
        LogStatus {
            bytes: log.bytes(),
            kept_bytes: log.kept_bytes(),
            unarchived_bytes: log.unarchived_bytes(),
            unarchived_lost: log.unarchived_lost(),
            failure: log.failure().map(str::to_owned),
        }
    }
}

impl Store {
    /// [`Store::status`], without waiting for the log.
    pub fn recent_status(&self) -> StoreStatus {
        self.status_with(&self.recent_log_status())
    }

    /// [`Store::log_failure`], without waiting for the log.
    pub fn recent_log_failure(&self) -> Option<String> {
        self.recent_log_status().failure
    }

    fn recent_log_status(&self) -> LogStatus {
        let mut last = self.last_log_status.lock();
        if let Some(log) = self.log.try_lock() {
            *last = LogStatus::of(&log);
        }
        last.clone()
    }
}
