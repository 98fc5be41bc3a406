//! Builds the next chunk of a node's archived commit log.
//!
//! The closed timestamp is read first and the log after it, so every record up to that timestamp is in what was read.
//! If reading ended early, for its size or at damage, the chunk repeats the closed timestamp of the one before.
//!
//! A chunk may claim the *drained watermark* instead, if that is later. No write up to it is acknowledged any more, so
//! each that was acknowledged is already in the logs of the replicas that counted for it.

use trefoil_meta::metadata::Level;
use trefoil_model::{Identity, Result, Stamp};
use trefoil_storage::commitlog::{LogRange, Position, Since};
use trefoil_storage::received::ReceivedSets;
use trefoil_storage::store::Store;

use super::batches;
use super::states::PendingStates;
use crate::objects::formats::batch_checkpoint::BatchCheckpoint;
use crate::objects::{LogChunk, LogChunkHead, StateAt};

/// The approximate size limit of a chunk's records, in bytes.
pub const CHUNK_BYTES: usize = 16 << 20;

/// Where the archived log of a node ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct End {
    /// The number of the last chunk, or 0 if there is none.
    pub number: u64,
    /// The commit log position at which that chunk ends.
    pub to: Position,
    /// The closed timestamp of that chunk.
    pub reported: Stamp,
}

/// The contents of the chunk after an [`End`].
pub struct NextChunk {
    /// The end of the archive once this chunk is in it.
    pub end: End,
    /// The records.
    pub range: LogRange,
    /// The metadata versions. Pass their number to [`PendingStates::reported_state`] after the upload.
    pub states: Vec<StateAt>,
    /// Whether part of the log before it is lost.
    pub is_after_gap: bool,
    /// Whether another chunk is due at once.
    pub has_more: bool,
    checkpoint: Option<BatchCheckpoint>,
    level: Level,
}

impl NextChunk {
    /// Reads the commit log after `last`. If part of it has been removed, reads the rest. Every coordinator must have
    /// finished all writes up to `drained`.
    pub fn read(store: &Store, states: &PendingStates, last: End, drained: Stamp) -> Result<NextChunk> {
        let closed = store.close_through(Stamp::default());
        // A log that has failed is still archived as far as it is durable.
        let closed = match drained > closed.max(last.reported) {
            true => store.replication_log().sync_through(drained).map_or(closed, |synced| synced.max(closed)),
            false => closed,
        };

        let mut from = last.to;
        let mut is_after_gap = false;
        let range = loop {
            match store.replication_log().log_since(from, CHUNK_BYTES)? {
                Since::Records(range) => break range,
                Since::Gone { first } => from = first,
                // The directory is older than the archive, so its log starts anew.
                Since::Ahead { .. } => from = store.log_first(),
            }
            is_after_gap = true;
        };

        let level = states.level();
        let (states, until) = states.next();
        let bytes: usize = range.records.iter().map(|logged| logged.record.bytes().len()).sum();
        let is_cut = bytes >= CHUNK_BYTES || range.ends_at_damage;
        let reported = if is_cut { last.reported } else { closed.min(until).max(last.reported) };

        let end = End { number: last.number + 1, to: range.to, reported };
        Ok(NextChunk { end, range, states, is_after_gap, has_more: is_cut || until < closed, checkpoint: None, level })
    }

    /// Adds a checkpoint of the logged batches that are open at the HLC time `now`, if one can be taken. Without it,
    /// restores read further back in the log. Blocks.
    pub fn add_checkpoint(&mut self, store: &Store, now: Stamp) {
        if store.replication_log().has_inserted(self.range.from) {
            self.checkpoint = batches::checkpoint(store, now).unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot scan for logged batches; the log chunk gets no checkpoint");
                None
            });
        }
    }

    /// Converts the chunk into the object to upload.
    pub fn into_chunk(self, identity: Identity, made_at: Stamp) -> LogChunk {
        let head = LogChunkHead {
            cluster: identity.cluster,
            node: identity.node,
            number: self.end.number,
            from: self.range.from,
            to: self.end.to,
            reported: self.end.reported,
            made_at,
            records: 0,
            stamps: None,
            names: ReceivedSets::new(),
            states: self.states,
        };

        let chunk = LogChunk::new(head, &self.range.records, identity.vnode_bits);
        let chunk = match &self.checkpoint {
            Some(checkpoint) => chunk.with_checkpoint(checkpoint),
            None => chunk,
        };
        if self.level >= Level::SEVEN { chunk.with_state_deltas() } else { chunk }
    }
}
