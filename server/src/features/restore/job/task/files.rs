//! Executes the core's [`Step`]s for one table: reads the backup's SSTables and writes new ones.
//!
//! Each copied file becomes one new file, and compaction merges them later. Copying encodes and compresses nothing, so
//! the bucket limits its speed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil_backup::restore::{Extract, Step, TableLoad};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Fragment, Instant, Result, Stream, TokenRange, Vnode};
use trefoil_s3::repository::{Moment, Repository, TableAt};
use trefoil_storage::sstable::{FragmentStream, SstableMeta};
use trefoil_storage::store::Staged;

use super::budget::LARGE_STEPS;
use super::job::Job;
use crate::clock;

/// A table whose files are being loaded.
pub(super) struct Files<'a> {
    job: &'a Job,
    at: Arc<TableAt>,
    load: &'a TableLoad,
    /// The log records that each merge includes, in an undo.
    staged: Option<&'a Staged<'a>>,
    /// The fetched bytes and requests that have already been added to the task's progress.
    reported: Mutex<(u64, u64)>,
}

impl<'a> Files<'a> {
    pub(super) fn new(job: &'a Job, repository: &Repository, moment: &Arc<Moment>, load: &'a TableLoad) -> Files<'a> {
        #[allow(clippy::disallowed_methods, reason = "it follows a stored plan")]
        let at = TableAt::new(repository, moment, (load.keyspace, load.source), job.context.runtime.clone());
        Files { job, at: Arc::new(at.with_merges(LARGE_STEPS)), load, staged: None, reported: Mutex::default() }
    }

    pub(super) fn with_staged(self, staged: &'a Staged<'a>) -> Files<'a> {
        Files { staged: Some(staged), ..self }
    }

    /// The steps that are left.
    pub(super) fn steps(&self) -> Vec<Step> {
        self.load.steps(self.at.moment().point(), &self.job.notes.lock())
    }

    /// Executes one step, and commits its files.
    pub(super) fn load(&self, step: &Step) -> Result<()> {
        self.job.proceed(&mut clock::now())?;
        let written = match step {
            Step::Copy(extract) if self.at.skips_damage_in(&extract.file) => self.copy_intact(extract),
            Step::Copy(extract) => self.copy(extract),
            Step::Merge(group) => self.merge(group),
        };
        let loaded = written.and_then(|files| self.commit(step, files));
        self.count();
        loaded
    }

    fn copy(&self, extract: &Extract) -> Result<Vec<SstableMeta>> {
        let Files { job, at, load, .. } = self;
        let source = at.open(extract)?;
        let copied = job.context.store.loader(load.table)?.copy(&source, &extract.tokens, |parts| {
            let fetched = at.fetch(extract, parts)?;
            let mut since = clock::now();
            Ok(fetched.map(move |part| job.proceed(&mut since).and(part)))
        })?;
        Ok(copied.into_iter().collect())
    }

    /// Rewrites the intact blocks of a damaged file.
    fn copy_intact(&self, extract: &Extract) -> Result<Vec<SstableMeta>> {
        let Files { job, at, load, .. } = self;
        let Some(source) = at.unless_lost(&extract.file)? else { return Ok(Vec::new()) };
        let Some(expected) = load.expected() else { return Ok(Vec::new()) };

        let present = Some(source.scan_intact(extract.tokens.clone())?);
        let mut stream = ChainedRanges { files: self, since: clock::now(), ranges: Vec::new().into_iter(), present };
        job.context.store.loader(load.table)?.write(&mut stream, &expected)
    }

    fn merge(&self, group: &[Vnode]) -> Result<Vec<SstableMeta>> {
        let Files { job, at, load, .. } = self;
        let ranges = load.ranges(group);
        // Files stay open only until the whole group has been read, because the files of a large cluster do not all fit
        // into memory.
        let _open = at.open_files(&ranges)?;
        let of_files = load.expected();
        let expected = self.staged.map_or(of_files, |staged| staged.expected_with(load.table, of_files));
        let Some(expected) = expected else { return Ok(Vec::new()) };

        let mut stream = ChainedRanges { files: self, since: clock::now(), ranges: ranges.into_iter(), present: None };
        job.context.store.loader(load.table)?.write(&mut stream, &expected)
    }

    /// Returns all the data that a merge reads for a token range.
    fn stream(&self, range: TokenRange) -> Result<FragmentStream> {
        let files = self.load.adapter.apply(self.at.files(range));
        match self.staged {
            Some(staged) => staged.merged_with(self.load.table, range, files),
            None => Ok(files),
        }
    }

    /// Makes a step's files live, then records it in the checkpoint.
    fn commit(&self, step: &Step, files: Vec<SstableMeta>) -> Result<()> {
        let Files { job, load, .. } = self;
        let bytes: u64 = files.iter().map(|file| file.bytes).sum();
        let since = Mutex::new(clock::now());
        job.context.store.load_publisher().load_throttled(load.table, files, &|| job.proceed(&mut since.lock()))?;
        job.note(|checkpoint| load.record(step, checkpoint))?;
        job.task.progress.bytes_loaded.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Adds the bytes and requests fetched since the previous call to the task's progress.
    fn count(&self) {
        let mut reported = self.reported.lock();
        let (bytes, requests) = self.at.fetched();
        let progress = &self.job.task.progress;
        let more = |counter: &AtomicU64, now: u64, before: u64| counter.fetch_add(now - before, Ordering::Relaxed);
        more(&progress.bytes_fetched, bytes, reported.0);
        more(&progress.requests, requests, reported.1);
        *reported = (bytes, requests);
    }
}

/// Streams the data of several token ranges, one range after the other.
struct ChainedRanges<'a> {
    files: &'a Files<'a>,
    /// The start of the current stretch of work, for throttling.
    since: Instant,
    ranges: std::vec::IntoIter<TokenRange>,
    present: Option<FragmentStream>,
}

impl Stream<EncodedRow> for ChainedRanges<'_> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            if let Some(present) = &mut self.present {
                let next = present.next()?;
                if let Some(Fragment::Partition(_)) = &next {
                    self.files.job.proceed(&mut self.since)?;
                }
                if next.is_some() {
                    return Ok(next);
                }
            }
            let Some(range) = self.ranges.next() else { return Ok(None) };
            self.present = Some(self.files.stream(range)?);
        }
    }
}
