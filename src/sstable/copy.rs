//! Copies some token ranges of an SSTable into a new SSTable, keeping its blocks compressed.
//!
//! ```text
//! source ── index ──► pieces: runs of blocks ──► their bytes, fetched by the caller ──► add, in order ──► finish
//!
//! a block with only wanted tokens     the same bytes, with a new checksum
//! a block with other tokens too       its wanted entries, re-encoded
//! the whole file is wanted            no block is decoded; the index, filter and vnode directory are reused
//! ```
//!
//! SSTables are sorted by token, so the wanted data is in runs of blocks, and only the blocks at their ends contain
//! other partitions. Merging, encoding and compressing the same rows costs about twenty times as much.
//!
//! **Invariants:**
//!
//! - Within the token ranges, the copy reads the same as the source.
//! - A block is copied only if its original checksum is valid, so damage never gets a new checksum.
//! - Table-level metadata (the table ID and columns) is that of the copy, not the source.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::block::Block;
use super::builder::{Builder, Fit, Output};
use super::format::{self, BLOCK_CRC_BYTES, HEADER_BYTES};
use super::reader::Sstable;
use super::stats::Stats;
use super::{BuilderOptions, SstableMeta, file_name};
use crate::model::{Fragment, Token, TokenRange};
use crate::vfs::Vfs;
use crate::{Corrupt, Error, Result};

/// Blocks that are asked for together, in bytes, unless one is larger: the first, so that there soon is something to do, and the
/// most; each is twice as large as the one before.
const PIECE_BYTES: (u64, u64) = (512 << 10, 4 << 20);

/// What lies between two wanted blocks is fetched with them if it is no more than this: another request would take longer.
const GAP_BYTES: u64 = 128 << 10;

/// A copy that is being made.
pub struct BlockCopy {
    source: Arc<Sstable>,
    wanted: Wanted,
    pieces: VecDeque<Piece>,
    way: Mode,
}

enum Mode {
    Whole(Box<Whole>),
    Part(Box<Builder>),
}

struct Whole {
    output: Output,
    options: BuilderOptions,
}

/// Blocks that follow each other, and where they stand.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Piece {
    blocks: Range<u32>,
    bytes: Range<u64>,
}

impl BlockCopy {
    /// Begins a copy of what `source` holds of `tokens`, which ascend and do not overlap; `None` if that is nothing. How much
    /// is to be expected is known here, and need not be said in `options`.
    pub fn create(
        vfs: &dyn Vfs,
        source: &Arc<Sstable>,
        tokens: &[TokenRange],
        options: BuilderOptions,
    ) -> Result<Option<BlockCopy>> {
        let wanted = Wanted(tokens.to_vec());
        let pieces = wanted.pieces(source)?;
        if pieces.is_empty() {
            return Ok(None);
        }
        let way = if wanted.are_all(source, &options) {
            check_contiguous(source, &pieces)?;
            let mut output = Output::new(vfs.create(&options.directory.join(file_name(options.id)))?);
            output.put(&format::header(options.id))?;
            Mode::Whole(Box::new(Whole { output, options }))
        } else {
            let (expected_partitions, expected_rows) = wanted.contents(source);
            let options = BuilderOptions { expected_partitions, expected_rows, ..options };
            Mode::Part(Box::new(Builder::create(vfs, options)?))
        };
        Ok(Some(BlockCopy { source: source.clone(), wanted, pieces: pieces.into(), way }))
    }

    /// Which bytes of the source are needed, in the order in which [`BlockCopy::add`] takes them.
    pub fn pieces(&self) -> Vec<Range<u64>> {
        self.pieces.iter().map(|piece| piece.bytes.clone()).collect()
    }

    /// Takes the bytes of the next piece.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the source's path if a block is not what it was; the copy is of no use then.
    pub fn add(&mut self, bytes: Bytes) -> Result<()> {
        let piece = self.pieces.pop_front();
        let Some(piece) = piece.filter(|piece| piece.bytes.end - piece.bytes.start == bytes.len() as u64) else {
            return Err(Error::invalid("SSTable copy", "the supplied bytes are not the requested range"));
        };
        match &mut self.way {
            Mode::Whole(whole) => {
                let mut bytes = BytesMut::from(bytes);
                for number in piece.blocks {
                    let entry = self.source.index.entry(number)?;
                    let at = (entry.offset - piece.bytes.start) as usize;
                    self.source.rename_block(&mut bytes[at..at + entry.len as usize], entry.offset, &whole.options)?;
                }
                whole.output.put(&bytes)
            }
            Mode::Part(builder) => {
                for number in piece.blocks {
                    let share = self.wanted.share(&self.source, number)?;
                    if share == Share::Nothing {
                        continue; // It fills a gap, and nobody has looked whether it stands there.
                    }
                    let entry = self.source.index.entry(number)?;
                    let at = (entry.offset - piece.bytes.start) as usize;
                    let stored = bytes.slice(at..at + entry.len as usize);
                    self.wanted.copy_block(&self.source, (number, share), stored, builder)?;
                }
                Ok(())
            }
        }
    }

    /// Ends the file and makes it durable, once all pieces were added.
    pub fn finish(self) -> Result<SstableMeta> {
        if !self.pieces.is_empty() {
            return Err(Error::invalid("SSTable copy", "some of the requested ranges are missing"));
        }
        match self.way {
            Mode::Part(builder) => builder.finish(),
            Mode::Whole(whole) => {
                let Whole { output, options } = *whole;
                let Sstable { index, filter, stats, vnodes, .. } = &*self.source;
                let (table, stamps, columns) = (options.table, options.stamps, options.columns.clone());
                let stats = Stats { table, stamps, columns, ..stats.clone() }.encode();
                output.finish(&options, [index.bytes(), filter.bytes(), &stats, &vnodes.clone().encode()])
            }
        }
    }
}

impl Sstable {
    /// Gives a block the checksum that it has at the same place of another file.
    fn rename_block(&self, stored: &mut [u8], offset: u64, options: &BuilderOptions) -> Result<()> {
        let body = self.checked_block(stored, offset).map_err(|error| self.placed(error, offset))?;
        let (crc_at, crc) = (body.len(), format::block_crc(options.id, offset, body));
        stored[crc_at..].copy_from_slice(&crc.to_le_bytes());
        Ok(())
    }

    /// The tokens of the first and of the last partition that a block may hold something of.
    fn tokens_of(&self, block: u32) -> Result<(Token, Token)> {
        let first = self.index.entry(block)?.token;
        let last = if block + 1 < self.index.count() {
            self.index.entry(block + 1)?.token
        } else {
            self.stats.keys.as_ref().map_or(first, |(_, last)| last.token())
        };
        Ok((first, last))
    }
}

/// A file that is copied whole consists of its blocks alone, up to its index.
fn check_contiguous(source: &Sstable, pieces: &[Piece]) -> Result<()> {
    let mut end = HEADER_BYTES as u64;
    for block in pieces.iter().flat_map(|piece| piece.blocks.clone()) {
        let entry = source.index.entry(block)?;
        if entry.offset != end {
            return Err(source.corrupt("blocks are not contiguous"));
        }
        end += u64::from(entry.len);
    }
    if end != source.index.blocks_end() {
        return Err(source.corrupt("trailing bytes after the last indexed block"));
    }
    Ok(())
}

/// Tokens, as ranges that ascend and do not overlap.
pub(super) struct Wanted(pub(super) Vec<TokenRange>);

/// How much of a block is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    Nothing,
    /// Perhaps all of it.
    Some,
    All,
}

impl Wanted {
    /// The first range that does not end before `token`.
    fn range_from(&self, token: Token) -> Option<&TokenRange> {
        self.0.get(self.0.partition_point(|range| range.up_to.is_some_and(|up_to| up_to < token)))
    }

    pub(super) fn contain(&self, token: Token) -> bool {
        self.range_from(token).is_some_and(|range| range.contains(token))
    }

    pub(super) fn share(&self, source: &Sstable, block: u32) -> Result<Share> {
        let (first, last) = source.tokens_of(block)?;
        Ok(match self.range_from(first) {
            Some(range) if range.contains(first) && range.contains(last) => Share::All,
            Some(range) if range.after.is_none_or(|after| after < last) => Share::Some,
            _ => Share::Nothing,
        })
    }

    fn pieces(&self, source: &Sstable) -> Result<Vec<Piece>> {
        let mut pieces: Vec<Piece> = Vec::new();
        let mut most = PIECE_BYTES.0;
        for number in 0..source.index.count() {
            if self.share(source, number)? == Share::Nothing {
                continue;
            }
            let entry = source.index.entry(number)?;
            let end = entry.offset + u64::from(entry.len);
            match pieces.last_mut() {
                Some(piece) if entry.offset < piece.bytes.end => {
                    return Err(source.corrupt("blocks are not contiguous"));
                }
                Some(Piece { blocks, bytes }) if entry.offset - bytes.end <= GAP_BYTES && end - bytes.start <= most => {
                    (blocks.end, bytes.end) = (number + 1, end);
                }
                last => {
                    most = last.map_or(most, |_| (2 * most).min(PIECE_BYTES.1));
                    pieces.push(Piece { blocks: number..number + 1, bytes: entry.offset..end });
                }
            }
        }
        Ok(pieces)
    }

    /// Whether all that is known of `source` beside its blocks is true of the copy too.
    fn are_all(&self, source: &Sstable, options: &BuilderOptions) -> bool {
        let bits = source.vnodes.bits;
        let is_within = |vnode| {
            let TokenRange { after, up_to } = bits.range(vnode);
            let first = after.map_or(i64::MIN, |after| after.0 + 1);
            let range = self.range_from(Token(first)).filter(|range| range.contains(Token(first)));
            range.is_some_and(|range| range.contains(up_to.unwrap_or(Token(i64::MAX))))
        };
        source.version >= format::SECTIONS_SINCE
            && bits == options.vnode_bits
            && source.vnodes.spans.iter().all(|span| is_within(span.vnode))
    }

    /// How many partitions and rows there are, or some more.
    fn contents(&self, source: &Sstable) -> (u64, u64) {
        let is_touched = |vnode| {
            let TokenRange { after, up_to } = source.vnodes.bits.range(vnode);
            let range = self.range_from(Token(after.map_or(i64::MIN, |after| after.0 + 1)));
            range.is_some_and(|range| range.after < Some(up_to.unwrap_or(Token(i64::MAX))))
        };
        let spans = source.vnodes.spans.iter().filter(|span| is_touched(span.vnode));
        spans.fold((0, 0), |(partitions, rows), span| (partitions + span.partitions, rows + span.rows))
    }

    /// Adds a block of `source` to a file that has all that is wanted before it.
    fn copy_block(
        &self,
        source: &Sstable,
        (number, share): (u32, Share),
        stored: Bytes,
        builder: &mut Builder,
    ) -> Result<()> {
        let offset = source.index.entry(number)?.offset;
        let body = stored.slice(..stored.len().saturating_sub(BLOCK_CRC_BYTES));
        let block = source.decode_block(stored, offset)?;
        let is_continued = block.continued().is_some_and(|continued| self.contain(continued.key.token()));
        let fit = if is_continued || share == Share::All { builder.fit(&block) } else { Fit::Anew };
        let added = match (fit, share) {
            (Fit::Not, _) => {
                return Err(source.corrupt(format!("block {number} continues a partition that has no header")));
            }
            (Fit::AsItStands, Share::All) if source.version >= format::BLOCKS_SINCE => builder.adopt(&block, &body),
            _ => self.copy_entries(&block, builder),
        };
        // What does not fit into a file was no file: the source is to blame, not what was asked for.
        added.map_err(|error| match error {
            Error::Invalid { .. } => source.placed(Corrupt::new("SSTable block", error.to_string()).into(), offset),
            error => source.placed(error, offset),
        })
    }

    fn copy_entries(&self, block: &Block, builder: &mut Builder) -> Result<()> {
        let mut is_wanted = block.continued().is_some_and(|continued| self.contain(continued.key.token()));
        for entry in 0..block.len() {
            let fragment = block.fragment(entry)?;
            if let Fragment::Partition(header) = &fragment {
                is_wanted = self.contain(header.key.token());
            }
            if is_wanted {
                builder.add(&fragment)?;
            }
        }
        Ok(())
    }
}
