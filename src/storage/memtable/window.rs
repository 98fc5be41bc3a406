//! Merges the mutations of one partition in limited memory, by passing over them once for each window of its rows.
//!
//! ```text
//!   rows   ├── window 1 ──────┼── window 2 ──┼── window 3 ──────────┤
//! ```
//!
//! A window begins where the previous one ends, and at first reaches to the end of the partition. Whenever it is full,
//! its first rows and range tombstones are copied until they fill half of a new one, which ends after them. The copy
//! omits overwritten data, so a partition that is small in the end needs one pass, however often it was written.

use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{Bound, Deletion, Direction, Fragment, PartitionKey, RangeDeletion, Result, Slice, Stream};

use super::arena::Arena;
use super::partition::{Batch, Cursor, Partition, Progress};

/// The smallest size of a window, in bytes. It exceeds the first chunks of an arena.
const WINDOW_BYTES_MIN: u64 = 4 << 10;

/// The merged mutations of a partition within a slice.
#[derive(Debug)]
pub struct Window {
    key: PartitionKey,
    slice: Slice,
    bytes_max: u64,
    /// The size at which it is full. This exceeds `bytes_max` only if a single row needs that.
    full_bytes: u64,
    partition: Partition,
    arena: Arena,
}

impl Window {
    /// The first window of a partition. It takes about `bytes_max`, and briefly half as much again.
    pub fn new(key: PartitionKey, bytes_max: u64) -> Window {
        Window::of(key, Slice::all(), bytes_max.max(WINDOW_BYTES_MIN))
    }

    fn of(key: PartitionKey, slice: Slice, bytes_max: u64) -> Window {
        Window {
            key,
            slice,
            bytes_max,
            full_bytes: bytes_max,
            partition: Partition::default(),
            arena: Arena::default(),
        }
    }

    /// The partition's key.
    pub fn key(&self) -> &PartitionKey {
        &self.key
    }

    /// Merges the part of a mutation that lies in the window. Mutations of other partitions are ignored.
    pub fn insert(&mut self, mutation: &MutationView<'_>) -> Result<()> {
        if mutation.key != &self.key.bytes()[..] {
            return Ok(());
        }

        let is_first = self.slice.start == Slice::all().start;
        self.put_header(mutation.deletion, mutation.static_row.filter(|_| is_first))?;
        for range in mutation.ranges()? {
            self.delete_range(range)?;
            self.shrink_if_full()?;
        }
        for row in mutation.rows.clone() {
            let (key, row) = row?;
            if self.slice.start.bytes()[..] < *key && *key < self.slice.end.bytes()[..] {
                self.partition.put_row(key, row, &mut self.arena)?;
                self.shrink_if_full()?;
            }
        }
        Ok(())
    }

    fn put_header(&mut self, deletion: Option<Deletion>, static_row: Option<&[u8]>) -> Result<()> {
        if let Some(deletion) = deletion {
            self.partition.delete(deletion, &mut self.arena)?;
        }
        static_row.map_or(Ok(()), |row| self.partition.put_static(row, &mut self.arena))
    }

    fn delete_range(&mut self, range: RangeDeletion) -> Result<()> {
        let start = range.start.max(self.slice.start.clone());
        let end = range.end.min(self.slice.end.clone());
        self.partition.delete_range(&RangeDeletion { start, end, deletion: range.deletion }, &mut self.arena)
    }

    fn shrink_if_full(&mut self) -> Result<()> {
        if self.arena.held() <= self.full_bytes {
            return Ok(());
        }

        let empty = Window::of(self.key.clone(), self.slice.clone(), self.bytes_max);
        let mut fragments = Fragments::new(Arc::new(std::mem::replace(self, empty)));
        let mut open: Option<(Bound, Deletion)> = None;
        while let Some(fragment) = fragments.next() {
            let reached = match fragment {
                Fragment::Partition(header) => {
                    self.put_header(header.deletion, header.static_row.as_ref().map(|row| &row.bytes()[..]))?;
                    continue;
                }
                Fragment::Row(key, row) => {
                    self.partition.put_row(key.bytes(), row.bytes(), &mut self.arena)?;
                    key.after()
                }
                Fragment::Change(bound, deletion) => {
                    self.close_range(open, &bound)?;
                    open = deletion.map(|deletion| (bound.clone(), deletion));
                    bound
                }
            };

            if self.arena.held() > self.bytes_max / 2 && self.slice.start < reached && reached < self.slice.end {
                self.close_range(open, &reached)?;
                self.slice.end = reached;
                break;
            }
        }

        self.full_bytes = self.bytes_max.max(self.arena.held() + self.bytes_max / 2);
        Ok(())
    }

    fn close_range(&mut self, open: Option<(Bound, Deletion)>, end: &Bound) -> Result<()> {
        open.map_or(Ok(()), |(start, deletion)| self.delete_range(RangeDeletion { start, end: end.clone(), deletion }))
    }
}

/// The contents of one window.
struct Fragments {
    window: Arc<Window>,
    cursor: Cursor,
    progress: Progress,
    batch: Batch,
}

impl Fragments {
    fn new(window: Arc<Window>) -> Fragments {
        let mut cursor = Cursor::new(std::slice::from_ref(&window.slice), Direction::Forward);
        let mut batch = Batch::default();
        batch.fragments.push_back(window.partition.begin(&window.key, &mut cursor));
        Fragments { window, cursor, progress: Progress::Cut, batch }
    }

    fn next(&mut self) -> Option<Fragment<EncodedRow>> {
        if self.batch.fragments.is_empty() && self.progress == Progress::Cut {
            self.progress = self.window.partition.gather(&mut self.cursor, &mut self.batch, &self.window.arena);
        }
        self.batch.fragments.pop_front()
    }
}

/// A stream over all windows of a partition.
pub struct WindowedRows<F> {
    fragments: Fragments,
    fill: F,
    /// The end of the current window, unless that is the last.
    cut: Option<Bound>,
    /// The range tombstone that is open for the reader.
    in_force: Option<Deletion>,
}

impl<F: FnMut(&mut Window) -> Result<()>> WindowedRows<F> {
    /// `first` has received all mutations of the partition. `fill` must insert the same ones into each later window.
    pub fn new(first: Arc<Window>, fill: F) -> WindowedRows<F> {
        WindowedRows { cut: cut_of(&first), fragments: Fragments::new(first), fill, in_force: None }
    }

    fn read_window(&mut self, start: Bound) -> Result<()> {
        let key = self.fragments.window.key.clone();
        let bytes_max = self.fragments.window.bytes_max;
        let slice = Slice { start, ..Slice::all() };
        let empty = || Window::of(key.clone(), slice.clone(), bytes_max);

        // Free the previous window before the next is filled.
        self.fragments.window = Arc::new(empty());
        let mut window = empty();
        (self.fill)(&mut window)?;

        self.cut = cut_of(&window);
        self.fragments = Fragments::new(Arc::new(window));
        self.fragments.batch.fragments.clear();
        self.fragments.cursor.in_force = self.in_force;
        Ok(())
    }
}

impl<F: FnMut(&mut Window) -> Result<()>> Stream<EncodedRow> for WindowedRows<F> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            match self.fragments.next() {
                // The next window shows whether the range tombstone continues.
                Some(Fragment::Change(bound, _)) if self.cut.as_ref() == Some(&bound) => {}
                Some(fragment) => {
                    if let Fragment::Change(_, deletion) = &fragment {
                        self.in_force = *deletion;
                    }
                    return Ok(Some(fragment));
                }
                None => {
                    let Some(start) = self.cut.clone() else { return Ok(None) };
                    self.read_window(start)?;
                }
            }
        }
    }
}

fn cut_of(window: &Window) -> Option<Bound> {
    (window.slice.end < Slice::all().end).then(|| window.slice.end.clone())
}
