//! A log summary: the headers, lengths and hashes of consecutive log chunks, in one object.
//!
//! ```text
//! summary  magic "TRFLSUM1" | cluster 16 | node u32 | first number u64 | from position | count varint | chunk ...
//!          | sets varint | set ... | sha256 of all before
//! chunk    to position | closed i64 | made at i64 | records varint | [lowest i64 | highest i64] | has states u8
//!          | keyspaces varint | keyspace varint ... | bytes varint | hash 32
//! ```
//!
//! **Invariant:** a summary only saves requests. Whatever it says can also be read from the chunks themselves.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytes::Bytes;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{Corrupt, Error, KeyspaceId, NodeId, Result, Stamp};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::ReceivedSets;
use uuid::Uuid;

use super::log_chunk::LogChunkHead;
use super::manifest::Listed;
use super::part::{put_sets, read_sets};

/// The key prefix of all summaries.
pub const SUMMARIES: &str = "summary/";

/// The maximum number of chunks in a summary. One page of a listing shows the chunks of four summaries.
pub const SUMMARY_CHUNKS: usize = 250;

/// A summary is complete once its chunks span this many microseconds.
const SPAN_US: i64 = 15 * 60 * 1_000_000;

const MAGIC: &[u8; 8] = b"TRFLSUM1";
const WHAT: &str = "log summary";
const HASH_BYTES: usize = 32;
const CHUNK_LEAST_BYTES: usize = 54;

/// One chunk of a [`LogSummary`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SummarizedChunk {
    /// Its header, without mutation IDs and cluster states.
    pub head: LogChunkHead,
    /// Whether its own header records cluster states.
    pub has_states: bool,
    /// The keyspaces of its mutation IDs, ascending.
    pub keyspaces: Vec<KeyspaceId>,
    /// The length and hash of its object.
    pub object: Listed,
}

/// At least one chunk of a node's log. Each begins where the one before ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSummary {
    chunks: Vec<SummarizedChunk>,
    /// The mutation IDs of all chunks.
    names: ReceivedSets,
}

/// The parsed key of a summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SummaryKey {
    /// The node whose log is summarized.
    pub node: NodeId,
    /// The numbers of the chunks.
    pub numbers: RangeInclusive<u64>,
}

impl SummaryKey {
    /// The key prefix of a node's summaries.
    pub fn prefix(node: NodeId) -> String {
        format!("{SUMMARIES}{:08x}/", node.0)
    }

    /// The keys that sort after this text are those of the summaries that end at chunk `number` or later.
    pub fn lower_bound(node: NodeId, number: u64) -> String {
        format!("{}{number:016x}", SummaryKey::prefix(node))
    }

    /// The key as a string.
    pub fn text(&self) -> String {
        format!("{}-{:016x}", SummaryKey::lower_bound(self.node, *self.numbers.end()), self.numbers.start())
    }

    /// Reads exactly the keys that [`SummaryKey::text`] returns for a summary.
    pub fn parse(key: &str) -> Option<SummaryKey> {
        let (node, numbers) = key.strip_prefix(SUMMARIES)?.split_once('/')?;
        let (last, first) = numbers.split_once('-')?;
        let first = u64::from_str_radix(first, 16).ok()?;
        let last = u64::from_str_radix(last, 16).ok()?;

        let parsed = SummaryKey { node: NodeId(u32::from_str_radix(node, 16).ok()?), numbers: first..=last };
        (last.checked_sub(first)? < SUMMARY_CHUNKS as u64 && parsed.text() == key).then_some(parsed)
    }
}

impl LogSummary {
    /// The summary of one chunk.
    pub fn of(head: &LogChunkHead, object: Listed) -> LogSummary {
        let mut summary = LogSummary { chunks: Vec::new(), names: ReceivedSets::new() };
        summary.push(head, object);
        summary
    }

    /// Whether `head` is the next chunk, and there is room for it.
    pub fn is_continued_by(&self, head: &LogChunkHead) -> bool {
        let last = self.last();
        last.number.checked_add(1) == Some(head.number) && last.to == head.from && self.chunks.len() < SUMMARY_CHUNKS
    }

    /// Adds a chunk that [continues](LogSummary::is_continued_by) it.
    pub fn push(&mut self, head: &LogChunkHead, object: Listed) {
        assert!(self.chunks.is_empty() || self.is_continued_by(head), "the chunks of a summary are consecutive");

        let mut keyspaces: Vec<KeyspaceId> = head.names.keys().map(|(keyspace, _)| *keyspace).collect();
        keyspaces.dedup();
        for (slice, set) in &head.names {
            self.names.entry(*slice).or_default().union(set);
        }

        let has_states = !head.states.is_empty();
        let head = LogChunkHead { names: ReceivedSets::new(), states: Vec::new(), ..*head };
        self.chunks.push(SummarizedChunk { head, has_states, keyspaces, object });
    }

    /// Whether it is due for its upload.
    pub fn is_complete(&self) -> bool {
        let span_us = self.last().made_at.0.saturating_sub(self.first().made_at.0);
        self.chunks.len() == SUMMARY_CHUNKS || span_us >= SPAN_US
    }

    /// Its chunks, in order.
    pub fn chunks(&self) -> &[SummarizedChunk] {
        &self.chunks
    }

    /// The mutation IDs of all its chunks.
    pub fn names(&self) -> &ReceivedSets {
        &self.names
    }

    /// A copy without the mutation IDs, which the driver of a backup does not need.
    #[must_use]
    pub fn without_names(&self) -> LogSummary {
        LogSummary { chunks: self.chunks.clone(), names: ReceivedSets::new() }
    }

    /// The header of its first chunk.
    pub fn first(&self) -> &LogChunkHead {
        &self.chunks[0].head
    }

    /// The header of its last chunk.
    pub fn last(&self) -> &LogChunkHead {
        &self.chunks[self.chunks.len() - 1].head
    }

    /// The summary's key.
    pub fn key(&self) -> SummaryKey {
        SummaryKey { node: self.first().node, numbers: self.first().number..=self.last().number }
    }

    /// Encodes the summary as an object.
    pub fn encode(&self) -> Bytes {
        let first = self.first();
        let mut out = MAGIC.to_vec();
        out.extend(first.cluster.as_bytes());
        out.extend(first.node.0.to_le_bytes());
        out.extend(first.number.to_le_bytes());
        first.from.put(&mut out);

        put_varint(&mut out, self.chunks.len() as u64);
        for chunk in &self.chunks {
            chunk.put(&mut out);
        }
        put_sets(&mut out, &self.names);

        let hash = Sha256::of(&out);
        out.extend(hash);
        out.into()
    }

    /// Reads what [`LogSummary::encode`] wrote. `place` names its origin in errors.
    pub fn decode(place: &str, bytes: &Bytes) -> Result<LogSummary> {
        let damaged = |reason: &str| -> Error {
            Corrupt { file: Some(PathBuf::from(place)), ..Corrupt::new(WHAT, reason) }.into()
        };
        let end = bytes.len().saturating_sub(HASH_BYTES);
        if !bytes[..end].starts_with(MAGIC) || bytes[end..] != Sha256::of(&bytes[..end]) {
            return Err(damaged("bad magic number or checksum"));
        }

        let reader = &mut Reader::new(WHAT, bytes.slice(MAGIC.len()..end));
        let cluster = Uuid::from_bytes(reader.array()?);
        let node = NodeId(reader.u32()?);
        let first = reader.u64()?;
        let mut from = Position::read(reader)?;
        let count = reader.count(CHUNK_LEAST_BYTES)?;
        let end_number = first.checked_add(count as u64).filter(|_| (1..=SUMMARY_CHUNKS).contains(&count));
        let end_number = end_number.ok_or_else(|| damaged("the number of chunks is out of range"))?;

        let mut chunks = Vec::with_capacity(count);
        for number in first..end_number {
            let chunk = SummarizedChunk::read(reader, (cluster, node, number), from)?;
            from = chunk.head.to;
            chunks.push(chunk);
        }

        let names = read_sets(reader)?;
        reader.end()?;
        Ok(LogSummary { chunks, names })
    }
}

impl SummarizedChunk {
    fn put(&self, out: &mut Vec<u8>) {
        let head = &self.head;
        head.to.put(out);
        out.extend(head.reported.0.to_le_bytes());
        out.extend(head.made_at.0.to_le_bytes());
        put_varint(out, head.records);
        if let Some((lowest, highest)) = head.stamps {
            out.extend(lowest.0.to_le_bytes());
            out.extend(highest.0.to_le_bytes());
        }

        out.push(u8::from(self.has_states));
        put_varint(out, self.keyspaces.len() as u64);
        for keyspace in &self.keyspaces {
            put_varint(out, u64::from(keyspace.0));
        }
        self.object.put(out);
    }

    fn read(reader: &mut Reader, (cluster, node, number): (Uuid, NodeId, u64), from: Position) -> Result<Self> {
        let mut head = LogChunkHead {
            cluster,
            node,
            number,
            from,
            to: Position::read(reader)?,
            reported: Stamp(reader.i64()?),
            made_at: Stamp(reader.i64()?),
            records: reader.varint()?,
            stamps: None,
            names: ReceivedSets::new(),
            states: Vec::new(),
        };
        if head.records > 0 {
            head.stamps = Some((Stamp(reader.i64()?), Stamp(reader.i64()?)));
        }

        let flag = reader.u8()?;
        let keyspaces = (0..reader.count(1)?).map(|_| reader.varint_u32().map(KeyspaceId));
        let keyspaces: Vec<KeyspaceId> = keyspaces.collect::<Result<_>>()?;
        let is_ordered = head.from <= head.to && head.stamps.is_none_or(|(lowest, highest)| lowest <= highest);
        if flag > 1 || !is_ordered || !keyspaces.is_sorted_by(|one, next| one < next) {
            return Err(reader.corrupt(format!("invalid entry for chunk {number}")).into());
        }
        Ok(SummarizedChunk { head, has_states: flag == 1, keyspaces, object: Listed::read(reader)? })
    }
}
