//! Row-only scans: multi-row reads of a partition in which every source holds only rows. This covers most scans.
//!
//! ```text
//! file a   r1      r4  r5            the row with the lowest key is copied from its block to the page unchanged;
//! file b       r2  r4       r7       only rows that are in several sources (r4) are merged
//! memory           r4   r6
//! ```
//!
//! The result equals that of [`trefoil_model::Merge`], which handles all kinds of fragment but creates one per row. If a
//! source turns out to hold more than rows, the read restarts on that path. An SSTable reveals this when the read
//! reaches it, and a memtable at the start, unless a deletion arrives later.

use std::cmp::Reverse;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::{Merged, merged};
use trefoil_model::{Direction, PagePosition, PartitionHeader, PartitionKey, ReadCost, Result, Slice};

use super::kway_merge::KWayMerge;
use super::lazy_files::PartitionFiles;
use super::page::PageBuilder;
use crate::memtable::MemoryRows;
use crate::sstable::{Access, Plain, PlainRows, Progress};
use crate::store::TableSpec;
use crate::store::tables::view::View;

/// The sources of a row-only scan. Each is positioned at a row, and they are kept sorted by these rows while the page
/// is filled.
pub(super) struct RowScan<'a> {
    sources: Vec<Source<'a>>,
    files: PartitionFiles<'a>,
    direction: Direction,
    cost: ReadCost,
}

enum Source<'a> {
    File(Box<PlainRows>),
    Memory(Box<MemoryRows<'a>>),
}

/// The page's end position, if it is full, and the cost of the scan.
pub(super) type ScanOutcome = (Option<PagePosition>, ReadCost);

impl<'a> RowScan<'a> {
    /// Opens a scan of the partition's rows within the slice. Returns `None` if a source holds more than rows.
    pub(super) fn open(
        view: &'a View,
        spec: &TableSpec,
        direction: Direction,
        key: &'a PartitionKey,
        slice: &'a Slice,
        access: Access,
    ) -> Result<Option<RowScan<'a>>> {
        let slices = std::slice::from_ref(slice);
        let files = PartitionFiles::new(&view.files, spec, key, slices, direction, access);
        let mut found = RowScan { sources: Vec::new(), files, direction, cost: ReadCost::default() };

        for memtable in view.memtables() {
            let rows = memtable.plain_rows(key, slice, direction);
            match progress_of(&rows) {
                Progress::Row => found.sources.push(Source::Memory(Box::new(rows))),
                Progress::More => return Ok(None),
                Progress::End => {}
            }
        }

        found.sort();
        let has_only_rows = !found.files.has_header()? && found.open_due()?;
        Ok(has_only_rows.then_some(found))
    }

    /// Opens the files that may hold the next row. Returns whether they have only rows.
    fn open_due(&mut self) -> Result<bool> {
        let direction = self.direction;
        while let Some(opened) = self.files.rows_due_at(self.sources.first().map(Source::key))? {
            match opened {
                Plain::Absent => {}
                Plain::Rows(rows) => {
                    let precedes = |source: &Source<'_>| direction.order(source.key().cmp(rows.key())).is_lt();
                    let at = self.sources.partition_point(precedes);
                    self.sources.insert(at, Source::File(rows));
                }
                Plain::More => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Fills the page. Returns `None` if a source turns out to hold more than rows; the caller must then discard the
    /// page's contents.
    pub(super) fn run(mut self, key: &PartitionKey, page: &mut PageBuilder) -> Result<Option<ScanOutcome>> {
        if self.sources.is_empty() {
            return Ok(Some((None, self.total_cost())));
        }
        if let Some(cut) =
            page.begin_partition(PartitionHeader { key: key.clone(), deletion: None, static_row: None })?
        {
            return Ok(Some((Some(cut), self.total_cost())));
        }

        let reach = self.sources.iter().map(Source::within_reach);
        let (rows, bytes) = reach.fold((0, 0), |(rows, bytes), (more, longer)| (rows + more, bytes + longer));
        page.reserve_rows(rows, bytes);

        while !self.sources.is_empty() {
            let (cut, progress) = match self.ties() {
                1 if self.sources[0].file().is_some() && page.takes_entries() => self.merge_files(page)?,
                ties => self.merge(ties, page)?,
            };
            if cut.is_some() {
                return Ok(Some((cut, self.total_cost())));
            }
            if progress == Progress::More || (self.files.fence().is_some() && !self.open_due()?) {
                return Ok(None);
            }
        }

        let cut = page.end_partition()?;
        Ok(Some((cut, self.total_cost())))
    }

    /// Sorts the sources by the rows they are at, in the direction of the read.
    fn sort(&mut self) {
        let direction = self.direction;
        self.sources.sort_unstable_by(|a, b| direction.order(a.key().cmp(b.key())));
    }

    /// The number of sources that are positioned at the first row.
    fn ties(&self) -> usize {
        let first = self.sources[0].key();
        1 + self.sources[1..].iter().take_while(|source| source.key() == first).count()
    }

    /// Copies the rows of all files in key order. Stops at a row that is in several sources, at a row that a row of a
    /// memtable or of an unopened file may precede, or at the end of a block.
    fn merge_files(&mut self, page: &mut PageBuilder) -> Result<(Option<PagePosition>, Progress)> {
        let files = self.sources.iter().enumerate().filter_map(|(at, source)| Some((at, source.file()?)));
        let in_memory = self.sources.iter().find(|source| source.file().is_none()).map(Source::key);
        let until = match (in_memory, self.files.fence()) {
            (Some(row), Some(fence)) if self.direction.order(row.cmp(fence)).is_lt() => Some(row),
            (row, fence) => fence.or(row),
        };

        let mut merge = KWayMerge::new(files, until, self.direction);
        let cut = page.entries(&mut merge)?;
        self.cost.rows += merge.rows();
        if cut.is_some() {
            return Ok((cut, Progress::Row));
        }

        let mut reached = merge.reached();
        // Go from the last source to the first, so that removing one does not shift those still to come.
        reached.sort_unstable_by_key(|(at, _)| Reverse(*at));
        let mut worst = Progress::Row;
        for (at, place) in reached {
            let Source::File(rows) = &mut self.sources[at] else { continue };
            match rows.go_to(place)? {
                Progress::Row => {}
                Progress::End => self.remove_source(at),
                Progress::More => worst = Progress::More,
            }
        }

        self.sort();
        Ok((None, worst))
    }

    /// Merges the row at which the first `ties` sources are positioned, adds it to the page, and advances all of them.
    fn merge(&mut self, ties: usize, page: &mut PageBuilder) -> Result<(Option<PagePosition>, Progress)> {
        let mut winner = self.sources[0].row()?;
        let mut both = None::<EncodedRow>;
        for source in &self.sources[1..ties] {
            let other = source.row()?;
            match merged(both.as_ref().map_or(winner, |both| both.bytes()), other)? {
                Merged::Held => {}
                Merged::Other => (winner, both) = (other, None),
                Merged::Both(row) => both = Some(row),
            }
        }

        self.cost.rows += ties as u64;
        let cut = page.row(self.sources[0].key(), both.as_ref().map_or(winner, |both| both.bytes()))?;
        if cut.is_some() {
            return Ok((cut, Progress::Row));
        }

        for at in (0..ties).rev() {
            match self.sources[at].advance()? {
                Progress::Row => {}
                Progress::End => self.remove_source(at),
                Progress::More => return Ok((None, Progress::More)),
            }
        }
        self.sort();
        Ok((None, Progress::Row))
    }

    /// Removes a source that has ended, and keeps its cost.
    fn remove_source(&mut self, at: usize) {
        let ended = self.sources.remove(at);
        self.cost += ended.cost();
    }

    /// The cost so far, including that of the sources that are still open.
    fn total_cost(&self) -> ReadCost {
        let mut cost = self.cost;
        cost += self.files.cost();
        for source in &self.sources {
            cost += source.cost();
        }
        cost
    }
}

impl Source<'_> {
    fn file(&self) -> Option<&PlainRows> {
        match self {
            Source::File(rows) => Some(rows),
            Source::Memory(_) => None,
        }
    }

    #[inline]
    fn key(&self) -> &[u8] {
        match self {
            Source::File(rows) => rows.key(),
            Source::Memory(rows) => rows.row().0,
        }
    }

    #[inline]
    fn row(&self) -> Result<&[u8]> {
        match self {
            Source::File(rows) => Ok(rows.ahead().row()?.0),
            Source::Memory(rows) => Ok(rows.row().1),
        }
    }

    /// The number and size in bytes of the rows that are available without reading another block or batch.
    fn within_reach(&self) -> (usize, usize) {
        match self {
            Source::File(rows) => rows.within_reach(),
            Source::Memory(rows) => rows.within_reach(),
        }
    }

    /// Advances to the next row.
    #[inline]
    fn advance(&mut self) -> Result<Progress> {
        match self {
            Source::File(rows) => rows.advance(),
            Source::Memory(rows) => rows.advance().map(|()| progress_of(rows)),
        }
    }

    fn cost(&self) -> ReadCost {
        self.file().map(PlainRows::cost).unwrap_or_default()
    }
}

fn progress_of(rows: &MemoryRows<'_>) -> Progress {
    match (rows.has_row(), rows.has_only_rows()) {
        (true, _) => Progress::Row,
        (false, true) => Progress::End,
        (false, false) => Progress::More,
    }
}
