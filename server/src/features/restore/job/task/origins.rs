//! Loads the origins of a task's tables: the data that restores, rewinds and undos had loaded into them, and that their
//! backup lacks.
//!
//! Each origin is loaded like a separate task, with its own checkpoint. An undo stages its origins instead, so that
//! each vnode still appears at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use trefoil_backup::restore::origins::overlap;
use trefoil_backup::restore::{CheckpointFile, Owned, TableLoad, resume};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Fragment, Instant, Stamp, Stream, TableId, TokenRange};
use trefoil_proto::v1;
use trefoil_s3::Limits;
use trefoil_s3::repository::{Moment, ORIGINS_MAX, Origin, OriginTable, Repository};
use trefoil_storage::sstable::FragmentStream;
use trefoil_storage::store::{Expected, Staged};
use uuid::Uuid;

use super::TaskContext;
use super::failure::Failure;
use super::job::Job;
use super::order::{Order, PlannedLogs};
use crate::clock;
use crate::features::restore::job::planned_buckets::only;

/// The origins of a job.
pub(super) struct Origins<'a> {
    job: &'a Job,
    all: Vec<Origin>,
}

/// The checkpoint file of a restore's origin. Origins are numbered from 0.
fn checkpoint_file(context: &TaskContext, restore: Uuid, number: usize) -> CheckpointFile {
    let id = Uuid::from_u128(restore.as_u128() ^ ((number as u128 + 1) << 64));
    CheckpointFile::new(context.vfs.clone(), context.directory.clone(), id)
}

/// Removes the checkpoints of all origins of a restore.
pub(super) fn remove_checkpoints(context: &TaskContext, restore: Uuid) -> trefoil_model::Result<()> {
    (0..ORIGINS_MAX).try_for_each(|number| checkpoint_file(context, restore, number).remove())
}

impl<'a> Origins<'a> {
    /// An empty set of origins.
    pub(super) fn none(job: &'a Job) -> Origins<'a> {
        Origins { job, all: Vec::new() }
    }

    /// Finds the origins as the plan did. Only the locations that the plan has checked are opened.
    pub(super) fn find(job: &'a Job, repository: &Repository, moment: &Moment) -> Result<Origins<'a>, Failure> {
        let planned = job.logs.as_ref().map(|logs| logs.origins.clone()).unwrap_or_default();
        if planned.is_empty() {
            return Ok(Origins::none(job));
        }

        let limits = Limits { bytes_per_s: job.order.bytes_per_s, ..Limits::default() };
        let connect = only(job.connect(limits), planned);
        let repository = repository.clone().with_connect(Some(connect));
        let tables: BTreeSet<TableId> = job.order.tables.iter().map(|(source, _)| *source).collect();
        Ok(Origins { job, all: job.context.runtime.block_on(repository.origins(moment.point().findings, &tables))? })
    }

    /// Loads the origins one after the other.
    pub(super) fn load(self) -> Result<(), Failure> {
        for (number, origin) in self.all.iter().enumerate() {
            let job = self.job_of(number, origin)?;
            if !job.notes.lock().is_done {
                job.load_from(&origin.repository, &origin.moment, Origins::none(&job))?;
            }
        }
        Ok(())
    }

    fn job_of(&self, number: usize, origin: &Origin) -> Result<Job, Failure> {
        let outer = self.job;
        let mut tables = Vec::new();
        let mut vnodes = Vec::new();
        let mut only = BTreeMap::new();
        let mut adapters = BTreeMap::new();
        for ((source, target), owned) in outer.order.tables.iter().zip(&outer.owned.vnodes) {
            if let Some(table) = origin.tables.iter().find(|table| table.table == *source) {
                tables.push((table.source, *target));
                vnodes.push(owned.clone());
                only.insert(table.source, table.tokens.clone());
                adapters.insert(table.source, table.adapter.then(&outer.adapter(*source)));
            }
        }

        let manifest = &origin.moment.manifest;
        let owned = Owned { bits: outer.owned.bits, vnodes };
        let cluster = manifest.cluster;
        let backup = manifest.backup;
        let through = origin.moment.at;
        let order = Order { cluster, backup, through, tables, ..outer.order.clone() };

        // Only the data that the original load read carries over, not the way it ran.
        let salvage = origin.record().salvage.clone();
        let before_removal_us = origin.record().before_removal_us;
        let record = v1::RestoreRecord { salvage, before_removal_us, ..v1::RestoreRecord::default() };
        let planned = PlannedLogs::of(&record).map_err(|error| Failure::permanent(error.to_string()))?;
        let logs = PlannedLogs { ends: origin.moment.logs(), only, adapters, ..planned };

        let file = checkpoint_file(&outer.context, outer.task.restore, number);
        let notes = Mutex::new(resume(file.read()?, order.digest(&owned, Some(&logs.ends)), true));
        Ok(Job {
            context: outer.context.clone(),
            task: outer.task.clone(),
            order,
            logs: Some(logs),
            owned,
            notes,
            file: Some(file),
            has_failed: AtomicBool::new(false),
            is_undo: false,
        })
    }

    /// Writes this node's rows of all origins to scratch files. `loads` are those of the job's tables.
    pub(super) fn stage(self, loads: &[TableLoad], staged: &mut Staged<'_>) -> Result<(), Failure> {
        let Origins { job, all } = self;
        let runtime = &job.context.runtime;
        for mut origin in all {
            let mut tables = Vec::new();
            let mut targets = Vec::new();
            for (load, vnodes) in loads.iter().zip(&job.owned.vnodes) {
                if let Some(table) = origin.tables.iter().find(|table| table.table == load.source) {
                    let tokens = overlap(&table.tokens, &load.ranges(vnodes));
                    tables.push(OriginTable { tokens, adapter: table.adapter.then(&load.adapter), ..*table });
                    targets.push(load.table);
                }
            }
            origin.tables = tables;

            let readers = runtime.block_on(origin.readers(runtime.clone()))?;
            for ((reader, table), target) in readers.into_iter().zip(&origin.tables).zip(targets) {
                let expected = expected(&origin, table);
                let mut rows = Paced { job, since: clock::now(), rows: Arc::new(reader).rows(TokenRange::ALL) };
                staged.write(target, &mut rows, &expected)?;
            }
        }
        Ok(())
    }
}

/// Estimates the size of a table's rows in an origin from its SSTables.
fn expected(origin: &Origin, table: &OriginTable) -> Expected {
    let point = origin.moment.point();
    let files = || point.files_of(table.source).map(|(_, file)| &file.meta);
    let chunks = point.sources.values().flat_map(|source| &source.chunks).filter_map(|head| head.stamps);
    let lowest = files().map(|meta| meta.stamps).chain(chunks).map(|(lowest, _)| lowest);
    Expected {
        // Salvaged writes are later than the point in time, but not than the plan.
        stamps: (lowest.fold(origin.moment.manifest.cut, Ord::min), point.at.max(Stamp(origin.record().began_us))),
        density_bytes: files().map(|meta| meta.bytes as f64).sum::<f64>().max(1.0),
    }
}

/// A row stream that is throttled in favour of requests, and that fails when the task stops.
struct Paced<'a> {
    job: &'a Job,
    since: Instant,
    rows: FragmentStream,
}

impl Stream<EncodedRow> for Paced<'_> {
    fn next(&mut self) -> trefoil_model::Result<Option<Fragment<EncodedRow>>> {
        let next = self.rows.next()?;
        if let Some(Fragment::Partition(_)) = &next {
            self.job.proceed(&mut self.since)?;
        }
        Ok(next)
    }
}
