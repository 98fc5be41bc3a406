//! The local read path: takes one view of a table, merges its memtables and SSTables, and returns one page.
//!
//! Paging uses positions, not counts (`model::query`): only the end position carries over to the next page (tests
//! `b007_*`). Live rows are counted after the merge, so deleted rows and partitions do not count (tests `b050_*`). A
//! partition with only live static values counts once, on the page where it starts (tests `b016_*`).
//!
//! ```text
//! page 1   header  row  row  change(b, D)  row │ change(after the row, none)          ends After(row)
//! page 2   header  change(after the row, D)  row ...                                  begins there, decodes by itself
//! ```
//!
//! - `admission` refuses reads of data that this node may lack, and `base` supplies it during an instant restore.
//! - `point` looks up one row, `row_scan` and `kway_merge` scan plain rows, and this file has the general merge.
//! - `lazy_files` opens SSTables as a read reaches them, `prefetch` warms the CPU cache, and `page` encodes the result.
//! - `digest` reads for repair, and `sample` for restore drills.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::reconcile::merge_deletions;
use trefoil_model::{
    Bound, Direction, Error, Merge, Page, PageEnd, PagePosition, PartitionKey, PointLookup, ReadCommand, ReadCost,
    Reserve, Result, RowPosition, ScanRange, Slice, Stream, TableId, Target, TokenRange,
};

use super::integrity::quarantine::Quarantines;
use super::tables::memory::Memory;
use super::tables::view::View;
use super::{Store, TableSpec};
use crate::sstable::{Access, FragmentStream, Point};
use base::{BaseFiles, IfMissing};
use lazy_files::{PartitionFiles, ScanFiles};
use page::PageBuilder;
use row_scan::RowScan;

mod admission;
pub(super) mod base;
pub mod digest;
mod kway_merge;
pub(super) mod lazy_files;
mod page;
mod point;
mod prefetch;
mod row_scan;
pub(super) mod sample;

/// A merge reports its position after this many skipped rows. It is low in this crate's tests, so that their small
/// partitions reach it too.
const PASSED_MAX: u64 = if cfg!(test) { 64 } else { trefoil_model::PASSED_MAX };

/// Reads the tables, and refuses reads of vnodes whose data this node may lack.
pub struct TableReader<'a> {
    memory: &'a Memory,
    quarantines: Quarantines<'a>,
}

impl Store {
    /// Borrows the store as a [`TableReader`].
    #[inline]
    pub fn reader(&self) -> TableReader<'_> {
        TableReader { memory: &self.memory, quarantines: self.quarantines() }
    }

    /// Answers a read from one view of the table.
    pub fn read(&self, command: &ReadCommand, access: Access) -> Result<Page> {
        self.read_with_cost(command, access).map(|(page, _)| page)
    }

    /// Like `read`, but also returns the read's cost. Tombstones are not included; the coordinator counts them when it
    /// merges the replicas' pages.
    pub fn read_with_cost(&self, command: &ReadCommand, access: Access) -> Result<(Page, ReadCost)> {
        self.reader().read_page(command, access, IfMissing::Merge(access))
    }

    /// Reads only local data, without the data that an instant restore has yet to load. The page may be partial, so it
    /// serves only to find data that this replica lacks, and must never leave the node.
    pub fn read_local(&self, command: &ReadCommand) -> Result<Page> {
        self.reader().read_page(command, Access::Disk, IfMissing::Ignore).map(|(page, _)| page)
    }

    /// Whether a table may have any rows or tombstones.
    pub fn has_rows(&self, id: TableId) -> bool {
        self.memory.has_rows(id)
    }
}

impl TableReader<'_> {
    fn read_page(&self, command: &ReadCommand, access: Access, if_missing: IfMissing) -> Result<(Page, ReadCost)> {
        let tables = self.memory.tables.load();
        let table = tables.get(&command.table).ok_or(Error::UnknownTable { table: command.table })?;
        let view = table.view();
        let spec = table.spec();
        let base = self.admit_with_base(spec.keyspace, &view, command, if_missing)?;
        let answered = answer(&view, base, command, &spec, access);
        answered.map_err(|error| self.quarantines.on_failed_read(table, error, access))
    }
}

/// Reads one page, by a point lookup if possible. Only the general merge can read a `base`.
fn answer(
    view: &View,
    base: Option<&Arc<dyn BaseFiles>>,
    command: &ReadCommand,
    spec: &TableSpec,
    access: Access,
) -> Result<(Page, ReadCost)> {
    if base.is_none()
        && let Some(point) = point::sought(command, &spec.clustering)
        && let Some(answer) = read_point(view, command, spec, &point, access)?
    {
        return Ok(answer);
    }

    let whole = [Slice::all()];
    let slices = Slice::joined(if command.slices.is_empty() { &whole } else { &command.slices });
    if slices.is_empty() {
        return Ok((Page { entries: Bytes::new(), end: PageEnd::Complete }, ReadCost::default()));
    }
    Read { view, base, command, spec, slices, access, cost: ReadCost::default() }.page()
}

/// Reads a page by a point lookup. Returns `None` if the lookup finds more than one row or a range tombstone, so that
/// the general path must be used.
fn read_point(
    view: &View,
    command: &ReadCommand,
    spec: &TableSpec,
    point: &Point<'_>,
    access: Access,
) -> Result<Option<(Page, ReadCost)>> {
    let Point { key, slice, .. } = point;
    let mut cost = ReadCost::default();
    let single = match point::look_up(view, point, access, &mut cost)? {
        PointLookup::More => return Ok(None),
        PointLookup::Absent => return Ok(Some((Page { entries: Bytes::new(), end: PageEnd::Complete }, cost))),
        PointLookup::SingleRow(single) => single,
    };

    let mut page = PageBuilder::new(command, spec, *slice == Slice::all());
    let cut = page.add_point_result(key, single)?;

    let is_left = |cut: &PagePosition| match &cut.row {
        RowPosition::After(key) => key.is_after_before(&slice.end),
        row => row.bound(Direction::Forward).is_some_and(|bound| bound < slice.end),
    };
    let end = cut.filter(is_left).map_or(PageEnd::Complete, PageEnd::At);
    Ok(Some((Page { entries: page.finish().into(), end }, cost)))
}

struct Read<'a> {
    view: &'a View,
    base: Option<&'a Arc<dyn BaseFiles>>,
    command: &'a ReadCommand,
    spec: &'a TableSpec,
    /// At least one slice. No slice is empty, and no two touch.
    slices: Vec<Slice>,
    access: Access,
    cost: ReadCost,
}

impl Read<'_> {
    fn page(mut self) -> Result<(Page, ReadCost)> {
        let mut page = PageBuilder::new(self.command, self.spec, self.slices == [Slice::all()]);
        let cut = match (&self.command.target, &self.command.after) {
            (Target::Partition(key), None) => self.partition(key, &self.slices.clone(), &mut page)?,
            (Target::Partition(key), Some(after)) => self.rest_of_partition(Some(key), after, &mut page)?,
            (Target::Scan(tokens), None) => self.scan(*tokens, None, &mut page)?,
            (Target::Scan(tokens), Some(after)) => {
                let cut = match tokens.contains(after.partition.token()) {
                    true => self.rest_of_partition(None, after, &mut page)?,
                    false => None,
                };
                match cut {
                    Some(cut) => Some(cut),
                    None => self.scan(*tokens, Some(&after.partition), &mut page)?,
                }
            }
        };

        let end = cut.filter(|cut| self.leaves_something(cut)).map_or(PageEnd::Complete, PageEnd::At);
        Ok((Page { entries: page.finish().into(), end }, self.cost))
    }

    /// Whether the command asks for anything after `cut`. If not, the page is complete, as when a read of one row has
    /// found it.
    fn leaves_something(&self, cut: &PagePosition) -> bool {
        match (&self.command.target, cut.row.bound(self.command.direction)) {
            (Target::Scan(_), _) => true,
            (Target::Partition(_), Some(bound)) => !self.slices_after(bound).is_empty(),
            (Target::Partition(_), None) => cut.row == RowPosition::Header,
        }
    }

    fn slices_after(&self, bound: Bound) -> Vec<Slice> {
        let cut = |slice: &Slice| match self.command.direction {
            Direction::Forward => Slice { start: slice.start.clone().max(bound.clone()), end: slice.end.clone() },
            Direction::Reverse => Slice { start: slice.start.clone(), end: slice.end.clone().min(bound.clone()) },
        };
        self.slices.iter().map(cut).filter(|slice| slice.start < slice.end).collect()
    }

    /// Reads the rest of the partition of `after`, from that position on. If `expected` is given, it must be that
    /// partition.
    fn rest_of_partition(
        &mut self,
        expected: Option<&PartitionKey>,
        after: &PagePosition,
        page: &mut PageBuilder,
    ) -> Result<Option<PagePosition>> {
        if expected.is_some_and(|expected| *expected != after.partition) {
            return Err(Error::invalid("page position", "not in the partition being read"));
        }

        let slices = match (&after.row, after.row.bound(self.command.direction)) {
            (_, Some(bound)) => self.slices_after(bound),
            (RowPosition::Header, _) => self.slices.clone(),
            (_, None) => Vec::new(),
        };
        page.resume(after.partition.clone());

        // Even after the last row, the receiver of the previous page may still need the static values. See
        // `end_partition`.
        let is_over = slices.is_empty() && (after.row == RowPosition::End || !page.counts_static);
        if is_over { Ok(None) } else { self.partition(&after.partition, &slices, page) }
    }

    fn partition(
        &mut self,
        key: &PartitionKey,
        slices: &[Slice],
        page: &mut PageBuilder,
    ) -> Result<Option<PagePosition>> {
        let direction = self.command.direction;
        if self.base.is_none()
            && let [slice] = slices
            && let Some(cut) = self.scan_rows(key, slice, page)?
        {
            return Ok(cut);
        }

        let mut sources: Vec<FragmentStream> = Vec::new();
        let mut deletion = None;
        for memtable in self.view.memtables() {
            deletion = merge_deletions(deletion, memtable.deletion(key));
            sources.extend(memtable.partition(key, slices, direction)?);
        }
        if let Some(files) = self.base {
            let rows = point::rows_sought(key, slices, &self.spec.clustering);
            sources.extend(base::partition(files.as_ref(), key, slices, &rows, direction)?);
        }

        let mut files = PartitionFiles::new(&self.view.files, self.spec, key, slices, direction, self.access);
        files.begin_merge(&mut sources, deletion)?;
        let cut = take(sources, &mut files, direction, page, &mut self.cost)?;
        self.cost += files.cost();
        Ok(cut)
    }

    /// Tries a row-only scan. Returns `None`, with the page left empty, if the sources hold more than plain rows.
    fn scan_rows(
        &mut self,
        key: &PartitionKey,
        slice: &Slice,
        page: &mut PageBuilder,
    ) -> Result<Option<Option<PagePosition>>> {
        let Read { view, command, spec, access, .. } = *self;
        let Some(found) = RowScan::open(view, spec, command.direction, key, slice, access)? else { return Ok(None) };
        let Some((cut, cost)) = found.run(key, page)? else {
            page.clear();
            return Ok(None);
        };
        self.cost += cost;
        Ok(Some(cut))
    }

    fn scan(
        &mut self,
        tokens: TokenRange,
        after: Option<&PartitionKey>,
        page: &mut PageBuilder,
    ) -> Result<Option<PagePosition>> {
        let direction = self.command.direction;
        let after = after.map(|key| (key.token(), key.bytes().clone()));
        let range = ScanRange { after, tokens };

        let mut sources: Vec<FragmentStream> = Vec::new();
        for memtable in self.view.memtables() {
            sources.push(memtable.scan(range.clone(), &self.slices, direction));
        }
        sources.extend(self.base.map(|files| base::scan(files, &range, &self.slices, direction)));

        let mut files = ScanFiles::new(&self.view.files, &range, &self.slices, direction, self.access);
        let cut = take(sources, &mut files, direction, page, &mut self.cost)?;
        self.cost += files.cost();
        Ok(cut)
    }
}

/// Fills the page from the merge of `sources` and of the `files` that it reaches.
fn take(
    sources: Vec<FragmentStream>,
    files: &mut impl Reserve<FragmentStream>,
    direction: Direction,
    page: &mut PageBuilder,
    cost: &mut ReadCost,
) -> Result<Option<PagePosition>> {
    let mut merged = Merge::new(sources, direction).reporting_after(PASSED_MAX);
    let cut = page.take(&mut merged, files);
    *cost += merged.cost();
    cut
}
