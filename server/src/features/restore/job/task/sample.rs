//! Loads the samples of a drill into a scratch store, by the same steps as a restore task.
//!
//! Only SSTables and logs are loaded. Whatever else a restore does before its tables open is left out, since the
//! replica that the result is compared with has not done it either. No checkpoint is kept.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_backup::restore::{Checkpoint, Owned, TableLoad, chunks_to_replay};
use trefoil_proto::v1;
use trefoil_s3::Damage;
use trefoil_s3::repository::{Moment, Repository};
use trefoil_storage::store::Store;
use uuid::Uuid;

use super::failure::Failure;
use super::files::Files;
use super::job::Job;
use super::logs::Logs;
use super::workers::Work;
use super::{Order, Progress, RestoreTasks, Standing, Task, TaskContext};
use crate::features::restore::job::location;

/// How often the caller sees the progress.
const WATCH_EVERY: Duration = Duration::from_millis(100);

/// The outcome of loading samples.
pub(crate) struct LoadedSamples {
    pub(crate) progress: v1::RestoreShare,
    /// The damage to the backup that has stopped the load, if any.
    pub(crate) damage: Option<Damage>,
}

impl RestoreTasks {
    /// Runs `loads` in `store`, and returns the final progress. Stops early once `may_continue` returns false. Blocks
    /// the calling thread.
    pub(crate) fn load_samples(
        &self,
        store: Arc<Store>,
        repository: &Repository,
        moment: &Arc<Moment>,
        loads: &[TableLoad],
        mut may_continue: impl FnMut(&v1::RestoreShare) -> bool,
    ) -> LoadedSamples {
        let job = self.scratch_job(store, moment);
        let loaded = std::thread::scope(|scope| {
            let worker = scope.spawn(|| load(&job, repository, moment, loads));
            while !worker.is_finished() {
                if !may_continue(&job.task.report()) {
                    job.task.stop.store(true, Ordering::Relaxed);
                }
                std::thread::sleep(WATCH_EVERY);
            }
            worker.join().unwrap_or_else(|_| Err(Failure::transient("the loader crashed".to_owned())))
        });

        let damage = loaded.as_ref().err().and_then(Failure::damage).cloned();
        *job.task.standing.lock() = loaded.map_or_else(Standing::Stopped, |()| Standing::Done);
        LoadedSamples { progress: job.task.report(), damage }
    }

    fn scratch_job(&self, store: Arc<Store>, moment: &Moment) -> Job {
        let own = &self.context;
        let context = TaskContext {
            vfs: own.vfs.clone(),
            directory: store.directory().to_owned(),
            store,
            node: own.node,
            runtime: own.runtime.clone(),
            buckets: own.buckets.clone(),
            foreground: own.foreground.clone(),
        };
        let task = Task {
            restore: Uuid::nil(),
            order: [0; 32],
            stop: AtomicBool::new(false),
            standing: Mutex::new(Standing::Running),
            progress: Progress::default(),
            thread: Mutex::default(),
        };

        // The caller has resolved the bucket and the tables already.
        let order = Order {
            location: location(&v1::BackupPlace::default()),
            cluster: moment.manifest.cluster,
            backup: moment.manifest.backup,
            through: moment.at,
            tables: Vec::new(),
            bytes_per_s: None,
        };

        Job {
            context: Arc::new(context),
            task: Arc::new(task),
            order,
            logs: None,
            owned: Owned { bits: moment.vnode_bits(), vnodes: Vec::new() },
            notes: Mutex::default(),
            file: None,
            has_failed: AtomicBool::new(false),
            is_undo: false,
        }
    }
}

fn load(job: &Job, repository: &Repository, moment: &Arc<Moment>, loads: &[TableLoad]) -> Result<(), Failure> {
    let point = moment.point();
    let files: Vec<Files<'_>> = loads.iter().map(|load| Files::new(job, repository, moment, load)).collect();
    let wanted = chunks_to_replay(point, loads, &Checkpoint::default());
    let chunks = wanted.len();

    let mut work = vec![Work::Logs(Logs { job, repository, point, loads, wanted })];
    work.extend(files.iter().flat_map(|files| files.steps().into_iter().map(move |step| Work::Files(files, step))));
    job.task.progress.steps.store((chunks + work.len() - 1) as u64, Ordering::Relaxed);
    job.all(&work)
}
