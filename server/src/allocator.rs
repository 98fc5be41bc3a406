//! The allocator of `trefoild`: mimalloc, with limits on the freed memory that it keeps.
//!
//! A node keeps freeing buffers that it soon needs again (grown tables, flushed memtables, file buffers), and the
//! kernel zeroes fresh memory page by page. mimalloc therefore keeps freed memory for some seconds, however much it is.
//!
//! Large blocks are kept in one bounded pool instead (`large`), and small ones are released when memory runs short.
#![allow(unsafe_code, reason = "mimalloc has no safe API for its options or for plain allocation")]

mod large;

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_long, c_ulonglong, c_void};
use std::sync::atomic::{AtomicU32, Ordering};

use mimalloc::{MiMalloc, sys};

use large::POOL;

/// The value of mimalloc's option `allow_thp` with which it releases parts of a huge page too. By default it releases
/// only whole free ranges of 2 MiB, even in a process without huge pages, so a few live blocks would keep all memory
/// resident.
const SPLITS_HUGE_PAGES: c_long = 1;

/// The number of calls of [`collect`].
static COLLECTIONS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// The last of them that this thread has followed. It has no destructor, so the allocator can use it at any time.
    static COLLECTED: Cell<u32> = const { Cell::new(0) };
}

#[inline]
fn is_large(layout: Layout) -> bool {
    layout.size() >= large::BYTES_MIN && layout.align() <= large::ALIGNMENT_BYTES
}

/// mimalloc, with a pool for large blocks.
pub struct Allocator;

// SAFETY: a block's layout tells whether it belongs to the pool, and a resize keeps that true. All other blocks
// belong to `MiMalloc`.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        if is_large(layout) { POOL.allocate(layout.size()) } else { unsafe { MiMalloc.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        if is_large(layout) { POOL.allocate_zeroed(layout.size()) } else { unsafe { MiMalloc.alloc_zeroed(layout) } }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same obligations.
        unsafe { if is_large(layout) { POOL.free(block, layout.size()) } else { MiMalloc.dealloc(block, layout) } }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size makes a valid layout.
        let new_layout = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        match (is_large(layout), is_large(new_layout)) {
            // SAFETY: the caller has the same obligations.
            (false, false) => unsafe { MiMalloc.realloc(block, layout, new_size) },
            (true, true) if large::block_bytes(layout.size()) == large::block_bytes(new_size) => block,
            // SAFETY: both blocks hold the copied bytes, and the old one is freed only if there is a new one.
            _ => unsafe {
                let moved = self.alloc(new_layout);
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, layout.size().min(new_size));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

/// Prepares mimalloc for `collect`. It must be called first, while the process has one thread.
pub fn configure() {
    // SAFETY: it stores a number in mimalloc's table of options, unless the environment has set that option.
    unsafe { sys::mi_option_set_default(sys::mi_option_allow_thp, SPLITS_HUGE_PAGES) }
    // SAFETY: it stores the two pointers, and the callback ignores the second.
    unsafe { sys::mi_register_deferred_free(Some(follow_collection), std::ptr::null_mut()) }
}

/// The size of the freed large blocks that are kept for reuse.
pub(crate) fn kept_bytes() -> usize {
    POOL.bytes()
}

/// Limits [`kept_bytes`], at once and from now on.
pub(crate) fn keep_at_most(bytes: usize) {
    POOL.limit_to(bytes);
}

/// Returns freed small blocks to the kernel: at once those that no thread owns, and the others when their thread has
/// allocated a little more.
pub(crate) fn collect() {
    COLLECTED.set(COLLECTIONS.fetch_add(1, Ordering::Relaxed).wrapping_add(1));
    mimalloc::collect(true);
}

/// mimalloc calls this on each thread that allocates, at a point where it also collects by itself. `is_forced` means
/// that it is doing so already.
extern "C" fn follow_collection(is_forced: bool, _heartbeat: c_ulonglong, _argument: *mut c_void) {
    let collections = COLLECTIONS.load(Ordering::Relaxed);
    if !is_forced && COLLECTED.replace(collections) != collections {
        // mimalloc does not call this function again meanwhile.
        mimalloc::collect(true);
    }
}

/// The size of the kernel's pages.
pub(crate) fn page_bytes() -> usize {
    // SAFETY: it only returns a number, and every system knows this one.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs() as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_contents_while_it_grows_into_the_pool_and_shrinks_out_of_it() {
        let mut layout = Layout::new::<[u64; 100]>();
        // SAFETY: each call passes the block's present layout, and every size is at least the 800 bytes that are used.
        unsafe {
            let mut block = Allocator.alloc(layout);
            block.write_bytes(7, 800);
            for size in [large::BYTES_MIN, 1_000_000, 1_000_001, 40 << 20, 30_000, 800] {
                block = Allocator.realloc(block, layout, size);
                layout = Layout::from_size_align_unchecked(size, layout.align());
                block.add(size - 1).write(7);
                assert_eq!(std::slice::from_raw_parts(block, 800), [7; 800]);
            }
            Allocator.dealloc(block, layout);
        }
    }

    #[test]
    fn mimalloc_keeps_freed_memory_for_a_while_and_can_release_all_of_it() {
        configure();
        assert_eq!(mimalloc::option_get(sys::mi_option_purge_delay), 1_000);
        assert_eq!(mimalloc::option_get(sys::mi_option_allow_thp), SPLITS_HUGE_PAGES);
    }
}
