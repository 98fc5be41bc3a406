//! One execution of a statement or a batch: the reads that its operations on elements need, then its writes.

use bytes::Bytes;
use trefoil_cluster::coordinator::{ReadGuards, ResultRow};
use trefoil_cluster::requests::{ReadRequest, ReadTarget, ResultPage, SerialRequest};
use trefoil_model::{ClusteringKey, Direction, PartitionKey, Row, Slice, Target};

use super::applied::AppliedResult;
use super::bound::{Bound, KeyedEdit, Scope};
use super::lists::List;
use super::writes::{Collector, Writes, cell_size};
use crate::execution::Options;
use crate::values::with_stored_keys;
use crate::{Error, Result};

/// Rows per page of a read of elements.
const PAGE_ROWS: u32 = 1_000;

/// The bytes that each row and each operation on it count against the memory limit, before any change is built.
const STEP_BYTES: usize = 32;

/// The next step for the caller.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "the usual result, one write, needs no allocation")]
pub enum Step {
    /// Read a page, and pass it to [`Execution::resume`].
    Read(ReadRequest, Box<Execution>),
    /// Send these writes. The statement has succeeded when all of them have.
    Write(Writes),
    /// Run this conditional write, and answer with [`AppliedResult::rows`].
    Conditional(SerialRequest, Box<AppliedResult>),
}

/// A statement or a batch that waits for a read.
#[derive(Debug)]
pub struct Execution {
    statements: Vec<Bound>,
    /// The reads that remain, each with the index of its statement. The last one is in flight.
    reads: Vec<(usize, ElementRead)>,
    collector: Collector,
    guards: ReadGuards,
    page_bytes: u32,
}

/// The rows from which a statement needs elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ElementRead {
    Static,
    Regular,
}

impl ElementRead {
    /// The clustering key and the cells that it reads of a row.
    fn cells_of(self, row: &ResultRow) -> (Option<&ClusteringKey>, Option<&Row>) {
        match self {
            ElementRead::Static => (None, row.static_row.as_deref()),
            ElementRead::Regular => (row.clustering.as_ref(), Some(&row.row)),
        }
    }
}

/// Starts the execution of statements. `None` stands for one that changes nothing.
pub(super) fn start(
    statements: impl Iterator<Item = Result<Option<Bound>>>,
    mut collector: Collector,
    options: &Options,
) -> Result<Step> {
    let mut waiting = Vec::new();
    let mut reads = Vec::new();
    for statement in statements {
        let Some(statement) = statement? else { continue };
        collector.charge(statement.steps().saturating_mul(STEP_BYTES))?;

        if let Scope::Edit(edits) = &statement.scope {
            for (read, is_static) in [(ElementRead::Static, true), (ElementRead::Regular, false)] {
                let mut reading = edits.reading().chain(edits.keyed(&statement.table.table).map(|keyed| keyed.edit));
                reads.extend(reading.any(|edit| edit.is_static == is_static).then_some((waiting.len(), read)));
            }
        }

        // Later statements wait too, so that their list elements keep their order.
        if reads.is_empty() {
            statement.collect(&mut collector)?;
        } else {
            collector.charge(statement.key_bytes())?;
            waiting.push(statement);
        }
    }

    if reads.is_empty() {
        return collector.finish().map(Step::Write);
    }
    let guards = options.guards;
    let page_bytes = options.page_bytes;
    Box::new(Execution { statements: waiting, reads, collector, guards, page_bytes }).next_step()
}

impl Execution {
    /// The approximate memory of its changes and lists so far.
    pub fn bytes(&self) -> usize {
        self.collector.bytes
    }

    /// Continues with the page that the last [`Step::Read`] asked for.
    pub fn resume(mut self: Box<Self>, page: ResultPage) -> Result<Step> {
        let &(index, read) =
            self.reads.last().ok_or_else(|| Error::server("a write got a page that it did not read"))?;

        let statement = &mut self.statements[index];
        if statement.reads_lists() {
            self.collector.charge(usize::try_from(page.bytes).unwrap_or(usize::MAX))?;
        }
        for row in &page.rows {
            keep_lists(statement, read, row, page.now_s);
            use_stored_keys(statement, read, row, page.now_s, &mut self.collector)?;
        }

        let Some(next) = page.next else {
            self.reads.pop();
            return self.next_step();
        };
        let request = ReadRequest { paging: Some(Box::new(next)), ..self.request(index, read)? };
        Ok(Step::Read(request, self))
    }

    fn next_step(mut self: Box<Self>) -> Result<Step> {
        if let Some(&(index, read)) = self.reads.last() {
            return Ok(Step::Read(self.request(index, read)?, self));
        }
        for statement in &self.statements {
            statement.collect(&mut self.collector)?;
        }
        self.collector.finish().map(Step::Write)
    }

    fn request(&self, index: usize, read: ElementRead) -> Result<ReadRequest> {
        let statement @ Bound { table, keys, scope, .. } = &self.statements[index];
        // Earlier removals from a set or a map must not make it unwritable.
        let tombstones_max = if statement.reads_lists() { self.guards.tombstones_max } else { u64::MAX };

        // A read of some rows returns the static row only if one of them exists.
        let mut slices = vec![Slice::all()];
        if let (Scope::Edit(edits), ElementRead::Regular) = (scope, read) {
            let types = table.table.clustering_types();
            let slice = |row: &Vec<Bytes>| Ok(Slice::one(&ClusteringKey::encode(row, &types)?));
            slices = edits.rows.iter().map(slice).collect::<Result<_>>()?;
            slices.sort_by(|a, b| a.start.cmp(&b.start));
            slices.dedup();
        }

        let target = |key: &PartitionKey| ReadTarget { target: Target::Partition(key.clone()), slices: slices.clone() };
        Ok(ReadRequest {
            table: table.clone(),
            targets: keys.iter().map(target).collect(),
            direction: Direction::Forward,
            limit: None,
            per_partition_limit: (read == ElementRead::Static).then_some(1),
            page_rows: if read == ElementRead::Static { 1 } else { PAGE_ROWS },
            page_bytes: self.page_bytes,
            paging: None,
            guards: ReadGuards { tombstones_max, ..self.guards },
            level: self.collector.level,
            deadline: self.collector.deadline,
            observed: self.collector.observed,
        })
    }
}

/// Keeps the lists of `row` that the statement depends on.
fn keep_lists(statement: &mut Bound, read: ElementRead, row: &ResultRow, now_s: i64) {
    let Scope::Edit(edits) = &statement.scope else { return };
    let (clustering, cells) = read.cells_of(row);
    for edit in edits.reading() {
        if let Some(list) = cells.and_then(|cells| cells.complex(edit.column)) {
            let place = (row.partition.clone(), clustering.cloned(), edit.column);
            statement.lists.entry(place).or_insert_with(|| List::of(list, now_s));
        }
    }
}

/// Directs the statement's edits of `row` to the elements that their keys name.
fn use_stored_keys(
    statement: &mut Bound,
    read: ElementRead,
    row: &ResultRow,
    now_s: i64,
    collector: &mut Collector,
) -> Result<()> {
    let Scope::Edit(edits) = &statement.scope else { return Ok(()) };
    let (clustering, cells) = read.cells_of(row);

    for KeyedEdit { index, edit, ty, op } in edits.keyed(&statement.table.table) {
        let Some(stored) = cells.and_then(|cells| cells.complex(edit.column)) else { continue };
        // Each such edit passes over all elements, and a statement may have thousands of them.
        collector.charge(stored.cells.len() * size_of::<Bytes>() + cell_size(op))?;
        if let Some(op) = with_stored_keys(ty, op, stored, now_s)? {
            collector.charge(cell_size(&op) + row.partition.bytes().len())?;
            statement.rekeyed.insert((row.partition.clone(), clustering.cloned(), index), op);
        }
    }
    Ok(())
}
