//! Block compression: lz4 or zstd, if it makes the block smaller.
//!
//! ```text
//! block   kind u8 | uncompressed length varint | data
//! data    0: the bytes   1: their lz4 block   2: their zstd frame
//!         3: slices varint | the zstd frame of their transposed form
//!         4: their zstd frame, made with the dictionary of the SSTable
//! ```
//!
//! A block does not store its compressed length: the caller knows it, and verifies the checksum first. The encoding is
//! not canonical, because a compressor can represent the same data in several ways.

mod delta;
mod dictionary;
mod small_blocks;
mod transpose;
mod zstd_frame;
mod zstd_writer;

use bytes::{Bytes, BytesMut};
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

pub use self::delta::{put_delta, read_delta};
pub use self::dictionary::Dictionary;
pub use self::small_blocks::SmallBlocks;
use self::small_blocks::{LargeBlock, SmallBlockWriter};
use self::zstd_writer::ZstdWriter;
use super::varint::{Cursor, put_varint};
use crate::Result;
use crate::storage_options::Compression;

const STORED: u8 = 0;
const LZ4: u8 = 1;
const ZSTD: u8 = 2;
const TRANSPOSED: u8 = 3;
const WITH_DICTIONARY: u8 = 4;

/// A body is at most this many times as long as its block. lz4 cannot exceed that, and zstd is not allowed to.
pub const RATIO_MAX: usize = 256;

/// A [`Compressor`] judges blocks from this size on, in bytes. Smaller ones say little about the data.
const JUDGED_BYTES_MIN: usize = 4 << 10;

/// A judged block is stored uncompressed unless lz4 saves this fraction of it. Readers then need no second buffer.
const SAVING_MIN_DIVISOR: usize = 16;

/// After each failure to compress, some blocks are not tried: one for every `FAILURES_PER_SKIP` consecutive failures,
/// up to [`SKIPPED_MAX`].
const FAILURES_PER_SKIP: u32 = 4;
const SKIPPED_MAX: u32 = 7;

/// Writes the consecutive blocks of a file, and spends little on data that does not compress.
#[derive(Default)]
pub struct Compressor {
    compression: Compression,
    zstd: ZstdWriter,
    small: Option<SmallBlockWriter>,
    /// Where the rows of the next block begin.
    starts: Vec<usize>,
    failures: u32,
    to_skip: u32,
}

impl Compressor {
    /// A compressor for blocks that use `compression`.
    pub fn new(compression: Compression) -> Compressor {
        Compressor { compression, ..Compressor::default() }
    }

    /// Allows small zstd blocks, with a dictionary that the caller must store.
    pub fn with_small_blocks(self, rules: Option<SmallBlocks>) -> Compressor {
        Compressor { small: rules.map(SmallBlockWriter::new), ..self }
    }

    /// The size at which the next block is full, if it is to be small.
    #[inline]
    pub fn small_block_bytes(&self) -> Option<usize> {
        self.small.as_ref()?.block_bytes()
    }

    /// The dictionary that the blocks so far need.
    pub fn dictionary(&self) -> Option<&Bytes> {
        self.small.as_ref()?.dictionary()
    }

    /// Notes that a row or log record begins at this offset of the next body. Offsets must ascend.
    #[inline]
    pub fn begin_row(&mut self, offset: usize) {
        if self.compression == Compression::Zstd {
            self.starts.push(offset);
        }
    }

    /// Whether an encoded block of another file may be copied into this one. If it needs that file's `dictionary`,
    /// this file takes the dictionary over, unless it already has another.
    pub fn accepts(&mut self, block: &[u8], dictionary: Option<&Dictionary>) -> bool {
        match (block.first().copied(), &mut self.small, dictionary) {
            (Some(STORED | LZ4), ..) => true,
            (Some(WITH_DICTIONARY), Some(small), Some(dictionary)) => small.adopt(dictionary.bytes()),
            (Some(WITH_DICTIONARY), ..) => false,
            _ => self.compression == Compression::Zstd,
        }
    }

    /// Appends `body` as a block.
    pub fn put(&mut self, out: &mut Vec<u8>, body: &[u8]) {
        self.put_indexed(out, body, 0);
    }

    /// Like `put`, for a file in which each block costs `overhead_bytes` apart from its rows.
    pub fn put_indexed(&mut self, out: &mut Vec<u8>, body: &[u8], overhead_bytes: usize) {
        let start = out.len();
        match self.compression {
            Compression::Off => put_stored(out, body),
            Compression::Lz4 => self.put_lz4(out, body),
            Compression::Zstd => self.put_zstd(out, body),
        }

        // A dictionary does not help data that is incompressible, and saves less than transposition has.
        if let (Some(small), LZ4 | ZSTD) = (&mut self.small, out[start]) {
            small.observe(&LargeBlock { body, starts: &self.starts, stored_bytes: out.len() - start, overhead_bytes });
        }
        self.starts.clear();
    }

    fn put_zstd(&mut self, out: &mut Vec<u8>, body: &[u8]) {
        let small = self.small.as_mut().and_then(|small| small.block(body));
        match small.or_else(|| self.zstd.block(body, &self.starts)) {
            Some(block) => out.extend_from_slice(&block),
            None => self.put_lz4(out, body),
        }
    }

    fn put_lz4(&mut self, out: &mut Vec<u8>, body: &[u8]) {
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

/// Whether a block can be read only with the dictionary of its SSTable.
pub fn needs_dictionary(block: &[u8]) -> bool {
    block.first() == Some(&WITH_DICTIONARY)
}

/// The body of a block, of at most `max_bytes`; stored bodies share the block's memory. `dictionary` is that of the
/// block's SSTable, if it has one.
pub fn read_block(block: Bytes, dictionary: Option<&Dictionary>, max_bytes: usize) -> Result<Bytes> {
    match Packed::read(&block, dictionary, max_bytes)? {
        Packed::Stored(body) => Ok(block.slice_ref(body)),
        Packed::Compressed(packed) => {
            let mut body = vec![0; packed.length];
            packed.decompress(&mut body)?;
            Ok(Bytes::from(body))
        }
    }
}

/// The bytes that `read_block` would allocate, according to the block's header.
pub fn decompressed_bytes(block: &[u8]) -> usize {
    let mut cursor = Cursor::new("block", block);
    match (cursor.u8(), cursor.varint()) {
        (Ok(kind), Ok(length)) if kind != STORED => usize::try_from(length).unwrap_or(usize::MAX),
        _ => 0,
    }
}

/// Like `read_block`, but replaces the contents of the existing buffer `body`.
pub fn read_block_into(
    block: &[u8],
    dictionary: Option<&Dictionary>,
    max_bytes: usize,
    body: &mut BytesMut,
) -> Result<()> {
    match Packed::read(block, dictionary, max_bytes)? {
        Packed::Stored(stored) => {
            body.clear();
            body.extend_from_slice(stored);
            Ok(())
        }
        Packed::Compressed(packed) => {
            body.resize(packed.length, 0);
            packed.decompress(body)
        }
    }
}

/// A block whose header has been parsed.
enum Packed<'a> {
    Stored(&'a [u8]),
    Compressed(Compressed<'a>),
}

struct Compressed<'a> {
    kind: u8,
    cursor: Cursor<'a>,
    dictionary: Option<&'a Dictionary>,
    /// The length of the uncompressed body, in bytes.
    length: usize,
}

impl<'a> Packed<'a> {
    fn read(block: &'a [u8], dictionary: Option<&'a Dictionary>, max_bytes: usize) -> Result<Packed<'a>> {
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
            WITH_DICTIONARY if dictionary.is_none() => Err(cursor.corrupt("the block's dictionary is missing").into()),
            ZSTD..=WITH_DICTIONARY if length.div_ceil(RATIO_MAX) > block.len() => {
                Err(cursor.corrupt(format!("uncompressed length {length} is over {RATIO_MAX} times the block")).into())
            }
            LZ4..=WITH_DICTIONARY if cursor.remaining() < length => {
                let dictionary = dictionary.filter(|_| kind == WITH_DICTIONARY);
                Ok(Packed::Compressed(Compressed { kind, cursor, dictionary, length }))
            }
            LZ4..=WITH_DICTIONARY => Err(cursor.corrupt("the compressed block is not smaller than its content").into()),
            _ => Err(cursor.corrupt(format!("unknown block kind {kind:02x}")).into()),
        }
    }
}

impl Compressed<'_> {
    /// Decompresses into `body`, which must have the uncompressed length.
    fn decompress(mut self, body: &mut [u8]) -> Result<()> {
        if self.kind != TRANSPOSED {
            return self.fill(body);
        }

        let slices = self.cursor.varint()?;
        if slices > self.length as u64 {
            return Err(self.cursor.corrupt(format!("{slices} slices are too many for {} bytes", self.length)).into());
        }
        let mut content = vec![0; self.length + slices as usize];
        self.fill(&mut content)?;
        if !transpose::restore(&content, body) {
            return Err(self.cursor.corrupt("the slices do not add up to the uncompressed length").into());
        }
        Ok(())
    }

    /// Decompresses the rest of the block into all of `content`.
    fn fill(&mut self, content: &mut [u8]) -> Result<()> {
        let data = self.cursor.take(self.cursor.remaining())?;
        let written = match self.kind {
            LZ4 => decompress_into(data, content).map_err(|error| self.cursor.corrupt(format!("lz4: {error}")))?,
            _ => zstd_frame::decompress(data, self.dictionary, content)?,
        };

        if written != content.len() {
            let reason = format!("decompressed length is {written} bytes, but the header says {}", content.len());
            return Err(self.cursor.corrupt(reason).into());
        }
        Ok(())
    }
}
