//! A log chunk ("piece"): an archived range of a node's commit log.
//!
//! ```text
//! head   node u32 | number u64 | from position | to position | told i64 | made at i64 | records varint | [lowest i64 | highest i64]
//!        | sets varint | set ... | states varint | (applied at i64 | state bytes) ...
//! body   (length varint, block) ...     each block: (end position | record bytes) ...     version 1: without ends
//!        version 3: preceded by (length varint, batch checkpoint)
//!        version 4: the same, with length 0 if there is none; blocks may be zstd
//! ```
//!
//! A node's chunks are numbered consecutively, and each starts where the previous one ends, unless part of the log was
//! removed before it was archived. Each record carries its end position in the log, so positions alone show which
//! records the SSTables already contain.

use bytes::Bytes;
use uuid::Uuid;

use super::batch_checkpoint::BatchCheckpoint;
use super::layout;
use super::manifest::Listed;
use super::object::{HeadRead, Kind, damaged, open, read_head, seal_listed};
use super::part::{put_sets, read_sets};
use crate::Result;
use crate::codec::CheckedRecord;
use crate::codec::compress::{Compressor, read_block};
use crate::codec::varint::{Reader, put_bytes, put_varint};
use crate::commitlog::{Logged, Position};
use crate::model::storage_options::Compression;
use crate::model::{NodeId, Stamp, VnodeBits};
use crate::received::ReceivedSets;
use crate::received::gathered::Gathered;

/// Records of one block, in bytes, unless a single one is larger.
const BLOCK_BYTES: usize = 256 << 10;
/// More than the end position and the length of a record usually take.
const RECORD_OVERHEAD_BYTES: usize = 24;
/// The first version in which records say where they end.
const WITH_ENDS: u32 = 2;
/// The version whose body begins with a [`BatchCheckpoint`]. Needs cluster level 3.
const WITH_CHECKPOINT: u32 = 3;
/// The version that may have zstd blocks, which older builds would take for damage. Needs cluster level 4.
const WITH_ZSTD: u32 = 4;
/// What its body begins with if it has no checkpoint.
const NO_CHECKPOINT: &[u8] = &[0];
/// More than a block grows to: the largest record, and a block before it.
const BLOCK_BYTES_MAX: usize = 32 << 20;
const STATE_LEAST_BYTES: usize = 9;

/// What a piece is, without its records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PieceHead {
    /// The cluster.
    pub cluster: Uuid,
    /// Whose log it is of.
    pub node: NodeId,
    /// Its number, from 1.
    pub number: u64,
    /// Where in the log it begins.
    pub from: Position,
    /// Where it ends.
    pub to: Position,
    /// Every record stamped at or before that the node will ever have is in this piece, in one before it, or in files that
    /// were there before it; except for what another replica lists already and, from cluster level 3 on, for writes
    /// that this node's acknowledgement never counted for.
    pub told: Stamp,
    /// When it was made, by the node's clock.
    pub made_at: Stamp,
    /// How many records it has.
    pub records: u64,
    /// Their lowest and highest stamp.
    pub stamps: Option<(Stamp, Stamp)>,
    /// The names in it.
    pub names: ReceivedSets,
    /// States of the cluster that the node has come to know since the piece before; and the one before these, if a restore was
    /// under way in it.
    pub states: Vec<StateAt>,
}

/// A state of the cluster, and when a node came to know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateAt {
    /// Everything that the node coordinates in this state is stamped later.
    pub applied_at: Stamp,
    /// The state.
    pub state: Bytes,
}

/// A whole piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// What it is.
    pub head: PieceHead,
    version: u32,
    body: Bytes,
}

impl PieceHead {
    /// Where it is.
    pub fn key(&self) -> String {
        layout::piece(self.node, self.number)
    }

    /// The head of the object at `key`, of which `bytes` are the first ones; or how many are needed.
    pub fn read(key: &str, bytes: &Bytes) -> Result<Result<PieceHead, u64>> {
        match read_head(Kind::Piece, key, bytes)? {
            HeadRead::Needs(bytes) => Ok(Err(bytes)),
            HeadRead::Whole(head) => PieceHead::decode(key, head.cluster, head.bytes).map(Ok),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = self.node.0.to_le_bytes().to_vec();
        out.extend(self.number.to_le_bytes());
        self.from.put(&mut out);
        self.to.put(&mut out);
        out.extend(self.told.0.to_le_bytes());
        out.extend(self.made_at.0.to_le_bytes());
        put_varint(&mut out, self.records);
        if let Some((lowest, highest)) = self.stamps {
            out.extend(lowest.0.to_le_bytes());
            out.extend(highest.0.to_le_bytes());
        }
        put_sets(&mut out, &self.names);
        put_varint(&mut out, self.states.len() as u64);
        for StateAt { applied_at, state } in &self.states {
            out.extend(applied_at.0.to_le_bytes());
            put_bytes(&mut out, state);
        }
        out
    }

    fn decode(key: &str, cluster: Uuid, head: Bytes) -> Result<PieceHead> {
        let mut reader = Reader::new(Kind::Piece.name(), head);
        let reader = &mut reader;
        let mut found = PieceHead {
            cluster,
            node: NodeId(reader.u32()?),
            number: reader.u64()?,
            from: Position::read(reader)?,
            to: Position::read(reader)?,
            told: Stamp(reader.i64()?),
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
        for _ in 0..reader.count(STATE_LEAST_BYTES)? {
            found.states.push(StateAt { applied_at: Stamp(reader.i64()?), state: reader.bytes()? });
        }
        reader.end()?;
        if key != found.key() {
            return Err(damaged(Kind::Piece, key, "the content does not match the key"));
        }
        if found.from > found.to || found.stamps.is_some_and(|(lowest, highest)| lowest > highest) {
            return Err(damaged(Kind::Piece, key, "the end position is before the start position"));
        }
        Ok(found)
    }
}

impl Piece {
    /// A piece of these records: of `head` only node, number, places and times are looked at.
    pub fn new(head: PieceHead, records: &[Logged], vnode_bits: VnodeBits) -> Piece {
        Piece::compressed(head, records, vnode_bits, Compression::Lz4)
    }

    /// The same with zstd. Needs cluster level 4.
    #[doc(hidden)]
    pub fn with_zstd(head: PieceHead, records: &[Logged], vnode_bits: VnodeBits) -> Piece {
        Piece::compressed(head, records, vnode_bits, Compression::Zstd)
    }

    fn compressed(head: PieceHead, records: &[Logged], vnode_bits: VnodeBits, compression: Compression) -> Piece {
        let mut names = Gathered::default();
        // Growing would copy megabytes; room that compression leaves unused is never touched.
        let room: usize = records.iter().map(|logged| logged.record.bytes().len() + RECORD_OVERHEAD_BYTES).sum();
        let (mut body, mut block) = (Vec::with_capacity(room), Vec::new());
        let version = if compression == Compression::Zstd && !records.is_empty() { WITH_ZSTD } else { WITH_ENDS };
        if version == WITH_ZSTD {
            body.extend_from_slice(NO_CHECKPOINT);
        }

        let (mut compressor, mut packed) = (Compressor::new(compression), Vec::<u8>::new());
        let mut flush = |compressor: &mut Compressor, block: &mut Vec<u8>, body: &mut Vec<u8>| {
            packed.clear();
            compressor.put(&mut packed, block);
            put_bytes(body, &packed);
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
        Piece { head: PieceHead { records: records.len() as u64, stamps, names, ..head }, version, body: body.into() }
    }

    /// Stands in for a chunk whose records are damaged.
    #[doc(hidden)]
    pub fn without_records(head: PieceHead) -> Piece {
        Piece { head: PieceHead { records: 0, ..head }, version: WITH_ENDS, body: Bytes::new() }
    }

    /// Adds a checkpoint to the result of [`Piece::new`] or [`Piece::with_zstd`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_checkpoint(self, checkpoint: &BatchCheckpoint) -> Piece {
        assert!(self.version >= WITH_ENDS && !self.has_checkpoint(), "only a new chunk takes a checkpoint");
        let blocks_at = if self.version >= WITH_ZSTD { NO_CHECKPOINT.len() } else { 0 };

        let mut body = Vec::new();
        put_bytes(&mut body, &checkpoint.encode());
        body.extend_from_slice(&self.body[blocks_at..]);
        Piece { head: self.head, version: self.version.max(WITH_CHECKPOINT), body: body.into() }
    }

    fn has_checkpoint(&self) -> bool {
        self.version == WITH_CHECKPOINT || (self.version >= WITH_ZSTD && !self.body.starts_with(NO_CHECKPOINT))
    }

    /// Its checkpoint of logged batches, if it has one.
    #[doc(hidden)]
    pub fn checkpoint(&self) -> Result<Option<BatchCheckpoint>> {
        if !self.has_checkpoint() {
            return Ok(None);
        }
        BatchCheckpoint::decode(Reader::new(Kind::Piece.name(), self.body.clone()).bytes()?).map(Some)
    }

    /// The object.
    pub fn encode(&self) -> Bytes {
        self.encode_listed().0
    }

    /// The object, and how a manifest lists it.
    #[doc(hidden)]
    pub fn encode_listed(&self) -> (Bytes, Listed) {
        seal_listed(Kind::Piece, self.version.max(WITH_ENDS), self.head.cluster, &self.head.encode(), &self.body)
    }

    /// Reads what [`Piece::encode`] wrote, from the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<Piece> {
        let (head, body) = open(Kind::Piece, key, bytes)?;
        Ok(Piece { version: head.version, head: PieceHead::decode(key, head.cluster, head.bytes)?, body })
    }

    /// The bytes of its records, as they are stored.
    pub fn bytes(&self) -> u64 {
        self.body.len() as u64
    }

    /// Hands out its records, in the order of the log. Where those of an old piece end is not known: it is said to be where
    /// the piece does, which is not before.
    pub fn for_each(&self, mut take: impl FnMut(Logged) -> Result<()>) -> Result<()> {
        let key = self.head.key();
        let mut reader = Reader::new(Kind::Piece.name(), self.body.clone());
        let (mut count, mut last) = (0, self.head.from);
        let has_ends = self.version >= WITH_ENDS;
        if self.version >= WITH_CHECKPOINT {
            reader.bytes()?;
        }
        while reader.remaining() > 0 {
            let block = read_block(reader.bytes()?, BLOCK_BYTES_MAX)?;
            let mut records = Reader::new(Kind::Piece.name(), block);
            while records.remaining() > 0 {
                count += 1;
                let end = if has_ends { Position::read(&mut records)? } else { self.head.to };
                if has_ends && (end <= last || end > self.head.to) {
                    return Err(damaged(Kind::Piece, &key, "records are out of order or outside the chunk's range"));
                }
                last = end;
                take(Logged { end, record: CheckedRecord::trusted(records.bytes()?)? })?;
            }
        }
        if count != self.head.records {
            return Err(damaged(
                Kind::Piece,
                &key,
                &format!("record count is {count}, but the header says {}", self.head.records),
            ));
        }
        Ok(())
    }
}
