//! The paged index and filter: leaves, their root, and the summary.
//!
//! ```text
//! file      header | block ... | leaf ... | block ... | leaf ... | root | summary | statistics | directory | footer
//! leaf      filter length varint, filter | index of its blocks | crc32 u32, as of a block
//! root      number of each leaf's first block u32 ... | index with one entry per leaf
//! summary   blocks varint | leaves varint | stored bytes of all blocks varint | sample of rows (duplicates.rs)
//!           in format 6, preceded by: dictionary length varint, dictionary | mean size of a block's body varint
//! ```
//!
//! A leaf describes consecutive blocks. Its entry in the root has the position of its first block, and the leaf's own
//! offset and length. Leaves are written in runs after their blocks, so that a builder holds few of them and a reader
//! of a bucket fetches many at once. Opening a file reads the summary, but neither the root nor a leaf.
//!
//! The index and filter of an older file are one leaf, which stays in memory.

use bytes::Bytes;
use trefoil_model::Result;
use trefoil_model::codec::compress::{Dictionary, SmallBlocks};
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::storage_options::Compression;

use super::duplicates::Sample;
use super::filter::{Filter, Granularity};
use super::format::{DICTIONARY_VERSION, PAGED_VERSION};
use super::index::{Index, IndexEntry};

/// How a builder divides the index and filter of a file, and compresses its blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Paging {
    /// The size at which a leaf is full, in bytes.
    pub(super) leaf_bytes: usize,
    /// Full leaves are written once they have this size together, in bytes.
    pub(super) run_bytes: usize,
    pub(super) compression: Compression,
    /// Set only with zstd.
    pub(super) small_blocks: Option<SmallBlocks>,
}

impl Paging {
    /// The default layout of a node. A run describes about 400 MiB of blocks.
    pub const DEFAULT: Paging =
        Paging { leaf_bytes: 16 << 10, run_bytes: 4 << 20, compression: Compression::Lz4, small_blocks: None };

    /// For tests: about two blocks per leaf, and three leaves per run.
    pub const TINY: Paging = Paging { leaf_bytes: 50, run_bytes: 300, ..Paging::DEFAULT };

    /// Zstd in large blocks only, as a baseline for [`Paging::SMALL_BLOCKS`].
    #[cfg(test)]
    pub(super) const ZSTD: Paging = Paging::DEFAULT.with_compression(Compression::Zstd);

    /// For tests: like [`Paging::TINY`], and a file of a few rows has a dictionary.
    pub const TINY_ZSTD: Paging = Paging::TINY.with_compression(Compression::Zstd).with_small_blocks(SmallBlocks::TINY);

    /// The layout that a node uses for old data.
    pub const SMALL_BLOCKS: Paging =
        Paging::DEFAULT.with_compression(Compression::Zstd).with_small_blocks(SmallBlocks::DEFAULT);

    pub(crate) const fn with_compression(self, compression: Compression) -> Paging {
        Paging { compression, ..self }
    }

    /// Allows small blocks, if the compression is zstd.
    pub(crate) const fn with_small_blocks(self, rules: SmallBlocks) -> Paging {
        let is_zstd = matches!(self.compression, Compression::Zstd);
        Paging { small_blocks: if is_zstd { Some(rules) } else { None }, ..self }
    }

    /// The format version of such a file.
    pub(super) fn version(self) -> u32 {
        match self.compression {
            Compression::Zstd => DICTIONARY_VERSION,
            Compression::Off | Compression::Lz4 => PAGED_VERSION,
        }
    }
}

/// The index and the filter of consecutive blocks.
pub(super) struct Leaf {
    /// The number of the first block.
    pub(super) first: u32,
    pub(super) index: Index,
    pub(super) filter: Filter,
}

impl Leaf {
    /// The body of a leaf with this filter and index.
    pub(super) fn encode(filter: &[u8], index: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, filter);
        out.extend_from_slice(index);
        out
    }

    /// Reads the body of leaf `number`, whose checksum was verified, and checks it against the root.
    pub(super) fn decode(body: Bytes, root: &Root, number: u32, blocks_end: u64) -> Result<Leaf> {
        let mut reader = Reader::new("SSTable leaf", body.clone());
        let filter = Filter::open(reader.bytes()?, Granularity::Rows)?;
        let index = Index::open(body.slice(reader.offset()..), blocks_end)?;

        let start = root.index.entry(number)?.position();
        let first = root.first_block(number);
        if index.count() != root.first_block(number + 1) - first || index.entry(0)?.position() != start {
            return Err(reader.corrupt(format!("leaf {number} does not match the root")).into());
        }
        Ok(Leaf { first, index, filter })
    }

    /// Whether it describes this block of the file.
    pub(super) fn holds(&self, block: u32) -> bool {
        block.wrapping_sub(self.first) < self.index.count()
    }

    /// The entry of a block of the file; an error unless the leaf holds it.
    pub(super) fn entry(&self, block: u32) -> Result<IndexEntry<'_>> {
        self.index.entry(block.wrapping_sub(self.first))
    }

    /// The memory that it takes, in bytes.
    pub(super) fn weight_bytes(&self) -> u64 {
        (size_of::<Leaf>() + self.index.bytes().len() + self.filter.bytes().len()) as u64
    }
}

/// The index of a file's leaves.
pub(super) struct Root {
    pub(super) index: Index,
    /// The first block of each leaf, then the number of blocks. They strictly ascend from 0.
    firsts: Box<[u32]>,
}

impl Root {
    /// The section's bytes.
    pub(super) fn encode(firsts: &[u32], index: &[u8]) -> Vec<u8> {
        firsts.iter().flat_map(|first| first.to_le_bytes()).chain(index.iter().copied()).collect()
    }

    /// Reads a section's bytes, whose checksum was verified.
    pub(super) fn decode(bytes: Bytes, summary: &Summary, blocks_end: u64) -> Result<Root> {
        let mut reader = Reader::new("SSTable root", bytes.clone());
        let mut firsts = (0..summary.leaves).map(|_| reader.u32()).collect::<Result<Vec<u32>>>()?;
        firsts.push(summary.blocks);

        let index = Index::open(bytes.slice(reader.offset()..), blocks_end)?;
        if index.count() != summary.leaves || firsts[0] != 0 || !firsts.is_sorted_by(|a, b| a < b) {
            return Err(reader.corrupt("the leaves do not cover the blocks").into());
        }
        Ok(Root { index, firsts: firsts.into() })
    }

    /// The number of the leaf that describes a block; the number of leaves if there is no such block.
    pub(super) fn leaf_of(&self, block: u32) -> u32 {
        self.firsts.partition_point(|first| *first <= block) as u32 - 1
    }

    /// The first block of a leaf. `leaf` is at most the number of leaves.
    pub(super) fn first_block(&self, leaf: u32) -> u32 {
        self.firsts[leaf as usize]
    }

    /// The memory that it takes, in bytes. The first blocks are held both encoded and decoded.
    pub(super) fn weight_bytes(&self) -> u64 {
        (size_of::<Root>() + self.index.bytes().len() + 2 * size_of_val(&*self.firsts)) as u64
    }
}

/// The totals of a paged file's blocks, and its sample of rows. They are available without reading the root.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) blocks: u32,
    pub(super) leaves: u32,
    /// The stored size of all blocks.
    pub(super) block_bytes: u64,
    pub(super) sample: Sample,
    /// The dictionary is stored in this section, but paged through the cache.
    pub(super) has_dictionary: bool,
    /// The mean size of a block before compression, each counted as at most full. Zero below format 6.
    pub(super) mean_body_bytes: u64,
}

impl Summary {
    /// The section's bytes in a file of this version.
    pub(super) fn encode(&self, version: u32, dictionary: Option<&Bytes>) -> Vec<u8> {
        let mut out = Vec::new();
        if version >= DICTIONARY_VERSION {
            put_bytes(&mut out, dictionary.map_or(&[], |bytes| bytes));
            put_varint(&mut out, self.mean_body_bytes);
        }

        for number in [u64::from(self.blocks), u64::from(self.leaves), self.block_bytes] {
            put_varint(&mut out, number);
        }
        self.sample.put(&mut out);
        out
    }

    /// Reads a section's bytes, of a file whose root has `root_bytes`.
    pub(super) fn decode(bytes: Bytes, version: u32, root_bytes: u64) -> Result<Summary> {
        let mut reader = Reader::new("SSTable summary", bytes);
        let has_prefix = version >= DICTIONARY_VERSION;
        let has_dictionary = has_prefix && !reader.bytes()?.is_empty();
        let mean_body_bytes = if has_prefix { u64::from(reader.varint_u32()?) } else { 0 };

        let blocks = reader.varint_u32()?;
        let leaves = reader.varint_u32()?;
        let block_bytes = reader.varint()?;
        let sample = Sample::read(&mut reader)?;
        reader.end()?;

        if u64::from(leaves) > root_bytes {
            return Err(reader.corrupt(format!("the root is too short for {leaves} leaves")).into());
        }
        Ok(Summary { blocks, leaves, block_bytes, sample, has_dictionary, mean_body_bytes })
    }

    /// Reads only the dictionary from a section's bytes.
    pub(super) fn decode_dictionary(bytes: Bytes) -> Result<Dictionary> {
        Dictionary::load(&Reader::new("SSTable summary", bytes).bytes()?)
    }
}
