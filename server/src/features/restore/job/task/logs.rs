//! Fetches the log chunks of a restore task, a few ahead, and passes them to the core's [`Replay`].

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use trefoil_backup::archive::CHUNK_BYTES;
use trefoil_backup::objects::{LogChunk, LogChunkHead};
use trefoil_backup::restore::{PointInTime, Replay, TableLoad, has_records_through, spanned_bytes};
use trefoil_model::Stamp;
use trefoil_s3::repository::Repository;
use trefoil_storage::store::Staged;

use super::failure::Failure;
use super::job::Job;
use crate::clock;

/// The maximum number of chunks that are prefetched while one is applied. Small chunks mostly wait for the bucket.
const AHEAD: usize = 16;

/// No further chunk is prefetched while those in flight span this many bytes of log.
const AHEAD_BYTES: u64 = 4 * CHUNK_BYTES as u64;

/// The log replay of a task.
pub(super) struct Logs<'a> {
    pub(super) job: &'a Job,
    pub(super) repository: &'a Repository,
    pub(super) point: PointInTime<'a>,
    pub(super) loads: &'a [TableLoad],
    /// The chunks that are left to be read.
    pub(super) wanted: Vec<&'a LogChunkHead>,
}

impl Logs<'_> {
    /// Replays all wanted chunks into the store.
    pub(super) fn load(&self) -> Result<(), Failure> {
        self.replay(|replay| self.flush(replay))
    }

    /// Replays all wanted chunks into scratch files instead of the store.
    pub(super) fn stage(&self, staged: &mut Staged<'_>) -> Result<(), Failure> {
        self.replay(|replay| replay.stage(staged))
    }

    fn replay(&self, mut flush: impl FnMut(&mut Replay<'_>) -> trefoil_model::Result<()>) -> Result<(), Failure> {
        let Logs { job, repository, point, loads, wanted } = self;
        let progress = &job.task.progress;
        let mut replay = Replay::new(*point, loads);
        let mut chunks = ChunkPrefetcher::new(&job.context.runtime, repository, point.at, wanted.iter().copied());
        let mut since = clock::now();

        for head in wanted {
            job.proceed(&mut since)?;
            if let Some(chunk) = chunks.next(head)? {
                progress.bytes_fetched.fetch_add(chunk.bytes(), Ordering::Relaxed);
                progress.requests.fetch_add(1, Ordering::Relaxed);
                let mut applied = 0;
                let outcome = replay.apply(&chunk, |replay| {
                    applied += 1;
                    if replay.is_full() { flush(replay) } else { Ok(()) }
                });
                progress.records.fetch_add(applied, Ordering::Relaxed);
                outcome?;
            }

            replay.pass(head);
            progress.steps_done.fetch_add(1, Ordering::Relaxed);
        }

        Ok(flush(&mut replay)?)
    }

    fn flush(&self, replay: &mut Replay<'_>) -> trefoil_model::Result<()> {
        replay.flush(&self.job.context.store, |bytes| {
            self.job.task.progress.bytes_loaded.fetch_add(bytes, Ordering::Relaxed);
        })?;
        self.job.note(|checkpoint| replay.record(checkpoint))
    }
}

/// Yields log chunks in order, and prefetches the next few.
struct ChunkPrefetcher<'a, I> {
    runtime: &'a Handle,
    repository: &'a Repository,
    at: Stamp,
    left: I,
    /// The fetches in flight, each with its approximate size in bytes.
    coming: VecDeque<(JoinHandle<trefoil_s3::Result<LogChunk>>, u64)>,
}

impl<'a, I: Iterator<Item = &'a LogChunkHead>> ChunkPrefetcher<'a, I> {
    fn new(runtime: &'a Handle, repository: &'a Repository, at: Stamp, heads: I) -> ChunkPrefetcher<'a, I> {
        let mut chunks = ChunkPrefetcher { runtime, repository, at, left: heads, coming: VecDeque::new() };
        chunks.prefetch();
        chunks
    }

    fn prefetch(&mut self) {
        while self.coming.len() < AHEAD
            && self.coming.iter().map(|(_, bytes)| *bytes).sum::<u64>() < AHEAD_BYTES
            && let Some(head) = self.left.find(|head| has_records_through(head, self.at))
        {
            let repository = self.repository.clone();
            let node = head.node;
            let number = head.number;
            let bytes = spanned_bytes(head).unwrap_or(u64::MAX).min(CHUNK_BYTES as u64);
            self.coming.push_back((self.runtime.spawn(async move { repository.chunk(node, number).await }), bytes));
        }
    }

    /// Waits for the chunk of `head`, which must be the next head. Returns `None` if it has no records up to the point
    /// in time.
    fn next(&mut self, head: &LogChunkHead) -> Result<Option<LogChunk>, Failure> {
        if !has_records_through(head, self.at) {
            return Ok(None);
        }
        let Some((coming, _)) = self.coming.pop_front() else { return Ok(None) };
        self.prefetch();
        match self.runtime.block_on(coming) {
            Ok(chunk) => Ok(Some(chunk?)),
            Err(error) => Err(Failure::transient(error.to_string())),
        }
    }
}

impl<I> Drop for ChunkPrefetcher<'_, I> {
    fn drop(&mut self) {
        for (coming, _) in &self.coming {
            coming.abort();
        }
    }
}
