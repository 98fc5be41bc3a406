//! Reads of materialized views.
//!
//! ```text
//!   one stream per copyset ─► replicas nominate terms ─► candidates in the view's order ─► reads of the table ─► page
//!                                      ▲                                                          │
//!                                      └────────── the page is not full, or a replica failed ─────┘
//! ```
//!
//! **Invariants:**
//!
//! - A row is returned under the key that its merged cells give it, and under no other.
//! - A page ends no later than any stream.
//! - The read of a candidate includes the replicas that nominated it. Otherwise one replica could nominate only a row's
//!   new key while others confirm only its old one, and the row would have neither.

mod nominations;
mod source;
mod verification;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{Instant, PagePosition, ReadCost, RowPosition, Stamp};
use trefoil_storage::index::{RowKey, ViewRange};

use super::COMMANDS_MAX;
use crate::coordinator::{FailureReason, PagingState, Resume, Start};
use crate::requests::failure::{Cause, Failure, RETRY_AFTER_MS};
use crate::requests::host::{Callers, Host, Reader};
use crate::requests::in_flight::{NEVER, Op};
use crate::requests::operation::{ReadRequest, ResultPage};
use crate::requests::read::STALE_RETRY_US;
use crate::requests::read::memory::ReadMemory;
use crate::requests::roles::Searches;

use nominations::{Candidate, ViewStream};
pub use source::ViewSource;
use verification::Verification;

/// The maximum number of times that a page nominates again after a failure. Stale metadata is retried until the
/// deadline.
const RETRIES_MAX: u32 = 2;

/// The initial limit of [`ViewRead::staleness`].
const STALENESS_MAX: u64 = 48;

/// A read of a view in flight.
pub(in crate::requests) struct ViewRead<C: Callers> {
    request: ReadRequest,
    reader: C::Reader,
    source: Arc<ViewSource>,
    started: Instant,
    /// The wall-clock time, in microseconds, at which all reads for this page evaluate expiries.
    wall_us: i64,
    memory: ReadMemory,
    /// The rows so far. Candidates that turn out to be stale count as its tombstones.
    page: ResultPage,
    cost: ReadCost,
    /// The index of the present target, and the position before which none of its rows is missing.
    target: usize,
    start: Start,
    has_advanced: bool,
    /// The part of the target that was left when the streams were formed.
    range: ViewRange,
    streams: Vec<ViewStream>,
    /// The limit of the last commands; 0 before the first.
    limit_terms: u32,
    inquiries: u64,
    /// The candidates, by their term.
    candidates: BTreeMap<Bytes, Candidate>,
    verification: Verification,
    /// The number of stale candidates that returned rows have not offset. Above `staleness_max`, replicas are asked for
    /// live terms only.
    staleness: u64,
    staleness_max: u64,
    /// A failure that has not been handled yet.
    failure: Option<Failure>,
    retries: u32,
    retry_at: Option<Instant>,
}

type Boxed<H> = Box<ViewRead<<H as Host>::Callers>>;

impl<C: Callers> ViewRead<C> {
    /// The time of the next speculative request or retry, or the deadline. The deadline does not count while candidates
    /// are being read: those reads end by then, and explain their failure better.
    pub(in crate::requests) fn due(&self) -> Instant {
        let late = self.streams.iter().filter_map(|stream| stream.inquiry.as_ref()?.late_at).chain(self.retry_at);
        late.fold(if self.verification.pending > 0 { NEVER } else { self.request.deadline }, Instant::min)
    }

    /// The number of rows that the page has room for.
    fn wanted(&self) -> u32 {
        self.request.page_rows.max(1).saturating_sub(self.page.rows.len() as u32)
    }

    fn is_full(&self) -> bool {
        self.wanted() == 0 || self.page.bytes >= u64::from(self.request.page_bytes.max(1))
    }

    /// Whether the page is returned although it is not full.
    fn has_done_enough(&self, now: Instant) -> bool {
        self.has_advanced
            && (self.page.commands >= COMMANDS_MAX
                || self.memory.is_spent()
                || self.page.skipped_tombstones > self.request.guards.tombstones_max
                || now.since_us(self.started) > self.request.deadline.since_us(now))
    }

    /// Moves past a key of the view.
    fn pass(&mut self, RowKey { partition, clustering }: RowKey) {
        let position = PagePosition { partition, row: RowPosition::After(clustering) };
        (self.start, self.has_advanced) = (Start::Resume(Resume { position, rows_in_partition: 0 }), true);
    }

    fn timeout(&self) -> Failure {
        let open = self.streams.iter().find_map(|stream| stream.inquiry.as_ref());
        let Some(inquiry) = open else { return Failure::search_expired() };
        inquiry.timeout(self.request.level)
    }
}

impl<H: Host> Searches<'_, '_, H> {
    /// Starts a read of a materialized view. The request has the view's table, but its targets and paging state, like
    /// the rows of the page, have the view's keys. The caller applies `limit` and `per_partition_limit` itself.
    pub fn read_view(&mut self, request: ReadRequest, source: Arc<ViewSource>, reader: Reader<H>) {
        // A timestamp that is not credible is no reason to refuse a read.
        let _ = self.node.observe(request.observed);
        let wall_us = self.node.host.majority_wall_us();
        let paging = request.paging.as_deref();
        let (target, start) = paging.map_or((0, Start::Beginning), |it| (it.target as usize, it.start.clone()));

        let mut read = Box::new(ViewRead {
            request,
            reader,
            source,
            started: self.node.host.recently(),
            wall_us,
            memory: ReadMemory::default(),
            page: ResultPage::empty(Stamp(wall_us)),
            cost: ReadCost::default(),
            target,
            start,
            has_advanced: false,
            range: ViewRange { spans: Vec::new(), is_reversed: false },
            streams: Vec::new(),
            limit_terms: 0,
            inquiries: 0,
            candidates: BTreeMap::new(),
            verification: Verification::new(),
            staleness: 0,
            staleness_max: STALENESS_MAX,
            failure: None,
            retries: 0,
            retry_at: None,
        });

        self.form_view_streams(&mut read);
        let id = self.ops.reserve();
        let next = self.continue_view(id, read, 0);
        self.ops.settle(id, next);
    }

    /// Takes a read out of the slab, unless it has ended. [`crate::requests::in_flight::Ops::settle`] must follow.
    fn take_view(&mut self, id: u64) -> Option<Boxed<H>> {
        match self.ops.take(id)? {
            Op::View(read) => Some(read),
            _ => unreachable!("the events of a read arrive one at a time"),
        }
    }

    /// Runs a read that has received `bytes` until it waits. Returns it unless it has ended.
    fn continue_view(&mut self, id: u64, mut read: Boxed<H>, bytes: usize) -> Option<Op<H::Callers>> {
        if !read.memory.keep(bytes, || self.node.host.allowance(Some(&read.reader))) {
            let failure = (!read.has_advanced).then(|| Failure::overloaded("bytes", RETRY_AFTER_MS));
            if failure.is_some() {
                self.node.host.on_memory_refused();
            }
            self.end_view(*read, failure);
            return None;
        }

        let failure = loop {
            if read.verification.pending > 0 {
                return Some(Op::View(read));
            }

            if let Some(failure) = read.failure.take()
                && let Err(failure) = self.retry_view(&mut read, failure)
            {
                break Some(failure);
            }
            if read.retry_at.is_some() || read.streams.iter().any(|stream| stream.inquiry.is_some()) {
                return Some(Op::View(read));
            }

            read.take_verified();
            if read.is_full() {
                break None;
            }

            let horizon = read.horizon();
            let now = self.node.host.now();
            let has_candidates = read.terms_up_to(horizon.as_ref()).next().is_some();
            if !has_candidates && read.streams.iter().all(|stream| stream.is_complete) {
                (read.target, read.start, read.has_advanced) = (read.target + 1, Start::Beginning, true);
                self.form_view_streams(&mut read);
            } else if !has_candidates && let Some(key) = horizon.and_then(|term| RowKey::of_term(&term)) {
                read.pass(key);
            }

            if read.target >= read.request.targets.len() || read.has_done_enough(now) {
                break None;
            }
            match has_candidates {
                _ if now >= read.request.deadline => break Some(read.timeout()),
                true => self.verify(id, &mut read),
                false => self.nominate(id, &mut read),
            }
        };

        self.end_view(*read, failure);
        None
    }

    /// Schedules a new nomination after a pause, or returns the failure that ends the read.
    fn retry_view(&mut self, read: &mut ViewRead<H::Callers>, failure: Failure) -> Result<(), Failure> {
        if self.node.state.schema().view_named(&read.request.table.keyspace.name, &read.source.name).is_none() {
            return Err(Failure::table_dropped());
        }

        let may_pass = match &*failure.cause {
            Cause::ReplicasFailed { failures, .. } if failures.iter().any(|it| it.1 == FailureReason::Stale) => true,
            Cause::ReplicasFailed { .. } | Cause::TooFewAlive { .. } => {
                read.retries += 1;
                read.retries <= RETRIES_MAX
            }
            _ => false,
        };

        let at = self.node.host.now().plus_us(STALE_RETRY_US);
        if !may_pass || at >= read.request.deadline || !read.page.rows.is_empty() {
            return Err(failure);
        }

        read.streams.clear();
        read.retry_at = Some(at);
        Ok(())
    }

    /// Handles a read whose retry, speculation or deadline is due.
    pub(in crate::requests) fn on_view_due(&mut self, id: u64, mut read: Boxed<H>) -> Option<Op<H::Callers>> {
        let now = self.node.host.now();
        if now >= read.request.deadline {
            read.failure = Some(read.timeout());
        } else if read.retry_at.take_if(|at| *at <= now).is_some() {
            self.form_view_streams(&mut read);
        } else {
            self.speculate_nominations(id, &mut read, now);
        }
        self.continue_view(id, read, 0)
    }

    /// Answers the caller. Rows that precede a failure are returned, and the next page meets the failure again.
    fn end_view(&mut self, read: ViewRead<H::Callers>, failure: Option<Failure>) {
        let ViewRead { request, reader, memory, page, cost, target, start, .. } = read;
        drop(memory);

        let next =
            (target < request.targets.len()).then_some(PagingState { target: target as u32, start, rows_left: None });
        let result = match failure {
            Some(failure) if page.rows.is_empty() => Err(failure),
            _ => Ok(ResultPage { next, stamp: self.node.now_or_seen(), ..page }),
        };
        self.node.host.finish_read(reader, &request, cost, result);
    }
}
