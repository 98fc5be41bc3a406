//! The encoding of fragments as entries, used in SSTable blocks and in read responses between nodes.
//!
//! ```text
//! entry      kind u8 | body
//! 1 header   key length varint, key bytes | flags u8 (01 deletion, 02 static row) | [timestamp i64, ldt varint] | [length varint, row]
//! 2 row      key length varint, clustering key | length varint, row
//! 3 open     bound length varint, bound | timestamp i64, ldt varint
//! 4 close    bound length varint, bound
//! ```
//!
//! Entries are independent of their neighbours. Their order is checked when streams are merged
//! ([`crate::Merge`]).

pub mod view;

use std::ops::Range;

use bytes::Bytes;

use super::row::view::read_seconds;
use super::row::{self, EncodedRow};
use super::varint::{Cursor, Reader, VARINT_MAX_BYTES, put_bytes, put_varint, varint_len};
use crate::{Bound, ClusteringKey, Deletion, Fragment, PartitionHeader, PartitionKey, Result, Stream, Timestamp};

pub(super) const HEADER: u8 = 1;
pub(super) const ROW: u8 = 2;
pub(super) const OPEN: u8 = 3;
pub(super) const CLOSE: u8 = 4;

pub(super) const HAS_DELETION: u8 = 0x01;
pub(super) const HAS_STATIC_ROW: u8 = 0x02;

/// Whether rows are validated while entries are decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// The bytes come from another process, so everything is validated.
    Checked,
    /// The bytes are this node's own and their checksum was verified, so rows are only sliced.
    Trusted,
}

/// A stream over consecutive encoded entries, such as a peer's answer that is to be merged.
///
/// The order of the fragments is not checked here: [`crate::Merge`] does that for every source.
#[derive(Debug)]
pub struct Entries {
    reader: Reader,
    trust: Trust,
}

impl Entries {
    /// Reads `bytes`, which hold entries and nothing else.
    pub fn new(bytes: Bytes, trust: Trust) -> Entries {
        Entries { reader: Reader::new("entries", bytes), trust }
    }
}

impl Stream<EncodedRow> for Entries {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        if self.reader.remaining() == 0 {
            return Ok(None);
        }

        let entry = read_entry(&mut self.reader, self.trust);
        if entry.is_err() {
            self.reader.rest();
        }
        entry.map(Some)
    }
}

/// Appends one fragment.
pub fn put_entry(out: &mut Vec<u8>, fragment: &Fragment<EncodedRow>) {
    match fragment {
        Fragment::Partition(header) => put_header(out, header),
        Fragment::Row(key, row) => put_row(out, key, row),
        Fragment::Change(bound, deletion) => put_change(out, bound, *deletion),
    }
}

/// Appends a change of the range deletion in force.
pub fn put_change(out: &mut Vec<u8>, bound: &Bound, deletion: Option<Deletion>) {
    out.push(if deletion.is_some() { OPEN } else { CLOSE });
    put_bytes(out, bound.bytes());
    if let Some(deletion) = deletion {
        put_deletion(out, deletion);
    }
}

/// The length of a row's entry, in bytes.
#[inline]
pub fn row_len(key: &[u8], row: &[u8]) -> usize {
    1 + varint_len(key.len()) + key.len() + varint_len(row.len()) + row.len()
}

/// Appends a row.
pub fn put_row(out: &mut Vec<u8>, key: &ClusteringKey, row: &EncodedRow) {
    put_row_bytes(out, key.bytes(), row.bytes());
}

/// Appends a row, given its encoded clustering key and its encoding.
#[inline]
pub fn put_row_bytes(out: &mut Vec<u8>, key: &[u8], row: &[u8]) {
    out.reserve(1 + 2 * VARINT_MAX_BYTES + key.len() + row.len());
    out.push(ROW);
    put_bytes(out, key);
    put_bytes(out, row);
}

/// Appends the header of a partition.
pub fn put_header(out: &mut Vec<u8>, header: &PartitionHeader<EncodedRow>) {
    out.push(HEADER);
    put_bytes(out, header.key.bytes());
    out.push(partition_flags(header.deletion, header.static_row.as_ref()));
    if let Some(deletion) = header.deletion {
        put_deletion(out, deletion);
    }
    if let Some(row) = &header.static_row {
        put_bytes(out, row.bytes());
    }
}

/// Reads the next fragment. With `Trust::Checked` its rows are validated; otherwise they are only sliced.
pub fn read_entry(reader: &mut Reader, trust: Trust) -> Result<Fragment<EncodedRow>> {
    let kind = reader.u8()?;
    match kind {
        HEADER => read_header(reader, trust).map(Fragment::Partition),
        ROW => Ok(Fragment::Row(read_clustering_key(reader)?, read_row(reader, trust)?)),
        OPEN => Ok(Fragment::Change(read_bound(reader)?, Some(read_deletion(reader)?))),
        CLOSE => Ok(Fragment::Change(read_bound(reader)?, None)),
        _ => Err(reader.corrupt(format!("unknown entry kind {kind:02x}")).into()),
    }
}

/// Extracts the row of an entry that [`super::skim::skim_entry`] has located in `bytes`. The entry begins at `kind_at`,
/// has its key at `key`, and ends at `end`. Returns `None` if it is not a row.
pub fn walked_row(
    bytes: &Bytes,
    kind_at: usize,
    key: Range<usize>,
    end: usize,
) -> Result<Option<(ClusteringKey, EncodedRow)>> {
    if bytes.get(kind_at) != Some(&ROW) {
        return Ok(None);
    }

    let mut cursor = Cursor::new("row of an entry", bytes.get(key.end..end).unwrap_or_default());
    let row_len = cursor.bytes()?.len();
    cursor.end()?;
    let key = ClusteringKey::from_bytes(bytes.slice(key))?;
    Ok(Some((key, EncodedRow::trusted(bytes.slice(end - row_len..end)))))
}

/// Extracts a row and its key from `memory` for a point lookup, which takes nothing else from there.
///
/// Small ones are copied. Sharing would update the reference count of `memory`, whose cache line is probably uncached
/// or held by another core.
pub fn decode_single_row(memory: &Bytes, key: &[u8], row: &[u8]) -> Result<(ClusteringKey, EncodedRow)> {
    const COPIED_BYTES_MAX: usize = 1_024;
    let take = |part: &[u8]| match part.len() <= COPIED_BYTES_MAX {
        true => Bytes::copy_from_slice(part),
        false => memory.slice_ref(part),
    };
    Ok((ClusteringKey::from_bytes(take(key))?, EncodedRow::trusted(take(row))))
}

/// Whether the bytes after the key of a partition header show neither a deletion nor a static row.
pub fn is_bare_header(behind_key: &[u8]) -> bool {
    behind_key == [0]
}

/// The encoded row in the bytes after the key of an entry that [`super::skim::skim_entry`] found to be a row.
#[inline]
pub fn row_behind_key(bytes: &[u8]) -> Result<&[u8]> {
    // Nearly all lengths take one or two bytes.
    match bytes {
        [length, row @ ..] if usize::from(*length) == row.len() && *length < 0x80 => Ok(row),
        [low @ 0x80..=0xff, high @ 1..0x80, row @ ..]
            if usize::from(low & 0x7f) | usize::from(*high) << 7 == row.len() =>
        {
            Ok(row)
        }
        bytes => Cursor::new("row of an entry", bytes).bytes(),
    }
}

fn read_header(reader: &mut Reader, trust: Trust) -> Result<PartitionHeader<EncodedRow>> {
    let key = PartitionKey::from_bytes(reader.bytes()?);
    let (deletion, static_row) = read_header_behind_key(reader, trust)?;
    Ok(PartitionHeader { key, deletion, static_row })
}

/// Reads the deletion and the static row of a header whose kind and key have been read.
pub fn read_header_behind_key(reader: &mut Reader, trust: Trust) -> Result<(Option<Deletion>, Option<EncodedRow>)> {
    let flags = read_partition_flags(reader)?;
    let deletion = if flags & HAS_DELETION != 0 { Some(read_deletion(reader)?) } else { None };
    let static_row = if flags & HAS_STATIC_ROW != 0 { Some(read_static_row(reader, trust)?) } else { None };
    Ok((deletion, static_row))
}

pub(super) fn partition_flags<R>(deletion: Option<Deletion>, static_row: Option<&R>) -> u8 {
    deletion.map_or(0, |_| HAS_DELETION) | static_row.map_or(0, |_| HAS_STATIC_ROW)
}

fn read_partition_flags(reader: &mut Reader) -> Result<u8> {
    reader.read(partition_flags_at)
}

pub(super) fn partition_flags_at(cursor: &mut Cursor<'_>) -> Result<u8> {
    let flags = cursor.u8()?;
    if flags & !(HAS_DELETION | HAS_STATIC_ROW) != 0 {
        return Err(cursor.corrupt(format!("unknown partition flags {flags:02x}")).into());
    }
    Ok(flags)
}

/// Appends a deletion outside a row: `timestamp i64 | ldt varint`.
pub fn put_deletion(out: &mut Vec<u8>, deletion: Deletion) {
    out.extend_from_slice(&deletion.timestamp.0.to_le_bytes());
    put_varint(out, deletion.ldt_s as u64);
}

/// Reads what [`put_deletion`] wrote.
pub fn read_deletion(reader: &mut Reader) -> Result<Deletion> {
    reader.read(deletion_at)
}

pub(super) fn deletion_at(cursor: &mut Cursor<'_>) -> Result<Deletion> {
    let timestamp = Timestamp(cursor.i64()?);
    if timestamp < Timestamp::MIN {
        return Err(cursor.corrupt("timestamp underflow").into());
    }
    Ok(Deletion { timestamp, ldt_s: read_seconds(cursor)? })
}

fn read_clustering_key(reader: &mut Reader) -> Result<ClusteringKey> {
    let bytes = reader.bytes()?;
    ClusteringKey::from_bytes(bytes).map_err(|error| reader.corrupt(error.to_string()).into())
}

fn read_bound(reader: &mut Reader) -> Result<Bound> {
    let bytes = reader.bytes()?;
    Bound::from_bytes(bytes).map_err(|error| reader.corrupt(error.to_string()).into())
}

/// Reads a length-prefixed row.
fn read_row(reader: &mut Reader, trust: Trust) -> Result<EncodedRow> {
    let bytes = reader.bytes()?;
    match trust {
        Trust::Checked => EncodedRow::checked(bytes),
        Trust::Trusted => Ok(EncodedRow::trusted(bytes)),
    }
}

/// Reads a length-prefixed static row, which must have neither a marker nor a deletion.
pub fn read_static_row(reader: &mut Reader, trust: Trust) -> Result<EncodedRow> {
    let row = read_row(reader, trust)?;
    if !row::may_be_static(row.bytes()) {
        return Err(reader.corrupt("a static row has a row marker or a deletion").into());
    }
    Ok(row)
}
