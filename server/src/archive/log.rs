//! Uploads the commit log to the bucket, chunk by chunk.
//!
//! ```text
//!   start:  find the last chunk in the bucket ─► continue from its end          no local file records the progress
//!   chunk:  read the closed timestamp ─► read the log from the last end ─► create log/<node>/<number>
//!             ─► that part of the log may be removed
//! ```
//!
//! While there is a backlog, the next chunks are read and compressed during an upload. The uploads stay in order, so
//! that a crash leaves no gap before the last chunk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinError;
use tokio::time::Instant;
use trefoil_backup::archive::{CHUNK_BYTES, End, NextChunk};
use trefoil_backup::objects::{Listed, LogChunkHead, layout};
use trefoil_model::{NodeId, Stamp};
use trefoil_s3::{Class, Creation};
use trefoil_storage::commitlog::Position;
use trefoil_storage::store::Store;

use super::writer::{Access, Mark};
use super::{Archive, StepError, off_runtime};
use crate::clock;
use crate::runtime::erased::spawn_blocking;

/// With more unarchived log than this, in bytes, SSTables are uploaded one at a time.
const BACKLOG_BYTES: u64 = 4 * CHUNK_BYTES as u64;

/// The pause between two checkpoints of logged batches is at least this many times as long as the last one took.
const PAUSE_PER_CHECKPOINT: u32 = 30;

/// The name of this activity in log messages and failure reports.
pub(crate) const WHAT: &str = "archiving the commit log";

/// The most chunks of one call of [`Archive::ship`]. Its caller checks the alarms in between.
const CHUNKS_PER_CALL: usize = 32;

/// How long the alarm for another process's chunk lasts. It must outlast the delay of an alert.
const CONTEST_LASTS: Duration = Duration::from_secs(3_600);

/// A chunk that has been read, and awaits its upload.
struct Prepared {
    end: End,
    /// If part of the log is missing before the chunk: where the archive ends, and where the chunk begins.
    gap: Option<(Position, Position)>,
    /// The number of metadata versions that it records.
    states: usize,
    record_bytes: u64,
    has_more: bool,
    encoded: BoxFuture<'static, Result<Encoded, JoinError>>,
}

struct Encoded {
    head: LogChunkHead,
    body: Bytes,
    object: Listed,
}

/// How many chunks are compressed while one is uploaded. Each takes a core and up to twice [`CHUNK_BYTES`].
fn chunks_ahead() -> usize {
    (std::thread::available_parallelism().map_or(1, usize::from) / 4).clamp(1, 8)
}

impl Archive {
    /// The last log chunk, once it is known from the bucket.
    pub fn end(&self) -> Option<End> {
        *self.end.lock()
    }

    /// Records that a backup waits for the archived log to be closed through `cut`.
    pub(crate) fn want(&self, cut: Stamp) {
        self.wanted.fetch_max(cut.0, Ordering::Relaxed);
    }

    /// Records that every coordinator has finished all writes up to `through`. The next chunk may claim that time.
    pub(crate) fn set_drained(&self, through: Stamp) {
        self.drained.fetch_max(through.0, Ordering::Relaxed);
    }

    /// The number of a node's last log chunk in the bucket.
    pub(crate) async fn last_chunk(&self, node: NodeId) -> Result<Option<u64>, StepError> {
        Ok(self.repository.last_chunk(node, 0).await?)
    }

    /// The header of a log chunk in the bucket; `None` if there is no such chunk.
    pub(crate) async fn chunk_head(&self, node: NodeId, number: u64) -> Result<Option<LogChunkHead>, StepError> {
        match self.repository.head(node, number).await {
            Ok(head) => Ok(Some(head)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The header of one of this node's chunks; `None` if it is missing or damaged. Damage is recorded.
    pub(super) async fn own_head(&self, number: u64) -> Result<Option<LogChunkHead>, StepError> {
        let head = self.chunk_head(self.identity.node, number).await;
        let is_suspect = matches!(&head, Err(StepError::Bucket(error)) if error.class == Class::Damaged);
        if is_suspect && self.repository.damage().update(&layout::chunk(self.identity.node, number)).await? {
            return Ok(None);
        }
        head
    }

    /// Reads from the bucket where archiving must continue.
    pub(crate) async fn resume(&self, store: &Arc<Store>) -> Result<End, StepError> {
        let node = self.identity.node;
        let end = match self.last_chunk(node).await? {
            // The earlier chunks of a log that has moved are in another bucket, and their numbers stay taken.
            None => {
                let number = Some(self.first_chunk()).filter(|first| *first > 1).unwrap_or(0);
                End { number, to: store.log_first(), reported: Stamp::default() }
            }
            Some(number) => match self.own_head(number).await? {
                Some(head) => End { number, to: head.to, reported: head.reported },
                // Its end is unknown, so archiving continues as after a gap.
                None if self.bucket.head(&layout::chunk(node, number)).await?.is_some() => {
                    End { number, to: store.log_first(), reported: Stamp::default() }
                }
                None => return Err(StepError::ChunkGone(number)),
            },
        };
        if self.writer.marks.has(Mark::Diverged) {
            self.foreign_chunk.store(end.number, Ordering::Relaxed);
        }

        self.advance(store, end).await?;
        Ok(end)
    }

    async fn advance(&self, store: &Arc<Store>, end: End) -> Result<(), StepError> {
        *self.end.lock() = Some(end);
        let (store, archived) = (store.clone(), self.continued(end).to);
        off_runtime(move || store.replication_log().set_archived(Some(archived))).await
    }

    /// Where the chunk after `end` begins. The positions of another log mean nothing here, so a gap follows them.
    fn continued(&self, end: End) -> End {
        let is_foreign = end.number > 0 && end.number == self.foreign_chunk.load(Ordering::Relaxed);
        if is_foreign { End { to: Position::default(), ..end } } else { end }
    }

    /// Records how much of the log awaits archiving.
    pub(crate) fn set_log_backlog(&self, bytes: u64) {
        self.has_log_backlog.store(bytes > BACKLOG_BYTES, Ordering::Relaxed);
    }

    /// Uploads the chunks after `end` that are due, at least one. Returns whether more are due at once.
    pub(crate) async fn ship(&self, store: &Arc<Store>, end: End) -> Result<bool, StepError> {
        let (sender, mut prepared) = mpsc::channel(chunks_ahead());
        let reading = async move {
            let mut end = end;
            for _ in 0..CHUNKS_PER_CALL {
                let Ok(slot) = sender.reserve().await else { break };
                let chunk = self.prepare(store, end).await;

                // The next chunk would repeat the metadata of one that is not uploaded yet.
                let followed = chunk.as_ref().ok().filter(|chunk| chunk.has_more && chunk.states == 0);
                let next = followed.map(|chunk| chunk.end);
                slot.send(chunk);
                let Some(next) = next else { break };
                end = next;
            }

            drop(sender);
            std::future::pending().await
        };
        let uploading = async {
            let mut has_more = false;
            while let Some(chunk) = prepared.recv().await {
                let chunk = chunk?;
                has_more = chunk.has_more;
                if self.upload_chunk(store, chunk).await? == Creation::AlreadyThere {
                    return Ok(true);
                }
            }
            Ok(has_more)
        };

        tokio::select! {
            biased;
            uploaded = uploading => uploaded,
            never = reading => never,
        }
    }

    /// Reads the chunk after `end`, and starts to compress it on another thread.
    async fn prepare(&self, store: &Arc<Store>, end: End) -> Result<Prepared, StepError> {
        let chunk = self.next_chunk(store, end).await?;
        let identity = self.identity;
        let made_at = Stamp(clock::wall_us());
        Ok(Prepared {
            end: chunk.end,
            gap: chunk.is_after_gap.then_some((end.to, chunk.range.from)),
            states: chunk.states.len(),
            record_bytes: chunk.range.records.iter().map(|logged| logged.record.bytes().len() as u64).sum(),
            has_more: chunk.has_more,
            encoded: spawn_blocking(move || {
                let log_chunk = chunk.into_chunk(identity, made_at);
                let (body, object) = log_chunk.encode_listed();
                Encoded { head: log_chunk.head, body, object }
            }),
        })
    }

    /// Creates the next chunk. After [`Creation::AlreadyThere`], the archive may end elsewhere than `chunk` does.
    async fn upload_chunk(&self, store: &Arc<Store>, chunk: Prepared) -> Result<Creation, StepError> {
        let Prepared { end, gap, states: archived_states, record_bytes, encoded, .. } = chunk;
        self.set_log_backlog(store.status().log_unarchived_bytes);
        if let Some(gap) = gap {
            self.record_gap(end.number, gap).await?;
        }
        self.mark_loads().await?;

        let Encoded { head, body, object } = encoded.await.map_err(|error| StepError::Panicked(error.to_string()))?;
        self.attempts.lock().insert(head.made_at);
        let creation = self.log_bucket.create(&head.key(), body).await?;
        self.log_growth.lock().on_archived(record_bytes);
        if creation == Creation::AlreadyThere {
            let number = end.number;
            let head = self.chunk_head(self.identity.node, number).await?.ok_or(StepError::ChunkGone(number))?;
            self.check_author(&head).await?;
            self.attempts.lock().clear();
            self.advance(store, End { number, to: head.to, reported: head.reported }).await?;
            return Ok(creation);
        }

        self.attempts.lock().clear();
        self.writer.set_mark(Mark::Diverged, false).await?;

        let states = self.states.clone();
        off_runtime(move || {
            states.pending.reported(archived_states);
            Ok(())
        })
        .await?;
        self.counts.chunks.fetch_add(1, Ordering::Relaxed);
        self.counts.chunk_bytes.fetch_add(object.bytes, Ordering::Relaxed);

        // This comes first, so that a driver which learns of the new end also gets the chunk's hash.
        self.summarize(&head, object).await;
        self.advance(store, end).await?;
        Ok(creation)
    }

    /// Finds out who has made the chunk that this node was about to create. Fails if the archive is no longer its own.
    async fn check_author(&self, head: &LogChunkHead) -> Result<(), StepError> {
        let is_own_attempt = self.attempts.lock().contains(&head.made_at);
        if is_own_attempt {
            return self.writer.set_mark(Mark::Diverged, false).await;
        }

        let (node, number) = (head.node.0, head.number);
        if let Some(claim) = self.read_claim().await?.record.filter(|claim| !self.is_own_claim(claim)) {
            let reason = format!("a copy of node {node} at {} has taken over its backup archive", claim.address);
            self.writer.change_marks(|marks| marks.extend([Mark::Refused, Mark::Diverged])).await?;
            self.withhold(Access::Refused { reason: reason.clone(), is_silent: false });
            return Err(StepError::Displaced(reason));
        }

        // An upload of the previous run may arrive after this one has looked.
        let is_late = self.counts.chunks.load(Ordering::Relaxed) == 0;
        if !is_late || self.writer.marks.has(Mark::Diverged) || self.writer.site().lacks(head.to) {
            self.writer.set_mark(Mark::Diverged, true).await?;
            self.foreign_chunk.store(number, Ordering::Relaxed);
        }
        if is_late {
            return Ok(());
        }

        let message = format!(
            "another process has written log chunk {number} of node {node} at {}, so restores to about that time may \
             return its rows; stop every copy of this node, then run `trefoil backup create`",
            head.made_at
        );
        tracing::error!("{message}");
        self.writer.raise_contest(message, CONTEST_LASTS);
        Ok(())
    }

    /// Records the gap before chunk `number`.
    async fn record_gap(&self, number: u64, (archived, begins): (Position, Position)) -> Result<(), StepError> {
        let states = self.states.clone();
        off_runtime(move || {
            states.open_gap.record(number);
            Ok(())
        })
        .await?;

        // Report the gap only once, however often the chunk is retried.
        if self.gap_before.swap(number, Ordering::Relaxed) != number {
            self.counts.gaps.fetch_add(1, Ordering::Relaxed);
            tracing::error!(
                ?archived,
                ?begins,
                "the commit log archive has a gap: segments were removed or damaged before their upload, or the data \
                 directory is older than the archive; a point in time within the gap cannot be restored"
            );
        }
        Ok(())
    }

    /// Writes the markers of the loads that the next chunk may record, so that no prune removes their origins.
    async fn mark_loads(&self) -> Result<(), StepError> {
        let states = self.states.clone();
        for marker in off_runtime(move || Ok(states.pending.markers())).await? {
            let key = marker.key();
            if self.log_bucket.head(&key).await?.is_none() {
                let (Creation::New | Creation::AlreadyThere) = self.log_bucket.create(&key, marker.encode()).await?;
            }
        }
        Ok(())
    }

    async fn next_chunk(&self, store: &Arc<Store>, end: End) -> Result<NextChunk, StepError> {
        let reading = store.clone();
        let states = self.states.clone();
        let drained = Stamp(self.drained.load(Ordering::Relaxed));
        let end = self.continued(end);
        let mut chunk = off_runtime(move || NextChunk::read(&reading, &states.pending, end, drained)).await?;

        let began = Instant::now();
        if began < *self.checkpoint_due.lock() {
            return Ok(chunk);
        }

        let store = store.clone();
        let scan = move || {
            chunk.add_checkpoint(&store, Stamp(clock::stamp_us()));
            Ok(chunk)
        };
        let chunk = off_runtime(scan).await?;
        *self.checkpoint_due.lock() = Instant::now() + began.elapsed() * PAUSE_PER_CHECKPOINT;
        Ok(chunk)
    }

    /// Whether a log chunk is due: its time has come, the unarchived log fills a chunk, or a backup waits for the
    /// closed timestamp that it would carry.
    pub(crate) fn is_due(&self, store: &Store, next: Instant) -> bool {
        let reported = self.end().map_or(Stamp::default(), |end| end.reported);
        let wanted = Stamp(self.wanted.load(Ordering::Relaxed));
        Instant::now() >= next
            || store.status().log_unarchived_bytes >= CHUNK_BYTES as u64
            || (wanted > reported && store.close_through(Stamp::default()) >= wanted)
    }
}
