//! One run of a restore task, on its own thread. `Job::load` and `Job::load_from` are the main path:
//!
//! ```text
//!   open the bucket ─► read the point in time ─► find the origins ─► plan each table's load
//!     ─► load the origins ─► load the logs and the files ─► load the extras ─► checkpoint: done
//! ```
//!
//! In an undo the table is being read, so each vnode must appear at once. The logs are staged first, again after every
//! restart, and each step merges them with the files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use trefoil_backup::restore::adapter::Adapter;
use trefoil_backup::restore::{Checkpoint, CheckpointFile, Owned, Step, TableLoad, chunks_to_replay};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Error, Instant, TableId};
use trefoil_s3::Limits;
use trefoil_s3::repository::{Connect, Moment, Repository};
use trefoil_storage::store::Staged;

use super::extras::Extras;
use super::failure::{Cause, Failure};
use super::files::Files;
use super::logs::Logs;
use super::order::{Order, PlannedLogs};
use super::origins::Origins;
use super::workers::Work;
use super::{Standing, Task, TaskContext, instant};
use crate::features::restore::job::planned_buckets::as_planned;

/// The concurrent requests of a task without a rate limit: enough for all that its steps and its log replay prefetch.
const REQUESTS_AT_ONCE: usize = 48;

const DAMAGE_ADVICE: &str = "; unless a node repairs the object within minutes, cancel and repeat the command; as a \
    last resort, restore, undo or rewind with --skip-damaged";

/// The inputs and the shared state of one run of a task.
pub(super) struct Job {
    pub(super) context: Arc<TaskContext>,
    pub(super) task: Arc<Task>,
    pub(super) order: Order,
    /// How far each log is read, if that was planned.
    pub(super) logs: Option<PlannedLogs>,
    pub(super) owned: Owned,
    pub(super) notes: Mutex<Checkpoint>,
    /// `None` in a drill, which never resumes.
    pub(super) file: Option<CheckpointFile>,
    /// Set when any step has failed, which stops the others.
    pub(super) has_failed: AtomicBool,
    /// Whether the tables are being read meanwhile.
    pub(super) is_undo: bool,
}

impl Job {
    /// Runs the job until it completes, fails or is stopped, and records the outcome in the task.
    pub(super) fn run(self) {
        let restore = self.task.restore;
        let standing = match self.load() {
            Ok(()) => {
                tracing::info!(%restore, "this node's restore task is complete");
                Standing::Done
            }
            Err(failure) if failure.cause == Cause::Cancelled => {
                tracing::info!(%restore, "this node's restore task was interrupted");
                Standing::Stopped(failure)
            }
            Err(mut failure) => {
                if !self.is_instant() && failure.damaged_object().is_some() {
                    failure.reason.push_str(DAMAGE_ADVICE);
                }
                tracing::error!(%restore, reason = failure.reason, "this node's restore task stopped");
                Standing::Stopped(failure)
            }
        };

        *self.task.standing.lock() = standing;
    }

    fn load(&self) -> Result<(), Failure> {
        let repository = self.open_repository()?;
        let moment = Arc::new(self.read_moment(&repository)?);

        // An instant restore has loaded its origins before its logs.
        let has_origins = self.is_instant() && instant::has_loaded_logs(self);
        let origins = if has_origins { Origins::none(self) } else { Origins::find(self, &repository, &moment)? };
        self.load_from(&repository, &moment, origins)
    }

    /// Connects to the bucket, and returns the view of it that the plan has fixed.
    fn open_repository(&self) -> Result<Repository, Failure> {
        let bytes_per_s = &self.order.bytes_per_s;
        let limits = match bytes_per_s {
            Some(_) => Limits { bytes_per_s: *bytes_per_s, ..Limits::default() },
            None => Limits { requests_at_once: REQUESTS_AT_ONCE, ..Limits::default() },
        };

        let repository = self.open_buckets(limits)?.before(self.logs.as_ref().and_then(|logs| logs.removed));
        Ok(repository.skipping(self.logs.iter().flat_map(|logs| logs.skipped.clone())))
    }

    /// Opens the buckets that the plan has read.
    pub(super) fn open_buckets(&self, limits: Limits) -> Result<Repository, Failure> {
        let connect = self.connect(limits);
        let others = self.logs.as_ref().map(|logs| logs.other_buckets.clone()).unwrap_or_default();
        Ok(self.context.runtime.block_on(async {
            let repository = Repository::new(connect.open(self.order.location.clone()).await?, self.order.cluster);
            as_planned(repository, connect, &others, others.clone()).await
        })?)
    }

    pub(super) fn connect(&self, limits: Limits) -> Connect {
        let buckets = self.context.buckets.clone();
        Connect::new(move |location| {
            let buckets = buckets.clone();
            let limits = limits.clone();
            async move { buckets.open(location, limits).await }
        })
    }

    /// Reads the backup and its logs, as far as the plan did.
    fn read_moment(&self, repository: &Repository) -> Result<Moment, Failure> {
        let Order { backup, through, .. } = &self.order;
        let runtime = &self.context.runtime;
        let moment = match &self.logs {
            Some(PlannedLogs { ends, knows_state: true, state_chunk, .. }) => {
                let sources = |state: &ClusterState| self.owned.sources(&self.order.tables, state);
                runtime.block_on(repository.moment_again_of((*through, *backup), ends, *state_chunk, sources))
            }
            Some(PlannedLogs { ends, .. }) => runtime.block_on(repository.moment_again(*through, *backup, ends)),
            None => runtime.block_on(repository.moment(*through, *backup)),
        };

        let mut moment = moment?;
        if let Some(logs) = self.logs.as_ref().filter(|logs| logs.salvage.is_some()) {
            moment.add_salvaged_loads(&logs.salvaged_loads)?;
        }
        Ok(moment)
    }

    /// Loads the tables as of a point in time, and their origins.
    pub(super) fn load_from(
        &self,
        repository: &Repository,
        moment: &Arc<Moment>,
        origins: Origins<'_>,
    ) -> Result<(), Failure> {
        // Plan each table's load.
        let point = moment.point();
        let extras = Extras { job: self, repository, moment };
        let loads = self.table_loads(moment, &extras)?;
        if self.is_undo {
            return self.load_undo(repository, moment, &loads, origins);
        }

        origins.load()?;

        // Find the files and the log chunks that are left to load.
        let loads: Vec<TableLoad> = loads.into_iter().map(|load| self.clipped(load)).collect();
        let files: Vec<Files<'_>> = loads.iter().map(|load| Files::new(self, repository, moment, load)).collect();
        let wanted = chunks_to_replay(point, &loads, &self.notes.lock());
        let chunks = wanted.len();
        let logs = Logs { job: self, repository, point, loads: &loads, wanted };
        if self.is_instant() {
            return instant::load(self, &logs, &extras, &files);
        }

        // Load them. The logs are started first, because a large log takes longest.
        let mut work = vec![Work::Logs(logs)];
        work.extend(files.iter().flat_map(|files| files.steps().into_iter().map(move |step| Work::Files(files, step))));
        self.task.progress.steps.fetch_add((chunks + work.len() - 1) as u64 + extras.steps(), Ordering::Relaxed);
        self.all(&work)?;

        extras.load()?;
        self.note(|notes| notes.is_done = true)?;
        Ok(())
    }

    /// Plans the load of each table's own vnodes.
    fn table_loads(&self, moment: &Moment, extras: &Extras<'_>) -> Result<Vec<TableLoad>, Failure> {
        let Order { backup, through, .. } = &self.order;
        let (tables, owned) = extras.tables_at_time();
        let mut loads = TableLoad::all(moment.point(), &tables, &owned).map_err(|source| {
            Failure::permanent(format!("backup {backup} has no table with ID {source} at {through}"))
        })?;

        for load in &mut loads {
            load.adapter = self.adapter(load.source);
        }
        Ok(loads)
    }

    /// Limits the load of an origin to the tokens that come from it.
    fn clipped(&self, load: TableLoad) -> TableLoad {
        match self.logs.as_ref().and_then(|logs| logs.only.get(&load.source)) {
            Some(tokens) => load.within(tokens.clone()),
            None => load,
        }
    }

    /// Loads an undo: stages the extras, the logs and the origins, then merges them with the files of each vnode.
    fn load_undo(
        &self,
        repository: &Repository,
        moment: &Arc<Moment>,
        loads: &[TableLoad],
        origins: Origins<'_>,
    ) -> Result<(), Failure> {
        let point = moment.point();
        let steps: Vec<Vec<Step>> = loads.iter().map(|load| load.undo_steps(&self.notes.lock())).collect();
        let wanted = chunks_to_replay(point, loads, &Checkpoint::default());
        let count = wanted.len() + steps.iter().map(Vec::len).sum::<usize>();
        self.task.progress.steps.store(count as u64, Ordering::Relaxed);

        let mut staged = Staged::new(&self.context.store);
        Extras { job: self, repository, moment }.stage(loads, &mut staged)?;
        Logs { job: self, repository, point, loads, wanted }.stage(&mut staged)?;
        origins.stage(loads, &mut staged)?;

        let files: Vec<Files<'_>> =
            loads.iter().map(|load| Files::new(self, repository, moment, load).with_staged(&staged)).collect();
        let work = files
            .iter()
            .zip(steps)
            .flat_map(|(files, steps)| steps.into_iter().map(move |step| Work::Files(files, step)));
        self.all(&work.collect::<Vec<_>>())?;
        Ok(self.note(|notes| notes.is_done = true)?)
    }

    fn is_instant(&self) -> bool {
        self.logs.as_ref().is_some_and(|logs| logs.is_instant)
    }

    /// The adapter of a table, by its ID in the backup.
    pub(super) fn adapter(&self, source: TableId) -> Adapter {
        self.logs.as_ref().and_then(|logs| logs.adapters.get(&source)).cloned().unwrap_or_default()
    }

    /// Throttles a caller that has worked since `since`, in favour of requests. Fails if the task must stop.
    pub(super) fn proceed(&self, since: &mut Instant) -> Result<(), Error> {
        self.context.foreground.give_way(since);
        let is_to_end = self.task.stop.load(Ordering::Relaxed) || self.has_failed.load(Ordering::Relaxed);
        if is_to_end { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Applies `change` to the checkpoint, and writes it to disk. The data that it lists must already be live.
    pub(super) fn note(&self, change: impl FnOnce(&mut Checkpoint)) -> Result<(), Error> {
        let mut notes = self.notes.lock();
        change(&mut notes);
        self.file.as_ref().map_or(Ok(()), |file| file.write(&notes))
    }
}
