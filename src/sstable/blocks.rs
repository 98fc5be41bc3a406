//! Fetches one SSTable's blocks for one stream, through the block cache.

use std::sync::Arc;

use super::Access;
use super::block::Block;
use super::index::Index;
use super::reader::Sstable;
use crate::model::{Bound, Deletion, PartitionKey, ReadCost};
use crate::{Error, Result};

/// See the module. The block used last is held.
pub(super) struct Blocks {
    file: Arc<Sstable>,
    access: Access,
    held: Option<(u32, Arc<Block>)>,
    cost: ReadCost,
}

impl Blocks {
    /// Through the cache.
    pub(super) fn cached(file: &Arc<Sstable>, access: Access) -> Blocks {
        Blocks { file: Arc::clone(file), access, held: None, cost: ReadCost::default() }
    }

    pub(super) fn index(&self) -> &Index {
        &self.file.index
    }

    /// The blocks that were asked for.
    pub(super) fn cost(&self) -> ReadCost {
        self.cost
    }

    /// See [`Sstable::is_older_than`].
    pub(super) fn is_older_than(&self, deletion: Deletion) -> bool {
        self.file.is_older_than(deletion)
    }

    /// A block.
    pub(super) fn get(&mut self, number: u32) -> Result<Arc<Block>> {
        if let Some((held, block)) = &self.held
            && *held == number
        {
            return Ok(Arc::clone(block));
        }
        let block = self.file.block(number, self.access, &mut self.cost)?;
        self.held = Some((number, Arc::clone(&block)));
        Ok(block)
    }

    /// A block out of turn; what is held stays.
    pub(super) fn get_aside(&mut self, number: u32) -> Result<Arc<Block>> {
        self.file.block(number, self.access, &mut self.cost)
    }

    /// Whether block `number` exists and begins within the partition `key`.
    pub(super) fn continues(&self, number: u32, key: &PartitionKey) -> Result<bool> {
        self.continues_if(number, key, |_| true)
    }

    /// Whether block `number` exists and begins within the partition `key`, below `end`.
    pub(super) fn continues_below(&self, number: u32, key: &PartitionKey, end: &Bound) -> Result<bool> {
        self.continues_if(number, key, |place| place < end.bytes().as_ref())
    }

    fn continues_if(&self, number: u32, key: &PartitionKey, place: impl Fn(&[u8]) -> bool) -> Result<bool> {
        if number >= self.index().count() {
            return Ok(false);
        }
        let entry = self.index().entry(number)?;
        Ok((entry.token, entry.key) == (key.token(), key.bytes()) && place(entry.place))
    }

    /// A finding about the file.
    pub(super) fn corrupt(&self, reason: impl Into<String>) -> Error {
        self.file.corrupt(reason)
    }

    /// The error, placed at the block's beginning.
    pub(super) fn placed(&self, error: Error, number: u32) -> Error {
        let offset = self.index().entry(number).map_or(0, |entry| entry.offset);
        self.file.placed(error, offset)
    }
}
