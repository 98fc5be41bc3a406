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

use crate::Result;
use crate::model::Direction;
use crate::sstable::{PlainRows, Reached, RowsAhead};

/// See the module.
pub(super) struct KWayMerge<'a> {
    /// Sorted by the rows they are at, but for the first once it is over.
    cursors: Vec<Cursor<'a>>,
    /// A row of another source: what is taken lies before it.
    until: Option<Place<'a>>,
    direction: Direction,
    is_over: bool,
    /// How many rows were taken, and the clustering bytes of the last one.
    taken: (u64, &'a [u8]),
}

struct Cursor<'a> {
    source: usize,
    ahead: RowsAhead<'a>,
    place: Place<'a>,
}

/// Clustering bytes, and their beginning as a number by which places ascend in the direction of the read.
#[derive(Clone, Copy)]
struct Place<'a> {
    head: u64,
    key: &'a [u8],
}

impl<'a> KWayMerge<'a> {
    /// The rows of files, each with its number among the sources, as far as they lie before `until`. The files are sorted
    /// by the rows they are at.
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

    /// Takes the next rows that stand side by side in a block: their entries, one behind the other. `wants_more` is shown
    /// each row, and how many bytes the entries take with it; once it says no, that row is the last of all. `None`: a block
    /// has ended, or the next row is in several files, or does not lie before `until`.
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
        let (begin, mut bytes) = (first.ahead.reached(), 0);
        while fence.is_none_or(|fence| first.place.is_before(&fence, self.direction)) {
            let (row, len) = first.ahead.row()?;
            bytes += len;
            self.taken = (self.taken.0 + 1, first.place.key);
            // A block that has ended is passed too.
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
        self.sort_in();
        Ok(Some(entries))
    }

    /// Sorts the first cursor in again.
    #[inline]
    fn sort_in(&mut self) {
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

    /// How many rows were taken.
    pub(super) fn rows(&self) -> u64 {
        self.taken.0
    }

    /// The clustering bytes of the row taken last.
    pub(super) fn last_key(&self) -> &'a [u8] {
        self.taken.1
    }

    /// Where each source is, by its number.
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

/// As in [`RowsAhead::key_and_head`].
fn head_of(key: &[u8]) -> u64 {
    key.iter().chain(std::iter::repeat(&0)).take(8).fold(0, |head, byte| (head << 8) | u64::from(*byte))
}

/// A number by which keys ascend, as one by which they do in the direction of the read.
#[inline]
fn directed(head: u64, direction: Direction) -> u64 {
    match direction {
        Direction::Forward => head,
        Direction::Reverse => !head,
    }
}
