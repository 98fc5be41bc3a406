//! How much of an SSTable the current thread writes between two syncs. A commit log sync can wait for that much.

use std::cell::Cell;

use super::TRICKLE_BYTES;

/// More than a file's header, and less than one write of the SSTable builder.
const BURST_BYTES_MIN: u64 = 128 << 10;

thread_local! {
    static BURST_BYTES: Cell<u64> = const { Cell::new(TRICKLE_BYTES) };
}

/// Sets the burst size of the current thread, until the next call or until the thread flushes a memtable.
pub fn set_burst_bytes(bytes: u64) {
    BURST_BYTES.set(bytes.max(BURST_BYTES_MIN));
}

pub(crate) fn burst_bytes() -> u64 {
    BURST_BYTES.get()
}
