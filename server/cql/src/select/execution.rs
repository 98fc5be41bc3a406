//! Runs one page of a SELECT on a stored table: decides what to read next.

use std::sync::Arc;

use trefoil_cluster::coordinator::{PlainRows, Start};
use trefoil_cluster::requests::{Filter, ReadRequest, ReadTarget, ResultPage, SerialLevel, TableView, ViewSource};
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::Target;

use super::page::{PAGE_BYTES_MAX, Page, Taken, Usage};
use super::plan::Select;
use super::pushdown::Pushdown;
use super::read_size::ReadSize;
use super::row::StoredRows;
use super::scan::Scan;
use super::scope::Cursor;
use crate::execution::{EncodedRows, Options, Rows};
use crate::{Error, Result};

const SERIAL_IN: &str = "each partition is a separate serial read; together they are not a snapshot";

/// The next step for the caller.
pub enum Step {
    /// Run this read, and pass its page to [`Execution::resume`].
    Read(ReadRequest, Box<Execution>),
    /// Run these reads concurrently, and pass their pages to [`Execution::resume`].
    Scan(Vec<ReadRequest>, Box<Execution>),
    /// The page is complete.
    Done(Rows),
}

/// A page of a SELECT that waits for its reads.
pub struct Execution {
    select: Arc<Select>,
    view: TableView,
    options: Options,
    page: Page,
    size: ReadSize,
    scan: Scan,
    pushdown: Option<Pushdown>,
    is_late: bool,
    /// A serial read takes one partition. This is its index among the targets.
    serial_target: Option<usize>,
    /// The size of the partition keys, if each read has only one of them.
    key_bytes: usize,
}

impl Execution {
    /// Starts one page of a statement on a stored table.
    pub fn start(select: Arc<Select>, state: &Arc<ClusterState>, options: Options) -> Result<Step> {
        Execution::begin(select, state, options, false)
    }

    /// As `start`, for a caller that runs a read as a search whenever [`Execution::filter`] returns a filter, and as
    /// the read of a view whenever [`Execution::source`] returns a source.
    pub fn start_searching(select: Arc<Select>, state: &Arc<ClusterState>, options: Options) -> Result<Step> {
        Execution::begin(select, state, options, true)
    }

    fn begin(select: Arc<Select>, state: &Arc<ClusterState>, options: Options, may_search: bool) -> Result<Step> {
        match (&select.base, options.serial_read) {
            (Some(_), Some(_)) => return Err(Error::invalid("a view cannot be read serially; read its table instead")),
            (None, Some(_)) if select.restrictions.has_analyzed_partition_key() => {
                return Err(Error::invalid(
                    "a serial read needs the exact partition key, but its index lets = match other spellings; write IN \
                     instead of =",
                ));
            }
            (None, Some(_)) if select.restrictions.is_scan() => {
                return Err(Error::invalid(
                    "a scan cannot be read at SERIAL or LOCAL_SERIAL; name the partitions, or read at a quorum",
                ));
            }
            (Some(_), None) if !may_search => return Err(Error::server("this caller cannot read views")),
            _ => {}
        }

        let stored = select.stored_table();
        let view = TableView::of(state, stored.id).or_else(|| TableView::successor(state, stored));
        let view = view.ok_or_else(|| {
            Error::invalid(format!("table {}.{} was dropped or truncated", select.keyspace(), select.table().name))
        })?;

        let (mut page, cursor) = Page::start(&select, &options)?;
        if page.scope.targets.iter().any(|it| matches!(it, Target::Partition(key) if key.bytes().is_empty())) {
            let allowed = state.require_level(Level::SEVEN, "an empty key of a view");
            allowed.map_err(|refusal| Error::invalid(refusal.to_string()))?;
        }

        let mut key_bytes = 0;
        if let (Some(_), targets @ [_, _, ..]) = (options.serial_read, &page.scope.targets[..]) {
            let len = |target: &Target| if let Target::Partition(key) = target { key.bytes().len() } else { 0 };
            key_bytes = size_of_val(targets) + targets.iter().map(len).sum::<usize>();
            page.caveat = Some(SERIAL_IN);
        }

        let may_search = may_search && select.base.is_none();
        let pushdown = if may_search { Pushdown::plan(&select, &page, &options)? } else { None };
        page.is_looked_up = pushdown.as_ref().is_some_and(|it| it.filter.is_indexed);

        let Some(cursor) = cursor else { return page.finish(&select, &options, None).map(Step::Done) };
        let size = ReadSize::new(&select, &page);
        let scan = Scan::default();
        let execution = Execution {
            select,
            view,
            options,
            page,
            size,
            scan,
            pushdown,
            is_late: false,
            serial_target: None,
            key_bytes,
        };
        Ok(Box::new(execution).read(cursor))
    }

    /// The statement.
    pub fn select(&self) -> &Select {
        &self.select
    }

    /// The filter of the read that it waits for, if that is a search.
    pub fn filter(&self) -> Option<Arc<Filter>> {
        let Pushdown { filter, can_rank, .. } = self.pushdown.as_ref().filter(|it| it.is_used)?;
        let Some(nearest) = &self.page.nearest else { return Some(filter.clone()) };
        Some(Arc::new(filter.with(nearest.predicate(*can_rank))))
    }

    /// The materialized view that it reads, if any.
    pub fn source(&self) -> Option<Arc<ViewSource>> {
        self.select.base.as_ref().map(|base| base.source.clone())
    }

    /// The level of its reads, if they are serial.
    pub fn serial_level(&self) -> Option<SerialLevel> {
        self.options.serial_read
    }

    /// Counts the length of each row as a JSON object for the size of the page.
    pub fn measure_as_json(&mut self) {
        self.page.is_sent_as_json = true;
    }

    /// The memory of its rows so far.
    pub fn bytes(&self) -> usize {
        self.page.bytes
    }

    /// The memory of the keys that it keeps for later reads.
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Signals that time or memory is running out. From then on the page ends as soon as it can, even if it is short or
    /// empty. That keeps a selective filter over a large table from timing out.
    pub fn hurry(&mut self) {
        self.is_late = true;
    }

    /// Whether its read may be answered with [`PlainRows`], if that is its only one.
    pub fn takes_plain_rows(&self) -> bool {
        self.select.base.is_none()
            && self.serial_target.is_none()
            && !self.pushdown.as_ref().is_some_and(|it| it.is_used)
    }

    /// Builds the complete page from the result of the read and its separate plain rows. If it returns `None`, the
    /// caller must call [`Execution::resume`].
    pub fn finish_with(&mut self, read: &ResultPage, rows: &PlainRows) -> Result<Option<EncodedRows>> {
        if !self.page.takes_plain_rows(&self.select) {
            return Ok(None);
        }
        let are_last = read.next.is_none() && self.scan.after(0).is_none();
        self.page.finish_with(&self.select, &self.options, rows, are_last)
    }

    /// Continues with the results of the reads, in their order. The rows of the first may be passed separately in
    /// `plain`. `further` ends before the first read that failed, which is repeated if the page needs it.
    pub fn resume(
        mut self: Box<Self>,
        first: ResultPage,
        mut plain: Option<&PlainRows>,
        further: Vec<ResultPage>,
    ) -> Result<Step> {
        let Execution { select, options, page, size, scan, serial_target, .. } = &mut *self;
        let meter = options.meter();
        let mut usage = Usage::default();
        let context = options.context(&meter);
        let mut reached = None;
        let mut completed = 0;
        let is_filled = (page.is_looked_up || select.base.is_some()) && first.bytes >= u64::from(options.page_bytes);

        for read in std::iter::once(first).chain(further) {
            let is_complete = read.next.is_none();
            reached = read.next.map(Cursor::from).or(scan.after(completed).map(|start| Cursor { target: 0, start }));
            if let Some(at) = *serial_target {
                let next = reached.map_or(Cursor::beginning_of(at + 1), |it| Cursor { target: at + it.target, ..it });
                reached = (next.target < page.scope.targets.len()).then_some(next);
            }

            let columns = select.needs.columns.as_deref();
            let mut encoded = plain.take().map(|rows| (rows.decoder(columns), rows.count() as usize));
            let rows = match &mut encoded {
                Some((decoder, count)) => StoredRows::Encoded(decoder, *count),
                None => StoredRows::Decoded(&read.rows),
            };
            match page.take_all(select, &context, rows, read.now_s, reached.is_none(), &mut usage)? {
                Taken::PageFull(next) => return page.finish(select, options, next).map(Step::Done),
                // The other rows are read again, after the thread has served other requests.
                Taken::Until(cursor) => reached = Some(cursor),
                Taken::All => {}
            }

            if !is_complete || usage.is_interrupted {
                break;
            }
            completed += 1;
        }

        let Some(reached) = reached else { return page.finish(select, options, None).map(Step::Done) };
        let cursor = page.skip(select, reached.clone())?;
        size.adapt(&usage, cursor.start != reached.start);
        if is_filled {
            size.fill_at(usage.rows);
        }
        scan.complete(completed);

        let Some(cursor) = page.scope.settle(cursor) else { return page.finish(select, options, None).map(Step::Done) };
        if self.is_late
            && let Some(next) = self.page.early_end(&cursor)
        {
            return self.page.finish(&self.select, &self.options, Some(next)).map(Step::Done);
        }
        self.page.detach();
        Ok(self.read(cursor))
    }

    fn read(mut self: Box<Self>, mut cursor: Cursor) -> Step {
        let Execution { select, view, options, page, size, scan, pushdown, serial_target, .. } = &mut *self;
        let page_rows = match pushdown {
            Some(Pushdown { is_exact: true, .. }) => size.matches(select, page),
            _ => size.rows(select, page, &cursor),
        };

        let runs = match page.scope.targets.first() {
            // The tokens of a view say nothing about its replicas.
            Some(Target::Scan(range)) if select.base.is_none() => {
                let room = (PAGE_BYTES_MAX / options.page_bytes.max(1) as usize).max(1);
                let width = scan.width(size.taken(), page_rows, page.wanted(select)).min(room);
                match pushdown {
                    // A search covers the whole range.
                    Some(pushdown) if pushdown.is_used || width > 1 => {
                        (pushdown.is_used, *scan) = (true, Scan::default());
                        Vec::new()
                    }
                    _ => scan.cut(view, *range, &cursor.start, width),
                }
            }
            _ => Vec::new(),
        };

        *serial_target = options.serial_read.map(|_| std::mem::take(&mut cursor.target));
        let is_at_beginning = cursor.target == 0 && cursor.start == Start::Beginning;
        let mut paging = (!is_at_beginning).then(|| Box::new(cursor.into_state(None)));
        // A search has the limit in its filter.
        let is_search = pushdown.as_ref().is_some_and(|it| it.is_used);
        let per_partition_limit = select.pushed_limit(page.per_partition).filter(|_| !is_search);

        let mut request = |targets| ReadRequest {
            table: view.clone(),
            targets,
            direction: select.order.direction,
            limit: None,
            per_partition_limit,
            page_rows,
            page_bytes: options.page_bytes,
            // Only the first read starts at the cursor.
            paging: paging.take(),
            guards: options.guards,
            level: options.level,
            deadline: options.deadline,
            observed: options.observed,
        };

        let of_run = |run| vec![ReadTarget { target: Target::Scan(run), slices: page.scope.slices.to_vec() }];
        match runs[..] {
            [] => Step::Read(request(page.scope.read_targets(*serial_target)), self),
            [run] => Step::Read(request(of_run(run)), self),
            _ => Step::Scan(runs.into_iter().map(of_run).map(request).collect(), self),
        }
    }
}
