//! Uploads the commit log to the bucket, chunk by chunk.
//!
//! ```text
//!   start:  the last piece in the bucket ─► its end ─► go on from there          nothing local says how far it is
//!   piece:  told := what is closed now ─► log from the last end on ─► create log/<node>/<number> ─► the log may go
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;
use trefoil::backup::{PieceHead, layout};
use trefoil::model::{NodeId, Stamp};
use trefoil::store::Store;
pub use trefoil::unstable::archive::End;
use trefoil::unstable::archive::{CHUNK_BYTES, NextChunk};
use trefoil_s3::{Class, Creation};

use super::{Archive, StepError, off_runtime};
use crate::clock;

/// With more unarchived log than this, in bytes, SSTables are uploaded one at a time.
const BACKLOG_BYTES: u64 = 4 * CHUNK_BYTES as u64;

/// The pause between two checkpoints of logged batches is at least this many times as long as the last one took.
const PAUSE_PER_CHECKPOINT: u32 = 30;

/// What goes to the bucket here, as it is told.
pub(crate) const WHAT: &str = "archiving the commit log";

impl Archive {
    /// The last piece, once the bucket has told.
    pub fn end(&self) -> Option<End> {
        *self.end.lock()
    }

    /// A backup waits until the log is closed through `cut`.
    pub(crate) fn want(&self, cut: Stamp) {
        self.wanted.fetch_max(cut.0, Ordering::Relaxed);
    }

    /// Every coordinator has finished all writes up to `through`. The next chunk may claim that time.
    pub(crate) fn set_drained(&self, through: Stamp) {
        self.drained.fetch_max(through.0, Ordering::Relaxed);
    }

    /// The last piece of a node in the bucket.
    pub(crate) async fn last_piece(&self, node: NodeId) -> Result<Option<u64>, StepError> {
        Ok(self.repository.last_piece(node, 0).await?)
    }

    /// The head of a piece in the bucket; `None` if there is no such piece.
    pub(crate) async fn piece_head(&self, node: NodeId, number: u64) -> Result<Option<PieceHead>, StepError> {
        match self.repository.head(node, number).await {
            Ok(head) => Ok(Some(head)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The header of one of this node's chunks; `None` if it is missing or damaged. Damage is recorded.
    pub(super) async fn own_head(&self, number: u64) -> Result<Option<PieceHead>, StepError> {
        let head = self.piece_head(self.identity.node, number).await;
        let is_suspect = matches!(&head, Err(StepError::Bucket(error)) if error.class == Class::Damaged);
        if is_suspect && self.repository.damage().update(&layout::piece(self.identity.node, number)).await? {
            return Ok(None);
        }
        head
    }

    /// Finds out where to go on.
    pub(crate) async fn resume(&self, store: &Arc<Store>) -> Result<End, StepError> {
        let node = self.identity.node;
        let end = match self.last_piece(node).await? {
            None => End { number: 0, to: store.log_first(), told: Stamp::default() },
            Some(number) => match self.own_head(number).await? {
                Some(head) => End { number, to: head.to, told: head.told },
                // Its end is unknown, so archiving continues as after a gap.
                None if self.bucket.head(&layout::piece(node, number)).await?.is_some() => {
                    End { number, to: store.log_first(), told: Stamp::default() }
                }
                None => return Err(StepError::PieceGone(number)),
            },
        };
        self.advance(store, end).await?;
        Ok(end)
    }

    async fn advance(&self, store: &Arc<Store>, end: End) -> Result<(), StepError> {
        *self.end.lock() = Some(end);
        let store = store.clone();
        off_runtime(move || store.set_archived(Some(end.to))).await
    }

    /// Records how much of the log awaits archiving.
    pub(crate) fn set_log_backlog(&self, bytes: u64) {
        self.has_log_backlog.store(bytes > BACKLOG_BYTES, Ordering::Relaxed);
    }

    /// Ships one piece behind `end`. Answers whether there is more to be shipped at once.
    pub(crate) async fn ship(&self, store: &Arc<Store>, end: End) -> Result<bool, StepError> {
        self.set_log_backlog(store.status().log_unarchived_bytes);
        let chunk = self.next_chunk(store, end).await?;
        let NextChunk { end: next, is_after_gap, has_more, .. } = chunk;
        if is_after_gap {
            let states = self.states.clone();
            off_runtime(move || {
                states.open_gap.record(next.number);
                Ok(())
            })
            .await?;
        }
        // Once, however often the piece behind it is tried.
        if is_after_gap && self.gap_before.swap(end.number + 1, Ordering::Relaxed) != end.number + 1 {
            self.counts.gaps.fetch_add(1, Ordering::Relaxed);
            tracing::error!(
                archived = ?end.to, begins = ?chunk.range.from,
                "the commit log archive has a gap: segments were removed or damaged before their upload; a \
                 point in time within the gap cannot be restored"
            );
        }
        self.mark_loads().await?;
        let (told_states, identity, made_at) = (chunk.states.len(), self.identity, Stamp(clock::wall_us()));
        let key = layout::piece(identity.node, next.number);
        let record_bytes: u64 = chunk.range.records.iter().map(|logged| logged.record.bytes().len() as u64).sum();
        let body = off_runtime(move || Ok(chunk.into_piece(identity, made_at).encode())).await?;
        let length = body.len() as u64;
        let creation = self.log_bucket.create(&key, body).await?;
        self.log_growth.lock().on_archived(record_bytes);
        if creation == Creation::AlreadyThere {
            // An attempt of ours whose answer was lost, or one before a restart: either way it is what comes next.
            let number = end.number + 1;
            let head = self.piece_head(self.identity.node, number).await?.ok_or(StepError::PieceGone(number))?;
            self.advance(store, End { number, to: head.to, told: head.told }).await?;
            return Ok(true);
        }
        let states = self.states.clone();
        off_runtime(move || {
            states.pending.told(told_states);
            Ok(())
        })
        .await?;
        self.counts.pieces.fetch_add(1, Ordering::Relaxed);
        self.counts.piece_bytes.fetch_add(length, Ordering::Relaxed);
        self.advance(store, next).await?;
        Ok(has_more)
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
        let (reading, states) = (store.clone(), self.states.clone());
        let drained = Stamp(self.drained.load(Ordering::Relaxed));
        let mut chunk = off_runtime(move || NextChunk::read_drained(&reading, &states.pending, end, drained)).await?;
        let (began, due) = (Instant::now(), *self.checkpoint_due.lock());
        if due.is_none_or(|due| began < due) {
            return Ok(chunk);
        }
        let store = store.clone();
        let scan = move || {
            chunk.add_checkpoint(&store, Stamp(clock::stamp_us()));
            Ok(chunk)
        };
        let chunk = off_runtime(scan).await?;
        *self.checkpoint_due.lock() = Some(Instant::now() + began.elapsed() * PAUSE_PER_CHECKPOINT);
        Ok(chunk)
    }

    /// Whether a piece is due: it is time, much has come, or a backup waits for what it would say.
    pub(crate) fn is_due(&self, store: &Store, next: Instant) -> bool {
        let told = self.end().map_or(Stamp::default(), |end| end.told);
        let wanted = Stamp(self.wanted.load(Ordering::Relaxed));
        Instant::now() >= next
            || store.status().log_unarchived_bytes >= CHUNK_BYTES as u64
            || (wanted > told && store.close_through(Stamp::default()) >= wanted)
    }
}
