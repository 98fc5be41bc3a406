//! The system's allocator, which also counts the bytes that each thread holds.
#![allow(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Counting is slow in a debug build, so it begins with the first measurement.
static IS_COUNTING: AtomicBool = AtomicBool::new(false);

thread_local! {
    static HELD: Cell<i64> = const { Cell::new(0) };
    static PEAK: Cell<i64> = const { Cell::new(0) };
}

struct Counting;

// SAFETY: every call goes to `System` unchanged, and counting neither allocates nor unwinds. The provided `realloc`
// and `alloc_zeroed` call these two methods.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as i64));
        // SAFETY: `pointer` came from `System.alloc` with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn count(bytes: i64) {
    if !IS_COUNTING.load(Ordering::Relaxed) {
        return;
    }

    let held = HELD.get() + bytes;
    HELD.set(held);
    if bytes > 0 && held > PEAK.get() {
        PEAK.set(held);
    }
}

/// The most bytes that this thread has added to its heap since the last call.
pub(super) fn take_peak() -> i64 {
    IS_COUNTING.store(true, Ordering::Relaxed);
    HELD.set(0);
    PEAK.replace(0)
}
