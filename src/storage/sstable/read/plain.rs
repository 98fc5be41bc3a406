//! Reads a slice of a partition that contains only rows, directly from its blocks.
//!
//! This covers most multi-row reads. A block entry is also a page entry, so rows are copied to the page without
//! creating fragments or decoding. Partitions with anything else, especially tombstones, are left to the streams of
//! `scan.rs`; the filter identifies them in advance, except for range tombstones in later leaves.

use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::row_behind_key;
use trefoil_model::{ClusteringKey, Direction, PartitionKey, ReadCost, Result, Slice};

use super::blocks::Blocks;
use super::cursor::{Fetch, IndexCursor};
use super::rows::{Spot, Whereabouts, begins_before, seek};
use crate::sstable::Access;
use crate::sstable::block::Block;
use crate::sstable::filter::RowHash;
use crate::sstable::reader::Sstable;

/// The result of opening a row-only read of one slice of a partition in a file.
pub enum Plain {
    /// The file holds nothing in the slice.
    Absent,
    /// Only rows so far. The reader is positioned at the first one.
    Rows(Box<PlainRows>),
    /// The file holds, or may hold, more than rows.
    More,
}

/// The result of advancing a row-only reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The reader is positioned at a row.
    Row,
    /// The slice or the partition has ended.
    End,
    /// Further rows may follow, but they are mixed with tombstones.
    More,
}

/// A reader of the rows in one slice of a partition. It has a current row as long as the last [`Progress`] was `Row`.
pub struct PlainRows {
    blocks: Blocks,
    key: PartitionKey,
    slice: Slice,
    direction: Direction,
    spot: Spot,
    /// The position in the block at which the slice or the block ends, in the direction of the read.
    stop: u32,
}

impl Sstable {
    /// Opens a row-only read of the partition within the slice. `rows` and `cost` are as in [`Sstable::partition`].
    pub fn plain_rows(
        self: &Arc<Self>,
        key: &PartitionKey,
        slice: &Slice,
        rows: &[RowHash],
        direction: Direction,
        access: Access,
        cost: &mut ReadCost,
    ) -> Result<Plain> {
        let mut index = IndexCursor::new(Fetch::Cached(access));
        let first = match self.may_matter(&mut index, key, std::slice::from_ref(slice), rows, direction)? {
            true => index.seek(self, key.token(), begins_before(key, Some(slice), direction))?,
            false => None,
        };
        let Some(number) = first else {
            cost.sstables_skipped += 1;
            return Ok(Plain::Absent);
        };

        if self.may_have_more_than_rows(&mut index, number, key)? {
            return Ok(Plain::More);
        }

        cost.sstables_read += 1;
        let mut blocks = Blocks::cached(self, index);
        if blocks.get(number)?.span(key).is_none() {
            *cost += blocks.cost();
            return Ok(Plain::Absent);
        }

        let spot = Spot::seek(&mut blocks, key, slice, direction, Whereabouts::FirstSlice(number))?;
        let mut rows = PlainRows { blocks, key: key.clone(), slice: slice.clone(), direction, spot, stop: 0 };
        let progress = if rows.enter() { rows.find_next_row()? } else { Progress::More };
        Ok(match progress {
            Progress::Row => Plain::Rows(Box::new(rows)),
            Progress::More => Plain::More,
            Progress::End => {
                *cost += rows.cost();
                Plain::Absent
            }
        })
    }
}

impl PlainRows {
    /// The clustering bytes of the current row.
    pub fn key(&self) -> &[u8] {
        self.spot.block.key(self.at())
    }

    /// A cursor over the current row and the following ones in its block.
    pub fn ahead(&self) -> RowsAhead<'_> {
        RowsAhead { rows: self, block: &self.spot.block, above: self.spot.above }
    }

    /// Decodes the current row.
    pub fn row(&self) -> Result<(ClusteringKey, EncodedRow)> {
        let row = self.spot.block.row(self.at());
        row.map_err(|error| self.blocks.placed(error, self.spot.number))
    }

    /// The number of rows that remain in the current block, and the size of their entries in bytes.
    pub fn within_reach(&self) -> (usize, usize) {
        let (from, to) = match self.direction {
            Direction::Forward => (self.spot.above, self.stop),
            Direction::Reverse => (self.stop, self.spot.above),
        };
        ((to - from) as usize, self.spot.block.entries(from, to).len())
    }

    /// Advances to the next row.
    pub fn advance(&mut self) -> Result<Progress> {
        self.go_to(Reached(next(self.spot.above, self.direction)))
    }

    /// Advances to the position that a [`RowsAhead`] has reached.
    pub fn go_to(&mut self, Reached(above): Reached) -> Result<Progress> {
        self.spot.above = above;
        if self.spot.above != self.stop { Ok(Progress::Row) } else { self.find_next_row() }
    }

    /// The cost of the blocks that were fetched so far.
    pub fn cost(&self) -> ReadCost {
        self.blocks.cost()
    }

    fn at(&self) -> u32 {
        entry_at(self.spot.above, self.direction)
    }

    /// If the current block is exhausted, moves on to the next block that has rows of the slice.
    fn find_next_row(&mut self) -> Result<Progress> {
        while self.spot.above == self.stop {
            let key = &self.key;
            let slice = &self.slice;
            let span = self.spot.span;
            let left = Arc::clone(&self.spot.block);
            let number = self.spot.number;

            let has_entered = match self.direction {
                Direction::Forward => {
                    self.stop == span.end && self.spot.enter_next_block(&mut self.blocks, key, &slice.end)?
                }
                Direction::Reverse => {
                    self.stop == span.start && self.spot.enter_previous_block(&mut self.blocks, key, &slice.start)?
                }
            };

            if !has_entered {
                return Ok(Progress::End);
            }
            if !self.enter() {
                return Ok(Progress::More);
            }

            let last = match self.direction {
                Direction::Forward => span.end.checked_sub(1),
                Direction::Reverse => Some(span.start),
            };
            let has_row = self.spot.above != self.stop;
            if let Some(last) = last.filter(|last| has_row && (span.start..span.end).contains(last))
                && self.direction.order(self.key().cmp(left.key(last))).is_le()
            {
                return Err(self.blocks.corrupt(format!("block {} does not follow block {number}", self.spot.number)));
            }
        }
        Ok(Progress::Row)
    }

    /// Finds where the slice ends in the current block. Returns whether the block has only rows of the partition, and
    /// no range deletion is in force.
    fn enter(&mut self) -> bool {
        let Spot { block, span, in_force, .. } = &self.spot;
        self.stop = match self.direction {
            Direction::Forward => seek(block, *span, |place| place < self.slice.end.bytes().as_ref()),
            Direction::Reverse => seek(block, *span, |place| place <= self.slice.start.bytes().as_ref()),
        };
        in_force.is_none() && !block.has_changes(*span)
    }
}

/// A cursor over the rows from the current one to the end of the block or the slice. Advancing it does not move the
/// reader.
pub struct RowsAhead<'a> {
    rows: &'a PlainRows,
    block: &'a Block,
    /// As in [`Spot`].
    above: u32,
}

/// A position that a [`RowsAhead`] has reached.
#[derive(Debug, Clone, Copy)]
pub struct Reached(u32);

impl<'a> RowsAhead<'a> {
    /// The clustering bytes of the current row, and their first eight bytes as a number. If the numbers of two rows
    /// differ, the row with the smaller one comes first.
    #[inline]
    pub fn key_and_head(&self) -> (&'a [u8], u64) {
        self.block.key_and_head(self.at())
    }

    /// The encoding of the current row, and the length of its entry.
    #[inline]
    pub fn row(&self) -> Result<(&'a [u8], usize)> {
        let (entry, behind_key) = self.block.entry(self.at());
        match row_behind_key(behind_key) {
            Ok(row) => Ok((row, entry.len())),
            Err(error) => Err(self.rows.blocks.placed(error, self.rows.spot.number)),
        }
    }

    /// Advances to the next row. Returns false if the block or the slice has ended; there is then no current row.
    #[inline]
    pub fn pass(&mut self) -> bool {
        self.above = next(self.above, self.rows.direction);
        self.above != self.rows.stop
    }

    /// The current position.
    #[inline]
    pub fn reached(&self) -> Reached {
        Reached(self.above)
    }

    /// The rows between an earlier position and the current one, as page entries in the block's order.
    #[inline]
    pub fn since(&self, Reached(before): Reached) -> &'a [u8] {
        self.block.entries(before.min(self.above), before.max(self.above))
    }

    #[inline]
    fn at(&self) -> u32 {
        entry_at(self.above, self.rows.direction)
    }
}

/// The entry that follows a position between two entries, in the direction of the read.
#[inline]
fn entry_at(above: u32, direction: Direction) -> u32 {
    match direction {
        Direction::Forward => above,
        Direction::Reverse => above - 1,
    }
}

/// The position one entry further in the direction of the read.
#[inline]
fn next(above: u32, direction: Direction) -> u32 {
    match direction {
        Direction::Forward => above + 1,
        Direction::Reverse => above - 1,
    }
}
