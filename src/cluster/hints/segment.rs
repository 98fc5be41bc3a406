//! One segment file of a hint log.
//!
//! ```text
//! file      header | frame | frame | ...            named <number, 20 digits>.hints; frames as in codec/frame.rs
//! header    TRFLHNT1 | version u32 | cluster 16 bytes | node u32 | vnode bits u8 | target u32 | segment u64
//!           | made at i64 (µs since 1970) | end of the segment before u64 | crc32 of all this u32
//! frame     salt: segment << 32 ^ offset of the frame
//! payload   01 hint: written at i64 | keyspace u32 | vnode u32 | record (codec/record.rs)
//!           fe mark: synced u64: the bytes before it were durable when it was written
//! ```
//!
//! A segment's end is recorded in the next segment's header, once it is durable, so nothing has to be written to a file
//! whose sync has failed. The last segment ends at its last readable frame, unless a later mark or the file `durable`
//! (progress.rs) shows that more had been synced.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use trefoil_model::codec::frame::{FRAME_HEADER_BYTES, Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, Error, Identity, KeyspaceId, NodeId, Result, Vnode, VnodeBits};

use super::{Hint, Place, Stored};

const MAGIC: &[u8; 8] = b"TRFLHNT1";
const VERSION: u32 = 1;

/// The size of the header, which is also the offset of the first frame.
pub(super) const HEADER_BYTES: u64 = 65;

const CHECKSUM_AT: usize = HEADER_BYTES as usize - 4;

const HINT: u8 = 1;
const MARK: u8 = 254;
const MARK_PAYLOAD_BYTES: usize = 9;

/// The size of a hint's frame, excluding its record.
pub(super) const HINT_OVERHEAD_BYTES: usize = FRAME_HEADER_BYTES + 17;

/// The size of a mark's frame.
pub(super) const MARK_BYTES: u64 = (FRAME_HEADER_BYTES + MARK_PAYLOAD_BYTES) as u64;

/// The maximum size of a segment file. A larger file was not written by this code.
pub(super) const FILE_BYTES_MAX: u64 = 128 << 20;

/// The header at the start of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// The node that stores the hints.
    pub(super) owner: Identity,
    /// The node that the hints are for.
    pub(super) target: NodeId,
    /// The segment's number.
    pub(super) segment: u64,
    /// When the segment was created. None of its hints is older.
    pub(super) made_at_us: i64,
    /// The end offset of the previous segment, or 0 if there is none or its end is uncertain.
    pub(super) end_before: u64,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES as usize);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(self.owner.cluster.as_bytes());
        out.extend_from_slice(&self.owner.node.0.to_le_bytes());
        out.push(self.owner.vnode_bits.bits());
        out.extend_from_slice(&self.target.0.to_le_bytes());
        out.extend_from_slice(&self.segment.to_le_bytes());
        out.extend_from_slice(&self.made_at_us.to_le_bytes());
        out.extend_from_slice(&self.end_before.to_le_bytes());
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out
    }

    /// Decodes the header at the start of `bytes`. `file` is the path for error messages.
    pub(super) fn decode(bytes: &Bytes, file: &Path) -> Result<Header> {
        let corrupt = |reason: &str| Error::from(Corrupt::new("hint segment", reason).at(file, 0));
        let Some(header) = bytes.get(..HEADER_BYTES as usize) else {
            return Err(corrupt("truncated header"));
        };
        if !header.starts_with(MAGIC) {
            return Err(corrupt("bad magic number, expected TRFLHNT1"));
        }
        if header[CHECKSUM_AT..] != crc32fast::hash(&header[..CHECKSUM_AT]).to_le_bytes() {
            return Err(corrupt("checksum mismatch"));
        }

        let mut reader = Reader::new("hint segment", bytes.slice(MAGIC.len()..CHECKSUM_AT));
        let found = reader.u32()?;
        if found != VERSION {
            let what = "hint segment";
            return Err(Error::Version { what, file: file.to_owned(), found, oldest: VERSION, newest: VERSION });
        }

        let cluster = uuid::Uuid::from_bytes(reader.array()?);
        let node = NodeId(reader.u32()?);
        let vnode_bits = VnodeBits::new(reader.u8()?).ok_or_else(|| corrupt("vnode count out of range"))?;
        let owner = Identity { cluster, node, vnode_bits };
        let target = NodeId(reader.u32()?);
        let segment = reader.u64()?;
        let made_at_us = reader.i64()?;
        let end_before = reader.u64()?;
        reader.end()?;
        Ok(Header { owner, target, segment, made_at_us, end_before })
    }

    /// Fails unless this is the header of segment `number` in the log that `owner` keeps for `target`. `file` is the
    /// path for error messages.
    pub(super) fn check(&self, owner: Identity, target: NodeId, number: u64, file: &Path) -> Result<()> {
        if (self.owner, self.target, self.segment) == (owner, target, number) {
            return Ok(());
        }
        let Header { owner: Identity { cluster, node, .. }, target, segment, .. } = self;
        let reason =
            format!("the header is for segment {segment} of node {node} in cluster {cluster}, with hints for {target}");
        Err(Corrupt::new("hint segment", reason).at(file, 0).into())
    }
}

/// Parses the segment number from a file name with the given ending. Returns `None` for any other name.
pub(super) fn number_of(name: &str, ending: &str) -> Option<u64> {
    let number = name.strip_suffix(ending)?;
    number.parse().ok().filter(|parsed| format!("{parsed:020}") == number && *parsed > 0)
}

/// The file name suffix of a segment.
pub(super) const ENDING: &str = ".hints";
/// The file name suffix of a segment that was set aside as damaged.
pub(super) const DAMAGED: &str = ".damaged";

pub(super) fn path(directory: &Path, number: u64, ending: &str) -> PathBuf {
    directory.join(format!("{number:020}{ending}"))
}

/// Appends the frame of a hint that will be written at position `at`.
pub(super) fn put_hint(out: &mut Vec<u8>, at: Place, hint: &Hint) {
    let mut payload = Vec::with_capacity(17 + hint.record.len());
    payload.push(HINT);
    payload.extend_from_slice(&hint.written_at_us.to_le_bytes());
    payload.extend_from_slice(&hint.keyspace.0.to_le_bytes());
    payload.extend_from_slice(&hint.vnode.0.to_le_bytes());
    payload.extend_from_slice(&hint.record);
    put_frame(out, at.salt(), &payload);
}

/// Appends the frame of a mark that will be written at position `at`.
pub(super) fn put_mark(out: &mut Vec<u8>, at: Place, synced: u64) {
    let mut payload = [0; MARK_PAYLOAD_BYTES];
    payload[0] = MARK;
    payload[1..].copy_from_slice(&synced.to_le_bytes());
    put_frame(out, at.salt(), &payload);
}

/// The decoded content of a frame.
pub(super) enum Payload {
    Hint(Hint),
    Mark(u64),
}

/// Decodes the payload of the frame that starts at `at`.
pub(super) fn read_payload(payload: Bytes, at: Place) -> Result<Payload> {
    let mut reader = Reader::new("hint", payload);
    match reader.u8()? {
        HINT => {
            let written_at_us = reader.i64()?;
            let keyspace = KeyspaceId(reader.u32()?);
            let vnode = Vnode(reader.u32()?);
            let record = reader.rest();
            if record.is_empty() {
                return Err(reader.corrupt("the hint has no record").into());
            }
            Ok(Payload::Hint(Hint { written_at_us, keyspace, vnode, record }))
        }
        MARK => {
            let synced = reader.u64()?;
            reader.end()?;
            if synced > at.offset {
                return Err(reader.corrupt("the synced position is after the mark itself").into());
            }
            Ok(Payload::Mark(synced))
        }
        other => Err(reader.corrupt(format!("unknown kind {other:02x}")).into()),
    }
}

/// The result of scanning the frames of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Walk {
    /// The offset just after the last readable frame.
    pub(super) end: u64,
    /// The highest offset that a mark proves to have been synced.
    pub(super) synced: u64,
    /// Why the scan stopped early, or `None` if it consumed all bytes.
    pub(super) broken: Option<&'static str>,
}

/// Scans the frames of segment `number`, calling `on_hint` for each hint. `bytes` starts at offset `start` of the
/// segment.
pub(super) fn walk(bytes: &Bytes, number: u64, start: u64, on_hint: &mut dyn FnMut(Stored)) -> Walk {
    let mut walk = Walk { end: start, synced: HEADER_BYTES, broken: None };
    loop {
        let rest = bytes.slice((walk.end - start) as usize..);
        if rest.is_empty() {
            return walk;
        }

        let at = Place { segment: number, offset: walk.end };
        let (payload, length) = match read_frame(&rest, at.salt()) {
            Framed::Whole(payload, length) => (payload, length),
            Framed::Empty => return Walk { broken: Some("unwritten space"), ..walk },
            Framed::Broken(reason) => return Walk { broken: Some(reason), ..walk },
        };

        let end = walk.end + length as u64;
        match read_payload(payload, at) {
            Ok(Payload::Hint(hint)) => on_hint(Stored { end: Place { offset: end, ..at }, hint }),
            Ok(Payload::Mark(synced)) => walk.synced = walk.synced.max(synced),
            Err(_) => return Walk { broken: Some("the frame is neither a hint nor a mark"), ..walk },
        }
        walk.end = end;
    }
}

/// Whether a segment whose end no later header records has lost synced data. `read` is the result of scanning it, and
/// `noted` is the offset up to which it is known to have been synced.
pub(super) fn is_cut_short(bytes: &Bytes, number: u64, read: &Walk, noted: u64) -> bool {
    read.end < noted || (read.broken.is_some() && finds_mark_beyond(bytes, number, read.end, read.end))
}

/// Whether a mark after offset `start` shows that the segment was synced past offset `beyond`. The bytes in between may
/// be damaged, so every offset is tried.
fn finds_mark_beyond(bytes: &Bytes, number: u64, start: u64, beyond: u64) -> bool {
    let length = (MARK_PAYLOAD_BYTES as u32).to_le_bytes();
    let mut at = start as usize;
    while let Some(found) = bytes.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == length[0])) {
        at += found;
        if bytes[at..].starts_with(&length) {
            let place = Place { segment: number, offset: at as u64 };
            if let Framed::Whole(payload, _) = read_frame(&bytes.slice(at..), place.salt())
                && let Ok(Payload::Mark(synced)) = read_payload(payload, place)
                && synced > beyond
            {
                return true;
            }
        }
        at += 1;
    }
    false
}
