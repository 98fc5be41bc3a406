//! Searches: reads with a filter, in which the replicas look for the matching rows.
//!
//! ```text
//!               ┌─ with an index: replicas nominate keys ─► ordinary reads of the candidates ─┐
//!   one stream ─┼─ without: replicas filter, and digests of the unfiltered data are equal ────┼─► items in token
//!   per copyset └─ digests differ, or too few replicas answer ─► ordinary reads of vnodes ────┘   order ─► page
//! ```
//!
//! A command covers all remaining vnodes of a copyset. Only ordinary reads merge and repair, and they also handle the
//! rare cases: moves in progress, replicas that are catching up, and the explanation of failures.
//!
//! **Invariants:**
//!
//! - A page has every match up to its end, which is no later than the end of any stream.
//! - A replica's filter counts only if as many replicas as the level needs have the same unfiltered data.
//! - Predicates are never combined to nominate keys, because each replica may have only one of the matching cells.

mod asking;
mod batch;
mod command;
mod fetch;
mod inquiry;
mod matcher;
mod narrowing;
mod nearest;
mod position;
mod replica;
mod results;
mod row_sizes;
mod streams;
#[cfg(test)]
mod tests;
mod view;

use std::sync::Arc;

use trefoil_model::{Direction, Instant, Target};

use super::memory::{Allowance, ReadMemory};
use super::session::{ReadSession, Receiver};
use crate::coordinator::Start;
use crate::requests::failure::Failure;
use crate::requests::host::{Callers, Host, Reader};
use crate::requests::in_flight::{NEVER, Op};
use crate::requests::operation::{ReadRequest, ReadTarget};
use crate::requests::roles::Searches;

pub(in crate::requests) use asking::{Asked, EarlyReply};
use batch::Batch;
pub(in crate::requests) use batch::{Part, PartResult};
pub(in crate::requests) use command::{SearchCommand, reencode_found};
pub(in crate::requests) use fetch::Fetch;
pub use matcher::Filter;
use matcher::Matcher;
pub use narrowing::{ElementRange, Narrowing};
use nearest::Nearest;
use position::Position;
pub use replica::SearchJob;
use results::Results;
pub(in crate::requests) use streams::Copysets;
use streams::{Items, Stream};
pub(in crate::requests) use view::ViewRead;
pub use view::ViewSource;

/// A page is returned unfilled after this many commands.
const COMMANDS_MAX: u32 = 16_384;

/// A search in flight.
pub(in crate::requests) struct Search<C: Callers> {
    request: ReadRequest,
    reader: Receiver<C>,
    filter: Arc<Filter>,
    started: Instant,
    /// The wall-clock time, in microseconds, at which all reads of the search evaluate expiries.
    wall_us: i64,
    memory: ReadMemory,
    results: Results,
    streams: Vec<Stream>,
    items: Items,
    batch: Batch,
    /// Set while replicas nominate the nearest keys of a vector search.
    nearest: Option<Box<Nearest>>,
    inquiries: u64,
    /// The index of the stream that has advanced least, which the search needs next.
    leader: Option<usize>,
    /// The number of streams that are asked at a time.
    width: usize,
    /// Whether a replica has failed since the streams were formed. Newer metadata may be the reason.
    has_failed: bool,
}

type Boxed<H> = Box<Search<<H as Host>::Callers>>;

impl<C: Callers> Search<C> {
    fn target(&self) -> &ReadTarget {
        &self.request.targets[0]
    }

    /// The time of the next speculative request, or the deadline. The deadline does not count while a batch is being
    /// read: its reads end by then, and explain their failure better than the search could.
    pub(in crate::requests) fn due(&self) -> Instant {
        let late = self.streams.iter().filter_map(|stream| stream.inquiry.as_ref()?.late_at);
        late.fold(if self.batch.pending > 0 { NEVER } else { self.request.deadline }, Instant::min)
    }

    /// Whether the page is returned although it is not full.
    fn has_done_enough(&self, now: Instant) -> bool {
        self.results.has_advanced()
            && (self.results.commands >= COMMANDS_MAX
                || self.memory.is_spent()
                || self.results.skipped_tombstones > self.request.guards.tombstones_max
                || now.since_us(self.started) > self.request.deadline.since_us(now))
    }

    /// The failure of a search whose next stream has not been answered in time.
    fn timeout(&self) -> Failure {
        let next = self.streams.iter().min_by(|left, right| left.end.cmp(&right.end));
        let Some(inquiry) = next.and_then(|stream| stream.inquiry.as_ref()) else { return Failure::search_expired() };
        inquiry.timeout(self.request.level)
    }
}

/// The memory that a search may use.
fn allowance_of<C: Callers>(reader: &Receiver<C>, host: &impl Host<Callers = C>) -> Option<Allowance> {
    match reader {
        Receiver::Host(reader) => host.allowance(Some(reader)),
        Receiver::Search(part) => part.allowance.clone(),
        Receiver::Step(_) | Receiver::Ahead(_) | Receiver::Probe(_) => {
            unreachable!("only hosts and searches start a search")
        }
    }
}

/// Where a search for `request` starts; `None` if only a plain read can serve it.
fn start_of(request: &ReadRequest) -> Option<Position> {
    let ([ReadTarget { target, .. }], paging) = (&request.targets[..], request.paging.as_deref()) else { return None };
    let is_searchable = request.direction == Direction::Forward
        && request.limit.is_none()
        && request.per_partition_limit.is_none()
        && paging.is_none_or(|paging| paging.target == 0 && paging.rows_left.is_none());

    let first = match target {
        Target::Partition(key) => Position::Before(key.token()),
        Target::Scan(range) => Position::of(&range.after.map_or(Start::Beginning, Start::Behind)),
    };
    is_searchable.then(|| first.max(Position::of(paging.map_or(&Start::Beginning, |paging| &paging.start))))
}

impl<H: Host> Searches<'_, '_, H> {
    /// Starts a read that may leave out the rows and columns which `filter` does not ask for. It may also return them,
    /// so the caller filters the page again.
    pub fn search(&mut self, request: ReadRequest, filter: Arc<Filter>, reader: Reader<H>) {
        let wall_us = self.node.host.majority_wall_us();
        // A timestamp that is not credible is no reason to refuse a read.
        let _ = self.node.observe(request.observed);
        self.search_for(request, filter, Receiver::Host(reader), wall_us);
    }

    /// Starts a search for a client, or as one read of another search.
    fn search_for(
        &mut self,
        mut request: ReadRequest,
        filter: Arc<Filter>,
        reader: Receiver<H::Callers>,
        wall_us: i64,
    ) {
        request.table.refresh(self.node.state);
        let started = self.node.host.recently();
        let matcher = Matcher::new(request.table.table.clone(), &filter.predicates, wall_us.div_euclid(1_000_000));
        let (Some(start), Ok(matcher)) = (start_of(&request), matcher) else {
            return self.reads().run_reads(vec![ReadSession::new(request, reader, started, wall_us)]);
        };

        let mut search = Box::new(Search {
            results: Results::new(&request, matcher, start),
            batch: Batch::new(request.page_rows, &filter),
            nearest: Nearest::of(&request, &filter),
            request,
            reader,
            filter,
            started,
            wall_us,
            memory: ReadMemory::default(),
            streams: Vec::new(),
            items: Items::new(),
            inquiries: 0,
            leader: None,
            width: 1,
            has_failed: false,
        });

        self.form_streams(&mut search);
        let id = self.ops.reserve();
        let next = self.continue_search(id, search, 0);
        self.ops.settle(id, next);
    }

    /// Starts again from the position reached, with the latest metadata. Replies to earlier commands are ignored.
    fn form_streams(&mut self, search: &mut Search<H::Callers>) {
        search.request.table.refresh(self.node.state);
        search.request.table.follow_truncation(self.node.state);
        let table = &search.request.table;
        let target = &search.target().target;
        search.streams = self.copysets.streams(table, target, &search.results.position);
        search.items.clear();
        (search.leader, search.width, search.has_failed) = (None, 1, false);
    }

    /// Takes a search out of the slab, unless it has ended. [`crate::requests::in_flight::Ops::settle`] must follow.
    fn take_search(&mut self, id: u64) -> Option<Boxed<H>> {
        match self.ops.take(id)? {
            Op::Search(search) => Some(search),
            _ => unreachable!("the events of a search arrive one at a time"),
        }
    }

    /// Runs a search that has received `bytes` until it waits. Returns it unless it has ended.
    fn continue_search(&mut self, id: u64, mut search: Boxed<H>, bytes: usize) -> Option<Op<H::Callers>> {
        if !search.memory.keep(bytes, || allowance_of(&search.reader, &self.node.host)) {
            self.end_for_memory(*search);
            return None;
        }

        let failure = loop {
            match self.continue_nearest(id, &mut search) {
                Ok(true) => return Some(Op::Search(search)),
                Ok(false) => {}
                Err(failure) => break Some(failure),
            }

            if search.batch.pending > 0 {
                return Some(Op::Search(search));
            }
            let is_complete = match search.take_batch() {
                Ok(_) if search.results.is_full() => break None,
                Ok(is_complete) => is_complete,
                Err(failure) => break Some(failure),
            };

            let view = &search.request.table;
            let is_newer =
                self.node.state.epoch() > view.state.epoch() && self.node.state.schema().table(view.table.id).is_some();
            if !is_complete || (search.has_failed && is_newer) {
                self.form_streams(&mut search);
            }

            let horizon = search.streams.iter().map(|stream| &stream.end).min().cloned().unwrap_or(Position::End);
            let has_items = search.items.first_key_value().is_some_and(|(end, _)| *end <= horizon);
            if !has_items {
                search.results.reach(horizon.clone());
            }

            if search.results.position == Position::End || search.has_done_enough(self.node.host.now()) {
                break None;
            }
            if has_items {
                self.start_batch(id, &mut search, &horizon);
            } else if !self.ask_streams(id, &mut search) {
                return Some(Op::Search(search));
            }
        };

        self.end_search(*search, failure);
        None
    }

    /// Handles a search whose speculation or deadline is due.
    pub(in crate::requests) fn on_search_due(&mut self, id: u64, mut search: Boxed<H>) -> Option<Op<H::Callers>> {
        let now = self.node.host.now();
        if now < search.request.deadline || search.batch.pending > 0 {
            self.speculate_inquiries(id, &mut search, now);
            return Some(Op::Search(search));
        }

        let failure = search.timeout();
        self.end_search(*search, Some(failure));
        None
    }

    /// Ends a search that is out of memory with the rows that it has. If it has none, a plain read takes over, which
    /// can wait for memory.
    fn end_for_memory(&mut self, search: Search<H::Callers>) {
        if !search.results.is_empty() {
            return self.end_search(search, None);
        }

        let Search { mut request, reader, started, wall_us, results, memory, .. } = search;
        drop(memory);
        if results.has_advanced() {
            request.paging = results.into_page(request.observed).next.map(Box::new);
        }
        self.reads().run_reads(vec![ReadSession::new(request, reader, started, wall_us)]);
    }

    /// Answers the caller. Rows that precede a failure are returned, and the next page meets the failure again.
    fn end_search(&mut self, search: Search<H::Callers>, failure: Option<Failure>) {
        let Search { request, reader, results, memory, .. } = search;
        drop(memory);

        let cost = results.cost;
        let result = match failure {
            Some(failure) if results.is_empty() => Err(failure),
            _ => Ok(results.into_page(self.node.now_or_seen())),
        };
        self.reads().end_read(reader, &request, cost, result);
    }
}
