//! Opens a Parquet file and its pages. Sizes that the file declares are checked before the library allocates them.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Once};

use bytes::Bytes;
use parquet::basic::{Compression, Encoding};
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::reader::{ChunkReader, Length, SerializedPageReader};

use super::writer::to_io;

/// The largest footer, in bytes.
const FOOTER_BYTES_MAX: u64 = 64 << 20;
/// The most fields of a schema, nested ones included.
const FIELDS_MAX: u64 = 10_000;
/// The stack of the thread that parses the footer, in bytes. The library recurses once per level of nesting.
const FOOTER_STACK_BYTES: usize = 256 << 20;
/// The largest page, compressed or not, in bytes.
const PAGE_BYTES_MAX: u64 = 256 << 20;
/// The current pages and the dictionaries of all columns together, in bytes.
const HELD_BYTES_MAX: u64 = 1 << 30;
/// The most values of a page, and of the pages that one row of a column continues into.
const VALUES_MAX: usize = 1 << 25;

const MAGIC: &[u8] = b"PAR1";
const ENCRYPTED_MAGIC: &[u8] = b"PARE";
/// In Thrift's compact protocol: the next field is a 32-bit integer.
const NEXT_I32: u8 = 0x15;
/// In Thrift's compact protocol: the next field is a list, of more than 14 structs.
const NEXT_LONG_LIST: [u8; 2] = [0x19, 0xfc];
const DICTIONARY_PAGE: u64 = 2;

/// An error about the content of a file.
pub fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// The error for a file that contradicts itself.
pub fn damaged(reason: impl std::fmt::Display) -> io::Error {
    invalid(format!("the Parquet file is damaged ({reason})"))
}

fn too_large(what: &str, found: u64, limit: u64) -> io::Error {
    invalid(format!(
        "the Parquet file has {found} {what}, and the limit is {limit}; it is damaged, or must be rewritten in smaller \
         files or row groups"
    ))
}

thread_local! {
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Calls the library, which panics on some damaged input, and turns such a panic into an error.
pub fn guarded<T>(call: impl FnOnce() -> Result<T>) -> io::Result<T> {
    static SILENCE: Once = Once::new();
    SILENCE.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_GUARDED.get() {
                report(info);
            }
        }));
    });
    IS_GUARDED.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(call));
    IS_GUARDED.set(false);
    match result.map_err(|_| damaged("invalid encoded data"))?.map_err(to_io) {
        Err(error) if error.kind() != io::ErrorKind::InvalidData && error.raw_os_error().is_none() => {
            Err(damaged(error))
        }
        result => result,
    }
}

/// Reads the footer and passes it to `inspect`, which must reject a deeply nested schema.
pub fn read_footer<T: Send>(
    file: &File,
    inspect: impl FnOnce(ParquetMetaData) -> io::Result<T> + Send,
) -> io::Result<T> {
    let length = file.metadata()?.len();
    let (mut head, mut tail) = ([0; 4], [0; 8]);
    if length >= 12 {
        file.read_exact_at(&mut head, 0)?;
        file.read_exact_at(&mut tail, length - 8)?;
    }
    match (&head[..], &tail[4..]) {
        (MAGIC, MAGIC) => {}
        (_, ENCRYPTED_MAGIC) => return Err(invalid("encrypted Parquet files are not supported")),
        (MAGIC, _) => return Err(invalid("the Parquet file has no footer; it is truncated or still being written")),
        _ => return Err(invalid("this is not a Parquet file; check --format")),
    }
    let size = u64::from(u32::from_le_bytes([tail[0], tail[1], tail[2], tail[3]]));
    let start = (length - 8).checked_sub(size).ok_or_else(|| damaged("the footer is longer than the file"))?;
    if size > FOOTER_BYTES_MAX {
        return Err(too_large("bytes in its footer", size, FOOTER_BYTES_MAX));
    }
    let mut footer = vec![0; size as usize];
    file.read_exact_at(&mut footer, start)?;
    if let Some(fields) = schema_fields(&footer).filter(|fields| *fields > FIELDS_MAX) {
        return Err(too_large("fields", fields, FIELDS_MAX));
    }
    let parse = || inspect(guarded(|| ParquetMetaDataReader::decode_metadata(&footer))?);
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(FOOTER_STACK_BYTES).spawn_scoped(scope, parse)?;
        thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

/// The length of a long schema. A footer begins with the version and the schema.
fn schema_fields(mut footer: &[u8]) -> Option<u64> {
    next_i32(&mut footer)?;
    varint(&mut footer.strip_prefix(&NEXT_LONG_LIST)?)
}

/// Takes a Thrift field that is a non-negative 32-bit integer.
fn next_i32(bytes: &mut &[u8]) -> Option<u64> {
    *bytes = bytes.strip_prefix(&[NEXT_I32])?;
    varint(bytes).filter(|zigzag| zigzag % 2 == 0).map(|zigzag| zigzag / 2)
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(9).position(|byte| *byte < 0x80)?;
    let (number, rest) = bytes.split_at(last + 1);
    *bytes = rest;
    Some(number.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

/// The file, as the page reader of one column chunk sees it.
#[derive(Clone)]
struct Chunk {
    file: Arc<File>,
    /// The bytes of pages that all columns of the row group hold.
    held: Arc<AtomicU64>,
    /// This column's current data page, in bytes.
    page: Arc<AtomicU64>,
}

/// Reads a page header, after checking the sizes in it.
struct Header {
    chunk: Chunk,
    offset: u64,
    is_checked: bool,
}

impl Chunk {
    /// A page header begins with the page's type, its size, and its compressed size.
    fn admit(&self, mut header: &[u8]) -> io::Result<()> {
        let [Some(kind), Some(size), Some(compressed)] = [(); 3].map(|()| next_i32(&mut header)) else {
            return Err(damaged("invalid page header"));
        };
        let size = size.max(compressed);
        if size > PAGE_BYTES_MAX {
            return Err(too_large("bytes in one page", size, PAGE_BYTES_MAX));
        }
        let released = if kind == DICTIONARY_PAGE { 0 } else { self.page.swap(size, Relaxed) };
        let held = self.held.load(Relaxed) + size - released;
        self.held.store(held, Relaxed);
        if held > HELD_BYTES_MAX {
            return Err(too_large("bytes in the pages that hold one row", held, HELD_BYTES_MAX));
        }
        Ok(())
    }
}

impl Read for Header {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.chunk.file.read_at(buffer, self.offset)?;
        if !std::mem::replace(&mut self.is_checked, true) {
            self.chunk.admit(&buffer[..read])?;
        }
        self.offset += read as u64;
        Ok(read)
    }
}

impl Length for Chunk {
    fn len(&self) -> u64 {
        Length::len(&*self.file)
    }
}

impl ChunkReader for Chunk {
    type T = BufReader<Header>;

    fn get_read(&self, offset: u64) -> Result<Self::T> {
        Ok(BufReader::with_capacity(1 << 10, Header { chunk: self.clone(), offset, is_checked: false }))
    }

    fn get_bytes(&self, offset: u64, length: usize) -> Result<Bytes> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }
}

/// The pages of one column chunk, with their counts of values checked.
pub struct Pages {
    pages: SerializedPageReader<Chunk>,
    /// The number of level sections before the values of a data page.
    level_sections: usize,
    /// The values of the pages that were read since the column's reader last reset this.
    values: Arc<AtomicUsize>,
}

impl Pages {
    /// Opens a column chunk. All chunks of a row group share `held`.
    pub fn open(
        file: &Arc<File>,
        column: &ColumnChunkMetaData,
        held: &Arc<AtomicU64>,
        values: Arc<AtomicUsize>,
    ) -> io::Result<Pages> {
        if matches!(column.compression(), Compression::BROTLI(_) | Compression::LZO) {
            return Err(invalid("Brotli and LZO are not supported; rewrite the file with zstd, snappy, gzip or lz4"));
        }
        let chunk = Chunk { file: file.clone(), held: held.clone(), page: Arc::default() };
        let pages = guarded(|| SerializedPageReader::new(Arc::new(chunk), column, 0, None))?;
        let levels = [column.column_descr().max_rep_level(), column.column_descr().max_def_level()];
        Ok(Pages { pages, level_sections: levels.iter().filter(|level| **level > 0).count(), values })
    }

    fn check(&self, page: &Page) -> io::Result<()> {
        let count = page.num_values() as usize;
        let since = if page.is_dictionary_page() { count } else { self.values.fetch_add(count, Relaxed) + count };
        if since > VALUES_MAX {
            return Err(too_large("values in one page or row", since as u64, VALUES_MAX as u64));
        }
        let is_plausible = match page.encoding() {
            _ if page.is_dictionary_page() => count <= page.buffer().len(),
            Encoding::DELTA_BYTE_ARRAY | Encoding::DELTA_LENGTH_BYTE_ARRAY => {
                self.delta_count(page).is_none_or(|lengths| lengths <= count as u64)
            }
            _ => true,
        };
        if is_plausible { Ok(()) } else { Err(damaged("a page has more values than it can hold")) }
    }

    /// The count in the header of delta-encoded lengths, for which the library allocates.
    fn delta_count(&self, page: &Page) -> Option<u64> {
        let mut bytes = &page.buffer()[..];
        if let Page::DataPageV2 { def_levels_byte_len, rep_levels_byte_len, .. } = page {
            bytes = bytes.get(*def_levels_byte_len as usize + *rep_levels_byte_len as usize..)?;
        } else {
            for _ in 0..self.level_sections {
                let (length, rest) = bytes.split_first_chunk()?;
                bytes = rest.get(u32::from_le_bytes(*length) as usize..)?;
            }
        }
        let [_block_size, _miniblocks, count] = [(); 3].map(|()| varint(&mut bytes));
        count
    }
}

impl Iterator for Pages {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Result<Page>> {
        self.get_next_page().transpose()
    }
}

impl PageReader for Pages {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        let page = self.pages.get_next_page()?;
        page.iter().try_for_each(|page| self.check(page)).map_err(ParquetError::from)?;
        Ok(page)
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.pages.skip_next_page()
    }

    fn at_record_boundary(&mut self) -> Result<bool> {
        self.pages.at_record_boundary()
    }
}
