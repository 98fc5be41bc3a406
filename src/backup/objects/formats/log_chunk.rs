//! A log chunk ("piece"): an archived range of a node's commit log.
//!
//! ```text
//! head   node u32 | number u64 | from position | to position | closed timestamp i64 | made at i64
//!        | records varint | [lowest i64 | highest i64]
//!        | sets varint | set ... | states varint | (applied at i64 | state bytes) ...
//!        version 5: each state is a delta from the one before
//! body   (length varint, block) ...     each block: (end position | record bytes) ...     version 1: without ends
//!        version 3: preceded by (length varint, batch checkpoint)
//!        versions 4 and 5: the same, with length 0 if there is none; blocks may be zstd
//! ```
//!
//! A node's chunks are numbered consecutively, and each starts where the previous one ends, unless part of the log was
//! removed before it was archived. Each record carries its end position in the log, so positions alone show which
//! records the SSTables already contain.

use std::ops::RangeInclusive;

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::compress::{Compressor, put_delta, read_block, read_delta};
use trefoil_model::codec::varint::{Reader, put_bytes, put_prefixed_about, put_varint};
use trefoil_model::storage_options::Compression;
use trefoil_model::{NodeId, Result, Stamp, VnodeBits};
use trefoil_storage::commitlog::{Logged, Position};
use trefoil_storage::received::ReceivedSets;
use trefoil_storage::received::gathered::Gathered;
use uuid::Uuid;

use super::batch_checkpoint::BatchCheckpoint;
use super::manifest::Listed;
use super::object::{Head, HeadRead, Kind, damaged, open, read_head, seal_listed};
use super::part::{put_sets, read_sets};
use crate::objects::layout;

/// The size of records, in bytes, at which a block is full.
const BLOCK_BYTES: usize = 256 << 10;
/// An estimate, on the high side, of the bytes that a record's end position and length take.
const RECORD_OVERHEAD_BYTES: usize = 24;
/// The first version in which each record has its end position.
const WITH_ENDS: u32 = 2;
/// The version whose body begins with a [`BatchCheckpoint`].
const WITH_CHECKPOINT: u32 = 3;
/// The version that may have zstd blocks.
const WITH_ZSTD: u32 = 4;
/// The version whose states are deltas. Needs cluster level 7.
const WITH_DELTAS: u32 = 5;
/// The total size of a chunk's states for which they are stored as deltas, in bytes.
const DELTA_STATES_BYTES: RangeInclusive<usize> = 32 << 10..=32 << 20;
/// From version 4 on, the first byte of a body that has no checkpoint.
const NO_CHECKPOINT: &[u8] = &[0];
/// An upper bound on the size of a block: a nearly full block, plus the largest record.
const BLOCK_BYTES_MAX: usize = 32 << 20;
const STATE_LEAST_BYTES: usize = 9;

/// The header of a log chunk: everything except its records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunkHead {
    /// The cluster.
    pub cluster: Uuid,
    /// The node whose log the chunk belongs to.
    pub node: NodeId,
    /// Its number, from 1.
    pub number: u64,
    /// The log position at which the chunk begins.
    pub from: Position,
    /// The log position at which the chunk ends.
    pub to: Position,
    /// The closed timestamp. Every record with an HLC timestamp at or before it that the node will ever have is in this
    /// chunk, in an earlier one, or in files that existed before it. The exceptions are mutations that another replica
    /// has already reported, and writes for which this node's acknowledgement never counted.
    pub reported: Stamp,
    /// When the chunk was made, by the node's clock.
    pub made_at: Stamp,
    /// The number of records.
    pub records: u64,
    /// The lowest and highest HLC timestamps of the records, if there are any.
    pub stamps: Option<(Stamp, Stamp)>,
    /// The mutation IDs of the records.
    pub names: ReceivedSets,
    /// The cluster states that the node has learned since the previous chunk. The state before them is included if a
    /// restore was running in it.
    pub states: Vec<StateAt>,
}

/// A cluster state, and when a node learned it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateAt {
    /// Every write that the node coordinates in this state has a later HLC timestamp.
    pub applied_at: Stamp,
    /// The state.
    pub state: Bytes,
}

/// A log chunk with its records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// The header.
    pub head: LogChunkHead,
    version: u32,
    body: Bytes,
}

impl LogChunkHead {
    /// The object's key.
    pub fn key(&self) -> String {
        layout::chunk(self.node, self.number)
    }

    /// Reads the head of the object at `key` from its first `bytes`. If these are too few, the inner error is the
    /// number of bytes needed.
    pub fn read(key: &str, bytes: &Bytes) -> Result<Result<LogChunkHead, u64>> {
        match read_head(Kind::LogChunk, key, bytes)? {
            HeadRead::Needs(bytes) => Ok(Err(bytes)),
            HeadRead::Whole(head) => LogChunkHead::decode(key, head).map(Ok),
        }
    }

    fn encode(&self, version: u32) -> Vec<u8> {
        let mut out = self.node.0.to_le_bytes().to_vec();
        out.extend(self.number.to_le_bytes());
        self.from.put(&mut out);
        self.to.put(&mut out);
        out.extend(self.reported.0.to_le_bytes());
        out.extend(self.made_at.0.to_le_bytes());
        put_varint(&mut out, self.records);
        if let Some((lowest, highest)) = self.stamps {
            out.extend(lowest.0.to_le_bytes());
            out.extend(highest.0.to_le_bytes());
        }

        put_sets(&mut out, &self.names);
        put_varint(&mut out, self.states.len() as u64);
        let mut previous = None;
        for StateAt { applied_at, state } in &self.states {
            out.extend(applied_at.0.to_le_bytes());
            if version >= WITH_DELTAS {
                put_delta(&mut out, previous.replace(state), state);
            } else {
                put_bytes(&mut out, state);
            }
        }
        out
    }

    fn decode(key: &str, Head { cluster, version, bytes, .. }: Head) -> Result<LogChunkHead> {
        let mut reader = Reader::new(Kind::LogChunk.name(), bytes);
        let reader = &mut reader;
        let mut found = LogChunkHead {
            cluster,
            node: NodeId(reader.u32()?),
            number: reader.u64()?,
            from: Position::read(reader)?,
            to: Position::read(reader)?,
            reported: Stamp(reader.i64()?),
            made_at: Stamp(reader.i64()?),
            records: reader.varint()?,
            stamps: None,
            names: ReceivedSets::new(),
            states: Vec::new(),
        };

        if found.records > 0 {
            found.stamps = Some((Stamp(reader.i64()?), Stamp(reader.i64()?)));
        }
        found.names = read_sets(reader)?;
        let mut room_bytes = *DELTA_STATES_BYTES.end();
        for _ in 0..reader.count(STATE_LEAST_BYTES)? {
            let applied_at = Stamp(reader.i64()?);
            let previous = found.states.last().map(|known| &known.state);
            let state =
                if version >= WITH_DELTAS { read_delta(reader, previous, room_bytes)? } else { reader.bytes()? };
            room_bytes = room_bytes.saturating_sub(state.len());
            found.states.push(StateAt { applied_at, state });
        }
        reader.end()?;

        if key != found.key() {
            return Err(damaged(Kind::LogChunk, key, "the content does not match the key"));
        }
        if found.from > found.to || found.stamps.is_some_and(|(lowest, highest)| lowest > highest) {
            return Err(damaged(Kind::LogChunk, key, "the end position is before the start position"));
        }
        Ok(found)
    }
}

impl LogChunk {
    /// Creates a chunk of these records. The record count, timestamp bounds and mutation IDs in `head` are replaced by
    /// those of the records.
    pub fn new(head: LogChunkHead, records: &[Logged], vnode_bits: VnodeBits) -> LogChunk {
        let mut names = Gathered::default();
        // Reserve the full size, because growing would copy megabytes. The room that compression leaves unused is never
        // touched.
        let room: usize = records.iter().map(|logged| logged.record.bytes().len() + RECORD_OVERHEAD_BYTES).sum();
        let mut body = Vec::with_capacity(room);
        let mut block = Vec::new();
        let version = if records.is_empty() { WITH_ENDS } else { WITH_ZSTD };
        if version == WITH_ZSTD {
            body.extend_from_slice(NO_CHECKPOINT);
        }

        let mut compressor = Compressor::new(Compression::Zstd);
        let flush = |compressor: &mut Compressor, block: &mut Vec<u8>, body: &mut Vec<u8>| {
            put_prefixed_about(body, block.len(), |body| compressor.put(body, block));
            block.clear();
        };

        for Logged { end, record } in records {
            if let Some((slice, name)) = record.name(vnode_bits) {
                names.add(slice, name);
            }
            compressor.begin_row(block.len());
            end.put(&mut block);
            put_bytes(&mut block, record.bytes());
            if block.len() >= BLOCK_BYTES {
                flush(&mut compressor, &mut block, &mut body);
            }
        }
        if !block.is_empty() {
            flush(&mut compressor, &mut block, &mut body);
        }

        let stamps = || records.iter().map(|logged| logged.record.stamp());
        let stamps = stamps().min().zip(stamps().max());
        let names = names.in_order().into_iter().map(|(slice, set)| (*slice, set.clone())).collect();
        LogChunk {
            head: LogChunkHead { records: records.len() as u64, stamps, names, ..head },
            version,
            body: body.into(),
        }
    }

    /// Stands in for a chunk whose records are damaged.
    pub fn without_records(head: LogChunkHead) -> LogChunk {
        LogChunk { head: LogChunkHead { records: 0, ..head }, version: WITH_ENDS, body: Bytes::new() }
    }

    /// Adds a checkpoint to the result of [`LogChunk::new`].
    #[must_use]
    pub fn with_checkpoint(self, checkpoint: &BatchCheckpoint) -> LogChunk {
        assert!(self.version >= WITH_ENDS && !self.has_checkpoint(), "only a new chunk takes a checkpoint");
        let blocks_at = if self.version >= WITH_ZSTD { NO_CHECKPOINT.len() } else { 0 };

        let mut body = Vec::new();
        put_bytes(&mut body, &checkpoint.encode());
        body.extend_from_slice(&self.body[blocks_at..]);
        LogChunk { head: self.head, version: self.version.max(WITH_CHECKPOINT), body: body.into() }
    }

    /// Stores the states as deltas, if they are large. Each holds the whole schema, so a script that creates many
    /// tables would otherwise fill the bucket with the square of their number. Needs cluster level 7.
    #[must_use]
    pub fn with_state_deltas(self) -> LogChunk {
        let state_bytes: usize = self.head.states.iter().map(|known| known.state.len()).sum();
        if self.version < WITH_ENDS || !DELTA_STATES_BYTES.contains(&state_bytes) {
            return self;
        }

        let body = if self.version == WITH_ENDS { [NO_CHECKPOINT, &self.body[..]].concat().into() } else { self.body };
        LogChunk { head: self.head, version: WITH_DELTAS, body }
    }

    fn has_checkpoint(&self) -> bool {
        self.version == WITH_CHECKPOINT || (self.version >= WITH_ZSTD && !self.body.starts_with(NO_CHECKPOINT))
    }

    /// Its checkpoint of logged batches, if it has one.
    pub fn checkpoint(&self) -> Result<Option<BatchCheckpoint>> {
        if !self.has_checkpoint() {
            return Ok(None);
        }
        BatchCheckpoint::decode(Reader::new(Kind::LogChunk.name(), self.body.clone()).bytes()?).map(Some)
    }

    /// Encodes the chunk as an object.
    pub fn encode(&self) -> Bytes {
        self.encode_listed().0
    }

    /// Like `encode`, but also returns the length and hash that a manifest lists.
    pub fn encode_listed(&self) -> (Bytes, Listed) {
        let version = self.version.max(WITH_ENDS);
        seal_listed(Kind::LogChunk, version, self.head.cluster, &self.head.encode(version), &self.body)
    }

    /// Reads what [`LogChunk::encode`] wrote, from the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<LogChunk> {
        let (head, body) = open(Kind::LogChunk, key, bytes)?;
        Ok(LogChunk { version: head.version, head: LogChunkHead::decode(key, head)?, body })
    }

    /// The stored size of its records, in bytes.
    pub fn bytes(&self) -> u64 {
        self.body.len() as u64
    }

    /// Passes each record to `take`, in log order. A version 1 chunk has no end positions, so its records get the end
    /// of the chunk, which is never too early.
    pub fn for_each(&self, mut take: impl FnMut(Logged) -> Result<()>) -> Result<()> {
        let key = self.head.key();
        let mut reader = Reader::new(Kind::LogChunk.name(), self.body.clone());
        let mut count = 0;
        let mut last = self.head.from;
        let has_ends = self.version >= WITH_ENDS;
        if self.version >= WITH_CHECKPOINT {
            reader.bytes()?;
        }

        while reader.remaining() > 0 {
            let block = read_block(reader.bytes()?, None, BLOCK_BYTES_MAX)?;
            let mut records = Reader::new(Kind::LogChunk.name(), block);
            while records.remaining() > 0 {
                count += 1;
                let end = if has_ends { Position::read(&mut records)? } else { self.head.to };
                if has_ends && (end <= last || end > self.head.to) {
                    return Err(damaged(Kind::LogChunk, &key, "records are out of order or outside the chunk's range"));
                }
                last = end;
                take(Logged { end, record: CheckedRecord::trusted(records.bytes()?)? })?;
            }
        }

        if count != self.head.records {
            return Err(damaged(
                Kind::LogChunk,
                &key,
                &format!("record count is {count}, but the header says {}", self.head.records),
            ));
        }
        Ok(())
    }
}
