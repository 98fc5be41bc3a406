//! Tunes mimalloc, the allocator of `trefoild`, to keep freed memory for a second before returning it to the kernel.
//!
//! The default is 10 ms. A node keeps freeing large buffers that it soon needs again (grown tables, flushed memtables,
//! file buffers), and the kernel zeroes fresh memory page by page. That cost writes about 6 % more CPU.
#![allow(unsafe_code, reason = "mimalloc has no safe API for its options")]

use std::ffi::{c_int, c_long};

pub use crate::compat::allocator::shelf;

/// `mi_option_purge_delay`: its place among the options of mimalloc 2.
const PURGE_DELAY: c_int = 15;

const KEPT_MS: c_long = 1_000;

unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    fn mi_option_get(option: c_int) -> c_long;
}

/// Keeps freed memory from here on, unless the environment says otherwise (`MIMALLOC_PURGE_DELAY`, in milliseconds). To
/// be called first, while the process has one thread.
pub fn keep_freed_memory() {
    // SAFETY: the function stores a number in a table of its library, at a place that the library checks; it is unsafe
    // only in that no other thread may store or read one meanwhile. The caller is the first thing that `main` does.
    unsafe { mi_option_set_default(PURGE_DELAY, KEPT_MS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another version might number its options otherwise: this one begins with ten milliseconds, and no other does.
    #[test]
    fn the_option_is_the_one_that_is_meant() {
        // SAFETY: as above; the tests of this crate have another allocator, so that nobody else looks at it.
        let get = |option| unsafe { mi_option_get(option) };
        assert_eq!((get(PURGE_DELAY - 1), get(PURGE_DELAY), get(PURGE_DELAY + 1)), (1, 10, 0));
        keep_freed_memory();
        assert_eq!(get(PURGE_DELAY), KEPT_MS);
    }
}
