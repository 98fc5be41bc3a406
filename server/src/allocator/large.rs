//! Keeps freed large blocks in one bounded pool for all threads, and returns the others to the kernel at once.
//!
//! mimalloc bounds freed memory only by time, and does not report how much it holds. With rows of a megabyte, a few
//! seconds of it exceed the node's budget, and the node could not tell it from memory that is in use.
//!
//! mimalloc still provides the addresses. **Invariant:** a large block that it gets back has no resident pages, except
//! at its two ends.

use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mimalloc::sys::{mi_free, mi_malloc, mi_zalloc};

use super::page_bytes;

/// The blocks of SSTables and the buffers of links are smaller than this, unless they hold a large row.
pub(super) const BYTES_MIN: usize = 24 << 10;

/// mimalloc aligns all large blocks to this many bytes.
pub(super) const ALIGNMENT_BYTES: usize = 16;

/// A larger block is never kept. The largest message, with its prefix, is smaller.
const KEPT_BYTES_MAX: usize = 32 << 20;

/// Sizes are rounded up to one of this many classes between two powers of two, as mimalloc does.
const STEPS: usize = 8;

const CLASSES: usize = (KEPT_BYTES_MAX.ilog2() - BYTES_MIN.ilog2()) as usize * STEPS;

/// The pool of the process. Its first limit applies until the node has read its settings.
pub(super) static POOL: Pool = Pool::new(32 << 20);

/// Freed blocks, by class.
pub(super) struct Pool {
    lists: [Mutex<FreeList>; CLASSES],
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
    /// Counts evictions, so that the classes take turns.
    evictions: AtomicUsize,
}

/// The first block, or null. Each block begins with the address of the next.
struct FreeList(*mut u8);

// SAFETY: the list owns its blocks, and mimalloc lets any thread free them.
unsafe impl Send for FreeList {}

/// The class of a large block, unless it is too large to be kept.
fn class_of(bytes: usize) -> Option<usize> {
    let power = (bytes - 1).ilog2();
    let step = ((bytes - 1) >> (power - STEPS.ilog2())) - STEPS;
    (bytes <= KEPT_BYTES_MAX).then(|| (power - BYTES_MIN.ilog2()) as usize * STEPS + step)
}

fn class_bytes(class: usize) -> usize {
    (STEPS + class % STEPS + 1) << (BYTES_MIN.ilog2() - STEPS.ilog2() + (class / STEPS) as u32)
}

/// The size of the block that serves a large request for `bytes`.
pub(super) fn block_bytes(bytes: usize) -> usize {
    class_of(bytes).map_or(bytes, class_bytes)
}

impl Pool {
    const fn new(bytes_max: usize) -> Pool {
        Pool {
            lists: [const { Mutex::new(FreeList(null_mut())) }; CLASSES],
            bytes: AtomicUsize::new(0),
            bytes_max: AtomicUsize::new(bytes_max),
            evictions: AtomicUsize::new(0),
        }
    }

    /// A block for `bytes`, which are at least [`BYTES_MIN`]; null if there is no memory.
    pub(super) fn allocate(&self, bytes: usize) -> *mut u8 {
        // SAFETY: it takes any size.
        class_of(bytes)
            .and_then(|class| self.pop(class))
            .unwrap_or_else(|| unsafe { mi_malloc(block_bytes(bytes)).cast() })
    }

    /// Like `allocate`, with the first `bytes` set to zero.
    pub(super) fn allocate_zeroed(&self, bytes: usize) -> *mut u8 {
        let Some(block) = class_of(bytes).and_then(|class| self.pop(class)) else {
            // SAFETY: it takes any size.
            return unsafe { mi_zalloc(block_bytes(bytes)).cast() };
        };

        // SAFETY: the block has the size of its class, and nothing else refers to it.
        unsafe { block.write_bytes(0, bytes) };
        block
    }

    /// Keeps a block, if necessary in place of blocks of other classes, or releases it.
    ///
    /// # Safety
    ///
    /// The block must come from this pool, for a size of the same class as `bytes`, and must not be used afterwards.
    pub(super) unsafe fn free(&self, block: *mut u8, bytes: usize) {
        let size = block_bytes(bytes);
        let room = self.bytes_max.load(Ordering::Relaxed).checked_sub(size);
        let class = class_of(bytes).filter(|class| room.is_some_and(|room| self.shrink(room, Some(*class))));
        let Some(class) = class else {
            // SAFETY: the caller has given up the block.
            return unsafe { release(block, size) };
        };

        self.bytes.fetch_add(size, Ordering::Relaxed);
        let mut list = self.list(class);
        // SAFETY: the caller has given up the block, which is large and aligned enough for an address.
        unsafe { block.cast::<*mut u8>().write(list.0) };
        list.0 = block;
    }

    /// The size of the kept blocks.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Sets the limit, and releases the blocks that exceed it.
    pub(super) fn limit_to(&self, bytes: usize) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
        self.shrink(bytes, None);
    }

    /// Releases blocks that are not of the class `spared` until at most `bytes` remain. Returns whether it got there.
    fn shrink(&self, bytes: usize, spared: Option<usize>) -> bool {
        while self.bytes() > bytes {
            let first = self.evictions.fetch_add(1, Ordering::Relaxed) % CLASSES;
            let mut classes = (first..CLASSES).chain(0..first).filter(|class| Some(*class) != spared);
            let Some((block, class)) = classes.find_map(|class| Some((self.pop(class)?, class))) else { return false };
            // SAFETY: the block has left its list, so nothing refers to it.
            unsafe { release(block, class_bytes(class)) };
        }
        true
    }

    fn pop(&self, class: usize) -> Option<*mut u8> {
        let mut list = self.list(class);
        let block = Some(list.0).filter(|block| !block.is_null())?;
        // SAFETY: `free` has stored the next address there.
        list.0 = unsafe { block.cast::<*mut u8>().read() };
        self.bytes.fetch_sub(class_bytes(class), Ordering::Relaxed);
        Some(block)
    }

    fn list(&self, class: usize) -> MutexGuard<'_, FreeList> {
        self.lists[class].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the pages of a block to the kernel, and its addresses to mimalloc.
///
/// # Safety
///
/// The block must come from mimalloc, have at least `bytes`, and not be used afterwards.
unsafe fn release(block: *mut u8, bytes: usize) {
    let page_bytes = page_bytes();
    // mimalloc writes to the start of a freed block.
    let begin = (block.addr() + 1).next_multiple_of(page_bytes);
    let end = (block.addr() + bytes) / page_bytes * page_bytes;

    // SAFETY: the pages lie within the block, whose contents are not needed. After a failure they only stay resident.
    unsafe {
        if begin < end {
            libc::madvise(block.with_addr(begin).cast(), end - begin, libc::MADV_DONTNEED);
        }
        mi_free(block.cast());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_fits_its_sizes_and_wastes_at_most_an_eighth() {
        let edges = (0..CLASSES).map(class_bytes).flat_map(|bytes| [bytes - 1, bytes, bytes + 1]);
        for bytes in edges.filter(|bytes| *bytes >= BYTES_MIN) {
            let block = block_bytes(bytes);
            assert!((bytes..=bytes + bytes / 8).contains(&block), "{bytes}: {block}");
            assert_eq!(class_of(block), class_of(bytes));
        }
        assert_eq!((class_of(KEPT_BYTES_MAX), class_of(KEPT_BYTES_MAX + 1)), (Some(CLASSES - 1), None));
    }

    #[test]
    fn the_pool_reuses_blocks_within_its_limit_and_makes_room_for_another_size() {
        let pool = Pool::new(2 << 20);
        let blocks = [(); 3].map(|()| pool.allocate(1_000_000));
        for block in blocks {
            // SAFETY: each block has this size, and is freed once.
            unsafe {
                block.write_bytes(1, 1_000_000);
                pool.free(block, 1_000_000);
            }
        }
        assert_eq!(pool.bytes(), 2 << 20);

        let reused = pool.allocate_zeroed(1_000_001);
        assert_eq!(reused, blocks[1]);
        // SAFETY: the blocks have these sizes, and are freed once.
        unsafe {
            assert!(std::slice::from_raw_parts(reused, 1_000_001).iter().all(|byte| *byte == 0));
            pool.free(reused, 1_000_001);
            pool.free(pool.allocate(64 << 10), 64 << 10);
        }
        assert_eq!(pool.bytes(), (1 << 20) + (64 << 10));

        pool.limit_to(0);
        assert_eq!(pool.bytes(), 0);
    }
}
