//! One partition in a memtable.
//!
//! **Invariant:** no stored data is shadowed by a stored enclosing tombstone. A new tombstone drops the data that it
//! covers, and new data is checked against the tombstones first. Reads and flushes then have nothing to filter, and in
//! the common queue pattern, where the consumed head is deleted repeatedly, each row is dropped once. The cost is that
//! a wide deletion visits every row under it while holding the shard's lock.

use std::iter::Peekable;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::row::{self, Touch};
use trefoil_model::codec::sink::Sink;
use trefoil_model::{
    Bound, ClusteringKey, Deletion, Direction, Fragment, PartitionHeader, PartitionKey, PointLookup, RangeDeletion,
    Ranges, Result, SingleRow, Slice,
};

use super::arena::{Arena, Place};
use super::layered::LayeredRow;
use super::rows::{Rows, RowsWithin};

/// The memory of one range tombstone boundary, in bytes: its bound, its deletion, and its share of the tree.
const RANGE_CHANGE_OVERHEAD_BYTES: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Partition {
    rows: Rows,
    /// Tombstones and the static row, which only some partitions have.
    rare: Option<Box<Rare>>,
}

#[derive(Debug, Default)]
struct Rare {
    deletion: Option<Deletion>,
    static_row: Option<Box<LayeredRow>>,
    ranges: Ranges,
}

impl Rare {
    fn static_row(&self) -> Option<EncodedRow> {
        self.static_row.as_ref().map(|row| row.whole().clone())
    }

    /// Replaces the static row with a copy of `row`.
    fn set_static_row(&mut self, row: Option<&[u8]>, arena: &mut Arena) -> Result<()> {
        let bytes = |row: Option<&LayeredRow>| row.map_or(0, |row| size_of::<LayeredRow>() + row.bytes());
        let row = row.map(LayeredRow::new).transpose()?;
        arena.account(bytes(row.as_ref()));
        arena.release(bytes(self.static_row.as_deref()));
        self.static_row = row.map(Box::new);
        Ok(())
    }
}

impl Partition {
    /// Applies a mutation, copying its data into the arena. Only a malformed row can cause an error. Part of the
    /// mutation may then have been applied, and applying it again is harmless.
    pub(super) fn apply(
        &mut self,
        mutation: &MutationView<'_>,
        ranges: &[RangeDeletion],
        arena: &mut Arena,
    ) -> Result<()> {
        if let Some(deletion) = mutation.deletion {
            self.delete(deletion, arena)?;
        }
        for range in ranges {
            self.delete_range(range, arena)?;
        }
        if let Some(row) = mutation.static_row {
            self.put_static(row, arena)?;
        }

        for row in mutation.rows.clone() {
            let (key, row) = row?;
            self.put_row(key, row, arena)?;
        }
        Ok(())
    }

    /// Merges the part of a row that no tombstone covers.
    #[inline(always)]
    pub(super) fn put_row(&mut self, key: &[u8], row: &[u8], arena: &mut Arena) -> Result<()> {
        match self.covering(key) {
            None => self.rows.put(key, row, arena),
            Some(deletion) => match row::touched(row, deletion)? {
                Touch::Not => self.rows.put(key, row, arena),
                Touch::Partly(left) => self.rows.put(key, left.bytes(), arena),
                Touch::Wholly => Ok(()),
            },
        }
    }

    /// The partition tombstone.
    pub(super) fn deletion(&self) -> Option<Deletion> {
        self.rare.as_ref().and_then(|rare| rare.deletion)
    }

    fn rare(&mut self, arena: &mut Arena) -> &mut Rare {
        self.rare.get_or_insert_with(|| {
            arena.account(size_of::<Rare>());
            Box::default()
        })
    }

    pub(super) fn delete(&mut self, deletion: Deletion, arena: &mut Arena) -> Result<()> {
        if self.deletion() >= Some(deletion) {
            return Ok(());
        }

        self.rows.shadow(&Slice::all(), deletion, arena)?;
        let rare = self.rare(arena);
        rare.deletion = Some(deletion);

        let covers = |range: &RangeDeletion| deletion.covers(range.deletion.timestamp);
        let left: Vec<_> = rare.ranges.deletions().filter(|range| !covers(range)).collect();
        rare.ranges = Ranges::new();
        for RangeDeletion { start, end, deletion } in left {
            rare.ranges.add(start, end, deletion);
        }

        let Some(row) = rare.static_row() else { return Ok(()) };
        match row::touched(row.bytes(), deletion)? {
            Touch::Not => Ok(()),
            Touch::Partly(left) => rare.set_static_row(Some(&left.bytes()[..]), arena),
            Touch::Wholly => rare.set_static_row(None, arena),
        }
    }

    pub(super) fn delete_range(&mut self, range: &RangeDeletion, arena: &mut Arena) -> Result<()> {
        let covered = self.deletion().is_some_and(|deletion| deletion.covers(range.deletion.timestamp));
        if covered || range.start >= range.end {
            return Ok(());
        }

        let slice = Slice { start: range.start.clone(), end: range.end.clone() };
        self.rows.shadow(&slice, range.deletion, arena)?;

        let start = Bound::from_bytes(arena.copy_alone(range.start.bytes()))?;
        let end = Bound::from_bytes(arena.copy_alone(range.end.bytes()))?;
        arena.account(2 * RANGE_CHANGE_OVERHEAD_BYTES);
        self.rare(arena).ranges.add(start, end, range.deletion);
        Ok(())
    }

    pub(super) fn put_static(&mut self, row: &[u8], arena: &mut Arena) -> Result<()> {
        let touch = self.deletion().map_or(Ok(Touch::Not), |deletion| row::touched(row, deletion))?;
        let update = match &touch {
            Touch::Not => row,
            Touch::Partly(left) => &left.bytes()[..],
            Touch::Wholly => return Ok(()),
        };

        let rare = self.rare(arena);
        let Some(held) = &mut rare.static_row else { return rare.set_static_row(Some(update), arena) };
        let before = held.bytes();
        held.put(update)?;
        arena.account(held.bytes());
        arena.release(before);
        Ok(())
    }

    /// The newest partition or range tombstone that encloses the row with this key.
    fn covering(&self, key: &[u8]) -> Option<Deletion> {
        let rare = self.rare.as_ref()?;
        rare.deletion.max(rare.ranges.in_force_at(key))
    }

    /// Starts a read, and returns the partition's header.
    pub(super) fn begin(&self, key: &PartitionKey, cursor: &mut Cursor) -> Fragment<EncodedRow> {
        cursor.reported = self.deletion();
        let static_row = self.rare.as_deref().and_then(Rare::static_row);
        Fragment::Partition(PartitionHeader { key: key.clone(), deletion: self.deletion(), static_row })
    }

    /// A point lookup: returns the contents of the slice if it holds at most one row.
    pub(super) fn point_lookup(&self, slice: &Slice, arena: &Arena) -> PointLookup<EncodedRow> {
        let rare = self.rare.as_deref();
        if rare.is_some_and(|rare| !rare.ranges.is_empty()) {
            return PointLookup::More;
        }

        let mut rows = self.rows.within(slice, Direction::Forward, arena);
        let row = rows.next();
        if row.is_some() && rows.next().is_some() {
            return PointLookup::More;
        }

        let static_row = rare.and_then(Rare::static_row);
        PointLookup::SingleRow(SingleRow {
            deletion: self.deletion(),
            static_row,
            row: row.map(|place| arena.single_row(place)),
        })
    }

    /// The rows within `slice`. `None` if the partition has a static row, or a tombstone that encloses any part of the
    /// slice.
    pub(super) fn only_rows(&self, slice: &Slice, direction: Direction, arena: &Arena) -> Option<RowsWithin<'_>> {
        let has_more = self.rare.as_deref().is_some_and(|Rare { deletion, static_row, ranges }| {
            deletion.is_some() || static_row.is_some() || ranges.changes(slice, direction).next().is_some()
        });
        (!has_more).then(|| self.rows.within(slice, direction, arena))
    }

    /// The number of its rows, and their approximate size in bytes.
    pub(super) fn size(&self, arena: &Arena) -> (u64, u64) {
        self.rows.size(arena)
    }

    /// The location of the row, if the partition has a single one that is stored inline.
    pub(super) fn only_row(&self) -> Option<Place> {
        if let Rows::One(place) = self.rows { Some(place) } else { None }
    }

    /// Pushes the whole partition to `sink`, unless it is empty.
    pub(super) fn pour(&self, key: &PartitionKey, arena: &Arena, sink: &mut impl Sink) -> Result<()> {
        let mut cursor = Cursor::new(&[Slice::all()], Direction::Forward);
        let header = self.begin(key, &mut cursor);

        if self.rare.as_ref().is_some_and(|rare| !rare.ranges.is_empty()) {
            sink.fragment(&header)?;
            loop {
                let mut batch = Batch::default();
                let progress = self.gather(&mut cursor, &mut batch, arena);
                batch.fragments.iter().try_for_each(|fragment| sink.fragment(fragment))?;
                if progress == Progress::Done {
                    return Ok(());
                }
            }
        }

        let mut rows = self.rows.all().peekable();
        if rows.peek().is_some() || self.rare.is_some() {
            sink.fragment(&header)?;
        }
        rows.try_for_each(|place| {
            let (key, row) = arena.fields(place);
            sink.row(key, row)
        })
    }

    /// If the partition was deleted after the reader saw the tombstone `told`, returns the range tombstones plus one
    /// that covers `rest`. The reader has already passed the header, and the rows that the deletion dropped here may
    /// still exist in SSTables.
    fn late_deletion(&self, reported: Option<Deletion>, rest: &Slice) -> Option<Ranges> {
        let rare = self.rare.as_ref().filter(|rare| rare.deletion > reported)?;
        let mut ranges = rare.ranges.clone();
        ranges.add(rest.start.clone(), rest.end.clone(), rare.deletion?);
        Some(ranges)
    }

    /// Appends the next rows and range tombstone bounds to `batch`, and advances `cursor` past them.
    pub(super) fn gather(&self, cursor: &mut Cursor, batch: &mut Batch, arena: &Arena) -> Progress {
        let direction = cursor.direction;
        while let Some(slice) = cursor.slices.last() {
            let late = self.late_deletion(cursor.reported, slice);
            let ranges =
                late.as_ref().or(self.rare.as_ref().map(|rare| &rare.ranges)).filter(|ranges| !ranges.is_empty());

            // Rows are stored in write order, so each is a cache miss. Prefetching overlaps the misses.
            let rows = self.rows.within(slice, direction, arena);
            let room = Batch::FULL.saturating_sub(batch.fragments.len());
            batch.fragments.reserve(rows.clone().take(room).inspect(|place| arena.prefetch_row(*place)).count());

            let mut walk = Walk {
                rows: rows.peekable(),
                arena,
                changes: ranges.map(|ranges| ranges.changes(slice, direction)).into_iter().flatten().peekable(),
                direction,
            };
            if let Some(cut) = walk.run(&mut cursor.in_force, first_bound(slice, direction).clone(), batch) {
                cursor.cut_at(cut);
                return Progress::Cut;
            }
            cursor.slices.pop();
        }
        Progress::Done
    }
}

/// Whether a read has reached its end, or was cut by a full batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Done,
    Cut,
}

/// The fragments read during one acquisition of a shard's lock.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) fragments: std::collections::VecDeque<Fragment<EncodedRow>>,
}

impl Batch {
    /// The approximate number of fragments per lock acquisition, which takes about 10 µs.
    pub(super) const FULL: usize = 64;

    pub(super) fn is_full(&self) -> bool {
        self.fragments.len() >= Batch::FULL
    }

    /// Whether one more fragment fills the batch.
    fn is_nearly_full(&self) -> bool {
        self.fragments.len() + 1 >= Batch::FULL
    }
}

/// The position in a partition at which a read continues.
///
/// The partition may change between two batches. The cursor remembers the partition tombstone and the open range
/// tombstone that the reader has seen, so that the stream stays well formed.
#[derive(Debug, Clone)]
pub(super) struct Cursor {
    /// The slices that remain to be read, with the next one last.
    slices: Vec<Slice>,
    direction: Direction,
    /// The partition tombstone at the start of the read.
    reported: Option<Deletion>,
    /// The range tombstone that is open for the reader.
    pub(super) in_force: Option<Deletion>,
}

impl Cursor {
    /// Creates a cursor before the first row.
    pub(super) fn new(slices: &[Slice], direction: Direction) -> Cursor {
        let mut slices = Slice::joined(slices);
        if direction == Direction::Forward {
            slices.reverse();
        }
        Cursor { slices, direction, reported: None, in_force: None }
    }

    fn cut_at(&mut self, bound: Bound) {
        if let Some(slice) = self.slices.last_mut() {
            match self.direction {
                Direction::Forward => slice.start = bound,
                Direction::Reverse => slice.end = bound,
            }
        }
    }
}

fn first_bound(slice: &Slice, direction: Direction) -> &Bound {
    match direction {
        Direction::Forward => &slice.start,
        Direction::Reverse => &slice.end,
    }
}

/// Merges the rows and range tombstone bounds of one slice into one order.
struct Walk<'a, C: Iterator<Item = (Bound, Option<Deletion>)>> {
    rows: Peekable<RowsWithin<'a>>,
    arena: &'a Arena,
    changes: Peekable<C>,
    direction: Direction,
}

impl<C: Iterator<Item = (Bound, Option<Deletion>)>> Walk<'_, C> {
    /// Appends fragments until the slice ends, or until the batch is full, in which case it returns the bound at which
    /// to continue. `seen` is the range tombstone that is open for the reader, and `start` is the slice's first bound
    /// in read order.
    fn run(&mut self, seen: &mut Option<Deletion>, start: Bound, batch: &mut Batch) -> Option<Bound> {
        let opened = self.changes.next_if(|(bound, _)| *bound == start).and_then(|(_, deletion)| deletion);
        if opened != *seen {
            batch.fragments.push_back(Fragment::Change(start, opened));
            *seen = opened;
        }

        loop {
            let row_is_next = match (self.rows.peek(), self.changes.peek()) {
                (None, None) => return None,
                (Some(row), Some((bound, _))) => self.direction.order(self.arena.key(*row).cmp(bound.bytes())).is_lt(),
                (row, _) => row.is_some(),
            };

            if row_is_next {
                let (key, row) = self.arena.row(self.rows.next()?);
                let behind = match self.direction {
                    Direction::Forward => ClusteringKey::after,
                    Direction::Reverse => ClusteringKey::before,
                };
                let cut = batch.is_nearly_full().then(|| behind(&key));
                batch.fragments.push_back(Fragment::Row(key, row));
                if cut.is_some() {
                    return cut;
                }
            } else {
                let (bound, deletion) = self.changes.next()?;
                // A batch ends before a bound, never just after it, because the next batch may find a different change
                // at that position.
                if batch.is_full() {
                    return Some(bound);
                }
                batch.fragments.push_back(Fragment::Change(bound, deletion));
                *seen = deletion;
            }
        }
    }
}
