//! The incoming side of a connection: its buffer and its decoder.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use trefoil_cql::native::{Decoder, Envelope, Fault};

use crate::coordinate::cql::out_of_memory;
use crate::memory::Buffered;

/// The usual size of the buffer, in bytes.
const BUFFER_BYTES: usize = 32 << 10;

/// A read has room for at least this many bytes.
const ROOM_BYTES_MIN: usize = 2 << 10;

/// The buffer grows by at most this factor at once.
const GROWTH_MAX: usize = 4;

/// The bytes that have arrived and are not yet split into envelopes.
#[derive(Default)]
pub(super) struct Input {
    pub(super) decoder: Decoder,
    buffer: BytesMut,
    /// Accounts for the memory of the request that is arriving. Set after the handshake.
    pub(super) incomplete: Option<Buffered>,
}

impl Input {
    /// The next envelope, if all of it has arrived. An envelope for which the node has no memory is refused as soon as
    /// its header arrives.
    pub(super) fn decode(&mut self) -> Result<Option<Envelope>, Fault> {
        let next = self.decoder.next(&mut self.buffer);
        if let Some(incomplete) = &mut self.incomplete
            && !incomplete.admit(self.decoder.incomplete_bytes())
            && next.is_ok()
            && let Some(fault) = self.decoder.refuse_incomplete(&out_of_memory())
        {
            return Err(fault);
        }

        // The rest of the buffer would keep a large request in memory after its answer.
        if matches!(&next, Ok(Some(envelope)) if envelope.body.len() > BUFFER_BYTES.max(self.buffer.len())) {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        next
    }

    /// Waits for more bytes. Returns false at the end of the stream.
    pub(super) async fn fill(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> io::Result<bool> {
        let length = self.buffer.len();
        let capacity = self.buffer.capacity();
        // The buffer grows with the bytes that arrive, not only with the length that a header claims, and shrinks when
        // it is empty. It takes little of what follows a large request, because that would be copied again.
        if capacity - length < ROOM_BYTES_MIN || (length == 0 && capacity > BUFFER_BYTES) {
            let wanted = match self.decoder.incomplete_bytes() {
                body if body > length => (GROWTH_MAX * length).min(body + 2 * ROOM_BYTES_MIN),
                _ => 2 * length,
            };
            let mut buffer = BytesMut::with_capacity(BUFFER_BYTES.max(wanted));
            buffer.extend_from_slice(&self.buffer);
            self.buffer = buffer;
        }
        Ok(socket.read_buf(&mut self.buffer).await? > 0)
    }
}
