//! Reads the pages of one column chunk, and accounts for their memory before it is allocated.
//!
//! The library's page reader is not used: it trusts the declared sizes, and inflates gzip and LZ4 without a limit.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parquet::basic::{Compression, Encoding};
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::ChunkReader;

use super::codec::decompress;
use super::file::{damaged, guarded, too_large};
use super::overhead::Overhead;
use super::thrift::{FALSE, I32, STRUCT, Thrift, malformed};
use super::writer::to_io;

/// The maximum size of a page, compressed or not, in bytes.
const PAGE_BYTES_MAX: u32 = 256 << 20;
/// The maximum memory of the pages, dictionaries and decoders of all columns together, in bytes.
const HELD_BYTES_MAX: u64 = 1 << 30;

// The types of pages.
const DATA: u32 = 0;
const INDEX: u32 = 1;
const DICTIONARY: u32 = 2;
const DATA_V2: u32 = 3;

/// Bytes that count towards [`HELD_BYTES_MAX`] until this is dropped.
struct Reservation {
    held: Arc<AtomicU64>,
    bytes: u64,
}

impl Reservation {
    fn new(held: &Arc<AtomicU64>) -> Reservation {
        Reservation { held: held.clone(), bytes: 0 }
    }

    fn grow_to(&mut self, bytes: u64) -> io::Result<()> {
        let added = bytes.saturating_sub(self.bytes);
        let held = self.held.load(Relaxed).saturating_add(added);
        if held > HELD_BYTES_MAX {
            return Err(too_large("bytes in the decoded pages that hold one row", held, HELD_BYTES_MAX));
        }

        self.held.fetch_add(added, Relaxed);
        self.bytes += added;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Relaxed);
    }
}

/// The content of a page. Its memory stays reserved for as long as a decoder or a value refers to it.
struct Buffer {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The header of a page.
#[derive(Default)]
struct Header {
    kind: u32,
    size: u32,
    compressed_size: u32,
    /// The CRC-32 of the stored content, if the writer has added one.
    checksum: Option<u32>,
    /// The integers of the header that is specific to its type, by field ID.
    details: [u32; 7],
    is_uncompressed: bool,
    /// Where the content begins in the file.
    start: u64,
}

/// The pages of one column chunk.
pub struct Pages<F> {
    file: Arc<F>,
    codec: Compression,
    /// The part of the chunk that has not been read yet, as offsets in the file.
    offset: u64,
    end: u64,
    overhead: Overhead,
    held: Arc<AtomicU64>,
    dictionary: Reservation,
    /// The memory of the decoder. Decoders keep their buffers, so this never shrinks.
    decoder: Reservation,
}

impl<F: ChunkReader> Pages<F> {
    /// Opens a column chunk. All chunks of a row group share `held`.
    pub fn open(file: &Arc<F>, column: &ColumnChunkMetaData, held: &Arc<AtomicU64>) -> io::Result<Pages<F>> {
        let (offset, length) = guarded(|| Ok(column.byte_range()))?;
        Ok(Pages {
            file: file.clone(),
            codec: column.compression(),
            offset,
            end: file.len().min(offset + length),
            overhead: Overhead::new(column.column_descr_ptr()),
            held: held.clone(),
            dictionary: Reservation::new(held),
            decoder: Reservation::new(held),
        })
    }

    /// The header of the next page that has values. Does not move past it.
    fn peek(&mut self) -> io::Result<Option<Header>> {
        while self.offset < self.end {
            let mut thrift = Thrift(self.file.get_read(self.offset).map_err(to_io)?.take(self.end - self.offset));
            let mut header = Header::read(&mut thrift)?;
            header.start = self.end - thrift.0.limit();

            let size = header.size.max(header.compressed_size);
            if size > PAGE_BYTES_MAX {
                return Err(too_large("bytes in one page", size.into(), PAGE_BYTES_MAX.into()));
            }
            if header.end() > self.end {
                return Err(damaged("a page is longer than its column"));
            }

            // The decoder would take an empty data page for the end of the column.
            let is_empty = matches!(header.kind, DATA | DATA_V2) && header.details[1] == 0;
            if header.kind != INDEX && !is_empty {
                return Ok(Some(header));
            }
            self.offset = header.end();
        }
        Ok(None)
    }

    fn next_page(&mut self) -> io::Result<Option<Page>> {
        let Some(header) = self.peek()? else { return Ok(None) };
        self.offset = header.end();
        let page = header.page(self.content(&header)?)?;
        let reservation = if page.is_dictionary_page() { &mut self.dictionary } else { &mut self.decoder };
        reservation.grow_to(self.overhead.of(&page)?)?;
        Ok(Some(page))
    }

    fn content(&self, header: &Header) -> io::Result<Bytes> {
        let is_compressed = self.codec != Compression::UNCOMPRESSED && !header.is_uncompressed;
        let mut reservation = Reservation::new(&self.held);
        reservation.grow_to(if is_compressed { header.size } else { header.compressed_size }.into())?;

        let mut bytes = self.file.get_bytes(header.start, header.compressed_size as usize).map_err(to_io)?;
        if let Some(expected) = header.checksum {
            let mut crc = flate2::Crc::new();
            crc.update(&bytes);
            if crc.sum() != expected {
                return Err(damaged("a page does not match its checksum"));
            }
        }

        if is_compressed {
            // The levels of a version 2 page are never compressed.
            let [.., definitions, repetitions] = header.details.map(|length| length as usize);
            let level_bytes = if header.kind == DATA_V2 { definitions + repetitions } else { 0 };
            let mut content = vec![0; header.size as usize];
            let (levels, values) = bytes.split_at_checked(level_bytes).ok_or_else(malformed)?;
            let (levels_out, values_out) = content.split_at_mut_checked(level_bytes).ok_or_else(malformed)?;

            levels_out.copy_from_slice(levels);
            if !values_out.is_empty() {
                decompress(self.codec, values, values_out)?;
            }
            bytes = content.into();
        }

        Ok(Bytes::from_owner(Buffer { bytes, _reservation: reservation }))
    }
}

impl Header {
    fn read(thrift: &mut Thrift<impl Read>) -> io::Result<Header> {
        let mut header = Header::default();
        thrift.fields(|thrift, id, kind| match (id, kind) {
            (1, I32) => thrift.count().map(|kind| header.kind = kind),
            (2, I32) => thrift.count().map(|size| header.size = size),
            (3, I32) => thrift.count().map(|size| header.compressed_size = size),
            (4, I32) => thrift.zigzag().map(|checksum| header.checksum = Some(checksum as u32)),
            (5 | 7 | 8, STRUCT) => thrift.fields(|thrift, detail, kind| {
                header.is_uncompressed |= (id, detail, kind) == (8, 7, FALSE);
                match (detail, kind) {
                    (1..=6, I32) => thrift.count().map(|value| header.details[detail as usize] = value),
                    _ => thrift.skip(kind),
                }
            }),
            _ => thrift.skip(kind),
        })?;
        Ok(header)
    }

    fn end(&self) -> u64 {
        self.start + u64::from(self.compressed_size)
    }

    fn page(&self, buf: Bytes) -> io::Result<Page> {
        let encoding = |field: usize| {
            let known = Encoding::VARIANTS.iter().copied().find(|known| *known as u32 == self.details[field]);
            known.ok_or_else(|| damaged("a page has an unknown encoding"))
        };

        let num_values = self.details[1];
        Ok(match self.kind {
            DICTIONARY => Page::DictionaryPage { buf, num_values, encoding: encoding(2)?, is_sorted: false },
            DATA => Page::DataPage {
                buf,
                num_values,
                encoding: encoding(2)?,
                def_level_encoding: encoding(3)?,
                rep_level_encoding: encoding(4)?,
                statistics: None,
            },
            DATA_V2 => Page::DataPageV2 {
                buf,
                num_values,
                num_nulls: self.details[2],
                num_rows: self.details[3],
                encoding: encoding(4)?,
                def_levels_byte_len: self.details[5],
                rep_levels_byte_len: self.details[6],
                is_compressed: !self.is_uncompressed,
                statistics: None,
            },
            _ => return Err(damaged("a page has an unknown type")),
        })
    }
}

impl<F: ChunkReader> Iterator for Pages<F> {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Result<Page>> {
        self.get_next_page().transpose()
    }
}

impl<F: ChunkReader> PageReader for Pages<F> {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        self.next_page().map_err(ParquetError::from)
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        Ok(self.peek()?.map(|Header { kind, details, .. }| PageMetadata {
            num_rows: (kind == DATA_V2).then_some(details[3] as usize),
            num_levels: (kind != DICTIONARY).then_some(details[1] as usize),
            is_dict: kind == DICTIONARY,
        }))
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.get_next_page().map(drop)
    }
}
