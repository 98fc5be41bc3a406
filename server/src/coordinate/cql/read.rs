//! Hands the pages of reads to the plan that waits for them, and starts the plan's next step.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_cluster::coordinator::PlainRows;
use trefoil_cluster::requests::{Allowance, Cause, Failure, Filter, ReadRequest, ResultPage, SerialLevel, ViewSource};
use trefoil_cql::{Error, modify, select};
use trefoil_model::ReadCost;

use super::errors::{self, Access, Fault};
use super::request::Request;
use super::{Action, Group};
use crate::clock;
use crate::coordinate::grpc::{encode_failure, too_many_tombstones};
use crate::coordinate::lane::Lane;
use crate::coordinate::shared::Shared;

/// The receiver of one read of a statement.
pub(in crate::coordinate) struct Reader(Receiver);

#[allow(clippy::large_enum_variant, reason = "a box would cost every statement with one read")]
enum Receiver {
    Single(Request, Waiting),
    /// The read at this index of several. The last one to finish continues the statement.
    Part(Arc<Mutex<Scan>>, usize),
}

/// The plan that has asked for the read.
pub(super) enum Waiting {
    Select(Box<select::Execution>),
    Modify(Box<modify::Execution>),
}

impl Waiting {
    /// The level of the read, if it is serial.
    pub(super) fn serial_level(&self) -> Option<SerialLevel> {
        match self {
            Waiting::Select(execution) => execution.serial_level(),
            Waiting::Modify(_) => None,
        }
    }

    /// The filter of the read, if it is a search.
    pub(super) fn filter(&self) -> Option<Arc<Filter>> {
        if let Waiting::Select(execution) = self { execution.filter() } else { None }
    }

    /// The materialized view of the read, if it has one.
    pub(super) fn source(&self) -> Option<Arc<ViewSource>> {
        if let Waiting::Select(execution) = self { execution.source() } else { None }
    }
}

/// The pages that the reads of one step have returned.
struct Pages<'a> {
    first: ResultPage,
    /// The rows of `first`, if they are not decoded.
    plain: Option<&'a PlainRows>,
    /// The pages of a scan that follow it.
    further: Vec<ResultPage>,
}

/// A statement whose reads run side by side.
struct Scan {
    request: Request,
    execution: Box<select::Execution>,
    results: Vec<Option<Result<ResultPage, Failure>>>,
}

impl Reader {
    pub(super) fn single(request: Request, waiting: Waiting) -> Reader {
        Reader(Receiver::Single(request, waiting))
    }

    /// The receivers of `count` reads, in their order.
    pub(super) fn side_by_side(request: Request, execution: Box<select::Execution>, count: usize) -> Vec<Reader> {
        let scan = Arc::new(Mutex::new(Scan { request, execution, results: (0..count).map(|_| None).collect() }));
        (0..count).map(|index| Reader(Receiver::Part(scan.clone(), index))).collect()
    }

    pub(in crate::coordinate) fn allowance(&self) -> Option<Allowance> {
        match &self.0 {
            Receiver::Single(request, _) => request.allowance(true),
            Receiver::Part(scan, _) => scan.lock().request.allowance(false),
        }
    }

    /// Whether [`Reader::finish_plain`] may be called.
    pub(in crate::coordinate) fn takes_plain_rows(&self) -> bool {
        let Receiver::Single(request, Waiting::Select(execution)) = &self.0 else { return false };
        request.reply.takes_encoded_rows() && execution.takes_plain_rows()
    }

    /// Answers without decoding `rows` if they are the whole page, and otherwise continues as [`Reader::finish`] does.
    pub(in crate::coordinate) fn finish_plain(
        self,
        lane: &Lane,
        read: &ReadRequest,
        cost: ReadCost,
        page: ResultPage,
        rows: &PlainRows,
    ) {
        let Receiver::Single(mut request, Waiting::Select(mut execution)) = self.0 else {
            unreachable!("only the single read of a SELECT takes plain rows");
        };

        request.add_cost(cost);
        match execution.finish_with(&page, rows) {
            Ok(Some(encoded)) => {
                let mut warnings = Vec::new();
                lane.shared.guardrails().check_page(read, &page, &mut warnings);
                request.reply.warn(warnings);
                request.reply.observe(page.stamp, None);
                request.finish_encoded_rows(encoded);
            }
            Ok(None) => {
                let pages = Pages { first: page, plain: Some(rows), further: Vec::new() };
                let action = resume(&lane.shared, &mut request, Waiting::Select(execution), read, pages);
                continue_with(lane, read, action, request);
            }
            Err(error) => request.fail(error.into()),
        }
    }

    /// Continues the statement. The core calls this, so further reads and writes start in a task.
    pub(in crate::coordinate) fn finish(
        self,
        lane: &Lane,
        read: &ReadRequest,
        cost: ReadCost,
        result: Result<ResultPage, Failure>,
    ) {
        let shared = &*lane.shared;
        let (mut request, waiting, result, further) = match self.0 {
            Receiver::Single(mut request, waiting) => {
                request.add_cost(cost);
                (request, waiting, result, Vec::new())
            }
            Receiver::Part(scan, index) => {
                {
                    let mut scan = scan.lock();
                    scan.request.add_cost(cost);
                    let bytes = scan.request.row_bytes() + result.as_ref().map_or(0, |page| page.bytes as usize);
                    scan.request.hold_rows(bytes);
                    scan.results[index] = Some(result);
                }
                let Some(scan) = Arc::into_inner(scan) else { return };
                let Scan { request, execution, results } = scan.into_inner();
                let mut results = results.into_iter().map_while(|result| result);
                let Some(first) = results.next() else {
                    return request.fail(Error::server("a read of the scan was not answered").into());
                };
                (request, Waiting::Select(execution), first, results.map_while(Result::ok).collect())
            }
        };

        let action = match result {
            Ok(first) => resume(shared, &mut request, waiting, read, Pages { first, plain: None, further }),
            Err(failure) => Err(read_error(shared, &request, read, failure)),
        };
        continue_with(lane, read, action, request);
    }
}

/// Carries out the action that follows a read.
fn continue_with(lane: &Lane, read: &ReadRequest, action: Result<Action, Fault>, request: Request) {
    let mut group = Group::default();
    group.add(&lane.shared, action, request);
    if !group.is_empty()
        && let Some(lane) = lane.this.upgrade()
    {
        let is_scan = read.is_scan();
        tokio::spawn(async move {
            if is_scan {
                return lane.continue_scan(|| group.start(&lane)).await;
            }
            // Lets the runtime poll its sockets, which reads of cached data would otherwise starve.
            tokio::task::yield_now().await;
            clock::tick();
            group.start(&lane);
        });
    }
}

/// Passes the pages to the plan.
fn resume(
    shared: &Shared,
    request: &mut Request,
    waiting: Waiting,
    read: &ReadRequest,
    Pages { first: page, plain, further }: Pages<'_>,
) -> Result<Action, Fault> {
    let mut warnings = Vec::new();
    let mut read_bytes = 0;
    for page in std::iter::once(&page).chain(&further) {
        shared.guardrails().check_page(read, page, &mut warnings);
        request.reply.observe(page.stamp, None);
        read_bytes += page.bytes as usize;
    }
    request.reply.warn(warnings);

    let now = clock::lately();
    let limits = &shared.limits;
    let timeout = request.reply.timeout();
    let per_step = timeout.unwrap_or(limits.timeout_default);
    let elapsed = Duration::from_micros(now.since_us(request.started));
    let (mut action, allowed) = match waiting {
        Waiting::Select(mut execution) => {
            if elapsed > per_step.min(limits.timeout_default) / 2 || !request.has_room(execution.bytes() + read_bytes) {
                execution.hurry();
            }
            // An aggregate or an unpaged result cannot end early. It may go on while each of its reads is in time.
            (Action::from(execution.resume(page, plain, further)?), timeout.unwrap_or(limits.timeout_max))
        }
        Waiting::Modify(execution) => (Action::from(execution.resume(page)?), per_step),
    };

    // The position of the next read keeps the last pages in memory.
    if let Action::Read(_, Waiting::Select(execution)) | Action::Scan(_, execution) = &action
        && !request.hold_rows(execution.bytes() + read_bytes)
    {
        return Err(Fault::out_of_memory());
    }

    let reads = match &mut action {
        Action::Read(next, _) => std::slice::from_mut(next),
        Action::Scan(reads, _) => &mut reads[..],
        Action::Write(_) | Action::Conditional(..) | Action::Answer(_) => &mut [],
    };
    for next in reads {
        let left = allowed.checked_sub(elapsed);
        let left = left.ok_or_else(|| errors::too_much_to_read(&next.table, allowed, request.consistency))?;
        next.deadline = clock::after(left.min(per_step));
    }
    Ok(action)
}

#[cold]
fn read_error(shared: &Shared, request: &Request, read: &ReadRequest, failure: Failure) -> Fault {
    if let Cause::TooManyTombstones { partition, found } = &*failure.cause {
        let error = too_many_tombstones(&shared.guardrails(), &read.table, partition, *found);
        return errors::too_many_tombstones(shared, error, request.consistency);
    }
    errors::convert(shared, encode_failure(failure), Access::Read, request.consistency)
}
