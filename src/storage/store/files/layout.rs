//! The layout in which a store writes new SSTables, and their use of the cache.

use trefoil_model::codec::compress::SmallBlocks;

use crate::sstable::{BLOCK_BYTES, Paging};
use crate::store::Store;

/// The block size of [`Store::use_tiny_blocks`], in bytes.
const TINY_BLOCK_BYTES: usize = 128;

/// The memory in which the terms of an index are sorted, in bytes: enough for about 500,000.
const INDEX_SEGMENT_BYTES: usize = 16 << 20;

/// How new SSTables are laid out.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) block_bytes: usize,
    pub(super) paging: Paging,
    /// The rules for files with zstd.
    pub(super) small_blocks: SmallBlocks,
    pub(super) index_segment_bytes: usize,
}

impl Layout {
    pub(super) const DEFAULT: Layout = Layout {
        block_bytes: BLOCK_BYTES,
        paging: Paging::DEFAULT,
        small_blocks: SmallBlocks::DEFAULT,
        index_segment_bytes: INDEX_SEGMENT_BYTES,
    };
}

impl Store {
    /// For tests: from now on, blocks and leaves are so small that a file of a few rows has several of each.
    pub fn use_tiny_blocks(&self) {
        *self.files.layout.lock() = Layout {
            block_bytes: TINY_BLOCK_BYTES,
            paging: Paging::TINY,
            small_blocks: SmallBlocks::TINY,
            index_segment_bytes: 16 * TINY_BLOCK_BYTES,
        };
    }

    /// For tests: whether a live SSTable has the newest format.
    pub fn has_newest_sstable(&self) -> bool {
        self.memory.holders().iter().any(|table| table.view().files.iter().any(|file| file.sstable.has_newest_format()))
    }

    /// The bytes of the cache that index pages take, and how many pages have been read into it.
    pub fn index_cache_usage(&self) -> (u64, u64) {
        self.files.cache.page_usage()
    }

    /// The bytes that the cache and the memtables hold. Unlike [`Store::status`], this visits no table.
    pub fn cache_and_memtable_bytes(&self) -> u64 {
        self.files.cache.usage().0 + self.memory.memtable_bytes()
    }
}
