//! A record: one mutation with its mutation ID ("name") and HLC timestamp ("stamp"). The commit log, peer messages,
//! hints and backups all use this form. The origin encodes it once; other nodes pass the bytes on unchanged.
//!
//! ```text
//! record    kind u8 | keyspace u32 | stamp i64 | origin u32 | incarnation u64 | sequence u64 | tags | mutation
//!           kind 1 named:    stamp, origin, incarnation, sequence as given by the origin
//!           kind 2 nameless: stamp = made_at, origin = the node that composed it,
//!                            incarnation = known_through (i64 bits), sequence 0
//! tags      length varint | (tag u8, length varint, bytes) ...     see codec/tag.rs; reserved: 1 request ID.
//!           Unknown tags are kept.
//! mutation  see codec/mutation.rs
//! ```
//!
//! The origin is never node 0, and a mutation ID's sequence is never 0. Tags are in strictly ascending order.

use bytes::Bytes;

use super::mutation;
use super::varint::{Cursor, put_bytes, put_varint};
use crate::{KeyspaceId, Mutation, MutationId, NodeId, Result, Stamp};

const NAMED: u8 = 1;
const NAMELESS: u8 = 2;

/// Bytes before the mutation, when there are no tags.
pub(super) const HEADER_BYTES: usize = 34;

/// Bytes before the tags.
const FIXED_BYTES: usize = 33;

/// A record whose header is decoded, and whose mutation is still encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The whole record, as it is logged and sent.
    pub bytes: Bytes,
    /// Whether it is an original mutation with an ID, or repair data composed from earlier mutations.
    pub kind: RecordKind,
    /// The keyspace of the table.
    pub keyspace: KeyspaceId,
    /// The origin's HLC timestamp when it assigned the mutation ID; for repair data, the time at which that was
    /// composed.
    pub stamp: Stamp,
    /// The encoded mutation (a slice of `bytes`).
    pub mutation: Bytes,
}

/// Whether a record has a mutation ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// A mutation with the ID that its origin assigned.
    Named(MutationId),
    /// Data written back by a read repair or a stream.
    Nameless {
        /// The node that composed the data.
        composer: NodeId,
        /// The lowest reconciled watermark of its sources before they were read; `Stamp(0)` if that is unknown.
        known_through: Stamp,
    },
}

impl Record {
    /// Encodes a record.
    pub fn encode(kind: RecordKind, keyspace: KeyspaceId, stamp: Stamp, mutation: &Mutation) -> Record {
        let mut out = Vec::with_capacity(HEADER_BYTES + mutation::usual_bytes(mutation));
        put_fixed(&mut out, kind, keyspace, stamp);
        put_varint(&mut out, 0);
        mutation::encode_mutation(mutation, &mut out);
        let bytes = Bytes::from(out);
        Record { kind, keyspace, stamp, mutation: bytes.slice(HEADER_BYTES..), bytes }
    }

    /// Reads the header of an encoded record; the mutation is checked only when it is decoded.
    pub fn decode(bytes: Bytes) -> Result<Record> {
        let Head { kind, keyspace, stamp, mutation } = Head::decode(&bytes)?;
        let mutation = bytes.slice(bytes.len() - mutation.len()..);
        Ok(Record { bytes, kind, keyspace, stamp, mutation })
    }
}

/// The bytes of the same record with another mutation ID and HLC timestamp.
pub(super) fn named_anew(record: &[u8], keyspace: KeyspaceId, name: MutationId, stamp: Stamp) -> Bytes {
    let mut out = Vec::with_capacity(record.len());
    put_fixed(&mut out, RecordKind::Named(name), keyspace, stamp);
    out.extend_from_slice(&record[FIXED_BYTES..]);
    Bytes::from(out)
}

/// The bytes of a record, given its encoded tag list and mutation.
pub(super) fn around(name: MutationId, keyspace: KeyspaceId, stamp: Stamp, tags: &[u8], mutation: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(HEADER_BYTES + tags.len() + mutation.len());
    put_fixed(&mut out, RecordKind::Named(name), keyspace, stamp);
    put_bytes(&mut out, tags);
    out.extend_from_slice(mutation);
    Bytes::from(out)
}

/// The bytes of a valid record with another tag list and mutation.
pub(super) fn with_body(record: &[u8], tags: &[u8], mutation: &[u8]) -> Bytes {
    let mut out = record[..FIXED_BYTES].to_vec();
    put_bytes(&mut out, tags);
    out.extend_from_slice(mutation);
    Bytes::from(out)
}

/// The tag list of a valid record.
pub(super) fn tags(record: &[u8]) -> &[u8] {
    Cursor::new("record", &record[FIXED_BYTES..]).bytes().unwrap_or_default()
}

/// Appends the fields before the tags.
fn put_fixed(out: &mut Vec<u8>, kind: RecordKind, keyspace: KeyspaceId, stamp: Stamp) {
    let (code, name) = match kind {
        RecordKind::Named(name) => (NAMED, name),
        RecordKind::Nameless { composer, known_through } => {
            (NAMELESS, MutationId { origin: composer, incarnation: known_through.0 as u64, sequence: 0 })
        }
    };

    out.push(code);
    out.extend_from_slice(&keyspace.0.to_le_bytes());
    out.extend_from_slice(&stamp.0.to_le_bytes());
    out.extend_from_slice(&name.origin.0.to_le_bytes());
    out.extend_from_slice(&name.incarnation.to_le_bytes());
    out.extend_from_slice(&name.sequence.to_le_bytes());
}

/// A [`Record`] that borrows its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head<'a> {
    /// See [`Record::kind`].
    pub kind: RecordKind,
    /// See [`Record::keyspace`].
    pub keyspace: KeyspaceId,
    /// See [`Record::stamp`].
    pub stamp: Stamp,
    /// The encoded mutation, which extends to the end of the record.
    pub mutation: &'a [u8],
}

impl Head<'_> {
    /// Reads the header of an encoded record.
    pub fn decode(bytes: &[u8]) -> Result<Head<'_>> {
        let mut cursor = Cursor::new("record", bytes);
        let code = cursor.u8()?;
        let keyspace = KeyspaceId(cursor.u32()?);
        let stamp = Stamp(cursor.i64()?);
        let origin = NodeId(cursor.u32()?);
        let incarnation = cursor.u64()?;
        let sequence = cursor.u64()?;

        if origin == NodeId(0) {
            return Err(cursor.corrupt("invalid node ID 0").into());
        }
        let kind = match (code, sequence) {
            (NAMED, 1..) => RecordKind::Named(MutationId { origin, incarnation, sequence }),
            (NAMELESS, 0) => RecordKind::Nameless { composer: origin, known_through: Stamp(incarnation as i64) },
            _ => return Err(cursor.corrupt(format!("invalid record kind {code:02x} for sequence {sequence}")).into()),
        };

        check_tags(cursor.bytes()?)?;
        let mutation = cursor.take(cursor.remaining())?;
        Ok(Head { kind, keyspace, stamp, mutation })
    }
}

/// Validates a list of tags, which need not be known ones.
fn check_tags(tags: &[u8]) -> Result<()> {
    let mut cursor = Cursor::new("record tag list", tags);
    let mut before = None;
    while cursor.remaining() > 0 {
        let tag = cursor.u8()?;
        if before.is_some_and(|before| before >= tag) {
            return Err(cursor.corrupt("tags are not in ascending order").into());
        }
        before = Some(tag);
        cursor.bytes()?;
    }
    Ok(())
}
