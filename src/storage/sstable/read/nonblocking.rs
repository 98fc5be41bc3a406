//! Lets a thread that must not block read a few blocks and index pages that the kernel has in memory.
//!
//! The allowance belongs to the thread rather than to a stream, so it bounds a whole request, however many files and
//! streams that opens.

use std::cell::Cell;

use bytes::Bytes;
use trefoil_model::{Error, Result};

use crate::vfs::File;

/// The blocks and index pages that one request may read. A longer request is worth a change of threads.
pub(in crate::sstable) const READS_MAX: u32 = 8;

/// So many small blocks count as one read.
const SMALL_BLOCKS_PER_READ: u32 = 4;

/// The maximum size of such a block or page, in bytes, both as stored and decompressed.
pub(in crate::sstable) const BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// The allowance that is left, in small blocks.
    static ALLOWANCE: Cell<u32> = const { Cell::new(0) };
}

/// Runs one request, in which [`crate::sstable::Access::CachedOnly`] also reads a little from the kernel's page cache.
pub fn with_nonblocking_reads<T>(request: impl FnOnce() -> T) -> T {
    ALLOWANCE.set(READS_MAX * SMALL_BLOCKS_PER_READ);
    let result = request();
    ALLOWANCE.set(0);
    result
}

/// Bytes of a file, or [`Error::NotCached`] if they need the disk or exceed the allowance.
pub(in crate::sstable) fn read(file: &dyn File, offset: u64, len: usize) -> Result<Bytes> {
    let left = ALLOWANCE.get();
    if left < SMALL_BLOCKS_PER_READ || len > BYTES_MAX {
        return Err(Error::NotCached);
    }

    ALLOWANCE.set(left - SMALL_BLOCKS_PER_READ);
    let mut buffer = vec![0; len];
    if file.try_read_at(&mut buffer, offset) { Ok(buffer.into()) } else { Err(Error::NotCached) }
}

/// Notes that the last [`read`] was only that of a small block.
pub(in crate::sstable) fn count_as_small_block() {
    ALLOWANCE.set(ALLOWANCE.get() + SMALL_BLOCKS_PER_READ - 1);
}
