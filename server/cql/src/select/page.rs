//! Fills one page of a result from stored rows: filters, limits, groups, selectors and the paging state.

use bytes::Bytes;
use trefoil_cluster::coordinator::{PagingState, PlainRows, ResultRow, Resume, Start};
use trefoil_model::{Bound, Direction, PagePosition, PartitionKey, RowPosition, Target};

use super::nearest::NearestRows;
use super::padding::pad;
use super::plan::{Grouping, Select};
use super::row::{RowView, StoredRows, is_per_partition, memory};
use super::scope::{Cursor, Scope};
use super::selection::{RESULT_BYTES_MAX, Totals};
use crate::execution::{EncodedRows, Options, Rows};
use crate::restrictions::Predicate;
use crate::term::Context;
use crate::{Error, Result, json};

/// A page ends early once its values take this many bytes.
pub const PAGE_BYTES_MAX: usize = 16 << 20;

/// A page being filled.
pub(super) struct Page {
    pub(super) scope: Scope,
    pub(super) predicates: Vec<Predicate>,
    /// Whether replicas look up one of the predicates in an index.
    pub(super) is_looked_up: bool,
    /// A warning that the read has a weaker guarantee than its level suggests.
    pub(super) caveat: Option<&'static str>,
    /// The rows of a vector search. They become the result when the last row has been read.
    pub(super) nearest: Option<NearestRows>,
    /// The maximum number of rows or groups per partition.
    pub(super) per_partition: Option<u32>,
    /// Rows that LIMIT allows in this and later pages.
    rows_left: Option<u64>,
    /// `None` if the whole result is one page.
    page_size: Option<u32>,
    /// With paging, the page ends when `bytes` reaches this.
    full_bytes: usize,
    /// Whether a row counts with the length of its JSON, if that is more than its memory.
    pub(super) is_sent_as_json: bool,
    /// Whether the last row was too large for this page, and is left to the next.
    has_deferred_row: bool,
    values: Vec<Option<Bytes>>,
    /// The rows of the result so far.
    pub(super) rows: u64,
    /// Whether a read could have skipped the last stored row.
    was_unneeded: bool,
    /// The memory that `values` take.
    pub(super) bytes: usize,
    /// How many of `values` own their memory.
    detached: usize,
    partition: Option<Partition>,
    group: Option<Group>,
    /// The position after the last row or complete group.
    boundary: Option<Resume>,
}

/// How far a page has taken the rows of a read.
pub(super) enum Taken {
    /// All rows were taken, and the page needs more.
    All,
    /// The step's CPU time has run out here.
    Until(Cursor),
    /// The page is full. The next page starts here, if there is one.
    PageFull(Option<Cursor>),
}

/// The stored rows that one step has taken.
#[derive(Default)]
pub(super) struct Usage {
    pub(super) rows: u32,
    /// The number of those rows that a read could have skipped.
    pub(super) unneeded: u32,
    /// The number of runs of consecutive unneeded rows.
    pub(super) stretches: u32,
    /// Whether the step's CPU time has run out.
    pub(super) is_interrupted: bool,
}

/// The partition of the last row.
struct Partition {
    key: PartitionKey,
    /// Its rows or groups in the result, over all pages.
    count: u32,
    /// Whether the rest of its rows are not needed.
    is_done: bool,
}

struct Group {
    partition: PartitionKey,
    key: Vec<Option<Bytes>>,
    totals: Totals,
}

impl Group {
    fn new(select: &Select, partition: &PartitionKey, key: Vec<Option<Bytes>>) -> Group {
        Group { partition: partition.clone(), key, totals: select.selection.start() }
    }
}

impl Page {
    /// An empty page, and where to read its rows; `None` if there is nothing to read.
    pub(super) fn start(select: &Select, options: &Options) -> Result<(Page, Option<Cursor>)> {
        let meter = options.meter();
        let context = &options.context(&meter);
        let limit = select.limit(context)?;
        let mut per_partition = select.per_partition_limit(context)?;
        let scope = Scope::evaluate(select, context)?;

        // Drivers turn paging off with the largest int, or with 0.
        let page_size = options.page_size.filter(|size| (1..i32::MAX as u32).contains(size));
        if select.order.sorts() {
            if page_size.is_some() && !(scope.targets.is_empty() && matches!(select.grouping, Grouping::None)) {
                return Err(Error::invalid(
                    "Cannot page queries with both ORDER BY and IN on the partition key; turn paging off for this one",
                ));
            }
            per_partition = per_partition.into_iter().chain(limit).min();
        }

        let is_total = matches!(select.grouping, Grouping::All);
        let nearest = select.nearest.as_ref().map(|it| it.start(select.table(), limit, context)).transpose()?;
        let mut page = Page {
            scope,
            predicates: select.restrictions.predicates(context)?,
            is_looked_up: false,
            caveat: None,
            per_partition: per_partition.filter(|_| !is_total),
            rows_left: limit.map(u64::from),
            page_size: page_size.filter(|_| !is_total && nearest.is_none()),
            nearest,
            full_bytes: options.full_page_bytes,
            is_sent_as_json: false,
            has_deferred_row: false,
            values: Vec::new(),
            rows: 0,
            was_unneeded: false,
            bytes: 0,
            detached: 0,
            partition: None,
            group: None,
            boundary: None,
        };

        let cursor = match options.paging_state.as_ref().filter(|state| !state.is_empty()) {
            Some(_) if page.nearest.is_some() => {
                return Err(Error::invalid("a query with ANN OF has only one page, so it takes no paging state"));
            }
            Some(state) => page.resume(select.decode_paging(state)?)?,
            None => Cursor::beginning_of(0),
        };
        let cursor = page.skip(select, cursor)?;
        let cursor = page.scope.settle(cursor);
        Ok((page, cursor))
    }

    fn resume(&mut self, state: PagingState) -> Result<Cursor> {
        self.rows_left = self.rows_left.into_iter().chain(state.rows_left).min();
        self.partition = state.start.resume().map(|Resume { position, rows_in_partition }| Partition {
            key: position.partition.clone(),
            count: *rows_in_partition,
            is_done: self.per_partition.is_some_and(|limit| *rows_in_partition >= limit),
        });
        self.scope.cursor_of(state)
    }

    /// Rows that the page has room for.
    pub(super) fn wanted(&self, select: &Select) -> u64 {
        let limit = self.rows_left.filter(|_| !select.order.sorts() && !matches!(select.grouping, Grouping::All));
        limit.unwrap_or(u64::MAX).min(self.page_size.map_or(u64::MAX, u64::from)).saturating_sub(self.rows)
    }

    /// Whether the page has exactly the requested number of rows. As in Cassandra, such a page has a paging state even
    /// if no row follows, unless it has reached LIMIT. Some clients read until a page is short, and would start over
    /// without one.
    fn has_full_size(&self) -> bool {
        self.page_size.is_some_and(|size| self.rows == u64::from(size))
    }

    /// Whether every stored row that a read returns becomes a row of the result.
    pub(super) fn takes_every_row(&self, select: &Select) -> bool {
        self.predicates.is_empty() && self.nearest.is_none() && matches!(select.grouping, Grouping::None)
    }

    /// Whether the result may need only the first rows of a partition or a group.
    pub(super) fn may_skip(&self, select: &Select) -> bool {
        let filters_partitions =
            || self.predicates.iter().any(|test| is_per_partition(&select.table().columns[test.column]));
        !select.restrictions.clustering_types().is_empty()
            && (self.per_partition.is_some()
                || select.needs_first_row_only()
                || select.skips_groups()
                || filters_partitions())
    }

    /// Takes the next stored rows; `are_last` if no more follow.
    pub(super) fn take_all(
        &mut self,
        select: &Select,
        context: &Context<'_>,
        mut rows: StoredRows<'_, '_>,
        now_s: i64,
        are_last: bool,
        usage: &mut Usage,
    ) -> Result<Taken> {
        let count = rows.left();
        if self.takes_every_row(select) {
            self.values.reserve((count * select.selection.width()).min(PAGE_BYTES_MAX / size_of::<Bytes>()));
        }

        while let Some((row, left)) = rows.next_row()? {
            let is_last = are_last && left == 0;
            let is_in_stretch = std::mem::take(&mut self.was_unneeded) && usage.rows > 0;
            if let Some(resume) = self.take(select, context, &mut RowView::new(select, row, now_s))? {
                let is_end = is_last && !self.has_deferred_row && matches!(select.grouping, Grouping::None);
                let is_end = is_end && self.wanted(select) > 0;
                return Ok(Taken::PageFull((!is_end).then(|| self.scope.cursor_at(resume))));
            }

            usage.rows += 1;
            usage.unneeded += u32::from(self.was_unneeded);
            usage.stretches += u32::from(self.was_unneeded && !is_in_stretch);

            // Do not interrupt here: another read would scan for the nearest rows that the index's codes have found
            // already.
            let is_ranked = are_last && self.nearest.is_some() && Some(count as u64) <= self.rows_left;
            if context.meter.should_yield() && !is_last && !is_ranked {
                usage.is_interrupted = true;
                return Ok(Taken::Until(self.cursor_after(row)));
            }
        }
        Ok(Taken::All)
    }

    /// Where a read continues after the row that was taken last.
    pub(super) fn cursor_after(&self, row: &ResultRow) -> Cursor {
        // With a count of 0, the read would mistake the partition for one that has only static values.
        let count = self.partition.as_ref().map_or(0, |partition| partition.count).max(1);
        let position = row.clustering.clone().map_or(RowPosition::End, RowPosition::After);
        self.scope.cursor_at(resume_at(&row.partition, position, count))
    }

    /// Takes one row. If the page is full then, returns where the next one starts.
    fn take(&mut self, select: &Select, context: &Context<'_>, view: &mut RowView<'_>) -> Result<Option<Resume>> {
        let key = &view.row.partition;
        self.partition.take_if(|current| current.key != *key);
        let partition = self.partition.get_or_insert_with(|| Partition { key: key.clone(), count: 0, is_done: false });
        if partition.is_done {
            self.was_unneeded = true;
            return Ok(None);
        }

        for predicate in &self.predicates {
            let column = view.column(predicate.column);
            let value = view.value(predicate.column)?;
            context.meter.count(value.as_ref())?;
            if !predicate.test.accepts(&column.ty, value.as_ref())? {
                partition.is_done = is_per_partition(column);
                return Ok(None);
            }
        }

        if let Some(nearest) = &mut self.nearest {
            nearest.offer(&select.selection, context, view)?;
            self.bytes = nearest.bytes;
            return Ok(None);
        }

        partition.is_done = select.needs_first_row_only();
        match &select.grouping {
            Grouping::None => {
                partition.count = partition.count.saturating_add(1);
                partition.is_done |= self.per_partition.is_some_and(|limit| partition.count >= limit);
                let count = partition.count;
                let last = view.row.clustering.as_ref().filter(|_| !partition.is_done);
                select.selection.project(view, context, &mut self.values)?;
                let position = last.cloned().map_or(RowPosition::End, RowPosition::After);
                let is_full = self.count_row(select, Some(resume_at(key, position, count)))?;
                return Ok(self.boundary.take_if(|_| is_full));
            }
            Grouping::All if self.group.is_none() => self.group = Some(Group::new(select, key, Vec::new())),
            Grouping::All => {}
            Grouping::By(by) => {
                let group_key = by.key(view, context)?;
                if !self.group.as_ref().is_some_and(|group| group.partition == *key && group.key == group_key) {
                    let count = partition.count;
                    let is_needed = self.per_partition.is_none_or(|limit| count < limit);
                    partition.count = count.saturating_add(u32::from(is_needed));
                    partition.is_done |= !is_needed;
                    if self.end_group(select, context, view.row, count)? {
                        return Ok(self.boundary.take());
                    }
                    self.group = is_needed.then(|| Group::new(select, key, group_key));
                } else {
                    self.was_unneeded = select.skips_groups();
                }
            }
        }

        if let Some(group) = &mut self.group {
            select.selection.add(&mut group.totals, view, context)?;
        }
        Ok(None)
    }

    /// Ends the open group before `row`, whose partition has `count` groups so far. Returns whether the page is full.
    fn end_group(&mut self, select: &Select, context: &Context<'_>, row: &ResultRow, count: u32) -> Result<bool> {
        let Some(group) = self.group.take() else { return Ok(false) };
        let next = row.clustering.as_ref().filter(|_| group.partition == row.partition);
        let position = match (next, select.order.direction) {
            (Some(next), Direction::Forward) => RowPosition::At(next.before()),
            (Some(next), Direction::Reverse) => RowPosition::At(next.after()),
            (None, _) => RowPosition::End,
        };
        select.selection.finish(group.totals, context, &mut self.values)?;
        self.count_row(select, Some(resume_at(&group.partition, position, count)))
    }

    /// Accounts for the row at the end of `values`, whose stored rows reach up to `end`. Returns whether the page is
    /// full. A row that would take the page beyond twice its size is left to the next one.
    fn count_row(&mut self, select: &Select, end: Option<Resume>) -> Result<bool> {
        let first = self.values.len() - select.selection.width();
        let mut bytes = memory(&self.values[first..]);
        if self.is_sent_as_json && self.page_size.is_some() {
            let cells = select.columns().iter().zip(&self.values[first..]);
            bytes = bytes.max(json::row(cells.map(|(it, value)| (it.name.as_str(), &it.ty, value.as_ref())))?.len());
        }

        if self.page_size.is_some() && self.boundary.is_some() && (self.bytes + bytes) / 2 > self.full_bytes {
            self.values.truncate(first);
            self.has_deferred_row = true;
            return Ok(true);
        }

        self.boundary = end;
        self.rows += 1;
        self.bytes += bytes;
        if select.order.sorts() && self.rows_left.is_some_and(|limit| self.rows > 2 * limit) {
            self.sort(select, select.selection.width());
        }

        if self.page_size.is_none() && self.bytes > RESULT_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the result exceeds {} MiB; turn paging on, or add a LIMIT",
                RESULT_BYTES_MAX >> 20
            )));
        }
        Ok(self.wanted(select) == 0 || (self.page_size.is_some() && self.bytes >= self.full_bytes))
    }

    /// Sorts the rows, keeps those within LIMIT, and cuts each to `width` values.
    fn sort(&mut self, select: &Select, width: usize) {
        let mut rows = select.order.sorted(select.table(), &self.values, select.selection.width());
        rows.truncate(self.rows_left.map_or(usize::MAX, |limit| limit as usize));
        self.rows = rows.len() as u64;
        self.values = rows.into_iter().flat_map(|row| &row[..width]).cloned().collect();
        (self.bytes, self.detached) = (memory(&self.values), 0);
    }

    /// Whether the result needs no further rows of this partition.
    pub(super) fn is_done_with(&self, partition: &PartitionKey) -> bool {
        self.partition.as_ref().is_some_and(|last| last.is_done && last.key == *partition)
    }

    /// Moves a cursor past the rows that the result does not need: the rest of a partition, or of a group without
    /// aggregates.
    pub(super) fn skip(&self, select: &Select, mut cursor: Cursor) -> Result<Cursor> {
        let Start::Resume(Resume { position, .. }) = &mut cursor.start else { return Ok(cursor) };
        if self.is_done_with(&position.partition) {
            position.row = RowPosition::End;
        } else if let Some(group) = &self.group
            && select.skips_groups()
            && group.partition == position.partition
            && let Some(prefix) = group.key.iter().cloned().collect::<Option<Vec<Bytes>>>()
        {
            let direction = select.order.direction;
            let bound = if direction == Direction::Forward { Bound::after } else { Bound::before };
            // The key of a view may be too long for a bound. Its group is then read to the end.
            if let Ok(end) = bound(&prefix, select.restrictions.clustering_types()).map(RowPosition::At)
                && end.compare(&position.row, direction).is_gt()
            {
                position.row = end;
            }
        }
        Ok(cursor)
    }

    /// Copies the values so far, which would otherwise keep every replica's response in memory.
    pub(super) fn detach(&mut self) {
        for value in self.values[self.detached..].iter_mut().flatten() {
            *value = Bytes::copy_from_slice(value);
        }
        self.detached = self.values.len();
    }

    /// Where the next page starts if this one ends early, with reading at `cursor`. `None` if it cannot end now.
    pub(super) fn early_end(&mut self, cursor: &Cursor) -> Option<Cursor> {
        self.page_size?;
        if self.group.is_some() {
            let boundary = self.boundary.take()?;
            self.group = None;
            return Some(self.scope.cursor_at(boundary));
        }

        let mut cursor = cursor.clone();
        // The read has counted stored rows, but limits count rows of the result.
        if let Start::Resume(resume) = &mut cursor.start {
            let current = self.partition.as_ref().filter(|last| last.key == resume.position.partition);
            resume.rows_in_partition = current.map_or(0, |partition| partition.count);
        }
        Some(cursor)
    }

    /// Whether the page is empty, and each stored row would become a row of the result without being inspected.
    pub(super) fn takes_plain_rows(&self, select: &Select) -> bool {
        select.encoder.is_some()
            && self.rows == 0
            && self.takes_every_row(select)
            && self.per_partition.is_none()
            && !select.needs_first_row_only()
            && !self.is_sent_as_json
    }

    /// Builds the same result from plain rows as [`Page::take_all`] and [`Page::finish`] would. Returns `None` and
    /// changes nothing, unless the page would end with the last row for a reason other than its size in bytes.
    pub(super) fn finish_with(
        &mut self,
        select: &Select,
        options: &Options,
        rows: &PlainRows,
        are_last: bool,
    ) -> Result<Option<EncodedRows>> {
        let count = u64::from(rows.count());
        let wanted = self.wanted(select);
        let ends_page = count == wanted || (count < wanted && are_last);
        let Some(encoder) = select.encoder.as_ref().filter(|_| ends_page) else { return Ok(None) };

        let memory_max = self.full_bytes.min(PAGE_BYTES_MAX);
        let Some(values) = encoder.encode(&select.restrictions, rows, memory_max)? else { return Ok(None) };

        let next = (count == wanted).then(|| {
            let (position, in_partition) = rows.end();
            let resumed = self.partition.as_ref().filter(|resumed| resumed.key == position.partition);
            let rows_in_partition = resumed.map_or(0, |resumed| resumed.count).saturating_add(in_partition);
            self.scope.cursor_at(Resume { position, rows_in_partition })
        });
        self.rows = count;
        Ok(Some(EncodedRows { head: self.finish(select, options, next)?, count: rows.count(), values }))
    }

    /// Completes the page and returns its rows. The next page starts at `next`.
    pub(super) fn finish(&mut self, select: &Select, options: &Options, mut next: Option<Cursor>) -> Result<Rows> {
        let meter = options.meter();
        let context = &options.context(&meter);

        let of_no_rows = || matches!(select.grouping, Grouping::All).then(|| select.selection.start());
        let end = self.group.as_ref().map(|group| resume_at(&group.partition, RowPosition::End, 1));
        if let Some(totals) = self.group.take().map(|group| group.totals).or_else(of_no_rows) {
            select.selection.finish(totals, context, &mut self.values)?;
            self.count_row(select, end)?;
            if self.has_deferred_row || self.has_full_size() {
                next = self.boundary.take().map(|boundary| self.scope.cursor_at(boundary));
            }
        }

        if select.order.sorts() {
            self.sort(select, select.columns().len());
        }
        if let Some(nearest) = self.nearest.take() {
            self.values = nearest.into_values();
        }
        pad(select.columns(), &mut self.values)?;

        let rows_left = self.rows_left.map(|left| left.saturating_sub(self.rows));
        let next = next.filter(|_| rows_left != Some(0)).and_then(|next| {
            let is_kept = self.has_full_size() && next.target < self.scope.targets.len();
            self.scope.settle(next.clone()).or(is_kept.then_some(next))
        });

        let mut warnings = Vec::new();
        if options.paging_state.is_none() {
            // An empty range has no target, and reads nothing.
            let is_cheap = self.is_looked_up || self.scope.targets.is_empty();
            warnings = select.warnings(is_cheap, matches!(self.scope.targets[..], [Target::Partition(_), ..]));
            warnings.extend(self.caveat.map(|it| format!("{}.{}: {it}", select.keyspace(), select.table().name)));
        }

        Ok(Rows {
            columns: select.columns().clone(),
            values: std::mem::take(&mut self.values),
            paging_state: next.map(|next| select.encode_paging(&next.into_state(rows_left))),
            warnings,
        })
    }
}

fn resume_at(partition: &PartitionKey, row: RowPosition, rows_in_partition: u32) -> Resume {
    Resume { position: PagePosition { partition: partition.clone(), row }, rows_in_partition }
}
