//! Transfers some token ranges of an SSTable to another node, as pieces of compressed blocks.
//!
//! ```text
//! piece   item ... | crc32 u32 over all before it
//! item    length varint | block, compressed as in a file
//!         0 | length varint | the file's dictionary        before the first block of the piece that needs it
//! ```
//!
//! A block with only wanted tokens is sent as it is stored. Of the other blocks the sender keeps the wanted entries and
//! packs them into new blocks, so no foreign row crosses the network. The index and the filter are not sent: the
//! receiver computes them for its own file.
//!
//! **Invariants:**
//!
//! - Within the token ranges, the received file reads the same as the source. It holds nothing outside them.
//! - A block is sent only if its checksum is valid, so damage never gets a new checksum.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::compress::{Dictionary, RATIO_MAX, needs_dictionary, put_block, read_block};
use trefoil_model::codec::varint::{Reader, put_bytes};
use trefoil_model::{Corrupt, Result, TokenRange};

use super::block::{Block, BlockBuilder};
use super::builder::{Builder, Fit};
use super::copy::{Piece, Share, Wanted};
use super::read::cursor::{Fetch, IndexCursor};
use super::reader::Sstable;
use super::{BLOCK_BYTES, BLOCK_BYTES_MAX, SstableMeta};

const WHAT: &str = "streamed piece";

/// The sending side. It keeps the file readable, even after a compaction has replaced it.
pub struct Export {
    source: Arc<Sstable>,
    wanted: Wanted,
    /// Holds the root, which can be larger than a piece.
    index: IndexCursor,
    /// The runs of adjacent wanted blocks in each piece.
    pieces: Vec<Vec<Piece>>,
    bytes: u64,
}

impl Export {
    /// Divides the blocks with `tokens`, which ascend and do not overlap, into pieces of about `piece_bytes`.
    pub fn new(source: &Arc<Sstable>, tokens: &[TokenRange], piece_bytes: u64) -> Result<Export> {
        let wanted = Wanted(tokens.to_vec());
        let mut index = IndexCursor::new(Fetch::Bypass);
        let mut pieces = Vec::<Vec<Piece>>::new();
        let mut bytes = 0;
        let mut in_piece = 0;
        let mut from = 0;
        while let Some(number) = wanted.next_block(source, &mut index, from)? {
            from = number + 1;
            let Range { start, end } = index.entry(source, number)?.extent();
            let block = Piece { blocks: number..number + 1, bytes: start..end };
            match pieces.last_mut().filter(|_| in_piece < piece_bytes) {
                Some(runs) => match runs.last_mut().filter(|run| (run.blocks.end, run.bytes.end) == (number, start)) {
                    Some(run) => (run.blocks.end, run.bytes.end) = (number + 1, end),
                    None => runs.push(block),
                },
                None => {
                    pieces.push(vec![block]);
                    in_piece = 0;
                }
            }
            (bytes, in_piece) = (bytes + (end - start), in_piece + (end - start));
        }

        Ok(Export { source: source.clone(), wanted, index: index.fork(), pieces, bytes })
    }

    /// The number of pieces.
    pub fn pieces(&self) -> u32 {
        self.pieces.len() as u32
    }

    /// The stored size of the blocks that hold any wanted data, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads a piece; `None` if there is no such piece. Pieces may be read in any order, and repeatedly.
    pub fn read(&self, piece: u32) -> Result<Option<Bytes>> {
        let Some(runs) = self.pieces.get(piece as usize) else { return Ok(None) };
        let source = &*self.source;
        let mut index = self.index.fork();
        let mut packer = Packer::default();

        for run in runs {
            let bytes = source.read_stored(run.bytes.clone())?;
            packer.piece.reserve(bytes.len() + 4 * run.blocks.len() + 4);
            for number in run.blocks.clone() {
                let (offset, within) = run.locate(source, &mut index, number)?;
                let stored = bytes.slice(within);
                if self.wanted.share(source, &mut index, number)? == Share::All {
                    let body = source.checked_block(&stored, offset).map_err(|error| source.placed(error, offset))?;
                    packer.add_stored(body, index.dictionary_for(source, body)?);
                } else {
                    let added = packer.add_wanted(&source.decode_block(&mut index, stored, offset)?, &self.wanted);
                    added.map_err(|error| source.placed(error, offset))?;
                }
            }
        }
        Ok(Some(packer.finish()))
    }
}

/// Assembles one piece.
#[derive(Default)]
struct Packer {
    piece: Vec<u8>,
    /// Entries of partly wanted blocks.
    block: BlockBuilder,
    has_dictionary: bool,
}

impl Packer {
    fn add_stored(&mut self, body: &[u8], dictionary: Option<&Dictionary>) {
        self.cut_block();
        if let Some(dictionary) = dictionary.filter(|_| !self.has_dictionary) {
            put_bytes(&mut self.piece, &[]);
            put_bytes(&mut self.piece, dictionary.bytes());
            self.has_dictionary = true;
        }
        put_bytes(&mut self.piece, body);
    }

    fn add_wanted(&mut self, block: &Block, wanted: &Wanted) -> Result<()> {
        let continued = block.continued().filter(|continued| wanted.contain(continued.key.token()));
        let end_from = |entry: u32| block.first_header_from(entry).unwrap_or(block.len());
        let mut entries = continued.map_or(Vec::new(), |_| block.entries(0, end_from(0)).to_vec());
        for nth in 0.. {
            let Some((entry, header)) = block.partition(nth)? else { break };
            if wanted.contain(header.key.token()) {
                entries.extend_from_slice(block.entries(entry, end_from(entry + 1)));
            }
        }

        if self.block.entries_len() + entries.len() > BLOCK_BYTES {
            self.cut_block();
        }
        if self.block.entries_len() == 0 {
            self.block.begin(continued);
        }
        self.block.push(&entries);
        Ok(())
    }

    fn cut_block(&mut self) {
        if self.block.entries_len() > 0 {
            let mut body = Vec::new();
            put_block(&mut body, self.block.bytes());
            put_bytes(&mut self.piece, &body);
        }
        self.block.clear();
    }

    fn finish(mut self) -> Bytes {
        self.cut_block();
        let crc = crc32fast::hash(&self.piece);
        self.piece.extend_from_slice(&crc.to_le_bytes());
        self.piece.into()
    }
}

/// The receiving side: writes the pieces of one file to a new one. Public only for fuzzing.
pub struct Import {
    builder: Builder,
    wanted: Wanted,
}

impl Import {
    /// Writes to `builder`, and refuses partitions outside `tokens`.
    pub fn new(builder: Builder, tokens: &[TokenRange]) -> Import {
        Import { builder, wanted: Wanted(tokens.to_vec()) }
    }

    /// Adds the next chunk. After an error the file is unusable.
    pub fn add(&mut self, piece: Bytes) -> Result<()> {
        let Some((blocks, _)) =
            piece.split_last_chunk().filter(|(all, crc)| crc32fast::hash(all).to_le_bytes() == **crc)
        else {
            return Err(Corrupt::new(WHAT, "checksum mismatch").into());
        };

        let mut reader = Reader::new(WHAT, piece.slice(..blocks.len()));
        let mut dictionary = None;
        while reader.remaining() > 0 {
            match reader.bytes()? {
                mark if mark.is_empty() => dictionary = Some(Dictionary::load(&reader.bytes()?)?),
                body => self.add_block(body, dictionary.as_ref())?,
            }
        }
        Ok(())
    }

    fn add_block(&mut self, body: Bytes, dictionary: Option<&Dictionary>) -> Result<()> {
        let bytes_max = body.len().saturating_mul(RATIO_MAX).min(BLOCK_BYTES_MAX);
        let bytes = read_block(body.clone(), dictionary, bytes_max)?;
        // Other small blocks are joined, because each costs an index entry and compresses badly.
        let is_kept = needs_dictionary(&body) || bytes.len() >= BLOCK_BYTES / 2;
        let block = Block::decode(bytes)?;

        if !block.partition_tokens().all(|token| self.wanted.contain(token)) {
            return Err(Corrupt::new(WHAT, "a partition belongs to a vnode that was not requested").into());
        }
        match self.builder.fit(&block) {
            Fit::Not => Err(Corrupt::new(WHAT, "a block continues a partition that has no header").into()),
            Fit::AsItStands if is_kept => self.builder.adopt(&block, &body, dictionary),
            _ => (0..block.len()).try_for_each(|entry| self.builder.add(&block.fragment(entry)?)),
        }
    }

    /// Finishes and syncs the file. Its directory entry is not synced.
    pub fn finish(self) -> Result<SstableMeta> {
        self.builder.finish()
    }
}
