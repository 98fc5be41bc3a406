//! The bytes of a link between nodes: a preamble, then messages that are prefixed with their lengths.

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use trefoil_proto::v1::PeerMessage;

/// Opens each direction of a link. Its first byte distinguishes it from TLS and HTTP/2, which share the port.
pub const PREAMBLE: &[u8] = b"TRFLINK1";

/// Closes one direction of a link cleanly. Unlike a half-closed socket, it passes through every proxy.
pub const END: [u8; HEADER_BYTES] = [0xff; HEADER_BYTES];

const HEADER_BYTES: usize = 4;

/// The frame at the start of a buffer.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// An encoded [`PeerMessage`].
    Message(Bytes),
    /// The sender has finished.
    End,
    /// The buffer must grow to this many bytes first.
    Incomplete(usize),
}

/// Appends the frame of `message`.
pub fn put_frame(out: &mut Vec<u8>, message: &PeerMessage) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    message.encode(out).expect("a vector grows as needed");
    let length = (out.len() - start - HEADER_BYTES) as u32;
    out[start..start + HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Removes the first message from `buffer` if it is complete. A message longer than `bytes_max` is refused as soon as
/// its header has arrived.
pub fn take_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Frame, String> {
    let Some(&header) = buffer.first_chunk::<HEADER_BYTES>() else { return Ok(Frame::Incomplete(HEADER_BYTES)) };
    let length = u32::from_le_bytes(header) as usize;
    if header == END {
        Ok(Frame::End)
    } else if length > bytes_max {
        Err(format!("a message of a link is {length} bytes; the limit is {bytes_max}"))
    } else if buffer.len() < HEADER_BYTES + length {
        Ok(Frame::Incomplete(HEADER_BYTES + length))
    } else {
        buffer.advance(HEADER_BYTES);
        Ok(Frame::Message(buffer.split_to(length).freeze()))
    }
}
