//! Reads an SSTable's blocks sequentially, in large chunks, bypassing the block cache.
//!
//! One read buffer serves the whole file, and one decompression buffer serves all blocks unless a caller still holds a
//! row of it. Fresh memory would have to be zeroed, and would evict useful data from the CPU caches.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use trefoil_model::Result;
use trefoil_model::codec::compress::read_block_into;

use super::cursor::{Fetch, IndexCursor};
use crate::sstable::block::Block;
use crate::sstable::index::IndexEntry;
use crate::sstable::reader::Sstable;
use crate::sstable::{BLOCK_BYTES_MAX, READ_AHEAD_BYTES};

/// A sequential reader of one file's blocks.
pub(in crate::sstable) struct ReadAhead {
    file: Arc<Sstable>,
    /// It holds the leaf of the block that was read last.
    pub(in crate::sstable) index: IndexCursor,
    buffer: Vec<u8>,
    /// The file offset at which the buffer begins, and the number of valid bytes in it.
    begin: u64,
    filled: usize,
    /// The number of bytes read so far. Several readers may share this counter.
    read: Arc<AtomicU64>,
    body: BytesMut,
}

impl ReadAhead {
    /// Creates a reader without reading anything. The bytes that it reads are added to `read`.
    pub(in crate::sstable) fn new(file: &Arc<Sstable>, read: Arc<AtomicU64>) -> ReadAhead {
        let index = IndexCursor::new(Fetch::Bypass);
        let buffer = Vec::new();
        let body = BytesMut::new();
        ReadAhead { file: Arc::clone(file), index, buffer, begin: 0, filled: 0, read, body }
    }

    /// Reads and decodes a block. The memory of the block `before` is reused if nothing else refers to it.
    pub(in crate::sstable) fn block(&mut self, number: u32, before: Option<Block>) -> Result<Block> {
        if let Some(Ok(body)) = before.map(|before| before.into_bytes().try_into_mut()) {
            self.body = body;
        }

        let file = Arc::clone(&self.file);
        let mut body = std::mem::take(&mut self.body);
        let IndexEntry { offset, len, .. } = self.index.entry(&file, number)?;
        let within = self.fill(offset, len as usize)?;
        let stored = &self.buffer[within];
        let dictionary = self.index.dictionary_for(&file, stored)?;

        let decoded = file.checked_block(stored, offset).and_then(|stored| {
            read_block_into(stored, dictionary, BLOCK_BYTES_MAX, &mut body)?;
            Block::decode(body.freeze())
        });

        // A compaction has a reader for each of its inputs, and would hold every large row twice.
        if self.buffer.len() > READ_AHEAD_BYTES {
            self.buffer = Vec::new();
            self.filled = 0;
        }
        decoded.map_err(|error| file.placed(error, offset))
    }

    /// Returns where the buffer has `len` bytes of the file from `offset` on. If it has to read them, it also reads
    /// ahead, but not past the last block.
    fn fill(&mut self, offset: u64, len: usize) -> Result<Range<usize>> {
        let at = offset.checked_sub(self.begin).and_then(|at| usize::try_from(at).ok());
        if let Some(at) = at.filter(|at| at.checked_add(len).is_some_and(|end| end <= self.filled)) {
            return Ok(at..at + len);
        }

        let left = self.file.blocks_end.saturating_sub(offset);
        let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(READ_AHEAD_BYTES).max(len);
        // Invalidate the buffer first, because a failed read leaves its contents undefined.
        self.filled = 0;
        if self.buffer.len() < wanted {
            self.buffer = vec![0; wanted];
        }

        self.file.file.read_at(&mut self.buffer[..wanted], offset)?;
        (self.begin, self.filled) = (offset, wanted);
        self.read.fetch_add(wanted as u64, Ordering::Relaxed);
        Ok(0..len)
    }
}
