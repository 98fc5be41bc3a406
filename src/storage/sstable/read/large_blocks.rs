//! Reports a large block to the thread's owner before memory is allocated for it, so that the thread can wait for that.

use std::cell::RefCell;

/// Smaller blocks are not reported. The number of threads bounds their memory.
const BYTES_MIN: usize = 128 << 10;

/// Gets the size of a block in bytes. It may block: a read holds no lock.
type Observer = Box<dyn Fn(usize)>;

thread_local! {
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Sets the observer of this thread's reads through the block cache.
pub fn observe_large_blocks(observer: Observer) {
    OBSERVER.set(Some(observer));
}

/// Called before `bytes` are allocated for a block.
pub(in crate::sstable) fn announce(bytes: usize) {
    if bytes >= BYTES_MIN {
        OBSERVER.with_borrow(|observer| observer.iter().for_each(|observer| observer(bytes)));
    }
}
