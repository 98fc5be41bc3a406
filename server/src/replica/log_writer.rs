//! Writes one group of records: appends it to the commit log, syncs if needed, inserts it and acknowledges it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use trefoil::Error;
use trefoil::commitlog::Position;
use trefoil::coordinator::FailureReason;
use trefoil::model::{Durability, Instant};
use trefoil::store::Store;

use super::background::Background;
use super::{Arrivals, Completions, Outbox, Outcome, WriteJob, arrivals, refusal};
use crate::clock;

/// How long to wait for a flush before looking at deadlines again.
const BUSY_WAIT: Duration = Duration::from_millis(20);

/// After the disk was found full writes are refused for so long before it is tried again: a try may fill what room there
/// is, and take it away again.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// How long a write that was refused for an I/O error marks the node as failed, unless another one succeeds.
const REFUSAL_REMEMBERED: Duration = Duration::from_secs(10);

/// Room for so many records is kept from one group to the next.
const KEPT_RECORDS_MAX: usize = 4_096;

/// A quick group has at most this many records and bytes. For larger ones, a second thread pays for its wake-up.
const QUICK_RECORDS_MAX: usize = 16;
const QUICK_BYTES_MAX: usize = 32 << 10;

/// After an append that took longer than this, no group counts as quick for [`SLOW_PAUSE`].
const SLOW_APPEND: Duration = Duration::from_millis(50);
const SLOW_PAUSE: Duration = Duration::from_secs(2);

/// The writing end of a replica. One thread uses it at a time.
pub(super) struct LogWriter {
    store: Arc<Store>,
    flushing: Arc<Background>,
    outbox: Outbox,
    arrivals: Arc<dyn Arrivals>,
    /// The group to write. Empty between groups, when only its capacity is kept.
    group: Vec<WriteJob>,
    /// Where the records of the present group end in the log.
    ends: Vec<Position>,
    /// That the disk is full, and until when nothing is tried.
    full: Option<(Instant, Error)>,
    /// Until when the disk counts as slow.
    slow_until: Instant,
}

impl LogWriter {
    pub(super) fn new(
        store: Arc<Store>,
        flushing: Arc<Background>,
        lanes: Vec<Completions>,
        arrivals: Arc<dyn Arrivals>,
    ) -> LogWriter {
        let (outbox, slow_until) = (Outbox::new(lanes), Instant(0));
        LogWriter { store, flushing, outbox, arrivals, group: Vec::new(), ends: Vec::new(), full: None, slow_until }
    }

    /// Whether `jobs` are few, need no sync, and are expected to reach the page cache without waiting for the disk.
    pub(super) fn is_quick(&self, jobs: &[WriteJob]) -> bool {
        jobs.len() <= QUICK_RECORDS_MAX
            && jobs.iter().all(|job| job.durability != Durability::Commit)
            && jobs.iter().map(|job| job.record.bytes().len()).sum::<usize>() <= QUICK_BYTES_MAX
            && self.slow_until <= clock::now()
            && self.store.can_append_at_once(jobs)
    }

    /// Makes `queued` the group to write, and leaves it empty.
    pub(super) fn take_group(&mut self, queued: &mut Vec<WriteJob>) {
        std::mem::swap(&mut self.group, queued);
    }

    /// One group: append, sync if any of its tables wants that before the acknowledgement, insert, acknowledge.
    ///
    /// Records are inserted strictly in log order, across tables too: what is flushed is known by position. So a
    /// `periodic` record that shares its group with a `commit` one waits for the sync as well.
    ///
    /// `last_refusal` gets the I/O error with which the group was refused, if any, and until when it counts.
    pub(super) fn write_group(&mut self, last_refusal: &Mutex<Option<(Instant, Error)>>) {
        let mut jobs = std::mem::take(&mut self.group);
        let slow_after = clock::after(SLOW_APPEND);
        let mut logged = self.append(&mut jobs);
        if clock::now() > slow_after {
            self.slow_until = clock::after(SLOW_PAUSE);
        }
        if logged.is_ok() && jobs.iter().any(|job| job.durability == Durability::Commit) {
            logged = self.store.sync().map(|_| ());
        }
        if !jobs.is_empty() {
            let failure = logged.as_ref().err().filter(|error| matches!(error, Error::Io { .. }));
            *last_refusal.lock() = failure.map(|error| (clock::after(REFUSAL_REMEMBERED), error.clone()));
        }
        match logged {
            Ok(()) => self.insert(&jobs),
            Err(error) => self.refuse(&jobs, &error),
        }
        self.outbox.send();
        jobs.clear();
        jobs.shrink_to(KEPT_RECORDS_MAX);
        self.group = jobs;
        if self.store.wants_flush() {
            self.flushing.wake();
        }
    }

    /// Appends what has not expired. While memtables are over their budget it waits for a flush: writers slow down, and
    /// what meanwhile passes its deadline is dropped. Where flushes fail nothing is waited for.
    fn append(&mut self, jobs: &mut Vec<WriteJob>) -> Result<(), Error> {
        loop {
            self.drop_expired(jobs);
            if let Some((until, error)) = &self.full
                && clock::now() < *until
            {
                return Err(error.clone());
            }
            arrivals::take_out(jobs, &self.store, &*self.arrivals, &mut self.outbox);
            self.ends.clear();
            let appended = match jobs.is_empty() {
                true => Ok(()),
                false => self.store.append(&jobs[..], &mut self.ends),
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

    fn drop_expired(&mut self, jobs: &mut Vec<WriteJob>) {
        let now = clock::now();
        for job in jobs.extract_if(.., |job| job.deadline < now) {
            let text = "the deadline passed before the write started".to_owned();
            self.outbox.push(job.ticket, Outcome::Failed(FailureReason::Expired, text));
        }
    }

    fn insert(&mut self, jobs: &[WriteJob]) {
        let mut failed = self.store.insert_all(jobs, &self.ends).into_iter().peekable();
        for (at, job) in jobs.iter().enumerate() {
            let outcome = match failed.next_if(|(failed, _)| *failed == at) {
                None => Outcome::Written,
                Some((_, error)) => {
                    let (reason, text) = refusal(&error);
                    Outcome::Failed(reason, text)
                }
            };
            self.outbox.push(job.ticket, outcome);
        }
    }

    fn refuse(&mut self, jobs: &[WriteJob], error: &Error) {
        let (reason, text) = refusal(error);
        for job in jobs {
            self.outbox.push(job.ticket, Outcome::Failed(reason, text.clone()));
        }
    }
}

fn full_for_a_while(error: &Error) -> (Instant, Error) {
    (clock::after(FULL_PAUSE), error.clone())
}
