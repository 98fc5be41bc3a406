//! Copies some token ranges of an SSTable into a new SSTable, keeping its blocks compressed.
//!
//! ```text
//! source ── index ──► pieces: runs of blocks ──► their bytes, fetched by the caller ──► add, in order ──► finish
//!
//! a block with only wanted tokens     the same bytes, with a new checksum
//! a block with other tokens too       its wanted entries, re-encoded
//! the whole file, in the same format  no block is decoded; the index, filter and vnode directory are reused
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
use trefoil_model::{Corrupt, Error, Fragment, Result, Token, TokenRange};

use super::block::Block;
use super::builder::{Builder, Fit, Output};
use super::format::{self, BLOCK_CRC_BYTES};
use super::leaf::Paging;
use super::read::cursor::{Fetch, IndexCursor};
use super::reader::Sstable;
use super::stats::Stats;
use super::{BuilderOptions, SstableMeta};
use crate::vfs::Vfs;

/// The initial and the maximum size of a range of blocks that is fetched at once, in bytes, unless one block is larger.
/// The first range is small, so that work can start soon, and each further one may be twice as large.
const PIECE_BYTES: (u64, u64) = (512 << 10, 4 << 20);

/// A gap of up to this many bytes between two wanted blocks is fetched with them, because another request would take
/// longer.
const GAP_BYTES: u64 = 128 << 10;

const NOT_CONTIGUOUS: &str = "blocks are not contiguous";

/// A block-level copy of an SSTable that is in progress.
pub struct BlockCopy {
    source: Arc<Sstable>,
    index: IndexCursor,
    wanted: Wanted,
    pieces: VecDeque<Piece>,
    way: Mode,
}

enum Mode {
    Whole(Box<Whole>),
    Part(Box<Builder>),
}

/// A copy in which every block and leaf has the offset that it has in the source.
struct Whole {
    output: Output,
    options: BuilderOptions,
    /// The leaves copied so far.
    leaves: u32,
}

/// A run of consecutive blocks, and its byte range in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) blocks: Range<u32>,
    pub(super) bytes: Range<u64>,
}

impl Piece {
    /// The offset of one of its blocks in the file, and the block's range within the piece.
    pub(super) fn locate(&self, source: &Sstable, index: &mut IndexCursor, block: u32) -> Result<(u64, Range<usize>)> {
        let Range { start, end } = index.entry(source, block)?.extent();
        if start < self.bytes.start || end > self.bytes.end {
            return Err(source.corrupt(NOT_CONTIGUOUS));
        }
        Ok((start, (start - self.bytes.start) as usize..(end - self.bytes.start) as usize))
    }
}

impl BlockCopy {
    /// Begins a copy of the data that `source` holds in `tokens`, which ascend and do not overlap. Returns `None` if
    /// there is no such data.
    pub fn create(
        vfs: &dyn Vfs,
        source: &Arc<Sstable>,
        tokens: &[TokenRange],
        options: BuilderOptions,
        paging: Paging,
    ) -> Result<Option<BlockCopy>> {
        let wanted = Wanted(tokens.to_vec());
        let mut index = IndexCursor::new(Fetch::Bypass);
        let keeps_format = (format::PAGED_VERSION..=paging.version()).contains(&source.version);
        let is_whole = keeps_format && wanted.covers_whole_file(source, &options);

        let pieces = wanted.pieces(source, &mut index, if is_whole { 0 } else { GAP_BYTES })?;
        if pieces.is_empty() {
            return Ok(None);
        }

        let way = if is_whole {
            let output = Output::create(vfs, &options, paging.version())?;
            Mode::Whole(Box::new(Whole { output, options, leaves: 0 }))
        } else {
            Mode::Part(Box::new(Builder::create(vfs, options, paging)?))
        };
        Ok(Some(BlockCopy { source: source.clone(), index, wanted, pieces: pieces.into(), way }))
    }

    /// The byte ranges of the source that are needed, in the order in which [`BlockCopy::add`] takes them.
    pub fn pieces(&self) -> Vec<Range<u64>> {
        self.pieces.iter().map(|piece| piece.bytes.clone()).collect()
    }

    /// Adds the bytes of the next range.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the source's path if a block is damaged. The copy is then unusable.
    pub fn add(&mut self, bytes: Bytes) -> Result<()> {
        let piece = self.pieces.pop_front();
        let Some(piece) = piece.filter(|piece| piece.bytes.end - piece.bytes.start == bytes.len() as u64) else {
            return Err(Error::invalid("SSTable copy", "the supplied bytes are not the requested range"));
        };

        let source = &*self.source;
        let index = &mut self.index;
        match &mut self.way {
            Mode::Whole(whole) => {
                whole.copy_leaves(source, index, piece.bytes.start)?;
                let mut bytes = BytesMut::from(bytes);
                for number in piece.blocks.clone() {
                    let (offset, within) = piece.locate(source, index, number)?;
                    source.rewrite_checksum(&mut bytes[within], offset, &whole.options)?;
                }
                whole.output.put(&bytes)
            }
            Mode::Part(builder) => {
                for number in piece.blocks.clone() {
                    let share = self.wanted.share(source, index, number)?;
                    if share == Share::Nothing {
                        continue; // The block only fills a gap, and its location was never checked.
                    }
                    let (offset, within) = piece.locate(source, index, number)?;
                    self.wanted.copy_block(source, index, (number, share), offset, bytes.slice(within), builder)?;
                }
                Ok(())
            }
        }
    }

    /// Finishes and syncs the file. All ranges must have been added.
    pub fn finish(self) -> Result<SstableMeta> {
        let BlockCopy { source, mut index, pieces, way, .. } = self;
        if !pieces.is_empty() {
            return Err(Error::invalid("SSTable copy", "some of the requested ranges are missing"));
        }

        match way {
            Mode::Part(builder) => builder.finish(),
            Mode::Whole(whole) => whole.finish(&source, &mut index),
        }
    }
}

impl Whole {
    /// Copies the leaves that lie between the blocks copied so far and the offset `end`. Nothing else may be there.
    fn copy_leaves(&mut self, source: &Sstable, index: &mut IndexCursor, end: u64) -> Result<()> {
        while self.output.offset() != end {
            let next = index.leaf_extent(source, self.leaves)?.filter(|leaf| leaf.start == self.output.offset());
            let leaf = next.ok_or_else(|| source.corrupt(NOT_CONTIGUOUS))?;
            let mut stored = source.file.map(leaf.start, (leaf.end - leaf.start) as usize)?.to_vec();
            source.rewrite_checksum(&mut stored, leaf.start, &self.options)?;
            self.output.put(&stored)?;
            self.leaves += 1;
        }
        Ok(())
    }

    fn finish(mut self, source: &Sstable, index: &mut IndexCursor) -> Result<SstableMeta> {
        self.copy_leaves(source, index, source.blocks_end)?;

        let Whole { output, options, .. } = self;
        let table = options.table;
        let stamps = options.stamps;
        let columns = options.columns.clone();
        let stats = Stats { table, stamps, columns, ..source.stats.clone() }.encode();
        let [root, summary] = source.index_sections(index, output.version())?;
        let vnodes = source.read_vnodes()?.encode();
        output.finish(&options, [&root[..], &summary[..], &stats[..], &vnodes[..]])
    }
}

impl Sstable {
    /// Verifies the checksum of a block or leaf, and replaces it by the one that is valid at the same offset of the new
    /// file.
    fn rewrite_checksum(&self, stored: &mut [u8], offset: u64, options: &BuilderOptions) -> Result<()> {
        let body = self.checked_block(stored, offset).map_err(|error| self.placed(error, offset))?;
        let crc_at = body.len();
        let crc = format::block_crc(options.id, offset, body);
        stored[crc_at..].copy_from_slice(&crc.to_le_bytes());
        Ok(())
    }

    /// The lowest and the highest token that a block may hold data of.
    fn tokens_of(&self, index: &mut IndexCursor, block: u32) -> Result<(Token, Token)> {
        let first = index.start(self, block)?.0;
        let last = if block + 1 < self.blocks() {
            index.start(self, block + 1)?.0
        } else {
            self.stats.keys.as_ref().map_or(first, |(_, last)| last.token())
        };
        Ok((first, last))
    }
}

/// The tokens to copy, as ranges that ascend and do not overlap.
pub(super) struct Wanted(pub(super) Vec<TokenRange>);

/// How much of a block is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    Nothing,
    /// Any part of the block may be wanted, from nothing to all of it.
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

    pub(super) fn share(&self, source: &Sstable, index: &mut IndexCursor, block: u32) -> Result<Share> {
        let (first, last) = source.tokens_of(index, block)?;
        Ok(match self.range_from(first) {
            Some(range) if range.contains(first) && range.contains(last) => Share::All,
            Some(range) if range.after.is_none_or(|after| after < last) => Share::Some,
            _ => Share::Nothing,
        })
    }

    /// The first block from `number` on that may hold anything wanted. Leaves between two ranges are not read.
    pub(super) fn next_block(&self, source: &Sstable, index: &mut IndexCursor, mut number: u32) -> Result<Option<u32>> {
        while number < source.blocks() {
            if self.share(source, index, number)? != Share::Nothing {
                return Ok(Some(number));
            }
            let Some(range) = self.range_from(index.start(source, number)?.0) else { break };
            let before_range = index.seek(source, range.after.unwrap_or(Token(i64::MIN)), |_| true)?;
            number = before_range.unwrap_or(0).max(number + 1);
        }
        Ok(None)
    }

    /// The pieces with all wanted blocks. A piece includes gaps of up to `gap_bytes` between them.
    fn pieces(&self, source: &Sstable, index: &mut IndexCursor, gap_bytes: u64) -> Result<Vec<Piece>> {
        let mut pieces: Vec<Piece> = Vec::new();
        let mut most = PIECE_BYTES.0;
        let mut from = 0;
        while let Some(number) = self.next_block(source, index, from)? {
            from = number + 1;
            let Range { start, end } = index.entry(source, number)?.extent();
            match pieces.last_mut() {
                Some(piece) if start < piece.bytes.end => return Err(source.corrupt(NOT_CONTIGUOUS)),
                Some(Piece { blocks, bytes }) if start - bytes.end <= gap_bytes && end - bytes.start <= most => {
                    (blocks.end, bytes.end) = (number + 1, end);
                }
                last => {
                    most = last.map_or(most, |_| (2 * most).min(PIECE_BYTES.1));
                    pieces.push(Piece { blocks: number..number + 1, bytes: start..end });
                }
            }
        }
        Ok(pieces)
    }

    /// Whether the copy takes the whole source, so that the source's index, filter, statistics and vnode directory are
    /// valid for it too.
    fn covers_whole_file(&self, source: &Sstable, options: &BuilderOptions) -> bool {
        let bits = source.held.bits;
        let is_within = |vnode| {
            let TokenRange { after, up_to } = bits.range(vnode);
            let first = after.map_or(i64::MIN, |after| after.0 + 1);
            let range = self.range_from(Token(first)).filter(|range| range.contains(Token(first)));
            range.is_some_and(|range| range.contains(up_to.unwrap_or(Token(i64::MAX))))
        };
        bits == options.vnode_bits && source.held.iter().all(is_within)
    }

    /// Copies the wanted data of one block of `source`. The builder must already have all wanted data before that
    /// block.
    fn copy_block(
        &self,
        source: &Sstable,
        index: &mut IndexCursor,
        (number, share): (u32, Share),
        offset: u64,
        stored: Bytes,
        builder: &mut Builder,
    ) -> Result<()> {
        let body = stored.slice(..stored.len().saturating_sub(BLOCK_CRC_BYTES));
        let block = source.decode_block(index, stored, offset)?;

        let is_continued = block.continued().is_some_and(|continued| self.contain(continued.key.token()));
        let fit = if is_continued || share == Share::All { builder.fit(&block) } else { Fit::Anew };
        let added = match (fit, share) {
            (Fit::Not, _) => {
                return Err(source.corrupt(format!("block {number} continues a partition that has no header")));
            }
            (Fit::AsItStands, Share::All) => builder.adopt(&block, &body, index.dictionary_for(source, &body)?),
            _ => self.copy_entries(&block, builder),
        };

        // If the builder rejects the entries, the source is corrupt; the caller's request is not at fault.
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
