//! Counts the pages that a feed has read and not yet put into a batch against the memory of its connection.
//!
//! Further reads then wait for room, and a stalled connection is closed when others need its memory.

use crate::memory::Buffered;

/// A feed sends a batch below this size only when it has run out of pages.
const FULL_BATCH_BYTES: usize = 64 << 10;

/// The bytes of those pages. It is an estimate: a feed may discard a page without notice, so the count restarts when
/// the feed has run out of pages.
pub(super) struct Backlog {
    bytes: usize,
    memory: Buffered,
}

impl Backlog {
    pub(super) fn new(memory: Buffered) -> Backlog {
        Backlog { bytes: 0, memory }
    }

    pub(super) fn add_page(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.memory.resize(self.bytes);
    }

    pub(super) fn remove_batch(&mut self, bytes: usize, holds_pages: bool) {
        self.bytes = if bytes < FULL_BATCH_BYTES && !holds_pages { 0 } else { self.bytes.saturating_sub(bytes) };
        self.memory.resize(self.bytes);
    }
}
