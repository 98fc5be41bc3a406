//! Runs one page of a SELECT on a stored table: decides what to read next, and how much.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use trefoil::coordinator::Start;
use trefoil::metadata::ClusterState;
use trefoil::requests::{ReadRequest, ResultPage, TableView};

use super::page::Page;
use super::plan::{Grouping, Select};
use super::scope::Cursor;
use crate::execution::{Options, Rows};
use crate::term::Context;
use crate::{Error, Result};

/// Most rows of one read.
pub const READ_ROWS_MAX: u32 = 5_000;

/// A filter or GROUP BY needs an unknown number of rows. The first read asks for at least this many, and later reads
/// for twice as many each time.
const FIRST_READ_ROWS: u32 = 32;

/// Replicas apply no limit per partition: they fill a read from one wide partition, and the coordinator drops the
/// excess. A scan with such a limit therefore reads only this many rows at a time, unless the limit is larger.
const LIMITED_SCAN_ROWS: u32 = 128;

/// What to do next.
pub enum Step {
    /// Run this read, and pass its page to [`Execution::resume`].
    Read(ReadRequest, Box<Execution>),
    /// The page is complete.
    Done(Rows),
}

/// A page of a SELECT that waits for a read.
pub struct Execution {
    select: Arc<Select>,
    view: TableView,
    options: Options,
    page: Page,
    /// The least number of rows to read if not every row becomes a row of the result.
    batch: u32,
    is_late: bool,
}

impl Execution {
    /// Starts one page of a statement on a stored table.
    pub fn start(select: Arc<Select>, state: &Arc<ClusterState>, options: Options) -> Result<Step> {
        let view = TableView::of(state, select.table().id).ok_or_else(|| {
            Error::invalid(format!("table {}.{} was dropped or truncated", select.keyspace(), select.table().name))
        })?;
        let (mut page, cursor) = Page::start(&select, &options)?;
        let Some(cursor) = cursor else { return page.finish(&select, &options, None).map(Step::Done) };
        let batch = if matches!(select.grouping, Grouping::All) { READ_ROWS_MAX } else { FIRST_READ_ROWS };
        Ok(Box::new(Execution { select, view, options, page, batch, is_late: false }).read(cursor))
    }

    /// The statement.
    pub fn select(&self) -> &Select {
        &self.select
    }

    /// Says that time is running out. From now on the page ends at the first position where it can, even if it is short
    /// or empty. That keeps a selective filter over a large table from timing out.
    pub fn hurry(&mut self) {
        self.is_late = true;
    }

    /// Continues with the result of the read.
    pub fn resume(mut self: Box<Self>, read: ResultPage) -> Result<Step> {
        let Execution { select, options, page, .. } = &mut *self;
        let context = Context { values: &options.values, now_us: options.now_us };
        let next = read.next.map(Cursor::from);
        let reached = match (page.take_all(select, &context, &read.rows, read.now_s, next.is_none())?, next) {
            (Break(next), _) | (Continue(()), next @ None) => {
                return page.finish(select, options, next).map(Step::Done);
            }
            (Continue(()), Some(reached)) => reached,
        };
        let cursor = page.skip(select, reached.clone())?;
        let has_skipped = cursor.start != reached.start;
        let Some(cursor) = page.scope.settle(cursor) else { return page.finish(select, options, None).map(Step::Done) };
        if self.is_late
            && let Some(next) = self.page.early_end(&cursor)
        {
            return self.page.finish(&self.select, &self.options, Some(next)).map(Step::Done);
        }
        if !has_skipped {
            self.batch = (self.batch * 2).min(READ_ROWS_MAX);
        }
        self.page.detach();
        Ok(self.read(cursor))
    }

    fn read(self: Box<Self>, cursor: Cursor) -> Step {
        let Execution { select, options, page, .. } = &*self;
        let per_partition_limit = select.pushed_limit(page.per_partition);
        let page_rows = self.rows_to_read(&cursor, per_partition_limit);
        let is_at_beginning = cursor.target == 0 && cursor.start == Start::Beginning;
        let request = ReadRequest {
            table: self.view.clone(),
            targets: page.scope.read_targets(),
            direction: select.order.direction,
            limit: None,
            per_partition_limit,
            page_rows,
            page_bytes: options.page_bytes,
            paging: (!is_at_beginning).then(|| Box::new(cursor.into_state(None))),
            guards: options.guards,
            level: options.level,
            deadline: options.deadline,
            observed: options.observed,
        };
        Step::Read(request, self)
    }

    fn rows_to_read(&self, cursor: &Cursor, per_partition_limit: Option<u32>) -> u32 {
        let Execution { select, page, .. } = self;
        let wanted = u32::try_from(page.wanted(select)).unwrap_or(u32::MAX);
        let rows = if page.takes_every_row(select) { wanted } else { wanted.max(self.batch) };
        let most = match per_partition_limit {
            None => u32::MAX,
            Some(limit) if select.restrictions.is_scan() => limit.max(LIMITED_SCAN_ROWS),
            Some(limit) => {
                let partitions = (page.scope.targets.len() - cursor.target) as u32;
                limit.saturating_mul(partitions).min(limit.max(LIMITED_SCAN_ROWS))
            }
        };
        rows.min(most).min(READ_ROWS_MAX)
    }
}
