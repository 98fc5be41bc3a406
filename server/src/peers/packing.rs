//! Packed frames: the frames of one write to a link, as the next blocks of that direction's zstd stream.
//!
//! Plain frames may come between them and do not enter the stream, so the writer decides anew for every write.

use std::io;

use bytes::{Buf, BytesMut};
use tokio::task::yield_now;
use trefoil_proto::MESSAGE_BYTES_MAX;
use zstd::stream::raw::{CParameter, DParameter, Decoder, Encoder, InBuffer, Operation, OutBuffer};

const HEADER_BYTES: usize = 4;

/// The two highest bits of a packed frame's header. The others are its length.
const PACKED: u32 = 0b10 << 30;
const LENGTH_MASK: u32 = (1 << 30) - 1;

/// The most bytes in a packed frame, before and after compression: the largest message, and those written with it.
const CONTENT_BYTES_MAX: usize = MESSAGE_BYTES_MAX + (256 << 10);

const LEVEL: i32 = 1;

/// A window of 32 KiB. The memory of both sides grows with it.
const WINDOW_LOG: u32 = 15;

/// Shorter writes, such as a single acknowledgement, are not worth compressing.
const PACKED_BYTES_MIN: usize = 96;

/// After compressing this many bytes of one write, the writer yields to other tasks.
const TURN_BYTES: usize = 128 << 10;

/// Compression is evaluated after each run of this many input bytes, and pauses unless it has saved a fifth of them.
const JUDGED_BYTES: usize = 32 << 10;
const SAVING_MIN_DIVISOR: usize = 5;

/// A pause lasts for this multiple of the evaluated bytes, up to a limit.
const PAUSE_FACTOR: usize = 15;
const PAUSE_BYTES_MAX: usize = 16 << 20;

/// The writing side of a stream.
#[derive(Default)]
pub(super) struct Packer {
    encoder: Option<Encoder<'static>>,
    /// The bytes before and after compression since the last evaluation.
    plain_bytes: usize,
    packed_bytes: usize,
    /// The bytes that remain to be sent uncompressed.
    pause_bytes: usize,
}

impl Packer {
    /// Returns the packed frame to send in place of `frames`, or `None` if they are better sent uncompressed.
    pub(super) async fn pack(&mut self, frames: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if self.pause_bytes > 0 || frames.len() < PACKED_BYTES_MIN {
            self.pause_bytes = self.pause_bytes.saturating_sub(frames.len());
            return Ok(None);
        }
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder,
            unset => unset.insert(new_encoder()?),
        };

        let mut packed = Vec::with_capacity(2 * HEADER_BYTES + zstd::zstd_safe::compress_bound(frames.len()));
        packed.extend_from_slice(&[0; HEADER_BYTES]);
        prost::encode_length_delimiter(frames.len(), &mut packed).map_err(io::Error::other)?;
        for (number, part) in frames.chunks(TURN_BYTES).enumerate() {
            if number > 0 {
                yield_now().await;
            }
            compress(encoder, part, &mut packed)?;
        }
        let header = PACKED | (packed.len() - HEADER_BYTES) as u32;
        packed[..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());

        self.judge(frames.len(), packed.len());
        Ok(Some(packed))
    }

    /// Ends the stream, if there is one. Returns `frames`, preceded by the frame that makes the reader free its side
    /// too.
    pub(super) fn release(&mut self, frames: &[u8]) -> Option<Vec<u8>> {
        self.encoder.take().map(|_| [&PACKED.to_le_bytes()[..], frames].concat())
    }

    fn judge(&mut self, plain_bytes: usize, packed_bytes: usize) {
        self.plain_bytes += plain_bytes;
        self.packed_bytes += packed_bytes;
        if self.plain_bytes < JUDGED_BYTES {
            return;
        }

        if self.packed_bytes > self.plain_bytes - self.plain_bytes / SAVING_MIN_DIVISOR {
            self.pause_bytes = PAUSE_BYTES_MAX.min(PAUSE_FACTOR * self.plain_bytes);
        }
        self.plain_bytes = 0;
        self.packed_bytes = 0;
    }
}

fn new_encoder() -> io::Result<Encoder<'static>> {
    let mut encoder = Encoder::new(LEVEL)?;
    encoder.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
    Ok(encoder)
}

/// Appends the blocks of all of `part`.
fn compress(encoder: &mut Encoder<'static>, part: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let mut input = InBuffer::around(part);
    loop {
        let written = out.len();
        let mut output = OutBuffer::around_pos(out, written);
        encoder.run(&mut input, &mut output)?;
        if input.pos() == part.len() && encoder.flush(&mut output)? == 0 {
            return Ok(());
        }
        out.reserve(TURN_BYTES);
    }
}

/// The size of the frame that `buffer` begins with, if its header is complete and says that it is packed.
pub(super) fn packed_frame_bytes(buffer: &[u8]) -> Result<Option<usize>, String> {
    let header = buffer.first_chunk().map_or(0, |header| u32::from_le_bytes(*header));
    if header & !LENGTH_MASK != PACKED {
        return Ok(None);
    }
    Ok(Some(HEADER_BYTES + within_limit((header & LENGTH_MASK) as usize)?))
}

/// The reading side of a stream.
#[derive(Default)]
pub(super) struct Unpacker {
    decoder: Option<Decoder<'static>>,
}

impl Unpacker {
    /// The content of a frame of the size that [`packed_frame_bytes`] has returned.
    pub(super) fn unpack(&mut self, mut frame: &[u8]) -> Result<BytesMut, String> {
        frame.advance(HEADER_BYTES);
        if frame.is_empty() {
            self.decoder = None;
            return Ok(BytesMut::new());
        }

        let length = within_limit(prost::decode_length_delimiter(&mut frame).map_err(|error| malformed(&error))?)?;
        let decoder = match &mut self.decoder {
            Some(decoder) => decoder,
            unset => unset.insert(new_decoder().map_err(|error| format!("cannot decompress a link: {error}"))?),
        };

        // The spare byte shows content beyond the declared length.
        let mut content = BytesMut::zeroed(length + 1);
        let status = decoder.run_on_buffers(frame, &mut content).map_err(|error| malformed(&error))?;
        if status.bytes_read != frame.len() || status.bytes_written != length {
            return Err(malformed(&format!("it does not hold the {length} bytes that it declares")));
        }
        content.truncate(length);
        Ok(content)
    }
}

fn new_decoder() -> io::Result<Decoder<'static>> {
    let mut decoder = Decoder::new()?;
    decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))?;
    Ok(decoder)
}

fn within_limit(bytes: usize) -> Result<usize, String> {
    if bytes > CONTENT_BYTES_MAX {
        return Err(format!("a packed frame of a link holds {bytes} bytes; the limit is {CONTENT_BYTES_MAX}"));
    }
    Ok(bytes)
}

pub(super) fn malformed(reason: &dyn std::fmt::Display) -> String {
    format!("a packed frame of a link is malformed: {reason}")
}

#[cfg(test)]
mod tests;
