//! One segment file: its name, its header, and the sync marks between its records.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use trefoil_model::codec::frame::{FRAME_HEADER_BYTES, Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, Error, Identity, NodeId, Result, VnodeBits};

use super::position::Position;

/// The size of the header, which is also the offset of the first frame.
pub(super) const HEADER_BYTES: u64 = 4096;

/// The offset of the header's checksum. It is the same in every version, so that the version number can be verified
/// before it is trusted.
const CHECKSUM_AT: usize = HEADER_BYTES as usize - 4;

const MAGIC: &[u8; 8] = b"TRFLLOG1";
const VERSION: u32 = 1;

/// The first byte of a mark's payload. A record's first byte is its kind, 1 or 2.
pub(super) const MARK: u8 = 254;
/// First byte of a footer's payload.
pub(super) const FOOTER: u8 = 255;

const MARK_PAYLOAD_BYTES: usize = 17;

/// The size of a mark's frame.
pub(super) const MARK_BYTES: u64 = (FRAME_HEADER_BYTES + MARK_PAYLOAD_BYTES) as u64;

/// The kind of a file in the log's directory, as given by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileName {
    /// `<number>.log`: part of the log.
    Segment(u64),
    /// `<number>.spare`: a full-length file that waits to become a segment. Its contents are meaningless.
    Spare(u64),
    /// `<number>.new`: a spare whose preallocation was interrupted.
    Unfinished,
}

impl FileName {
    /// Parses a file name. Returns `None` if the file does not belong to the log.
    pub(super) fn parse(name: &str) -> Option<FileName> {
        let (number, kind) = name.split_once('.')?;
        let number = number.parse().ok().filter(|parsed| format!("{parsed:020}") == number)?;
        match kind {
            "log" => Some(FileName::Segment(number)),
            "spare" => Some(FileName::Spare(number)),
            "new" => Some(FileName::Unfinished),
            _ => None,
        }
    }
}

/// The path of a segment.
pub(super) fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:020}.log"))
}

/// The first 4 KiB of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// The node that owns the log.
    pub(super) owner: Identity,
    /// The segment's number.
    pub(super) segment: u64,
    /// The length to which the file was preallocated. Only sealing may make it shorter.
    pub(super) capacity: u64,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES as usize);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(self.owner.cluster.as_bytes());
        out.extend_from_slice(&self.owner.node.0.to_le_bytes());
        out.push(self.owner.vnode_bits.bits());
        out.extend_from_slice(&self.segment.to_le_bytes());
        out.extend_from_slice(&self.capacity.to_le_bytes());
        out.resize(CHECKSUM_AT, 0);
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out
    }

    /// Decodes the header at the start of `bytes`. `file` is the path for error messages.
    pub(super) fn decode(bytes: &Bytes, file: &Path) -> Result<Header> {
        let corrupt = |reason: &str| Corrupt::new("log segment header", reason).at(file, 0);
        if bytes.len() < HEADER_BYTES as usize {
            return Err(corrupt("truncated header").into());
        }
        if !bytes.starts_with(MAGIC) {
            return Err(corrupt("bad magic number, expected TRFLLOG1").into());
        }
        if bytes[CHECKSUM_AT..HEADER_BYTES as usize] != crc32fast::hash(&bytes[..CHECKSUM_AT]).to_le_bytes() {
            return Err(corrupt("checksum mismatch").into());
        }

        let mut reader = Reader::new("log segment header", bytes.slice(MAGIC.len()..CHECKSUM_AT));
        let found = reader.u32()?;
        if found != VERSION {
            let what = "log segment";
            return Err(Error::Version { what, file: file.to_owned(), found, oldest: VERSION, newest: VERSION });
        }

        let cluster = uuid::Uuid::from_bytes(reader.array()?);
        let node = NodeId(reader.u32()?);
        let bits = reader.u8()?;
        let vnode_bits = VnodeBits::new(bits).ok_or_else(|| corrupt("vnode count out of range"))?;
        let owner = Identity { cluster, node, vnode_bits };
        Ok(Header { owner, segment: reader.u64()?, capacity: reader.u64()? })
    }

    /// Checks that the header is of segment `number` of `owner`.
    pub(super) fn check(&self, owner: Identity, number: u64, file: &Path) -> Result<()> {
        if self.owner != owner {
            let directory = file.parent().unwrap_or(file).to_owned();
            return Err(Error::WrongDirectory {
                directory,
                found: describe_owner(self.owner),
                expected: describe_owner(owner),
            });
        }
        if self.segment != number {
            let reason = format!("the header is for segment {}, but the file name says {number}", self.segment);
            return Err(Corrupt::new("log segment header", reason).at(file, 0).into());
        }
        Ok(())
    }
}

fn describe_owner(owner: Identity) -> String {
    format!("node {} of cluster {} with {} vnodes", owner.node, owner.cluster, owner.vnode_bits.count())
}

/// Appends the frame of a mark that will be written at `at`. It states that everything before `synced` is already
/// durable.
pub(super) fn put_mark(out: &mut Vec<u8>, at: Position, synced: Position) {
    let mut payload = [0; MARK_PAYLOAD_BYTES];
    payload[0] = MARK;
    payload[1..9].copy_from_slice(&synced.segment.to_le_bytes());
    payload[9..].copy_from_slice(&synced.offset.to_le_bytes());
    put_frame(out, at.salt(), &payload);
}

/// Decodes the synced position from the mark at `at`. It is never after the mark itself.
pub(super) fn read_mark(payload: &Bytes, at: Position) -> Result<Position> {
    let mut reader = Reader::new("log mark", payload.slice(1..));
    let synced = Position { segment: reader.u64()?, offset: reader.u64()? };
    reader.end()?;
    if synced > at {
        return Err(reader.corrupt("the synced position is after the mark itself").into());
    }
    Ok(synced)
}

/// Whether a mark in `bytes`, which begin at position `start`, shows that the log was synced past `beyond`.
///
/// The records in between may be damaged, so every offset is tried. A mark starts with a fixed four-byte length, which
/// reduces this to a search for one byte in a mostly empty file.
pub(super) fn finds_mark_beyond(bytes: &Bytes, start: Position, beyond: Position) -> bool {
    let length = (MARK_PAYLOAD_BYTES as u32).to_le_bytes();
    let mut at = 0;
    while let Some(found) = bytes.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == length[0])) {
        at += found;
        if bytes[at..].starts_with(&length) {
            let place = start.plus(at);
            if let Framed::Whole(payload, _) = read_frame(&bytes.slice(at..), place.salt())
                && payload[0] == MARK
                && read_mark(&payload, place).is_ok_and(|synced| synced > beyond)
            {
                return true;
            }
        }
        at += 1;
    }
    false
}
