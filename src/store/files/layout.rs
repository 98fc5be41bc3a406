//! The format in which a store writes new SSTables, and the cache usage of paged ones.
//!
//! The format is not stored. A store opens with format 3, which every release reads, and reads all formats regardless.

use crate::codec::compress::SmallBlocks;
use crate::sstable::{BLOCK_BYTES, Paging};
use crate::store::Store;

/// The block size of [`Store::use_tiny_paged_sstables`], in bytes.
const TINY_BLOCK_BYTES: usize = 128;

/// The memory in which the terms of an index are sorted, in bytes: enough for about 500,000.
const INDEX_SEGMENT_BYTES: usize = 16 << 20;

/// How new SSTables are laid out.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) block_bytes: usize,
    /// Format 4 if set, else format 3.
    pub(super) paging: Option<Paging>,
    /// The rules for old data, once [`Store::use_small_blocks`] has been called.
    pub(super) small_blocks: SmallBlocks,
    pub(super) index_segment_bytes: usize,
}

impl Layout {
    pub(super) const RESIDENT: Layout = Layout {
        block_bytes: BLOCK_BYTES,
        paging: None,
        small_blocks: SmallBlocks::DEFAULT,
        index_segment_bytes: INDEX_SEGMENT_BYTES,
    };
}

impl Store {
    /// From now on, writes SSTables whose index and filter are paged through the cache, and index files. Call it after
    /// each start, and only from cluster level 3: earlier builds cannot read these files.
    #[doc(hidden)]
    pub fn use_paged_sstables(&self) {
        *self.files.layout.lock() = Layout { paging: Some(Paging::DEFAULT), ..Layout::RESIDENT };
    }

    /// Like `use_paged_sstables`, for tests. Blocks and leaves are so small that a file of a few rows has several of
    /// each.
    #[doc(hidden)]
    pub fn use_tiny_paged_sstables(&self) {
        *self.files.layout.lock() = Layout {
            block_bytes: TINY_BLOCK_BYTES,
            paging: Some(Paging::TINY),
            small_blocks: SmallBlocks::TINY,
            index_segment_bytes: 16 * TINY_BLOCK_BYTES,
        };
    }

    /// The bytes of the cache that index pages take, and how many pages have been read into it.
    #[doc(hidden)]
    pub fn index_cache_usage(&self) -> (u64, u64) {
        self.files.cache.page_usage()
    }

    /// The bytes that the cache and the memtables hold. Unlike [`Store::status`], this visits no table.
    #[doc(hidden)]
    pub fn cache_and_memtable_bytes(&self) -> u64 {
        self.files.cache.usage().0 + self.memory.memtable_bytes()
    }
}
