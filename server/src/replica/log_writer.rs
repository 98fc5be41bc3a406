//! Appends one group of records to the commit log, and answers those that cannot be logged.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_cluster::coordinator::FailureReason;
use trefoil_model::{Durability, Error, Instant};
use trefoil_storage::commitlog::Position;
use trefoil_storage::store::Store;

use super::background::Background;
use super::{Arrivals, Completions, Outbox, Outcome, WriteJob, arrivals};
use crate::clock;

/// How long to wait for a flush before checking the deadlines again.
const BUSY_WAIT: Duration = Duration::from_millis(20);

/// After the disk was found full, writes are refused for this long before it is tried again, because each attempt may
/// briefly fill the remaining space.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// How long a write that was refused for an I/O error marks the node as failed, unless another one succeeds.
const REFUSAL_REMEMBERED: Duration = Duration::from_secs(10);

/// After an append that took longer than this, no group counts as quick for [`SLOW_PAUSE`].
const SLOW_APPEND: Duration = Duration::from_millis(50);
const SLOW_PAUSE: Duration = Duration::from_secs(2);

/// The log is synced early after this many bytes without a sync. The end of a segment stops all appends until the
/// segment is synced, so little should be left by then.
const UNSYNCED_BYTES_MAX: usize = 2 << 20;

/// Records that were appended together.
pub(super) struct Group {
    pub(super) jobs: Vec<WriteJob>,
    /// The log position at which each record ends.
    pub(super) ends: Vec<Position>,
    /// Whether any of them is acknowledged only after a sync.
    pub(super) needs_sync: bool,
    /// Whether any of them came from a request thread.
    pub(super) has_request: bool,
}

impl Group {
    pub(super) fn end(&self) -> Position {
        self.ends.last().copied().unwrap_or_default()
    }
}

/// The I/O error with which the latest writes were refused, and when that error expires.
#[derive(Default)]
pub(super) struct LastRefusal(Mutex<Option<(Instant, Error)>>);

impl LastRefusal {
    pub(super) fn set(&self, error: Option<&Error>) {
        let failure = error.filter(|error| matches!(error, Error::Io { .. }));
        *self.0.lock() = failure.map(|error| (clock::after(REFUSAL_REMEMBERED), error.clone()));
    }

    pub(super) fn get(&self) -> Option<(Instant, Error)> {
        self.0.lock().clone()
    }
}

/// The stage of a replica that appends to the commit log. One thread uses it at a time.
pub(super) struct LogWriter {
    store: Arc<Store>,
    flushing: Arc<Background>,
    syncing: Arc<Background>,
    /// The bytes that were appended since a sync was last asked for.
    unsynced_bytes: usize,
    outbox: Outbox,
    /// The last channel of completions belongs to catch-up and repair.
    catch_up_lane: usize,
    arrivals: Arc<dyn Arrivals>,
    /// If the disk is full: the time until which no append is tried, and the error.
    full: Option<(Instant, Error)>,
    /// Until when the disk counts as slow.
    slow_until: Instant,
}

impl LogWriter {
    pub(super) fn new(
        store: Arc<Store>,
        flushing: Arc<Background>,
        syncing: Arc<Background>,
        lanes: Vec<Completions>,
        arrivals: Arc<dyn Arrivals>,
    ) -> LogWriter {
        let catch_up_lane = lanes.len().saturating_sub(1);
        let outbox = Outbox::new(lanes);
        LogWriter {
            store,
            flushing,
            syncing,
            unsynced_bytes: 0,
            outbox,
            catch_up_lane,
            arrivals,
            full: None,
            slow_until: Instant(0),
        }
    }

    /// Whether `jobs` need no sync, and are expected to reach the page cache without waiting for the disk.
    pub(super) fn is_quick(&self, jobs: &[WriteJob]) -> bool {
        !needs_sync(jobs) && self.slow_until <= clock::now() && self.store.log_writer().can_append_at_once(jobs)
    }

    /// Appends `jobs` to the log, and returns the group of those that were logged, if any. All others have been
    /// answered.
    pub(super) fn write(&mut self, mut jobs: Vec<WriteJob>, last_refusal: &LastRefusal) -> Option<Group> {
        let slow_after = clock::after(SLOW_APPEND);
        let mut ends = Vec::with_capacity(jobs.len());
        let logged = self.append(&mut jobs, &mut ends);
        if clock::now() > slow_after {
            self.slow_until = clock::after(SLOW_PAUSE);
        }

        if !jobs.is_empty() {
            last_refusal.set(logged.as_ref().err());
        }
        if let Err(error) = &logged {
            self.outbox.refuse(&jobs, error);
        }
        self.outbox.send();

        if logged.is_err() || jobs.is_empty() {
            return None;
        }
        self.sync_early_if_due(&jobs);
        let has_request = jobs.iter().any(|job| job.ticket.lane != self.catch_up_lane);
        Some(Group { needs_sync: needs_sync(&jobs), has_request, jobs, ends })
    }

    /// Appends the records that have not expired. While the memtables are over their budget it waits for a flush, which
    /// slows writers down, and it drops records whose deadline passes meanwhile. If flushes are failing, it fails
    /// instead of waiting.
    fn append(&mut self, jobs: &mut Vec<WriteJob>, ends: &mut Vec<Position>) -> Result<(), Error> {
        loop {
            self.drop_expired(jobs);
            if let Some((until, error)) = &self.full
                && clock::now() < *until
            {
                return Err(error.clone());
            }

            arrivals::take_out(jobs, &self.store, &*self.arrivals, &mut self.outbox);
            let appended = match jobs.is_empty() {
                true => Ok(()),
                false => self.store.append(&jobs[..], ends),
            };
            self.full = appended.as_ref().err().filter(|error| error.is_disk_full()).map(full_for_a_while);
            if !matches!(appended, Err(Error::Busy { .. })) {
                return appended;
            }

            self.store.cancel_append();
            if let Some(failure) = self.flushing.failure() {
                return Err(failure);
            }
            self.outbox.send();
            self.flushing.wake_and_wait(BUSY_WAIT);
        }
    }

    fn sync_early_if_due(&mut self, appended: &[WriteJob]) {
        self.unsynced_bytes += appended.iter().map(|job| job.record.bytes().len()).sum::<usize>();
        if needs_sync(appended) {
            self.unsynced_bytes = 0;
        } else if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            self.syncing.wake();
        }
    }

    fn drop_expired(&mut self, jobs: &mut Vec<WriteJob>) {
        let now = clock::now();
        for job in jobs.extract_if(.., |job| job.deadline < now) {
            let text = "the deadline passed before the write started".to_owned();
            self.outbox.push(job.ticket, Outcome::Failed(FailureReason::Expired, text));
        }
    }
}

fn needs_sync(jobs: &[WriteJob]) -> bool {
    jobs.iter().any(|job| job.durability == Durability::Commit)
}

fn full_for_a_while(error: &Error) -> (Instant, Error) {
    (clock::after(FULL_PAUSE), error.clone())
}
