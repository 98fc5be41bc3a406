//! The last step of a restore task: completes the logged batches that were open at the point in time, and loads
//! salvaged writes. Without it, the tables hold exactly the mutations up to that time.
//!
//! It has no checkpoint of its own, and starts again after a restart.

use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use trefoil_backup::restore::batches::BatchParts;
use trefoil_backup::restore::extra_load::ExtraLoad;
use trefoil_backup::restore::salvage::{ChunkRun, salvage_chunk};
use trefoil_backup::restore::{Owned, Replay, TableLoad};
use trefoil_model::TableId;
use trefoil_s3::repository::{Moment, Repository};
use trefoil_storage::store::Staged;

use super::failure::Failure;
use super::job::Job;
use super::order::PlannedLogs;
use crate::clock;

/// The number of salvaged chunks that are fetched concurrently.
const CHUNKS_AT_ONCE: usize = 4;

/// Loads the writes that a task restores beyond its point in time.
pub(super) struct Extras<'a> {
    pub(super) job: &'a Job,
    pub(super) repository: &'a Repository,
    pub(super) moment: &'a Moment,
}

impl Extras<'_> {
    fn salvage(&self) -> Option<&[ChunkRun]> {
        self.job.logs.as_ref()?.salvage.as_deref()
    }

    /// The job's tables and vnodes, without the tables of a salvage that were created after the point in time.
    pub(super) fn tables_at_time(&self) -> (Vec<(TableId, TableId)>, Owned) {
        let mut tables = Vec::new();
        let mut owned = Owned { bits: self.job.owned.bits, vnodes: Vec::new() };
        for (ids, vnodes) in self.job.order.tables.iter().zip(&self.job.owned.vnodes) {
            if self.salvage().is_none() || self.moment.state.schema().table(ids.0).is_some() {
                tables.push(*ids);
                owned.vnodes.push(vnodes.clone());
            }
        }
        (tables, owned)
    }

    /// The number of salvaged chunks.
    pub(super) fn steps(&self) -> u64 {
        self.salvage().unwrap_or_default().iter().map(|run| run.last.saturating_sub(run.first) + 1).sum()
    }

    pub(super) fn load(&self) -> Result<(), Failure> {
        let job = self.job;
        // Only a plan that fixes the logs gives all replicas the same batches.
        let Some(logs) = &job.logs else { return Ok(()) };

        let mut load = ExtraLoad::new(&job.context.store, &job.order.tables, &job.owned)
            .within(&logs.only)
            .adapting(&logs.adapters);
        job.proceed(&mut clock::now())?;
        self.batch_parts(logs)?.load(&mut load)?;
        for run in self.salvage().unwrap_or_default() {
            self.load_run(*run, &mut load)?;
        }

        load.flush()?;
        job.task.progress.bytes_loaded.fetch_add(load.take_loaded_bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// Writes the parts of open batches to the scratch files of an undo, which never salvages.
    pub(super) fn stage(&self, loads: &[TableLoad], staged: &mut Staged<'_>) -> Result<(), Failure> {
        let Some(logs) = &self.job.logs else { return Ok(()) };
        let mut replay = Replay::new(self.moment.point(), loads);
        self.batch_parts(logs)?.replay(&mut replay)?;
        Ok(replay.stage(staged)?)
    }

    fn batch_parts(&self, logs: &PlannedLogs) -> Result<BatchParts, Failure> {
        let search = self.repository.batch_parts(self.moment, &logs.ends, logs.before_removal);
        Ok(self.job.context.runtime.block_on(search)?)
    }

    fn load_run(&self, run: ChunkRun, load: &mut ExtraLoad<'_>) -> Result<(), Failure> {
        let job = self.job;
        let mut since = clock::now();
        let runtime = &job.context.runtime;
        let progress = &job.task.progress;

        // Spawned, so that the requests advance while a chunk is applied.
        let fetch = |number: u64| {
            let repository = self.repository.clone();
            runtime.spawn(async move { repository.chunk(run.node, number).await })
        };

        let mut chunks = stream::iter(run.first..=run.last).map(fetch).buffered(CHUNKS_AT_ONCE);
        while let Some(fetched) = runtime.block_on(chunks.next()) {
            job.proceed(&mut since)?;
            let chunk = fetched.map_err(|error| Failure::transient(error.to_string()))??;
            salvage_chunk(&chunk, self.moment.manifest.cut, load)?;
            progress.bytes_fetched.fetch_add(chunk.bytes(), Ordering::Relaxed);
            progress.bytes_loaded.fetch_add(load.take_loaded_bytes(), Ordering::Relaxed);
            progress.requests.fetch_add(1, Ordering::Relaxed);
            progress.steps_done.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
