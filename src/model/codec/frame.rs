//! Frames: `length u32 | crc32 u32 | payload`.
//!
//! The checksum covers a salt, the length and the payload, in that order, with both numbers little-endian. The salt
//! binds a frame to its location, so that a frame from another file or offset is rejected. A payload is never empty, so
//! zero-filled space never looks like a frame.

use bytes::Bytes;

/// Bytes before the payload.
pub const FRAME_HEADER_BYTES: usize = 8;

/// Appends a frame around `payload`, which is not empty.
pub fn put_frame(out: &mut Vec<u8>, salt: u64, payload: &[u8]) {
    debug_assert!(!payload.is_empty(), "an empty frame looks like unwritten bytes");
    let length =
        u32::try_from(payload.len()).expect("what is framed fits a file, whose writer bounds it far below 4 GiB");

    out.reserve(FRAME_HEADER_BYTES + payload.len());
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&checksum(salt, length, payload).to_le_bytes());
    out.extend_from_slice(payload);
}

/// The result of reading a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Framed {
    /// An intact frame: its payload, and its total length in bytes.
    Whole(Bytes, usize),
    /// Eight zero bytes: nothing was written here.
    Empty,
    /// The frame is truncated or fails its checksum. Only the caller can decide whether that is a torn write or
    /// corruption.
    Broken(&'static str),
}

/// The length of the frame at the beginning of `bytes` according to its header. If the header is incomplete, returns
/// the length of a header.
pub fn claimed_bytes(bytes: &[u8]) -> u64 {
    let length = bytes
        .first_chunk::<FRAME_HEADER_BYTES>()
        .map_or(0, |[l0, l1, l2, l3, ..]| u32::from_le_bytes([*l0, *l1, *l2, *l3]));
    FRAME_HEADER_BYTES as u64 + u64::from(length)
}

/// Reads the frame at the beginning of `bytes`. The payload shares their memory.
pub fn read_frame(bytes: &Bytes, salt: u64) -> Framed {
    let Some((header, rest)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else {
        return Framed::Broken("truncated frame header");
    };
    if *header == [0; FRAME_HEADER_BYTES] {
        return Framed::Empty;
    }

    let [l0, l1, l2, l3, c0, c1, c2, c3] = *header;
    let length = u32::from_le_bytes([l0, l1, l2, l3]);
    if length == 0 {
        return Framed::Broken("empty frame");
    }
    let Some(payload) = usize::try_from(length).ok().and_then(|length| rest.get(..length)) else {
        return Framed::Broken("truncated frame");
    };

    if checksum(salt, length, payload) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Framed::Broken("checksum mismatch");
    }
    Framed::Whole(bytes.slice_ref(payload), FRAME_HEADER_BYTES + payload.len())
}

fn checksum(salt: u64, length: u32, payload: &[u8]) -> u32 {
    let mut bound = [0; 12];
    bound[..8].copy_from_slice(&salt.to_le_bytes());
    bound[8..].copy_from_slice(&length.to_le_bytes());

    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bound);
    hasher.update(payload);
    hasher.finalize()
}
