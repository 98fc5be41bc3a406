//! Opens and decompresses the file of an import, and tracks how far it has been read.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flate2::bufread::MultiGzDecoder;

use crate::formats::rows::is_gzip;
use crate::terminal::error::{Error, Result};

/// The size of read buffers.
pub const BUFFER_BYTES: usize = 1 << 16;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// How far the file has been read. Clones share the counters, so the reader thread can update them.
#[derive(Debug, Clone, Default)]
pub struct Position {
    packed: Arc<AtomicU64>,
    unpacked: Arc<AtomicU64>,
}

impl Position {
    /// The bytes read from the file, before decompression.
    pub fn packed(&self) -> u64 {
        self.packed.load(Ordering::Relaxed)
    }

    /// Adds to the bytes read from the file.
    pub fn add_packed(&self, bytes: u64) {
        self.packed.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Adds to the bytes of records read.
    pub fn add_unpacked(&self, bytes: u64) {
        self.unpacked.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The bytes of records read, after decompression.
    pub fn unpacked(&self) -> u64 {
        self.unpacked.load(Ordering::Relaxed)
    }
}

/// A reader that counts the bytes read from a file.
struct Counting<R> {
    input: R,
    position: Position,
}

impl<R: Read> Read for Counting<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        self.position.add_packed(read as u64);
        Ok(read)
    }
}

/// The decompressed bytes of a file.
pub type Input = Box<dyn BufRead + Send>;

/// Opens a file, or the standard input for `-`. Also returns its size; 0 if that is unknown.
pub fn open(path: &Path, position: &Position) -> Result<(Input, u64)> {
    let failed = |source| Error::file("read", path, source);
    let (input, file_bytes): (Box<dyn Read + Send>, u64) = if path == Path::new("-") {
        (Box::new(io::stdin()), 0)
    } else {
        let file = File::open(path).map_err(failed)?;
        let bytes = file.metadata().map_err(failed)?.len();
        (Box::new(file), bytes)
    };

    let mut counted = BufReader::with_capacity(BUFFER_BYTES, Counting { input, position: position.clone() });
    let input: Input = if is_gzip(path) || counted.fill_buf().map_err(failed)?.starts_with(GZIP_MAGIC) {
        Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(counted)))
    } else {
        Box::new(counted)
    };
    Ok((input, file_bytes))
}
