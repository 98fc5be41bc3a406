//! A link as plain frames on its socket, without HTTP/2.
//!
//! The task that handles a link's messages also reads them. A second task writes everything that is queued whenever it
//! runs, so requests that are ready together share a system call, and a single request is not delayed. TCP provides the
//! flow control: a side that stops reading leaves the messages in the other side's bounded queue.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::task::{JoinSet, yield_now};
use trefoil_convert::link_frames::{END, Frame, PREAMBLE, put_frame, take_frame};
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::convert::batch;
use trefoil_proto::v1::PeerMessage;

use super::compression::Method;
use super::packing::{Packer, Unpacker, malformed, packed_frame_bytes};
use super::queue::Outgoing;
use crate::net::connections::Io;
use crate::runtime::{eager, is_lane};

/// The usual size of the read buffer, in bytes. A retained record keeps its whole buffer in memory.
const BUFFER_BYTES: usize = 16 << 10;

/// The buffer space beyond the awaited frame, in bytes. A read that leaves some of it unused shows that the socket is
/// empty, which saves another read.
const SPARE_BYTES: usize = 2 << 10;

/// After reading this many bytes, a link yields to the lane's other sockets and to its own timers.
const TURN_BYTES: usize = 256 << 10;

/// The maximum size of the first message, in bytes.
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

/// A write takes no further message once it has this many bytes.
const WRITE_BYTES: usize = 64 << 10;

/// A thread that is not a lane hands the writer back to its task after this many bytes. A write counts as at least 1
/// KiB.
const BORROWED_BYTES: usize = 256 << 10;

/// How long the other side has to read the last frame and close the connection.
const LINGER: Duration = Duration::from_secs(5);

/// The reading half of a link. Dropping it also ends the writer, and closes the connection.
pub(super) struct FrameReader {
    socket: ReadHalf<Box<dyn Io>>,
    buffer: BytesMut,
    unpacker: Unpacker,
    /// The rest of the latest packed frame's content.
    unpacked: BytesMut,
    /// Bytes that were read or unpacked since the last yield.
    turn_bytes: usize,
    /// Set by every read, even of a part of a message.
    has_read: bool,
    writer: JoinSet<()>,
}

/// The writing half.
pub(super) struct FrameWriter(WriteHalf<Box<dyn Io>>);

pub(super) fn split(connection: Box<dyn Io>) -> (FrameReader, FrameWriter) {
    let (socket, writer) = tokio::io::split(connection);
    let reader = FrameReader {
        socket,
        buffer: BytesMut::new(),
        unpacker: Unpacker::default(),
        unpacked: BytesMut::new(),
        turn_bytes: 0,
        has_read: false,
        writer: JoinSet::new(),
    };
    (reader, FrameWriter(writer))
}

impl FrameReader {
    /// Starts the task that runs [`FrameWriter::send`]. A thread within [`eager::gather`] may run it too.
    pub(super) fn spawn_writer(&mut self, sending: impl Future<Output = ()> + Send + 'static) {
        self.writer.spawn(eager::run(Box::pin(sending)));
    }

    /// Reads the preamble and the first message.
    pub(super) async fn first(&mut self) -> Result<PeerMessage, String> {
        while self.buffer.len() < PREAMBLE.len() && PREAMBLE.starts_with(&self.buffer[..]) {
            self.fill(PREAMBLE.len()).await?;
        }
        if !self.buffer.starts_with(PREAMBLE) {
            return Err("the peer does not speak the link protocol; check its build and its [tls] settings".to_owned());
        }
        self.buffer.advance(PREAMBLE.len());

        loop {
            match take_frame(&mut self.buffer, HANDSHAKE_BYTES_MAX)? {
                Frame::Message(bytes) => return parse(bytes),
                Frame::End => return Ok(PeerMessage::default()),
                Frame::Incomplete(wanted) => self.fill(wanted).await?,
            }
        }
    }

    /// The next message, decompressed; `None` once the other side has finished. Cancelling this loses nothing.
    pub(super) async fn message(&mut self) -> Result<Option<PeerMessage>, String> {
        loop {
            match self.next_frame()? {
                Some(Frame::Message(bytes)) => return parse(bytes).and_then(batch::decompress).map(Some),
                Some(Frame::End) => return Ok(None),
                Some(Frame::Incomplete(wanted)) => self.fill(wanted).await?,
                None => self.yield_if_due().await,
            }
        }
    }

    /// Whether any bytes have arrived since the last call.
    pub(super) fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_read)
    }

    /// Discards input while the writer finishes, until the other side closes the connection. Closing it with unread
    /// input would reset it, and the last replies might never arrive.
    pub(super) async fn linger(self) {
        let (FrameReader { mut socket, mut writer, .. }, mut discarded) = (self, tokio::io::sink());
        let written = async {
            writer.join_next().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            _ = tokio::io::copy(&mut socket, &mut discarded) => {}
            () = written => {}
        }
    }

    /// Takes the next frame. `None` if that was a packed one, whose content comes next.
    fn next_frame(&mut self) -> Result<Option<Frame>, String> {
        if !self.unpacked.is_empty() {
            return self.next_unpacked().map(Some);
        }

        let buffered = self.buffer.len();
        let frame = match packed_frame_bytes(&self.buffer)? {
            None => Some(take_frame(&mut self.buffer, MESSAGE_BYTES_MAX)?),
            Some(bytes) if bytes > buffered => Some(Frame::Incomplete(bytes)),
            Some(bytes) => {
                self.unpacked = self.unpacker.unpack(&self.buffer[..bytes])?;
                self.buffer.advance(bytes);
                self.turn_bytes += self.unpacked.len();
                None
            }
        };

        // The rest of the buffer would keep a large frame in memory.
        if buffered - self.buffer.len() > BUFFER_BYTES {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Ok(frame)
    }

    fn next_unpacked(&mut self) -> Result<Frame, String> {
        let frame = take_frame(&mut self.unpacked, MESSAGE_BYTES_MAX)?;
        if matches!(frame, Frame::Incomplete(_)) {
            return Err(malformed(&"it ends inside a message"));
        }

        // Even an empty rest would keep the content in memory.
        if self.unpacked.is_empty() {
            self.unpacked = BytesMut::new();
        }
        Ok(frame)
    }

    async fn yield_if_due(&mut self) {
        if self.turn_bytes >= TURN_BYTES {
            self.turn_bytes = 0;
            yield_now().await;
        }
    }

    /// Reads once, into a buffer that can hold `wanted` bytes.
    async fn fill(&mut self, wanted: usize) -> Result<(), String> {
        self.yield_if_due().await;
        if self.buffer.is_empty() {
            // Moves back to the start of the buffer, which is still in the processor's cache, unless a message there is
            // in use.
            let _ = self.buffer.try_reclaim(BUFFER_BYTES);
        }
        if self.buffer.capacity() < wanted + SPARE_BYTES {
            let mut buffer = BytesMut::with_capacity(BUFFER_BYTES.max(wanted + SPARE_BYTES));
            buffer.extend_from_slice(&self.buffer);
            self.buffer = buffer;
        }

        let bytes = self.socket.read_buf(&mut self.buffer).await.map_err(|error| error.to_string())?;
        self.turn_bytes += bytes;
        self.has_read = true;
        if bytes == 0 { Err("the peer closed the connection".to_owned()) } else { Ok(()) }
    }
}

fn parse(message: Bytes) -> Result<PeerMessage, String> {
    PeerMessage::decode(message).map_err(|error| format!("a message of a link is malformed: {error}"))
}

impl FrameWriter {
    /// Writes until `outgoing` ends. If the connection fails, the reader fails too, and ends the link.
    pub(super) async fn send(mut self, outgoing: &mut Outgoing) {
        if let Err(error) = self.write_frames(outgoing).await {
            tracing::debug!(%error, "cannot write to a peer");
        }
    }

    async fn write_frames(&mut self, outgoing: &mut Outgoing) -> io::Result<()> {
        let mut buffer = PREAMBLE.to_vec();
        let mut borrowed_bytes = 0;
        let mut packer = Packer::default();
        let mut is_handshake = true;
        loop {
            let has_ended = poll_fn(|context| poll_frames(outgoing, &mut buffer, context)).await;
            let is_packed = outgoing.method == Method::Stream && !is_handshake;
            is_handshake = false;

            let replacement = if is_packed { packer.pack(&buffer).await? } else { packer.release(&buffer) };
            let bytes = replacement.as_ref().unwrap_or(&buffer);
            outgoing.meter.count(bytes.len());
            self.0.write_all(bytes).await?;
            self.0.flush().await?;
            if has_ended {
                return Ok(());
            }

            borrowed_bytes = if is_lane() { 0 } else { borrowed_bytes + buffer.len().max(1 << 10) };
            buffer.clear();
            buffer.shrink_to(2 * WRITE_BYTES);
            // Otherwise a log thread would keep writing here while the lane refills the queue, and would insert no
            // records.
            if borrowed_bytes >= BORROWED_BYTES {
                borrowed_bytes = 0;
                yield_now().await;
            }
        }
    }
}

/// Adds the queued messages to `buffer`, and is ready if that has any bytes. Returns whether the stream has ended.
fn poll_frames(outgoing: &mut Outgoing, buffer: &mut Vec<u8>, context: &Context<'_>) -> Poll<bool> {
    while buffer.len() < WRITE_BYTES {
        match outgoing.poll_message(context) {
            Poll::Ready(Some(message)) => put_frame(buffer, &message),
            Poll::Ready(None) => {
                buffer.extend_from_slice(&END);
                return Poll::Ready(true);
            }
            Poll::Pending if buffer.is_empty() => return Poll::Pending,
            Poll::Pending => break,
        }
    }
    Poll::Ready(false)
}

#[cfg(test)]
mod tests;
