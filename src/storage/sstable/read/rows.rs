//! Iterates over the rows and range tombstone changes of one partition, within slices, in either direction.
//!
//! ```text
//! slice            (start ------------------ end)
//! entries   ... c0 |   r1   c1   r2   c2   r3 | c3 ...      c: changes; forward: open c0's deletion at start,
//!                                                           then r1 c1 r2 c2 r3, then close c2's deletion at end
//! ```
//!
//! An entry exactly at a slice bound is outside the slice; its effect is expressed by opening or closing the deletion
//! at that bound. In reverse, a change reports the deletion that applies *below* it, as set by the previous change or
//! the block's prologue. Only blocks that can intersect the slice are visited. If a partition continues in the next
//! block, both blocks must agree on the open deletion, or the file is corrupt (tests `b100_*`).

use std::cmp::Ordering;
use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::row_behind_key;
use trefoil_model::{Bound, Deletion, Direction, Error, Fragment, PartitionKey, Result, Slice, TakeRow};

use super::blocks::Blocks;
use crate::sstable::block::{Block, Span};
use crate::sstable::index::IndexEntry;

/// The slices that are read of each partition, and the direction.
#[derive(Debug, Clone)]
pub(in crate::sstable) struct Selection {
    slices: Arc<[Slice]>,
    direction: Direction,
}

/// The known location of the partition, which can save a search of the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sstable) enum Whereabouts {
    /// The index must be searched.
    Unknown,
    /// The first slice begins in this block.
    FirstSlice(u32),
    /// All of the partition is in this block.
    Whole(u32),
}

/// An iterator over the selected rows and changes of one partition.
pub(in crate::sstable) struct Rows {
    key: PartitionKey,
    selection: Selection,
    whereabouts: Whereabouts,
    slices_done: usize,
    /// The read position in the current slice, or `None` between slices.
    spot: Option<Spot>,
    /// The change to return next, after `pass` has skipped entries.
    pending: Option<Fragment<EncodedRow>>,
}

/// A position between two entries of the partition.
pub(in crate::sstable) struct Spot {
    pub(in crate::sstable) number: u32,
    pub(in crate::sstable) block: Arc<Block>,
    pub(in crate::sstable) span: Span,
    /// The entry just above the position.
    pub(in crate::sstable) above: u32,
    /// The range deletion in force at the position.
    pub(in crate::sstable) in_force: Option<Deletion>,
}

impl Selection {
    /// The slices must ascend and not overlap. Slices that touch are joined, so that no range deletion is closed and
    /// reopened at one position. Empty slices are dropped.
    pub(in crate::sstable) fn new(slices: &[Slice], direction: Direction) -> Result<Selection> {
        let mut joined: Vec<Slice> = Vec::with_capacity(slices.len());
        for slice in slices.iter().filter(|slice| !slice.is_empty()) {
            match joined.last_mut() {
                Some(last) if slice.start < last.end => {
                    return Err(Error::invalid("clustering slices", "must be in ascending order and must not overlap"));
                }
                Some(last) if slice.start == last.end => last.end = slice.end.clone(),
                _ => joined.push(slice.clone()),
            }
        }
        Ok(Selection { slices: joined.into(), direction })
    }

    fn slice(&self, done: usize) -> Option<&Slice> {
        match self.direction {
            Direction::Forward => self.slices.get(done),
            Direction::Reverse => self.slices.len().checked_sub(done + 1).map(|at| &self.slices[at]),
        }
    }

    /// The block in which the read of `key` begins. If no rows are selected, it is the block of the partition's header.
    /// Returns `None` if the partition precedes the file's first block.
    pub(in crate::sstable) fn first_block(&self, blocks: &mut Blocks, key: &PartitionKey) -> Result<Option<u32>> {
        blocks.seek(key.token(), begins_before(key, self.slice(0), self.direction))
    }
}

impl Rows {
    /// The selected rows of a partition that is in the file.
    pub(in crate::sstable) fn new(key: PartitionKey, selection: Selection, whereabouts: Whereabouts) -> Rows {
        Rows { key, selection, whereabouts, slices_done: 0, spot: None, pending: None }
    }

    /// The next row or change.
    pub(in crate::sstable) fn next(&mut self, blocks: &mut Blocks) -> Result<Option<Fragment<EncodedRow>>> {
        if let Some(pending) = self.pending.take() {
            return Ok(Some(pending));
        }
        loop {
            let direction = self.selection.direction;
            let Some(slice) = self.selection.slice(self.slices_done) else { return Ok(None) };
            let (first, last) = match direction {
                Direction::Forward => (&slice.start, &slice.end),
                Direction::Reverse => (&slice.end, &slice.start),
            };

            let Some(spot) = &mut self.spot else {
                let spot = Spot::seek(blocks, &self.key, slice, direction, self.whereabouts)?;
                let opened = spot.in_force.map(|deletion| Fragment::Change(first.clone(), Some(deletion)));
                self.spot = Some(spot);
                match opened {
                    Some(opened) => return Ok(Some(opened)),
                    None => continue,
                }
            };

            let stepped = match direction {
                Direction::Forward => spot.up(blocks, &self.key, slice)?,
                Direction::Reverse => spot.down(blocks, &self.key, slice)?,
            };
            if stepped.is_some() {
                return Ok(stepped);
            }

            let closed = spot.in_force.map(|_| Fragment::Change(last.clone(), None));
            self.leave_slice();
            if closed.is_some() {
                return Ok(closed);
            }
        }
    }

    /// Skips to `place`, which lies ahead in the current slice, without reading the entries in between. `seen` is the
    /// last range deletion that the reader has seen opened. Returns false, without moving, if the iterator is between
    /// two slices.
    pub(super) fn pass(&mut self, blocks: &mut Blocks, place: &Bound, seen: Option<Deletion>) -> Result<bool> {
        let direction = self.selection.direction;
        let (Some(slice), true) = (self.selection.slice(self.slices_done), self.spot.is_some()) else {
            return Ok(false);
        };
        let (last, rest) = match direction {
            Direction::Forward => (&slice.end, Slice { start: place.clone(), end: slice.end.clone() }),
            Direction::Reverse => (&slice.start, Slice { start: slice.start.clone(), end: place.clone() }),
        };

        if rest.is_empty() {
            self.pending = seen.map(|_| Fragment::Change(last.clone(), None));
            self.leave_slice();
            return Ok(true);
        }

        let spot = Spot::seek(blocks, &self.key, &rest, direction, Whereabouts::Unknown)?;
        self.pending = (spot.in_force != seen).then(|| Fragment::Change(place.clone(), spot.in_force));
        self.spot = Some(spot);
        Ok(true)
    }

    /// See [`trefoil_model::Stream::offer_rows`]. The partition's last entry in a block is never offered, so that the
    /// merge still checks the order across blocks.
    pub(super) fn offer(&mut self, blocks: &Blocks, until: Option<&[u8]>, take: &mut TakeRow<'_>) -> Result<u64> {
        let (Some(spot), Some(slice)) = (&mut self.spot, self.selection.slice(self.slices_done)) else { return Ok(0) };
        if self.selection.direction == Direction::Reverse || spot.block.has_changes(spot.span) {
            return Ok(0);
        }

        let end: &[u8] = slice.end.bytes();
        let end = until.unwrap_or(end).min(end);
        let first = spot.above - 1;
        let mut at = first;
        while at + 1 < spot.span.end && spot.block.key(at) < end {
            let (entry, behind_key) = spot.block.entry(at);
            if !take(entry, row_behind_key(behind_key).map_err(|error| blocks.placed(error, spot.number))?)? {
                break;
            }
            at += 1;
        }

        if at > first {
            spot.above = at;
        }
        Ok(u64::from(at - first))
    }

    fn leave_slice(&mut self) {
        self.spot = None;
        self.slices_done += 1;
        if let Whereabouts::FirstSlice(_) = self.whereabouts {
            self.whereabouts = Whereabouts::Unknown;
        }
    }
}

impl Spot {
    /// Finds the position at which a slice begins, in the direction of the read.
    pub(in crate::sstable) fn seek(
        blocks: &mut Blocks,
        key: &PartitionKey,
        slice: &Slice,
        direction: Direction,
        whereabouts: Whereabouts,
    ) -> Result<Spot> {
        let number = match whereabouts {
            Whereabouts::Whole(number) | Whereabouts::FirstSlice(number) => Some(number),
            Whereabouts::Unknown => blocks.seek(key.token(), begins_before(key, Some(slice), direction))?,
        };
        let number = number.ok_or_else(|| blocks.corrupt("a partition is missing from the index"))?;
        let (block, span) = block_with(blocks, number, key)?;

        let above = match direction {
            Direction::Forward => seek(&block, span, |place| place <= slice.start.bytes().as_ref()),
            Direction::Reverse => seek(&block, span, |place| place < slice.end.bytes().as_ref()),
        };
        let in_force = block.in_force_before(above, span);
        Ok(Spot { number, block, span, above, in_force })
    }

    /// Returns the next entry above the position and steps over it, if it lies below the end of the slice.
    fn up(&mut self, blocks: &mut Blocks, key: &PartitionKey, slice: &Slice) -> Result<Option<Fragment<EncodedRow>>> {
        while self.above == self.span.end {
            if !self.enter_next_block(blocks, key, &slice.end)? {
                return Ok(None);
            }
        }
        if self.block.key(self.above) >= slice.end.bytes().as_ref() {
            return Ok(None);
        }

        let fragment = self.block.fragment(self.above).map_err(|error| blocks.placed(error, self.number))?;
        self.above += 1;
        if let Fragment::Change(_, deletion) = fragment {
            self.in_force = deletion;
        }
        Ok(Some(fragment))
    }

    /// Moves to the next block. Returns false if the partition ends in this block, or continues only at or after `end`.
    pub(super) fn enter_next_block(&mut self, blocks: &mut Blocks, key: &PartitionKey, end: &Bound) -> Result<bool> {
        let next = self.number + 1;
        if self.span.end < self.block.len() || !blocks.continues_below(next, key, end)? {
            return self.check_partition_end(blocks, key);
        }

        let (block, span) = block_with(blocks, next, key)?;
        let in_force = block.in_force_before(span.start, span);
        if span.header.is_some() || in_force != self.in_force {
            return Err(disagreement(blocks, next));
        }
        *self = Spot { number: next, block, above: span.start, span, in_force };
        Ok(true)
    }

    fn check_partition_end(&self, blocks: &mut Blocks, key: &PartitionKey) -> Result<bool> {
        let ends = self.span.end < self.block.len() || !blocks.continues(self.number + 1, key)?;
        if ends && self.in_force.is_some() {
            return Err(blocks.corrupt("a range tombstone is not closed in its partition"));
        }
        Ok(false)
    }

    /// Returns the next entry below the position and steps over it, if it lies above the start of the slice.
    fn down(&mut self, blocks: &mut Blocks, key: &PartitionKey, slice: &Slice) -> Result<Option<Fragment<EncodedRow>>> {
        while self.above == self.span.start {
            if !self.enter_previous_block(blocks, key, &slice.start)? {
                return Ok(None);
            }
        }
        let entry = self.above - 1;
        if self.block.key(entry) <= slice.start.bytes().as_ref() {
            return Ok(None);
        }

        self.above = entry;
        let fragment = self.block.fragment(entry).map_err(|error| blocks.placed(error, self.number))?;
        let Fragment::Change(bound, _) = fragment else { return Ok(Some(fragment)) };
        self.in_force = self.block.in_force_before(entry, self.span);
        Ok(Some(Fragment::Change(bound, self.in_force)))
    }

    /// Moves to the previous block. Returns false if the partition begins in this block, or no earlier entry lies above
    /// `start`.
    pub(super) fn enter_previous_block(
        &mut self,
        blocks: &mut Blocks,
        key: &PartitionKey,
        start: &Bound,
    ) -> Result<bool> {
        if self.span.header.is_some() || compare_with_first_after(self.block.key(0), start).is_le() {
            return Ok(false);
        }

        let number = self.number.checked_sub(1).ok_or_else(|| disagreement(blocks, self.number))?;
        let (block, span) = block_with(blocks, number, key)?;
        let in_force = block.in_force_before(span.end, span);
        if span.end < block.len() || in_force != self.in_force {
            return Err(disagreement(blocks, number));
        }
        *self = Spot { number, block, above: span.end, span, in_force };
        Ok(true)
    }
}

/// Like [`Block::seek`], but tests the first and last entry first. Most slices begin and end with their partition, so
/// one comparison is enough, with a row that is read anyway. A binary search would touch rows that are not in the CPU
/// cache yet.
pub(in crate::sstable) fn seek(block: &Block, span: Span, before: impl Fn(&[u8]) -> bool) -> u32 {
    if span.start == span.end || !before(block.key(span.start)) {
        return span.start;
    }
    if before(block.key(span.end - 1)) {
        return span.end;
    }
    block.seek(span, before)
}

fn block_with(blocks: &mut Blocks, number: u32, key: &PartitionKey) -> Result<(Arc<Block>, Span)> {
    let block = blocks.get(number)?;
    match block.span(key) {
        Some(span) => Ok((block, span)),
        None => Err(disagreement(blocks, number)),
    }
}

fn disagreement(blocks: &Blocks, number: u32) -> Error {
    blocks.corrupt(format!("block {number} does not match the index or its neighbour"))
}

/// Whether a block with the partition's token begins no later than the reading of `slice` in `direction`, or without a
/// slice, than the partition's header. The read starts in the last such block.
pub(super) fn begins_before(
    key: &PartitionKey,
    slice: Option<&Slice>,
    direction: Direction,
) -> impl Fn(&IndexEntry<'_>) -> bool {
    let key: &[u8] = key.bytes();
    move |entry: &IndexEntry<'_>| {
        let by_place = |slice: &Slice| match direction {
            Direction::Forward => compare_with_first_after(entry.place, &slice.start).is_le(),
            Direction::Reverse => entry.place < slice.end.bytes().as_ref(),
        };
        match entry.key.cmp(key) {
            Ordering::Less => true,
            Ordering::Equal => entry.place.is_empty() || slice.is_some_and(by_place),
            Ordering::Greater => false,
        }
    }
}

/// Compares a position with the first position after `bound` that can hold an entry.
///
/// A bound before a prefix ends in 0x20. The lowest entry with that prefix is the row with exactly these components,
/// which ends in 0x38 (see `model::key`). So if a block begins with the row of a point lookup, that block is chosen and
/// the previous one is not read.
fn compare_with_first_after(place: &[u8], bound: &Bound) -> Ordering {
    const BEFORE: u8 = 0x20;
    const ROW: u8 = 0x38;
    let bound = bound.bytes().as_ref();
    let Some((&BEFORE, prefix)) = bound.split_last() else { return place.cmp(bound) };
    match place.split_at_checked(prefix.len()) {
        None => place.cmp(prefix),
        Some((head, tail)) => head.cmp(prefix).then_with(|| tail.cmp(&[ROW])),
    }
}
