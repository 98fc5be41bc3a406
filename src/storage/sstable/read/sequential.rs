//! A sequential scan of a whole SSTable that bypasses the cache, for compaction.
//!
//! ```text
//! block    ... r7 r8 | header  r1  r2  c1  r3 | r4  r5  header ...
//!                             at ─►        end                      at, end: the partition's entries in this block
//! ```
//!
//! Plain rows are lent out without decoding. A caller that meets other data, or wants a uniform representation, asks
//! for fragments instead. Each block is visited once, in file order, and must continue the previous one: the same
//! partition, the same open range tombstone, and a later position.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::row_behind_key;
use trefoil_model::{Deletion, Error, Fragment, PartitionHeader, PartitionKey, Result};

use super::plain::Progress;
use super::read_ahead::ReadAhead;
use crate::sstable::block::{Block, Span};
use crate::sstable::reader::Sstable;

/// A sequential scan of one file. It is positioned before a partition, within one, or at the end of the file.
pub struct SequentialScan {
    file: Arc<Sstable>,
    ahead: ReadAhead,
    number: u32,
    /// The current block, or `None` at the end of the file.
    block: Option<Block>,
    /// The number of partitions beginning in the block that have been reached.
    begun: usize,
    /// The header of the next partition, until it is entered.
    next: Option<PartitionHeader<EncodedRow>>,
    /// The key of the partition that has been entered.
    key: Option<PartitionKey>,
    /// The partition's next entry, and the end of its entries in the block.
    at: u32,
    end: u32,
    /// The range deletion in force at `at`.
    in_force: Option<Deletion>,
    /// Whether there are only rows up to `end`, and no range deletion is in force.
    is_plain: bool,
}

impl Sstable {
    /// Begins a sequential scan of the whole file. The bytes that it reads are added to `read`.
    pub fn through(self: &Arc<Self>, read: Arc<AtomicU64>) -> Result<SequentialScan> {
        let mut ahead = ReadAhead::new(self, read);
        let block = if self.blocks() > 0 { Some(ahead.block(0, None)?) } else { None };
        if block.as_ref().is_some_and(|block| block.continued().is_some()) {
            return Err(self.corrupt("the first block continues a partition"));
        }

        let mut through = SequentialScan {
            file: Arc::clone(self),
            ahead,
            number: 0,
            block,
            begun: 0,
            next: None,
            key: None,
            at: 0,
            end: 0,
            in_force: None,
            is_plain: true,
        };
        through.load_next_partition()?;
        Ok(through)
    }
}

impl SequentialScan {
    /// The header of the next partition. Returns `None` at the end of the file, and from entering a partition until
    /// that partition ends.
    pub fn next_partition(&self) -> Option<&PartitionHeader<EncodedRow>> {
        self.next.as_ref()
    }

    /// Enters the next partition, if there is one. Returns its header, and the kind of entry that follows it.
    pub fn enter(&mut self) -> Result<Option<(PartitionHeader<EncodedRow>, Progress)>> {
        let Some(header) = self.next.take() else { return Ok(None) };
        self.key = Some(header.key.clone());
        let progress = self.settle()?;
        Ok(Some((header, progress)))
    }

    /// The clustering key of the current row, and its first eight bytes as a number. If the numbers of two rows differ,
    /// the row with the smaller one comes first. The result is valid only if the last [`Progress`] was `Row`.
    #[inline]
    pub fn key_and_head(&self) -> (&[u8], u64) {
        self.block.as_ref().map_or((&[], 0), |block| block.key_and_head(self.at))
    }

    /// The clustering key and the encoding of the current row.
    #[inline]
    pub fn row(&self) -> Result<(&[u8], &[u8])> {
        let Some(block) = &self.block else { return Err(self.file.corrupt("attempted to read a row past the end")) };
        let (_, behind_key) = block.entry(self.at);
        let row = row_behind_key(behind_key).map_err(|error| self.placed(error))?;
        Ok((block.key(self.at), row))
    }

    /// Advances past the current row.
    #[inline]
    pub fn advance(&mut self) -> Result<Progress> {
        self.at += 1;
        if self.at < self.end && self.is_plain { Ok(Progress::Row) } else { self.settle() }
    }

    /// Returns the partition's next fragment, of any kind, and advances past it. Returns `None` at the end of the
    /// partition.
    pub fn fragment(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        if self.key.is_none() || self.settle()? == Progress::End {
            return Ok(None);
        }
        let Some(block) = &self.block else { return Ok(None) };
        let fragment = block.fragment(self.at).map_err(|error| self.placed(error))?;
        if let Fragment::Change(_, deletion) = fragment {
            self.in_force = deletion;
        }
        self.at += 1;
        Ok(Some(fragment))
    }

    /// Returns the file's next fragment, entering the next partition if necessary.
    pub(in crate::sstable) fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        match self.fragment()? {
            None => Ok(self.enter()?.map(|(header, _)| Fragment::Partition(header))),
            fragment => Ok(fragment),
        }
    }

    /// Determines what follows the current position, moving to the next block if this one has ended.
    fn settle(&mut self) -> Result<Progress> {
        while self.at == self.end {
            let ends_within = self.block.as_ref().is_some_and(|block| self.end < block.len());
            if ends_within || !self.enter_next_block()? {
                self.leave_partition()?;
                return Ok(Progress::End);
            }
        }
        Ok(if self.is_plain { Progress::Row } else { Progress::More })
    }

    /// Moves to the next block. Returns whether that block continues the current partition.
    fn enter_next_block(&mut self) -> Result<bool> {
        let Some(left) = self.block.take() else { return Ok(false) };
        (self.number, self.begun) = (self.number + 1, 0);
        if self.number == self.file.blocks() {
            return Ok(false);
        }

        // The key of the previous block's last entry, or empty if that was the partition's header.
        let last = left.len() - 1;
        let last = if left.first_header_from(last).is_some() { Vec::new() } else { left.key(last).to_vec() };
        let block = self.ahead.block(self.number, Some(left))?;

        let continues = match block.continued() {
            None => false,
            Some(continued) => {
                let follows = self.key.as_ref() == Some(&continued.key) && last[..] < *block.key(0);
                if !follows || continued.in_force != self.in_force {
                    return Err(self.does_not_follow());
                }
                self.position_at(&block, 0);
                true
            }
        };
        self.block = Some(block);
        Ok(continues)
    }

    fn does_not_follow(&self) -> Error {
        self.file.corrupt(format!("block {} does not follow the previous block", self.number))
    }

    /// Adds the file and the current block's offset to an error.
    fn placed(&self, error: Error) -> Error {
        self.ahead.index.placed(&self.file, error, self.number)
    }

    /// Positions the scan at entry `at` of `block`, and finds where the partition's entries end there.
    fn position_at(&mut self, block: &Block, at: u32) {
        let end = block.first_header_from(at).unwrap_or(block.len());
        (self.at, self.end) = (at, end);
        self.is_plain = self.in_force.is_none() && !block.has_changes(Span { header: None, start: at, end });
    }

    fn leave_partition(&mut self) -> Result<()> {
        if self.in_force.is_some() {
            return Err(self.file.corrupt("a range tombstone is not closed in its partition"));
        }
        self.load_next_partition()
    }

    /// Positions the scan before the next partition of the current block, unless the file has ended.
    fn load_next_partition(&mut self) -> Result<()> {
        let before = self.key.take();
        let Some(block) = self.block.take() else { return Ok(()) };
        let next = block.partition(self.begun).map_err(|error| self.placed(error))?;
        let next = next.filter(|(_, header)| before.is_none_or(|before| before < header.key));
        let Some((entry, header)) = next else { return Err(self.does_not_follow()) };

        self.position_at(&block, entry + 1);
        (self.begun, self.next, self.block) = (self.begun + 1, Some(header), Some(block));
        Ok(())
    }
}
