//! The incoming side of a connection: its buffer and its decoder.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use trefoil_cql::native::{Decoder, Envelope, Fault};

/// The usual size of the buffer, in bytes.
const BUFFER_BYTES: usize = 32 << 10;

/// A read has room for at least this many bytes.
const ROOM_BYTES_MIN: usize = 2 << 10;

/// Bytes that have arrived and are not yet cut into envelopes.
#[derive(Default)]
pub(super) struct Input {
    pub(super) decoder: Decoder,
    buffer: BytesMut,
}

impl Input {
    /// The next envelope, if all of it has arrived.
    pub(super) fn decode(&mut self) -> Result<Option<Envelope>, Fault> {
        self.decoder.next(&mut self.buffer)
    }

    /// Waits for more bytes. Returns false at the end of the stream.
    pub(super) async fn fill(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> io::Result<bool> {
        let (length, capacity) = (self.buffer.len(), self.buffer.capacity());
        // It grows with the bytes that arrive, not with the length that a header claims, and shrinks when it is empty.
        if capacity - length < ROOM_BYTES_MIN || (length == 0 && capacity > BUFFER_BYTES) {
            let mut buffer = BytesMut::with_capacity(BUFFER_BYTES.max(2 * length));
            buffer.extend_from_slice(&self.buffer);
            self.buffer = buffer;
        }
        Ok(socket.read_buf(&mut self.buffer).await? > 0)
    }
}
