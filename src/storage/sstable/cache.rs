//! The cache of decoded blocks, and of the roots, leaves and dictionaries of paged files.
//!
//! All SSTables share one budget. Blocks read once are evicted before blocks read repeatedly, so a full scan does not
//! evict the working set; compaction bypasses the cache. A block's checksum is verified and its entries are indexed on
//! insertion, not on each access. Blocks of removed files are never requested again and age out.
//!
//! Roots, leaves and dictionaries, together called *pages*, have a share of up to half the budget, from which blocks
//! never evict them. Blocks use whatever part of that share pages have not needed yet. A file's pages are removed when
//! it is closed.
//!
//! Once the cache is full, it admits only a sample of the blocks that point lookups get from the kernel's page cache.
//! Reading such a block again costs little more than replacing another, and a block that is read often is soon sampled.

use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use trefoil_model::codec::compress::Dictionary;
use uuid::Uuid;

use super::block::Block;
use super::bloom::mix;
use super::leaf::{Leaf, Root};

/// Identifies a block by its file's ID and its number in that file.
pub(super) type BlockId = (Uuid, u32);

/// Identifies a page by its file's ID and the number of a leaf, [`ROOT_PAGE`] or [`DICTIONARY_PAGE`].
pub(super) type PageId = (Uuid, u32);

/// The page number of a file's root.
pub(super) const ROOT_PAGE: u32 = u32::MAX;

/// The page number of a file's dictionary.
pub(super) const DICTIONARY_PAGE: u32 = u32::MAX - 1;

/// Blocks give up their budget in steps of this fraction of the whole.
const STEPS: u64 = 32;

/// The page cache has one shard per this many bytes, because a root that is larger than its shard is never cached.
const PAGE_SHARD_BYTES: u64 = 16 << 20;
const PAGE_SHARDS_MAX: u64 = 256;

/// A full cache admits one in this many of the blocks that are cheap to read again.
pub(super) const SAMPLED_ONE_IN: u64 = 8;

/// A guess at the size of a block, only to size the cache's own tables.
const BLOCK_BYTES_TYPICAL: u64 = 16 * 1024;

/// The memory that a cached block takes beyond its contents: its reference counts, its entries in the cache's tables
/// and eviction queue, and the allocator's rounding.
pub(super) const CACHED_BLOCK_OVERHEAD_BYTES: u64 = 160;

/// A cached part of a file's index, or its dictionary.
#[derive(Clone)]
pub(super) enum Page {
    Root(Arc<Root>),
    Leaf(Arc<Leaf>),
    Dictionary(Arc<Dictionary>),
}

#[derive(Clone)]
struct Bytes;

impl Weighter<PageId, Page> for Bytes {
    fn weight(&self, _id: &PageId, page: &Page) -> u64 {
        let bytes = match page {
            Page::Root(root) => root.weight_bytes(),
            Page::Leaf(leaf) => leaf.weight_bytes(),
            Page::Dictionary(dictionary) => dictionary.weight_bytes(),
        };
        bytes + CACHED_BLOCK_OVERHEAD_BYTES
    }
}

impl Weighter<BlockId, Arc<Block>> for Bytes {
    fn weight(&self, _id: &BlockId, block: &Arc<Block>) -> u64 {
        block.weight_bytes() + CACHED_BLOCK_OVERHEAD_BYTES
    }
}

/// A hasher without a random seed, so that eviction depends only on the order of reads. That is safe because file IDs
/// are digests, which nobody can choose.
#[derive(Default)]
struct BlockHasher(u64);

impl Hasher for BlockHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        for byte in rest {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write_u32(&mut self, number: u32) {
        self.write_u64(u64::from(number));
    }

    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }

    fn finish(&self) -> u64 {
        mix(self.0)
    }
}

type Hash = BuildHasherDefault<BlockHasher>;

/// Decoded blocks and index pages of all files, within a byte budget.
pub struct BlockCache {
    blocks: Cache<BlockId, Arc<Block>, Bytes, Hash>,
    pages: Cache<PageId, Page, Bytes, Hash>,
    bytes: u64,
    /// The part of the budget that blocks have given up. It never shrinks.
    reserved_bytes: Mutex<u64>,
    hits: AtomicU64,
    misses: AtomicU64,
    pages_read: AtomicU64,
    /// The weight of all blocks ever inserted. Blocks leave only by eviction, so above `bytes` the cache is full.
    inserted_bytes: AtomicU64,
}

impl BlockCache {
    /// Creates a cache with a budget of about `bytes`.
    pub fn new(bytes: u64) -> BlockCache {
        let items = usize::try_from(bytes / BLOCK_BYTES_TYPICAL).unwrap_or(usize::MAX);
        let page_options = OptionsBuilder::new()
            .shards((bytes / 2 / PAGE_SHARD_BYTES).clamp(1, PAGE_SHARDS_MAX) as usize)
            .estimated_items_capacity(items / 2)
            .weight_capacity(bytes / 2)
            .build()
            .expect("both capacities are set");

        BlockCache {
            blocks: Cache::with(items, bytes, Bytes, Hash::default(), DefaultLifecycle::default()),
            pages: Cache::with_options(page_options, Bytes, Hash::default(), DefaultLifecycle::default()),
            bytes,
            reserved_bytes: Mutex::new(0),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            pages_read: AtomicU64::new(0),
            inserted_bytes: AtomicU64::new(0),
        }
    }

    /// Returns the bytes held, the hits and the misses. The bytes include index pages; hits and misses count only
    /// blocks.
    pub fn usage(&self) -> (u64, u64, u64) {
        let bytes = self.blocks.weight() + self.pages.weight();
        (bytes, self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }

    /// Returns the bytes of the pages held, and the number of pages read into the cache.
    pub(crate) fn page_usage(&self) -> (u64, u64) {
        (self.pages.weight(), self.pages_read.load(Ordering::Relaxed))
    }

    pub(super) fn get(&self, id: &BlockId) -> Option<Arc<Block>> {
        let found = self.blocks.get(id);
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    /// As [`BlockCache::get`], but it counts neither as a hit or a miss nor as a use of the block.
    pub(super) fn peek(&self, id: &BlockId) -> Option<Arc<Block>> {
        self.blocks.peek(id)
    }

    pub(super) fn insert(&self, id: BlockId, block: Arc<Block>) {
        self.inserted_bytes.fetch_add(Bytes.weight(&id, &block), Ordering::Relaxed);
        self.blocks.insert(id, block);
    }

    /// Whether to insert the block that was just missed, given that it is cheap to read again.
    pub(super) fn admits_cheap_block(&self) -> bool {
        self.inserted_bytes.load(Ordering::Relaxed) < self.bytes
            || mix(self.misses.load(Ordering::Relaxed)).is_multiple_of(SAMPLED_ONE_IN)
    }

    pub(super) fn page(&self, id: &PageId) -> Option<Page> {
        self.pages.get(id)
    }

    /// As [`BlockCache::page`], but it does not count as a use of the page.
    pub(super) fn peek_page(&self, id: &PageId) -> Option<Page> {
        self.pages.peek(id)
    }

    /// Adds a page, and takes the room for it from the blocks.
    pub(super) fn insert_page(&self, id: PageId, page: Page) {
        self.pages_read.fetch_add(1, Ordering::Relaxed);
        self.pages.insert(id, page);

        let needed = self.pages.weight().next_multiple_of((self.bytes / STEPS).max(1)).min(self.bytes / 2);
        let mut reserved = self.reserved_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        if needed > *reserved {
            *reserved = needed;
            self.blocks.set_capacity(self.bytes - needed);
        }
    }

    /// Removes the root, the dictionary and the `leaves` leaves of a file from the cache.
    pub(super) fn remove_pages(&self, file: Uuid, leaves: u32) {
        for number in (0..leaves).chain([ROOT_PAGE, DICTIONARY_PAGE]) {
            self.pages.remove(&(file, number));
        }
    }
}
