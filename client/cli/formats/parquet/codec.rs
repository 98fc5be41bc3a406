//! Decompresses a page into a buffer of its declared size, and never beyond it.

use std::io::{self, Read};

use flate2::read::MultiGzDecoder;
use lz4_flex::block::decompress_into;
use parquet::basic::Compression;

use super::file::{damaged, invalid};

/// The start of an LZ4 frame. Old versions of the `parquet` crate wrote such frames, which the format does not allow.
const LZ4_FRAME_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// Decompresses `input`, and fails unless it fills `out` exactly.
pub fn decompress(codec: Compression, input: &[u8], out: &mut [u8]) -> io::Result<()> {
    let written = match codec {
        Compression::SNAPPY => snap::raw::Decoder::new().decompress(input, out).ok(),
        Compression::GZIP(_) => gzip(input, out),
        Compression::ZSTD(_) => zstd::bulk::decompress_to_buffer(input, out).ok(),
        Compression::LZ4 if input.starts_with(&LZ4_FRAME_MAGIC) => {
            return Err(invalid("LZ4 frames are not supported; rewrite the file with zstd, snappy, gzip or LZ4_RAW"));
        }
        // Some writers have used this codec for bare blocks.
        Compression::LZ4 => hadoop_lz4(input, out).or_else(|| decompress_into(input, out).ok()),
        Compression::LZ4_RAW => decompress_into(input, out).ok(),
        _ => return Err(invalid("Brotli and LZO are not supported; rewrite the file with zstd, snappy, gzip or lz4")),
    };
    if written == Some(out.len()) { Ok(()) } else { Err(damaged("a page does not decompress to its declared size")) }
}

fn gzip(input: &[u8], out: &mut [u8]) -> Option<usize> {
    let mut decoder = MultiGzDecoder::new(input);
    decoder.read_exact(out).ok()?;
    Some(out.len() + decoder.read(&mut [0]).ok()?)
}

/// Decompresses Hadoop's LZ4 framing: blocks that each begin with their size and their compressed size.
fn hadoop_lz4(mut input: &[u8], out: &mut [u8]) -> Option<usize> {
    let mut written = 0;
    while !input.is_empty() {
        let (size, rest) = input.split_first_chunk()?;
        let (compressed, rest) = rest.split_first_chunk()?;
        let (block, rest) = rest.split_at_checked(u32::from_be_bytes(*compressed) as usize)?;
        let filled = decompress_into(block, &mut out[written..]).ok();
        written += filled.filter(|filled| *filled == u32::from_be_bytes(*size) as usize)?;
        input = rest;
    }
    Some(written)
}
