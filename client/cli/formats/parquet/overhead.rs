//! Computes the memory that the library will need to decode a page, beyond the page itself.
//!
//! A few bytes can encode millions of values, and the library decodes a whole row, or all lengths of a page, in one
//! call. So the counts, the repetition levels and the prefix lengths are read here first.

use std::io;

use parquet::basic::{Encoding, Type as Physical};
use parquet::column::page::Page;
use parquet::data_type::{ByteArray, Int96};
use parquet::schema::types::ColumnDescPtr;

use super::file::{damaged, too_large};
use super::thrift::Thrift;

/// The maximum number of values in a page.
const PAGE_VALUES_MAX: u64 = 1 << 25;
/// The maximum number of values of one row in one column.
const ROW_VALUES_MAX: u64 = 1 << 21;
/// The maximum number of values that a run of levels or a block of lengths may declare.
const RUN_VALUES_MAX: u64 = 1 << 30;
/// The size of a decoded length, in bytes.
const LENGTH_BYTES: u64 = size_of::<i32>() as u64;

/// Tracks the decoding memory across the pages of one column chunk.
pub struct Overhead {
    column: ColumnDescPtr,
    /// The number of values of the last row so far. The next page may continue that row.
    row_values: u64,
    /// The bytes that decoders may have copied for that row.
    row_copies: u64,
}

/// A summary of the rows that have values in a page.
#[derive(Default)]
struct Rows {
    /// The number of values of the longest row, including those in earlier pages.
    longest: u64,
    /// Whether a row begins in the page.
    has_start: bool,
}

fn implausible() -> io::Error {
    damaged("the counts in a page do not match its content")
}

impl Overhead {
    /// Starts before the first page.
    pub fn new(column: ColumnDescPtr) -> Overhead {
        Overhead { column, row_values: 0, row_copies: 0 }
    }

    /// An upper bound of the memory that decoding the next page needs, in bytes.
    pub fn of(&mut self, page: &Page) -> io::Result<u64> {
        let count = u64::from(page.num_values());
        if count > PAGE_VALUES_MAX {
            return Err(too_large("values in one page", count, PAGE_VALUES_MAX));
        }

        if page.is_dictionary_page() {
            let entry = match self.column.physical_type() {
                Physical::BYTE_ARRAY | Physical::FIXED_LEN_BYTE_ARRAY => size_of::<ByteArray>(),
                _ => size_of::<Int96>(),
            };
            return if count <= page.buffer().len() as u64 { Ok(count * entry as u64) } else { Err(implausible()) };
        }

        let (repetitions, mut values) = self.sections(page).ok_or_else(implausible)?;
        let rows = self.rows(page, repetitions)?;
        if rows.longest > ROW_VALUES_MAX {
            return Err(too_large("values in one column of one row", rows.longest, ROW_VALUES_MAX));
        }

        let (lengths, copies) = match page.encoding() {
            Encoding::DELTA_LENGTH_BYTE_ARRAY => (Deltas::read(&mut values, count)?.count, 0),
            // Each value is a new copy of a prefix of the previous one, and of its own suffix.
            Encoding::DELTA_BYTE_ARRAY => {
                let prefixes = Deltas::read(&mut values, count)?;
                let mut sum = 0;
                let mut longest = 0;
                prefixes.each(&mut values, |length| (sum, longest) = (sum + length, length.max(longest)))?;
                let suffixes = Deltas::read(&mut values, count)?;
                (prefixes.count + suffixes.count, values.len() as u64 + u64::min(sum, rows.longest * longest))
            }
            Encoding::BYTE_STREAM_SPLIT => (0, rows.longest * u64::try_from(self.column.type_length()).unwrap_or(0)),
            _ => (0, 0),
        };

        let with_earlier = self.row_copies + copies;
        if self.column.max_rep_level() > 0 {
            self.row_copies = if rows.has_start { copies } else { with_earlier };
        }
        Ok(lengths * LENGTH_BYTES + with_earlier)
    }

    /// The repetition levels and the values of a data page.
    fn sections<'a>(&self, page: &'a Page) -> Option<(&'a [u8], &'a [u8])> {
        let mut rest = &page.buffer()[..];
        let repetitions = match *page {
            Page::DataPage { rep_level_encoding, def_level_encoding, num_values, .. } => {
                let mut levels = |max: i16, encoding| {
                    let length = match encoding {
                        _ if max == 0 => 0,
                        Encoding::RLE => u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize,
                        _ => (num_values as usize * width_of(max) as usize).div_ceil(8),
                    };
                    rest.split_off(..length)
                };
                let repetitions = levels(self.column.max_rep_level(), rep_level_encoding)?;
                levels(self.column.max_def_level(), def_level_encoding)?;
                repetitions
            }
            Page::DataPageV2 { rep_levels_byte_len, def_levels_byte_len, .. } => {
                let repetitions = rest.split_off(..rep_levels_byte_len as usize)?;
                rest.split_off(..def_levels_byte_len as usize)?;
                repetitions
            }
            Page::DictionaryPage { .. } => return None,
        };

        Some((repetitions, rest))
    }

    /// Measures the rows by their repetition levels. Level 0 begins a row.
    fn rows(&mut self, page: &Page, mut levels: &[u8]) -> io::Result<Rows> {
        let width = width_of(self.column.max_rep_level());
        let mut left = u64::from(page.num_values());
        if width == 0 {
            return Ok(Rows { longest: 1, has_start: true });
        }

        let mut rows = Rows::default();
        let mut add = |is_start: bool, count: u64| {
            self.row_values = if is_start { 1 } else { self.row_values + count };
            rows = Rows { longest: rows.longest.max(self.row_values), has_start: rows.has_start || is_start };
        };

        let has_runs =
            !matches!(page, Page::DataPage { rep_level_encoding, .. } if *rep_level_encoding != Encoding::RLE);
        while left > 0 {
            // The lowest bit is set for groups of eight packed levels, and clear for one repeated level.
            let run = if has_runs { Thrift(&mut levels).varint()? } else { (left.div_ceil(8) << 1) | 1 };
            if run >= RUN_VALUES_MAX {
                return Err(implausible());
            }

            let count = if run % 2 == 1 {
                // The last group may lack its padding.
                let packed;
                (packed, levels) = levels.split_at(levels.len().min((run / 2 * width) as usize));
                let count = left.min(packed.len() as u64 * 8 / width);
                for level in unpack(packed, width, count) {
                    add(level == 0, 1);
                }
                count
            } else {
                let level = levels.split_off(..width.div_ceil(8) as usize).ok_or_else(implausible)?;
                let count = left.min(run / 2);
                add(level.iter().all(|byte| *byte == 0), count);
                count
            };

            if count == 0 {
                return Err(implausible());
            }
            left -= count;
        }

        Ok(rows)
    }
}

/// The number of bits in which a level up to `max_level` is stored.
fn width_of(max_level: i16) -> u64 {
    u64::from(i16::BITS - max_level.leading_zeros())
}

/// Unpacks the first `count` numbers of `width` bits each. The width is at most 32.
fn unpack(bytes: &[u8], width: u64, count: u64) -> impl Iterator<Item = u64> {
    (0..count).map(move |at| {
        let from = (at * width / 8) as usize;
        let shift = at * width % 8;
        let window = bytes.iter().skip(from).take(5).rev().fold(0, |window, byte| (window << 8) | u64::from(*byte));
        (window >> shift) & ((1 << width) - 1)
    })
}

/// The header of lengths in the encoding `DELTA_BINARY_PACKED`.
struct Deltas {
    miniblocks: u64,
    miniblock_values: u64,
    count: u64,
    first: i64,
}

impl Deltas {
    fn read(bytes: &mut &[u8], count_max: u64) -> io::Result<Deltas> {
        let mut numbers = Thrift(bytes);
        let block_values = numbers.varint()?;
        let miniblocks = numbers.varint()?;
        let count = numbers.varint()?;
        if count > count_max || block_values > RUN_VALUES_MAX || !(1..=block_values).contains(&miniblocks) {
            return Err(implausible());
        }
        Ok(Deltas { miniblocks, miniblock_values: block_values / miniblocks, count, first: numbers.zigzag()? })
    }

    /// Decodes the blocks that follow the header.
    fn each(&self, bytes: &mut &[u8], mut visit: impl FnMut(u64)) -> io::Result<()> {
        let Some(mut left) = self.count.checked_sub(1) else { return Ok(()) };
        let mut length = self.first as u32;
        visit(length.into());

        while left > 0 {
            let least = Thrift(&mut *bytes).zigzag()? as u32;
            let widths = bytes.split_off(..self.miniblocks as usize).ok_or_else(implausible)?;
            for width in widths.iter().take(left.div_ceil(self.miniblock_values) as usize) {
                let width = u64::from(*width);
                let count = left.min(self.miniblock_values);
                let packed = bytes.split_off(..(width * self.miniblock_values / 8) as usize).filter(|_| width <= 32);
                for delta in unpack(packed.ok_or_else(implausible)?, width, count) {
                    length = length.wrapping_add(least).wrapping_add(delta as u32);
                    visit(length.into());
                }
                left -= count;
            }
        }
        Ok(())
    }
}
