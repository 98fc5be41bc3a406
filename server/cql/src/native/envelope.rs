//! The header that precedes every message, and the protocol versions.

use bytes::{BufMut, Bytes, BytesMut};

/// The size of a header.
pub(super) const HEADER_BYTES: usize = 9;

/// Set in the version byte of a response.
pub(super) const RESPONSE: u8 = 0x80;

/// The flags of a header.
pub(super) mod flag {
    pub const COMPRESSED: u8 = 0x01;
    pub const TRACING: u8 = 0x02;
    pub const CUSTOM_PAYLOAD: u8 = 0x04;
    pub const WARNINGS: u8 = 0x08;
}

/// The version that a connection speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtocolVersion {
    /// Version 3, which has no unset values, warnings or custom payloads, and fewer types and error codes.
    V3 = 3,
    /// Version 4.
    V4 = 4,
    /// Version 5, which adds checksummed segments.
    V5 = 5,
}

/// A request whose body is decompressed but not yet parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The version of the connection, which decides the layout of the body.
    pub version: ProtocolVersion,
    /// The ID that the response repeats.
    pub stream: i16,
    /// The flags of the header.
    pub flags: u8,
    /// The kind of message.
    pub opcode: u8,
    /// The message.
    pub body: Bytes,
}

impl ProtocolVersion {
    pub(super) fn from_number(number: u8) -> Option<ProtocolVersion> {
        [Self::V3, Self::V4, Self::V5].into_iter().find(|version| *version as u8 == number)
    }
}

impl Envelope {
    /// Whether the client asks for a trace.
    pub fn is_traced(&self) -> bool {
        self.flags & flag::TRACING != 0
    }
}

/// The body length in the header at the start of `bytes`, if the header is complete.
pub(super) fn body_length(bytes: &[u8]) -> Option<usize> {
    let [.., a, b, c, d] = *bytes.first_chunk::<HEADER_BYTES>()?;
    Some(u32::from_be_bytes([a, b, c, d]) as usize)
}

/// Appends a response: its header, then the body that `write` appends.
pub(super) fn put_response(
    out: &mut BytesMut,
    version: u8,
    flags: u8,
    stream: i16,
    opcode: u8,
    write: impl FnOnce(&mut BytesMut),
) {
    let [high, low] = stream.to_be_bytes();
    out.put_slice(&[RESPONSE | version, flags, high, low, opcode, 0, 0, 0, 0]);
    let start = out.len();
    write(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}
