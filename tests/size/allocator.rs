//! The system's allocator, with each call added to the calling thread's [`meter::Work`].
#![allow(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout, System};

use crate::meter;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: every call goes to `System` unchanged, and counting neither allocates nor unwinds. The provided `realloc`
// and `alloc_zeroed` call these two methods.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        meter::add(|work| {
            work.allocations += 1;
            work.allocated_bytes += layout.size() as u64;
        });
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        meter::add(|work| work.freed_bytes += layout.size() as u64);
        // SAFETY: `pointer` came from `System.alloc` with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}
