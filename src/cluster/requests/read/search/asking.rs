//! Sends the commands of a search to replicas, and takes their answers.

use trefoil_model::{Instant, NodeId, ReadCost, Slice, Timestamp};

use super::command::{Found, Method, Scope, SearchCommand};
use super::inquiry::{Inquiry, Need};
use super::position::Position;
use super::{Narrowing, Search};
use crate::coordinator::{FailureReason, indices};
use crate::requests::dispatch::{Deferred, DeferredWork};
use crate::requests::host::{Callers, Host, ReadMetric};
use crate::requests::in_flight::Op;
use crate::requests::messages::wire::{Body, Message};
use crate::requests::messages::{Reply, ToPeer};
use crate::requests::operation::{ReadRequest, TableView};
use crate::requests::read::speculation::zone_wait_us;
use crate::requests::roles::Searches;
use crate::requests::route::Route;

/// The answers that a search buffers take about this many bytes in total, but each may take at least
/// `ANSWER_BYTES_MIN`.
const BUFFER_BYTES: usize = 16 << 20;
const ANSWER_BYTES_MIN: usize = 64 << 10;

/// The minimum row limit of a stream's first command.
const FIRST_ROWS_MIN: u32 = 16;

/// The shortest delay of a speculative request, in microseconds. Commands take longer than most reads that the latency
/// estimates come from.
const LATE_US_MIN: u64 = 50_000;

/// A request that a replica has not answered yet. It has an id of its own, because a node can be in several copysets.
pub(in crate::requests) struct Asked {
    search: u64,
    inquiry: u64,
    sent: Instant,
    pub(in crate::requests) node: NodeId,
    pub(in crate::requests) deadline: Instant,
}

/// A reply that was ready at once. It is handled in a later call, so that a long search yields the thread.
pub(in crate::requests) struct EarlyReply {
    pub(in crate::requests) id: u64,
    pub(in crate::requests) from: NodeId,
    pub(in crate::requests) reply: Reply,
    /// False for the first command of a lookup.
    pub(in crate::requests) is_scan: bool,
}

impl<H: Host> Searches<'_, '_, H> {
    /// Asks the streams that are needed soon and have no items left. Returns whether one has fallen back at once.
    ///
    /// The work of streams that are asked ahead may be wasted, so their number grows only as the search passes from one
    /// stream to the next.
    pub(super) fn ask_streams(&mut self, id: u64, search: &mut Search<H::Callers>) -> bool {
        let mut ranked: Vec<usize> = (0..search.streams.len()).collect();
        ranked.retain(|at| search.streams[*at].end != Position::End);
        ranked.sort_by(|left, right| search.streams[*left].end.cmp(&search.streams[*right].end));

        let leader = std::mem::replace(&mut search.leader, ranked.first().copied());
        if leader.is_some() && leader != search.leader {
            search.width = search.width.saturating_mul(2);
        }

        let mut has_fallen_back = false;
        for (rank, at) in ranked.into_iter().enumerate() {
            let stream = &search.streams[at];
            let is_needed =
                rank < search.width || search.nearest.is_some() || (search.filter.is_indexed && stream.limit_rows == 0);
            if is_needed && stream.inquiry.is_none() && stream.buffered_to <= search.results.position {
                self.start_inquiry(search, at);
                self.continue_inquiry(id, search, at);
                has_fallen_back |= search.streams[at].inquiry.is_none();
            }
        }
        has_fallen_back
    }

    fn start_inquiry(&mut self, search: &mut Search<H::Callers>, at: usize) {
        let (ReadRequest { table, level, guards, .. }, stream) = (&search.request, &search.streams[at]);
        let node = &*self.node;
        let route = &stream.copyset.route;
        let scope = stream.scope(&search.target().target);
        let requirement = search.reader.with_nominators(node.requirement(*level, &table.state, route), route);

        let mut predicates = search.filter.predicates.clone();
        let streams = search.streams.len();
        let (method, rows_max) = if let Some(nearest) = &search.nearest {
            let (method, limit) = nearest.method();
            let used = if method == Method::Nearest { predicates.len() - 1 } else { 0 };
            predicates = vec![predicates.swap_remove(used)];
            (method, limit)
        } else if search.filter.is_indexed && !stream.is_dense {
            predicates.truncate(1);
            (Method::Nominate, search.batch.reach)
        } else {
            let method = Method::Filter {
                columns: search.filter.column_ids(),
                wants_rows: false,
                wants_digest: requirement.required() > 1,
                purged_below: self.purged_within(table, &scope),
                row_bytes_warn: guards.row_bytes_warn,
            };
            (method, search.results.wanted())
        };

        // One partition may have all of the nearest rows.
        let share = if method == Method::Nearest { rows_max } else { (rows_max / streams as u32).max(FIRST_ROWS_MIN) };
        let limit_rows = share.max(stream.limit_rows.saturating_mul(4)).min(rows_max);

        let slices = &search.target().slices;
        let filters = matches!(method, Method::Filter { .. });
        let command = SearchCommand {
            narrowing: if filters { search.filter.narrowing.clone() } else { Narrowing::default() },
            table: table.table.id,
            scope,
            slices: if *slices == [Slice::all()] { Vec::new() } else { slices.clone() },
            predicates,
            now_s: search.results.matcher.now_s,
            limit_rows,
            limit_bytes: self.answer_bytes_max(streams),
            method,
        };

        search.inquiries += 1;
        search.results.commands += 1;
        let spread = (search.wall_us as usize).wrapping_add(at);
        let mut inquiry = self.new_inquiry(&search.request, route, (search.inquiries, spread), command);
        if search.reader.nominators().is_some() {
            // No other replica can stand in for a nominator.
            (inquiry.requirement, inquiry.late_at) = (requirement, None);
        }
        (search.streams[at].inquiry, search.streams[at].limit_rows) = (Some(inquiry), limit_rows);
    }

    /// Digests of the scope ignore the tombstones below this timestamp.
    pub(super) fn purged_within(&self, table: &TableView, scope: &Scope) -> Option<Timestamp> {
        let reconciled = scope.vnodes.iter().map(|vnode| self.node.host.reconciled((table.keyspace.id, vnode))).min();
        table.state.purged_below(&table.table, reconciled.unwrap_or_default())
    }

    /// The byte limit of a command, if the search has `streams` streams.
    pub(super) fn answer_bytes_max(&self, streams: usize) -> u32 {
        self.node.host.limits().page_bytes_max.min((BUFFER_BYTES / streams).max(ANSWER_BYTES_MIN) as u32)
    }

    /// Creates the inquiry for a command, with its replicas ranked. `spread` chooses among equally good ones.
    pub(super) fn new_inquiry(
        &mut self,
        ReadRequest { table, level, deadline, .. }: &ReadRequest,
        route: &Route,
        (number, spread): (u64, usize),
        command: SearchCommand,
    ) -> Inquiry {
        let node = &*self.node;
        let replicas = &route.replicas;
        let requirement = node.requirement(*level, &table.state, route);
        let now = node.host.recently();
        let distances = node.distances(&table.state, replicas);
        let alive = node.host.alive(replicas) & route.counted();
        let latency = &mut *self.latency;
        let mut order = latency.order(replicas, &distances, alive, spread, |id| node.host.backlog(id));
        let zone_wait_us = zone_wait_us(*level, deadline.since_us(now))
            .filter(|wait_us| latency.prefer_zone(&mut order, replicas, &distances, *wait_us));
        node.put_probation_last(&mut order, replicas);

        let first = indices(requirement.choose(&order, 0)).map(|replica| replicas.nodes[replica].node);
        let delay_us = latency.speculation_delay_us(first).max(zone_wait_us.unwrap_or(0)).max(LATE_US_MIN);

        let mut inquiry = Inquiry::new(number, command, requirement, order);
        inquiry.late_at = Some(now.plus_us(delay_us));
        inquiry
    }

    /// Asks further replicas, or ends the inquiry of a stream.
    fn continue_inquiry(&mut self, id: u64, search: &mut Search<H::Callers>, at: usize) {
        let Some(need) = search.streams[at].inquiry.as_ref().map(Inquiry::need) else { return };
        match need {
            Need::Ask(replicas) => {
                for replica in replicas {
                    self.ask_replica(id, search, (at, replica), false);
                }
            }
            Need::Nothing => search.end_inquiry(at, true),
            Need::PlainRead => search.end_inquiry(at, false),
        }
    }

    fn ask_replica(
        &mut self,
        id: u64,
        search: &mut Search<H::Callers>,
        (at, replica): (usize, usize),
        is_speculative: bool,
    ) {
        let is_scan = !search.filter.is_indexed || search.inquiries > search.streams.len() as u64;
        let stream = &mut search.streams[at];
        let Some(inquiry) = &mut stream.inquiry else { return };
        let command = inquiry.ask(replica, is_speculative);
        let node = stream.copyset.route.replicas.nodes[replica].node;
        self.send_search((id, inquiry.number), &search.request, node, command, is_scan);
    }

    /// Sends a command of an inquiry of the operation `search`.
    pub(super) fn send_search(
        &mut self,
        (search, inquiry): (u64, u64),
        request: &ReadRequest,
        node: NodeId,
        command: SearchCommand,
        is_scan: bool,
    ) {
        let state = &request.table.state;
        let deadline = request.deadline;
        let version = state.read_version(command.table, command.scope.placement(state.ring()));
        let asked = Asked { search, inquiry, sent: self.node.host.recently(), node, deadline };
        let asked = self.ops.insert(Op::Asked(asked));

        let reply = if node != self.node.host.id() {
            let message = Message { epoch: state.epoch(), body: Body::Search { command: Box::new(command) } }.encode();
            let sent = self.node.host.send(node, asked, version, deadline, ToPeer::Serial(&message));
            sent.err().map(|reason| Reply::Failed(reason, String::new()))
        } else if self.node.admit_search(&command, version).is_ok() {
            self.node.host.trace_step(|| format!("Asking the local replica for {}", command.purpose()));
            self.node.start_search(asked, command, deadline)
        } else {
            Some(Reply::Stale(0))
        };

        if let Some(reply) = reply {
            let work = DeferredWork::Reply(Box::new(EarlyReply { id: asked, from: node, reply, is_scan }));
            let host = &mut self.node.host;
            host.defer(host.lane(), Deferred(work));
        }
    }

    /// Asks one more replica for each inquiry that is late, as far as the budget allows.
    pub(super) fn speculate_inquiries(&mut self, id: u64, search: &mut Search<H::Callers>, now: Instant) {
        for at in 0..search.streams.len() {
            let Some(inquiry) = &mut search.streams[at].inquiry else { continue };
            if inquiry.late_at.take_if(|late_at| *late_at <= now).is_some()
                && let Some(replica) = inquiry.stand_in()
                && self.latency.try_speculate()
            {
                self.node.host.count(ReadMetric::Speculated);
                self.ask_replica(id, search, (at, replica), true);
            }
        }
    }

    /// The answer in a replica's reply, and its size in bytes. Adds the cost of the reply to `total`.
    pub(super) fn decode_search_reply(
        &mut self,
        TableView { table, state, .. }: &TableView,
        node: NodeId,
        reply: Reply,
        total: &mut ReadCost,
    ) -> (Result<Found, FailureReason>, usize) {
        match reply {
            Reply::Page(page, cost, watermarks) => {
                // A timestamp that is too far ahead comes from a wrong clock, as its owner will find out.
                let _ = watermarks.map(|marks| self.node.observe(marks.seen));
                *total += cost;
                // The answer may hold backdated data that this search's metadata does not allow for.
                let found = match self.node.is_suspended_since(table.id, state.suspensions().suspension_count(table.id))
                {
                    true => Err(FailureReason::Stale),
                    false => Found::decode(page.entries.clone()).map_err(|_| FailureReason::Malformed),
                };
                (found, page.entries.len())
            }
            reply => {
                let reason = reply.into_reason();
                if matches!(reason, FailureReason::Stale | FailureReason::Storage | FailureReason::Overloaded) {
                    self.latency.refused(node);
                }
                (Err(reason), 0)
            }
        }
    }

    /// Handles a replica's reply, unless its inquiry has ended.
    pub(in crate::requests) fn on_search_reply(&mut self, asked: Asked, reply: Reply) {
        let Asked { search: id, inquiry: number, sent, node, .. } = asked;
        // The latency is recorded even if the search has ended, because a slow replica's answers come too late for
        // their searches.
        if matches!(reply, Reply::Page(..)) {
            self.latency.answered(node, self.node.host.recently().since_us(sent));
        }

        match self.ops.get(id) {
            Some(Op::View(_)) => return self.on_view_reply(id, number, node, reply),
            Some(Op::Fetch(_)) => return self.on_fetch_reply(id, node, reply),
            _ => {}
        }

        let Some(mut search) = self.take_search(id) else { return };
        let (found, bytes) = self.decode_search_reply(&search.request.table, node, reply, &mut search.results.cost);
        let found = found.ok();

        let awaited = search.streams.iter_mut().enumerate().find_map(|(at, stream)| {
            let inquiry = stream.inquiry.as_mut().filter(|inquiry| inquiry.number == number)?;
            let replica = stream.copyset.route.replicas.nodes.iter().position(|replica| replica.node == node)?;
            Some((at, inquiry, replica))
        });
        if let Some((at, inquiry, replica)) = awaited {
            search.has_failed |= found.is_none();
            inquiry.answer(replica, found);
            self.continue_inquiry(id, &mut search, at);
        }

        let next = self.continue_search(id, search, bytes);
        self.ops.settle(id, next);
    }
}

impl<C: Callers> Search<C> {
    /// Turns the answers to a stream's inquiry into items, or else schedules plain reads of the stream's next vnodes.
    fn end_inquiry(&mut self, at: usize, is_answered: bool) {
        let stream = &mut self.streams[at];
        let items = &mut self.items;
        let Some(Inquiry { command, mut answers, .. }) = stream.inquiry.take() else { return };
        if let Some(nearest) = &mut self.nearest {
            nearest.take_answers(stream, &command, is_answered.then_some(answers));
        } else if is_answered && command.method == Method::Nominate {
            // The candidates of a dense stream are dropped: its next command filters from the same position.
            stream.is_dense = answers.iter().all(|found| found.is_dense);
            if !stream.is_dense {
                stream.add_candidates(&command, answers, items);
            }
        } else if is_answered && stream.add_rows(&command.scope, &answers[0], items) {
            let found = answers.swap_remove(0);
            stream.is_dense = found.is_dense;
            self.results.cost.tombstones += found.skipped_tombstones;
            self.results.note(found.skipped_tombstones, found.large_row);
        } else {
            stream.fall_back(&command.scope.target, items);
            stream.is_dense = false;
        }
    }
}
