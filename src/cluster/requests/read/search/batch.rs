//! Reads the next items of a search side by side, and takes their rows in order.
//!
//! Candidates with large unneeded columns are read by searches without predicates, which leave those columns out.

use std::sync::Arc;

use trefoil_model::{ColumnId, NodeId, PagePosition, ReadCost, Target};

use super::fetch::{PartOptions, PartRead};
use super::position::Position;
use super::row_sizes::RowSizes;
use super::streams::Item;
use super::{Filter, Search, allowance_of};
use crate::coordinator::{PagingState, ReadGuards, ResultRow, Resume, Start};
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::{Callers, Host};
use crate::requests::in_flight::Op;
use crate::requests::operation::{ReadRequest, ReadTarget, ResultPage};
use crate::requests::read::memory::Allowance;
use crate::requests::roles::Searches;

/// The maximum number of concurrent reads of one search whose number of rows is unknown.
const RANGES_MAX: usize = 16;

/// The minimum number of rows of the first batch, and the maximum of any batch.
const REACH_ROWS_MIN: u32 = 8;
const REACH_ROWS_MAX: u32 = 5_000;

/// The items that are being read.
pub(super) struct Batch {
    /// One slot per item, each with the item's end position.
    slots: Vec<(Position, Slot)>,
    pub(super) pending: usize,
    /// The number of rows to read at once. It grows while candidates turn out not to match.
    pub(super) reach: u32,
    /// The number of ranges to read at once. It grows while the ranges fit into their reads.
    ranges: usize,
    sizes: RowSizes,
    /// The columns that a lookup selects or tests, if the table has others.
    needed: Option<Vec<ColumnId>>,
}

#[allow(clippy::large_enum_variant, reason = "most slots hold the page of a read")]
enum Slot {
    Filtered(Vec<ResultRow>, u64),
    Reading,
    Read(Result<ResultPage, Failure>),
}

/// The receiver of a read that is part of a search.
#[derive(Clone)]
pub(in crate::requests) struct Part {
    search: u64,
    slot: usize,
    /// The cost of a command for several reads, of which this is the first.
    pub(super) shared_cost: ReadCost,
    pub(in crate::requests) allowance: Option<Allowance>,
    /// Replicas that must be among those that answer, because they have nominated the rows for a view.
    pub(in crate::requests) nominators: Option<Arc<[NodeId]>>,
}

/// The result of a read that is part of a search.
pub(in crate::requests) struct PartResult {
    pub(in crate::requests) part: Box<Part>,
    pub(in crate::requests) cost: ReadCost,
    pub(in crate::requests) result: Result<ResultPage, Failure>,
}

impl Batch {
    pub(super) fn new(page_rows: u32, filter: &Filter) -> Batch {
        let reach = page_rows.clamp(REACH_ROWS_MIN, REACH_ROWS_MAX);
        let tested = filter.predicates.iter().map(|predicate| predicate.column);
        let selected = filter.columns.as_ref().filter(|_| filter.is_indexed);
        let needed = selected.map(|selected| {
            let mut needed = selected.clone();
            needed.extend(tested.filter(|column| !selected.contains(column)));
            needed
        });
        Batch { slots: Vec::new(), pending: 0, reach, ranges: 1, sizes: RowSizes::default(), needed }
    }

    /// Takes the pages of a finished batch of candidates.
    pub(super) fn take_pages(&mut self) -> Result<Vec<ResultPage>, Failure> {
        let pages = self.slots.drain(..).map(|(_, slot)| match slot {
            Slot::Read(result) => result,
            Slot::Filtered(..) | Slot::Reading => unreachable!("all candidates have been read"),
        });
        pages.collect()
    }
}

pub(super) fn corrupt(error: trefoil_model::Error) -> Failure {
    Failure::not_applied(Cause::Corrupt(format!("cannot decode the data that the replicas returned: {error}")))
}

impl<C: Callers> Search<C> {
    /// Takes the rows of a finished batch. Returns false if a read has ended early, so that the later ones are useless.
    pub(super) fn take_batch(&mut self) -> Result<bool, Failure> {
        for (end, slot) in std::mem::take(&mut self.batch.slots) {
            let results = &mut self.results;
            let page = match slot {
                _ if results.is_full() => break,
                Slot::Filtered(rows, bytes) => {
                    results.take(rows, bytes, end, true).map_err(corrupt)?;
                    continue;
                }
                Slot::Reading => unreachable!("the batch has finished"),
                Slot::Read(result) => result?,
            };

            results.note(page.skipped_tombstones, page.large_row);
            let Some(next) = page.next else {
                results.take(page.rows, page.bytes, end, false).map_err(corrupt)?;
                continue;
            };

            let reached = match Position::of(&next.start) {
                Position::At(at) => Position::At(results.matcher.skip(page.rows.last(), at).map_err(corrupt)?),
                other => other,
            };
            results.take(page.rows, page.bytes, reached, false).map_err(corrupt)?;
            (self.batch.reach, self.batch.ranges) = ((self.batch.reach * 4).min(REACH_ROWS_MAX), 1);
            return Ok(false);
        }
        Ok(true)
    }

    /// The read of one item.
    fn read_of(&self, target: ReadTarget, after: Option<PagePosition>, page_rows: u32) -> ReadRequest {
        let start = after.map(|position| Start::Resume(Resume { position, rows_in_partition: 0 }));
        // Tombstones end the page of a scan, but would fail a read of one of its partitions.
        let is_unguarded = self.request.is_scan() && matches!(target.target, Target::Partition(_));
        let ReadRequest { guards, direction, page_bytes, level, deadline, observed, .. } = self.request;
        ReadRequest {
            table: self.request.table.clone(),
            targets: vec![target],
            direction,
            limit: None,
            // With predicates, the limit counts only the rows that pass them.
            per_partition_limit: self.filter.narrowing.rows_per_partition.filter(|_| self.filter.predicates.is_empty()),
            page_rows,
            page_bytes,
            paging: start.map(|start| Box::new(PagingState { target: 0, start, rows_left: None })),
            guards: if is_unguarded { ReadGuards { tombstones_max: u64::MAX, ..guards } } else { guards },
            level,
            deadline,
            observed,
        }
    }
}

impl<H: Host> Searches<'_, '_, H> {
    /// Starts a batch of the first items, at least one, that end no later than `horizon`.
    pub(super) fn start_batch(&mut self, id: u64, search: &mut Search<H::Callers>, horizon: &Position) {
        let mut reads = Vec::new();
        let mut rows = 0;
        let mut ranges = 0;
        let range_rows = if search.results.matcher.is_empty() { search.results.wanted() } else { search.batch.reach };
        let reads_max = search.batch.sizes.reads_max(search.request.page_bytes);
        let projection = search.batch.sizes.projection(&search.request.table.table, search.batch.needed.as_deref());

        while rows < search.batch.reach as usize && ranges < search.batch.ranges && reads.len() < reads_max {
            let Some(first) = search.items.first_entry().filter(|first| first.key() <= horizon) else { break };
            let (end, item) = first.remove_entry();
            let mut partition = None;
            let request = match item {
                Item::Filtered(found, bytes) => {
                    rows += found.len();
                    search.batch.slots.push((end, Slot::Filtered(found, bytes)));
                    continue;
                }
                Item::Rows(key, slices) => {
                    rows += slices.len();
                    partition = Some(key.clone());
                    // With room for one more row, the read can tell that it is complete.
                    let page_rows = slices.len() as u32 + 1;
                    search.read_of(ReadTarget { target: Target::Partition(key), slices }, None, page_rows)
                }
                Item::Range(target, after) => {
                    ranges += 1;
                    search.read_of(ReadTarget { target, slices: search.target().slices.clone() }, after, range_rows)
                }
            };

            let allowance = allowance_of(&search.reader, &self.node.host);
            let part = part(id, search.batch.slots.len(), allowance, search.reader.nominators().cloned());
            reads.push(PartRead { request, part, partition });
            search.batch.slots.push((end, Slot::Reading));
        }

        let batch = &mut search.batch;
        if rows >= batch.reach as usize {
            batch.reach = (batch.reach * 4).min(REACH_ROWS_MAX);
        }
        if ranges >= batch.ranges {
            batch.ranges = (batch.ranges * 2).min(RANGES_MAX);
        }

        batch.pending = reads.len();
        self.read_parts(reads, &PartOptions { projection, wall_us: search.wall_us });
    }

    /// Handles the result of one read of a batch, unless its search has ended.
    pub(in crate::requests) fn on_part_read(&mut self, PartResult { part, mut cost, mut result }: PartResult) {
        cost += part.shared_cost;
        if matches!(self.ops.get(part.search), Some(Op::View(_))) {
            return self.on_verified((part.search, part.slot), cost, result);
        }

        let Some(mut search) = self.take_search(part.search) else { return };
        search.results.cost += cost;
        search.results.commands += result.as_ref().map_or(0, |page| page.commands);
        let bytes = result.as_ref().map_or(0, |page| page.bytes as usize);
        if let Ok(page) = &mut result {
            search.batch.sizes.record(page, search.batch.needed.as_deref());
        }

        search.batch.slots[part.slot].1 = Slot::Read(result);
        search.batch.pending -= 1;
        let next = self.continue_search(part.search, search, bytes);
        self.ops.settle(part.search, next);
    }
}

/// The receiver of one of the reads that a search or a read of a view runs side by side.
pub(super) fn part(
    search: u64,
    slot: usize,
    allowance: Option<Allowance>,
    nominators: Option<Arc<[NodeId]>>,
) -> Box<Part> {
    // These reads must not wait for memory that the others hold.
    let allowance = allowance.map(|it| Allowance { held: Some(it.held.unwrap_or(0)), ..it });
    Box::new(Part { search, slot, shared_cost: ReadCost::default(), allowance, nominators })
}
