//! A k-way merge of undecoded rows from several SSTables. It runs until a row is in more than one file or a block ends.
//!
//! ```text
//! block of a   r1 r2   r5  r6         one cursor per file, sorted by current row. r1 and r2 are adjacent and precede
//! block of b         r4  r5       r7  every other cursor's row, so they are taken as one run; r5 is left to the caller
//! ```
//!
//! Advancing within a block is a table lookup, so comparisons dominate the cost. Keys are compared by their first eight
//! bytes as one integer, and in full only if those are equal.

use std::cmp::Ordering;

use trefoil_model::{Direction, Result};

use crate::sstable::{PlainRows, Reached, RowsAhead};

/// Merges the rows in the current blocks of several files.
pub(super) struct KWayMerge<'a> {
    /// The cursors, sorted by their current rows. The first may be out of order once the merge is over.
    cursors: Vec<Cursor<'a>>,
    /// The next row of another source. Only rows before it are taken.
    until: Option<Place<'a>>,
    direction: Direction,
    is_over: bool,
    /// The number of rows taken, and the clustering key of the last one.
    taken: (u64, &'a [u8]),
}

struct Cursor<'a> {
    source: usize,
    ahead: RowsAhead<'a>,
    place: Place<'a>,
}

/// A clustering key, and its first eight bytes as an integer that ascends in the direction of the read.
#[derive(Clone, Copy)]
struct Place<'a> {
    head: u64,
    key: &'a [u8],
}

impl<'a> KWayMerge<'a> {
    /// Merges the rows of `files` that lie before `until`. Each file comes with its index among the sources, and the
    /// files must be sorted by their current rows.
    pub(super) fn new(
        files: impl Iterator<Item = (usize, &'a PlainRows)>,
        until: Option<&'a [u8]>,
        direction: Direction,
    ) -> KWayMerge<'a> {
        let cursor = |(source, rows): (usize, &'a PlainRows)| {
            let ahead = rows.ahead();
            let place = Place::of(&ahead, direction);
            Cursor { source, ahead, place }
        };
        let until = until.map(|key| Place { head: directed(head_of(key), direction), key });
        KWayMerge { cursors: files.map(cursor).collect(), until, direction, is_over: false, taken: (0, &[]) }
    }

    /// Takes the next run of adjacent rows from one block, and returns their consecutive entries.
    ///
    /// `wants_more` is called with each row and the size of the run including it. Once it returns false, that row is
    /// the last of the merge. Returns `None` if a block has ended, or the next row is in several files or is not before
    /// `until`.
    #[inline]
    pub(super) fn next(
        &mut self,
        mut wants_more: impl FnMut(&'a [u8], usize) -> Result<bool>,
    ) -> Result<Option<&'a [u8]>> {
        let [first, others @ ..] = self.cursors.as_mut_slice() else { return Ok(None) };
        if self.is_over {
            return Ok(None);
        }

        let fence = match (others.first().map(|other| other.place), self.until) {
            (Some(other), Some(until)) if until.is_before(&other, self.direction) => Some(until),
            (other, until) => other.or(until),
        };

        let begin = first.ahead.reached();
        let mut bytes = 0;
        while fence.is_none_or(|fence| first.place.is_before(&fence, self.direction)) {
            let (row, len) = first.ahead.row()?;
            bytes += len;
            self.taken = (self.taken.0 + 1, first.place.key);
            // Advance even past the last row of the block.
            let is_left = first.ahead.pass();
            self.is_over = !wants_more(row, bytes)? || !is_left;
            if self.is_over {
                break;
            }

            first.place = Place::of(&first.ahead, self.direction);
            if self.direction == Direction::Reverse {
                break;
            }
        }

        if bytes == 0 {
            return Ok(None);
        }
        let entries = first.ahead.since(begin);
        self.resort_first();
        Ok(Some(entries))
    }

    /// Moves the first cursor back into sorted order.
    #[inline]
    fn resort_first(&mut self) {
        if self.is_over {
            return;
        }
        let mut at = 0;
        while let [cursor, next, ..] = &mut self.cursors[at..]
            && next.place.is_before(&cursor.place, self.direction)
        {
            std::mem::swap(cursor, next);
            at += 1;
        }
    }

    /// The number of rows taken.
    pub(super) fn rows(&self) -> u64 {
        self.taken.0
    }

    /// The clustering key of the last row taken.
    pub(super) fn last_key(&self) -> &'a [u8] {
        self.taken.1
    }

    /// The position that each source has reached, with its index.
    pub(super) fn reached(self) -> Vec<(usize, Reached)> {
        self.cursors.iter().map(|cursor| (cursor.source, cursor.ahead.reached())).collect()
    }
}

impl<'a> Place<'a> {
    #[inline]
    fn of(ahead: &RowsAhead<'a>, direction: Direction) -> Place<'a> {
        let (key, head) = ahead.key_and_head();
        Place { head: directed(head, direction), key }
    }

    #[inline]
    fn is_before(&self, other: &Place<'_>, direction: Direction) -> bool {
        match self.head.cmp(&other.head) {
            Ordering::Equal => direction.order(self.key.cmp(other.key)).is_lt(),
            order => order.is_lt(),
        }
    }
}

/// The first eight bytes of a key as an integer, as in [`RowsAhead::key_and_head`].
fn head_of(key: &[u8]) -> u64 {
    key.iter().chain(std::iter::repeat(&0)).take(8).fold(0, |head, byte| (head << 8) | u64::from(*byte))
}

/// Converts a key prefix so that it ascends in the direction of the read.
#[inline]
fn directed(head: u64, direction: Direction) -> u64 {
    match direction {
        Direction::Forward => head,
        Direction::Reverse => !head,
    }
}
