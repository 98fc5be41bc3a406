//! Fetches one SSTable's blocks for one stream, through the block cache.

use std::sync::Arc;

use trefoil_model::{Bound, Deletion, Error, PartitionKey, ReadCost, Result, Token};

use super::cursor::IndexCursor;
use crate::sstable::block::Block;
use crate::sstable::index::IndexEntry;
use crate::sstable::reader::Sstable;

/// One stream's access to the blocks of a file. It keeps the block that was used last.
pub(in crate::sstable) struct Blocks {
    file: Arc<Sstable>,
    index: IndexCursor,
    held: Option<(u32, Arc<Block>)>,
    cost: ReadCost,
}

impl Sstable {
    /// Whether block `number` exists and begins within the partition `key`, and below `end` if that is given.
    pub(super) fn continues(
        &self,
        index: &mut IndexCursor,
        number: u32,
        key: &PartitionKey,
        end: Option<&Bound>,
    ) -> Result<bool> {
        if number >= self.blocks() {
            return Ok(false);
        }
        let (token, first, place) = index.start(self, number)?;
        Ok(token == key.token() && first == &key.bytes()[..] && end.is_none_or(|end| place < &end.bytes()[..]))
    }
}

impl Blocks {
    /// Creates a reader that goes through the block cache.
    pub(in crate::sstable) fn cached(file: &Arc<Sstable>, index: IndexCursor) -> Blocks {
        Blocks { file: Arc::clone(file), index, held: None, cost: ReadCost::default() }
    }

    /// See [`IndexCursor::seek`].
    pub(in crate::sstable) fn seek(
        &mut self,
        token: Token,
        is_before: impl Fn(&IndexEntry<'_>) -> bool,
    ) -> Result<Option<u32>> {
        self.index.seek(&self.file, token, is_before)
    }

    /// The token at which block `number` begins; `None` if there is no such block.
    pub(in crate::sstable) fn first_token(&mut self, number: u32) -> Result<Option<Token>> {
        if number >= self.file.blocks() {
            return Ok(None);
        }
        Ok(Some(self.index.start(&self.file, number)?.0))
    }

    /// The cost of the blocks that were fetched so far.
    pub(in crate::sstable) fn cost(&self) -> ReadCost {
        self.cost
    }

    /// See [`Sstable::is_older_than`].
    pub(super) fn is_older_than(&self, deletion: Deletion) -> bool {
        self.file.is_older_than(deletion)
    }

    /// Fetches a block, and keeps it as the last one used.
    pub(in crate::sstable) fn get(&mut self, number: u32) -> Result<Arc<Block>> {
        if let Some((held, block)) = &self.held
            && *held == number
        {
            return Ok(Arc::clone(block));
        }
        let block = self.file.block(number, &mut self.index, &mut self.cost)?;
        self.held = Some((number, Arc::clone(&block)));
        Ok(block)
    }

    /// Fetches a block without replacing the one that is kept.
    pub(super) fn get_without_holding(&mut self, number: u32) -> Result<Arc<Block>> {
        self.file.block(number, &mut self.index, &mut self.cost)
    }

    /// Whether block `number` exists and begins within the partition `key`.
    pub(super) fn continues(&mut self, number: u32, key: &PartitionKey) -> Result<bool> {
        self.file.continues(&mut self.index, number, key, None)
    }

    /// Whether block `number` exists and begins within the partition `key`, below `end`.
    pub(super) fn continues_below(&mut self, number: u32, key: &PartitionKey, end: &Bound) -> Result<bool> {
        self.file.continues(&mut self.index, number, key, Some(end))
    }

    /// A corruption error that names the file.
    pub(in crate::sstable) fn corrupt(&self, reason: impl Into<String>) -> Error {
        self.file.corrupt(reason)
    }

    /// Adds the file and the block's offset to an error.
    pub(in crate::sstable) fn placed(&self, error: Error, number: u32) -> Error {
        self.index.placed(&self.file, error, number)
    }
}
