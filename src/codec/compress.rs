//! Block compression: lz4, if it makes the block smaller.
//!
//! ```text
//! block   kind u8 (0 stored, 1 lz4) | uncompressed length varint | the bytes, or their lz4 block
//! ```
//!
//! A block does not store its compressed length: the caller knows it, and verifies the checksum first. The encoding is
//! not canonical, because lz4 can represent the same data in several ways.

use bytes::{Bytes, BytesMut};
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use super::varint::{Cursor, put_varint};
use crate::Result;

const STORED: u8 = 0;
const LZ4: u8 = 1;

/// A [`Compressor`] judges blocks from this size on, in bytes. Smaller ones say little about the data.
const JUDGED_BYTES_MIN: usize = 4 << 10;

/// Such a block is stored as it is unless lz4 saves this fraction of it. Readers then need no second buffer.
const SAVING_MIN_DIVISOR: usize = 16;

/// For every so many failures in a row, one more block is not tried after each, up to [`SKIPPED_MAX`].
const FAILURES_PER_SKIP: u32 = 4;
const SKIPPED_MAX: u32 = 7;

/// Writes the consecutive blocks of a file, and spends little on data that does not compress.
#[derive(Default)]
pub(crate) struct Compressor {
    failures: u32,
    to_skip: u32,
}

impl Compressor {
    /// Appends `body` as a block.
    pub(crate) fn put(&mut self, out: &mut Vec<u8>, body: &[u8]) {
        if body.len() < JUDGED_BYTES_MIN {
            put_block(out, body);
        } else if self.to_skip > 0 {
            self.to_skip -= 1;
            put_stored(out, body);
        } else if put_compressed(out, body, body.len() - body.len() / SAVING_MIN_DIVISOR) {
            self.failures = 0;
        } else {
            self.failures = (self.failures + 1).min(FAILURES_PER_SKIP * SKIPPED_MAX);
            self.to_skip = self.failures / FAILURES_PER_SKIP;
            put_stored(out, body);
        }
    }
}

/// Appends `body` as a block.
pub fn put_block(out: &mut Vec<u8>, body: &[u8]) {
    if !put_compressed(out, body, body.len()) {
        put_stored(out, body);
    }
}

fn put_stored(out: &mut Vec<u8>, body: &[u8]) {
    out.push(STORED);
    put_varint(out, body.len() as u64);
    out.extend_from_slice(body);
}

/// Appends a compressed block if lz4 needs fewer than `below_bytes`, and returns whether it did.
fn put_compressed(out: &mut Vec<u8>, body: &[u8], below_bytes: usize) -> bool {
    let kind = out.len();
    out.push(LZ4);
    put_varint(out, body.len() as u64);
    let start = out.len();
    out.resize(start + get_maximum_output_size(body.len()), 0);
    let length = compress_into(body, &mut out[start..]).ok().filter(|length| *length < below_bytes);
    out.truncate(length.map_or(kind, |length| start + length));
    length.is_some()
}

/// The body of a block, of at most `max_bytes`; stored bodies share the block's memory.
pub fn read_block(block: Bytes, max_bytes: usize) -> Result<Bytes> {
    match Packed::read(&block, max_bytes)? {
        Packed::Stored(body) => Ok(block.slice_ref(body)),
        Packed::Lz4(packed) => {
            let mut body = vec![0; packed.length];
            packed.decompress(&mut body)?;
            Ok(Bytes::from(body))
        }
    }
}

/// The same in memory that is there already: `body` holds it afterwards, and nothing else.
pub fn read_block_into(block: &[u8], max_bytes: usize, body: &mut BytesMut) -> Result<()> {
    match Packed::read(block, max_bytes)? {
        Packed::Stored(stored) => {
            body.clear();
            body.extend_from_slice(stored);
            Ok(())
        }
        Packed::Lz4(packed) => {
            body.resize(packed.length, 0);
            packed.decompress(body)
        }
    }
}

/// A block taken apart.
enum Packed<'a> {
    Stored(&'a [u8]),
    Lz4(Lz4<'a>),
}

struct Lz4<'a> {
    cursor: Cursor<'a>,
    /// Of the body.
    length: usize,
}

impl Packed<'_> {
    fn read(block: &[u8], max_bytes: usize) -> Result<Packed<'_>> {
        let mut cursor = Cursor::new("block", block);
        let kind = cursor.u8()?;
        let length = cursor.varint()?;
        let Some(length) = usize::try_from(length).ok().filter(|length| *length <= max_bytes) else {
            return Err(cursor
                .corrupt(format!("uncompressed length {length} exceeds the limit of {max_bytes} bytes"))
                .into());
        };
        match kind {
            STORED if cursor.remaining() == length => Ok(Packed::Stored(cursor.take(length)?)),
            STORED => Err(cursor
                .corrupt(format!("stored length is {} bytes, but the header says {length}", cursor.remaining()))
                .into()),
            LZ4 if cursor.remaining() < length => Ok(Packed::Lz4(Lz4 { cursor, length })),
            LZ4 => Err(cursor.corrupt("the compressed block is not smaller than its content").into()),
            _ => Err(cursor.corrupt(format!("unknown block kind {kind:02x}")).into()),
        }
    }
}

impl Lz4<'_> {
    /// Fills `body`, which is as long as it must be.
    fn decompress(mut self, body: &mut [u8]) -> Result<()> {
        let data = self.cursor.take(self.cursor.remaining())?;
        match decompress_into(data, body) {
            Ok(written) if written == self.length => Ok(()),
            Ok(written) => Err(self
                .cursor
                .corrupt(format!("decompressed length is {written} bytes, but the header says {}", self.length))
                .into()),
            Err(error) => Err(self.cursor.corrupt(format!("lz4: {error}")).into()),
        }
    }
}
