//! The task of an instant restore: loads the logs, gives the tables their bases, and then loads the SSTables in the
//! order of the core's [`Hydration`].
//!
//! Reads use a client of their own, with short timeouts, so they count against neither the load's request limit nor its
//! rate limit. While lanes are busy, the load pauses for at most four times as long as it works.
//!
//! A damaged object fails only its own step. The task loads all others, and then stops with that error.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_backup::objects::StoredFile;
use trefoil_backup::restore::index_coverage::loaded_index_bytes;
use trefoil_backup::restore::{BASE_WINDOW_BYTES, BaseBucket, Hydration, HydrationStep, TableLoad, attach_local};
use trefoil_model::Error;
use trefoil_proto::v1;
use trefoil_s3::repository::Moment;
use trefoil_s3::{Limits, ObjectFiles, Whereabouts};
use trefoil_storage::vfs::Vfs;

use super::budget::LARGE_STEPS;
use super::extras::Extras;
use super::failure::{Cause, Failure};
use super::files::Files;
use super::job::Job;
use super::logs::Logs;
use super::workers::Work;
use crate::disk_space::DiskSpace;

/// The maximum number of concurrent bucket requests of all reads together.
const READ_REQUESTS_AT_ONCE: usize = 128;

/// The threads that search the files of one partition, or read token bounds.
const THREADS_PER_READ: usize = 16;

/// The timeout of one attempt of a read's request, and the number of attempts. The read's caller would not wait longer.
const READ_ATTEMPT: Duration = Duration::from_secs(5);
const READ_ATTEMPTS: u32 = 2;

/// The disk must have room for the data, and for this fraction more.
const HEADROOM_DIVISOR: u64 = 10;

/// The additional progress of a task in an instant restore.
#[derive(Debug, Default)]
pub(super) struct InstantProgress {
    is_attached: AtomicBool,
    /// See [`Hydration::bytes`].
    bytes: Mutex<(u64, u64)>,
    /// The most recent failure on a damaged or archived object. It is exposed so that each such object is reported and
    /// repaired.
    damage: Mutex<Option<Failure>>,
}

impl InstantProgress {
    pub(super) fn damaged_object(&self) -> Option<String> {
        self.damage.lock().as_ref()?.damaged_object().map(str::to_owned)
    }

    pub(super) fn describe(&self, share: &mut v1::RestoreShare) {
        share.attached = self.is_attached.load(Ordering::Relaxed);
        (share.bytes_local, share.bytes_total) = *self.bytes.lock();
        if let Some(damage) = &*self.damage.lock() {
            share.error.clone_from(&damage.reason);
        }
    }
}

/// Whether an earlier attempt has loaded all that the tables need in order to open.
pub(super) fn has_loaded_logs(job: &Job) -> bool {
    !job.notes.lock().vnodes.is_empty()
}

/// Runs the task of an instant restore. `files` has one element for each of the loads of `logs`.
pub(super) fn load(job: &Job, logs: &Logs<'_>, extras: &Extras<'_>, files: &[Files<'_>]) -> Result<(), Failure> {
    let store = &job.context.store;
    let progress = &job.task.progress;
    if !has_loaded_logs(job) {
        let free_bytes = DiskSpace::of(store.directory()).map(|space| space.free_bytes);
        let sstable_bytes: u64 = logs.loads.iter().map(TableLoad::own_bytes).sum();
        check_space(sstable_bytes.saturating_add(loaded_index_bytes(logs.point, logs.loads)), free_bytes)?;
        progress.steps.fetch_add(logs.wanted.len() as u64 + extras.steps(), Ordering::Relaxed);
        logs.load()?;
        extras.load()?;
    }

    load_adapted(job, logs.loads, files)?;

    let checkpoint = job.notes.lock().clone();
    let hydration =
        Hydration::new(logs.point, logs.loads, &checkpoint, Arc::new(Objects::connect(job, extras.moment)?))?;
    job.note(|checkpoint| {
        hydration.record(checkpoint);
        // A salvaged table that is newer than the point in time has no SSTables.
        for ((_, table), vnodes) in job.order.tables.iter().zip(&job.owned.vnodes) {
            checkpoint.vnodes.entry(*table).or_insert_with(|| vnodes.iter().copied().collect());
        }
    })?;

    hydration.attach(store)?;
    attach_local(store, &job.order.tables, &job.owned, &job.notes.lock())?;
    progress.steps.fetch_add(hydration.steps_left() as u64, Ordering::Relaxed);
    *progress.instant.bytes.lock() = hydration.bytes();
    progress.instant.is_attached.store(true, Ordering::Relaxed);

    let steps = Steps { job, loads: logs.loads, files, hydration: Mutex::new(hydration), failure: Mutex::default() };
    on_threads(LARGE_STEPS, &|| steps.work());
    let failure = steps.failure.into_inner().or_else(|| progress.instant.damage.lock().clone());
    failure.map_or_else(|| job.note(|checkpoint| checkpoint.is_done = true).map_err(Failure::from), Err)
}

/// A base serves the backup's files as they are, so tables that need an adapter are loaded before they open.
fn load_adapted(job: &Job, loads: &[TableLoad], files: &[Files<'_>]) -> Result<(), Failure> {
    let mut work = Vec::new();
    for (_, files) in loads.iter().zip(files).filter(|(load, _)| !load.adapter.is_identity()) {
        work.extend(files.steps().into_iter().map(|step| Work::Files(files, step)));
    }
    job.task.progress.steps.fetch_add(work.len() as u64, Ordering::Relaxed);
    job.all(&work)
}

/// Fails if the data would not fit on the disk. This is checked first, because a restore cannot be cancelled once its
/// tables have accepted writes.
fn check_space(data_bytes: u64, free_bytes: Option<u64>) -> Result<(), Failure> {
    let needed = data_bytes.saturating_add(data_bytes / HEADROOM_DIVISOR);
    let Some(free) = free_bytes.filter(|free| *free < needed) else { return Ok(()) };
    let needed = needed.div_ceil(1 << 20);
    let free = free >> 20;
    let reason = format!("the restore needs about {needed} MiB on this node, but {free} MiB are free; free some space");
    Err(Failure::transient(reason))
}

/// Runs `work` on `threads` threads, including this one, or on fewer if the system cannot start that many.
fn on_threads(threads: usize, work: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        for _ in 1..threads {
            if std::thread::Builder::new().spawn_scoped(scope, work).is_err() {
                break;
            }
        }
        work();
    });
}

/// The state that the threads of the load share.
struct Steps<'a> {
    job: &'a Job,
    loads: &'a [TableLoad],
    files: &'a [Files<'a>],
    hydration: Mutex<Hydration>,
    /// The first failure that is not damage. It ends all steps.
    failure: Mutex<Option<Failure>>,
}

impl Steps<'_> {
    fn work(&self) {
        while !self.job.has_failed.load(Ordering::Relaxed) {
            let Some(step) = self.hydration.lock().next_step() else { return };
            match self.run_step(step).map_err(Failure::from) {
                Ok(()) => {}
                Err(failure) if matches!(failure.cause, Cause::Damage(_) | Cause::Archived) => {
                    let restore = self.job.task.restore;
                    let error = &failure.reason;
                    tracing::error!(%restore, error, "cannot load an object of a restore");
                    *self.job.task.progress.instant.damage.lock() = Some(failure);
                }
                Err(failure) => {
                    self.failure.lock().get_or_insert(failure);
                    self.job.has_failed.store(true, Ordering::Relaxed);
                }
            }
        }
    }

    fn run_step(&self, step: HydrationStep) -> Result<(), Error> {
        let job = self.job;
        let table = self.loads[step.load].table;
        self.files[step.load].load(&step.step)?;

        let mut hydration = self.hydration.lock();
        let local = hydration.finish(step, &job.context.store)?;
        let bytes = hydration.bytes();
        drop(hydration);

        if !local.is_empty() {
            job.note(|checkpoint| checkpoint.vnodes.entry(table).or_default().extend(local))?;
        }

        let mut reported = job.task.progress.instant.bytes.lock();
        *reported = bytes.max(*reported);
        job.task.progress.steps_done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// The backup's SSTables, for reads.
struct Objects(Arc<dyn Vfs>);

impl Objects {
    fn connect(job: &Job, moment: &Moment) -> Result<Objects, Failure> {
        let limits = Limits {
            requests_at_once: READ_REQUESTS_AT_ONCE,
            attempt: READ_ATTEMPT,
            attempts: READ_ATTEMPTS,
            ..Limits::default()
        };
        let runtime = &job.context.runtime;
        let repository = job.open_buckets(limits)?;

        let files = moment
            .point()
            .files()
            .map(|(_, file)| (PathBuf::from(file.key()), Whereabouts { key: file.key(), bytes: file.meta.bytes }));
        let objects = ObjectFiles::new(repository.store().clone(), runtime.clone(), files);
        Ok(Objects(Arc::new(objects.with_window(BASE_WINDOW_BYTES).concurrent())))
    }
}

impl BaseBucket for Objects {
    fn locate(&self, file: &StoredFile) -> (Arc<dyn Vfs>, PathBuf) {
        (self.0.clone(), PathBuf::from(file.key()))
    }

    fn in_parallel(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        let next = AtomicUsize::new(0);
        on_threads(count.min(THREADS_PER_READ), &|| {
            for at in std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|at| *at < count) {
                work(at);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::check_space;

    #[test]
    fn the_disk_must_hold_the_data_and_a_tenth_more() {
        assert_eq!(check_space(100 << 20, Some(110 << 20)), Ok(()));
        assert_eq!(check_space(100 << 20, None), Ok(()));
        let refused = check_space(100 << 20, Some(105 << 20)).err().map(|failure| failure.reason);
        assert!(refused.is_some_and(|reason| reason.contains("about 110 MiB on this node, but 105 MiB are free")));
    }
}
