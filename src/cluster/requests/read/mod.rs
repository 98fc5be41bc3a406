//! Reads that this node coordinates. One page takes as many replica commands as it needs.
//!
//! ```text
//!   request ─► target ─► for a scan: the next run of vnodes with equal replicas ─► round ─► Assembler ─┬─► page
//!                ▲                                                                                     │
//!                └──────────── next command: where the answer ended, or the next target ◄──────────────┘
//! ```
//!
//! This file is the main path, in the order of its steps. Each command has its own id in the slab, so a late reply to
//! one never reaches the next.
//!
//! | part | job |
//! |---|---|
//! | `session`, `memory` | the state of a read, and the memory that it holds |
//! | `planning`, `speculation` | build a command, and choose its replicas by their latency |
//! | `round` | runs one command: asks the replicas, and repairs them |
//! | `failures`, `catching_up` | repeat a command that has failed, or fail the read |
//! | `ahead`, `fragments` | read several partitions side by side, and read for the host without assembling rows |
//! | `overwritten` | finds the newest timestamp that a conditional write must exceed |
//! | `counter_probe` | the read before a write to a counter table |
//! | `search` | filtered and indexed reads, and materialized views |

mod ahead;
mod catching_up;
mod counter_probe;
mod failures;
mod fragments;
mod memory;
mod overwritten;
mod planning;
mod round;
pub(super) mod search;
mod session;
mod speculation;

use trefoil_model::{Page, ReadCommand, ReadCost, Stamp, Table};

use super::dispatch::{Deferred, DeferredWork};
use super::failure::{Cause, Failure};
use super::host::{Host, Reader};
use super::operation::{ReadRequest, ReadTarget, ResultPage};
use super::recipient::Caller;
use super::roles::Reads;
use super::serial::SerialResult;
use super::trace;
use crate::coordinator::{Extent, Next, PlainRows, ReadAnswer, ReadError, ReadOp, Start, read_repair};

use ahead::Answered;
pub(super) use counter_probe::Probe;
pub use memory::Allowance;
pub(super) use overwritten::Overwritten;
use planning::{Ranking, slices_to_send};
use round::Round;
pub(super) use round::Step;
use search::PartResult;
pub(super) use session::ReadSession;
use session::Receiver;
pub(super) use speculation::LatencyTracker;

/// The backoff of a command that failed because nodes have different metadata, in microseconds.
const STALE_RETRY_US: u64 = 20_000;

/// Reads that are served from memory yield the thread after this many microseconds: a thread that does not answer
/// heartbeats is considered dead.
const RUN_US_MAX: u64 = 2_000;

type Session<H> = Box<ReadSession<<H as Host>::Callers>>;

/// The read of a serial operation.
pub(super) struct StepRead {
    pub(super) request: ReadRequest,
    /// The wall-clock time, in microseconds, at which the read evaluates expiries.
    pub(super) wall_us: i64,
    /// Whether the result is for the evaluation of conditions, which need the static row.
    pub(super) is_for_conditions: bool,
    /// An early read runs concurrently with the prepare. It fails instead of repairing replicas or repeating a command.
    pub(super) is_early: bool,
    /// Set if the read only looks for the timestamps that a mutation overwrites.
    pub(super) overwritten: Option<Box<Overwritten>>,
}

impl<H: Host> Reads<'_, '_, H> {
    /// Starts reads that arrived together.
    pub fn read(&mut self, reads: impl IntoIterator<Item = (ReadRequest, Reader<H>)>) {
        let node = &*self.node;
        let start = |(request, reader): (ReadRequest, Reader<H>)| {
            // A timestamp that is not credible is no reason to refuse a read.
            let _ = node.observe(request.observed);
            ReadSession::new(request, Receiver::Host(reader), node.host.recently(), node.host.majority_wall_us())
        };
        let sessions = reads.into_iter().map(start).collect();
        self.run_reads(sessions);
    }

    /// Starts the read of a serial operation.
    pub(super) fn read_step(&mut self, read: StepRead, caller: Caller<H::Callers>) {
        let StepRead { request, wall_us, is_for_conditions, is_early, overwritten } = read;
        let mut session = ReadSession::new(request, Receiver::Step(caller), self.node.host.recently(), wall_us);
        (session.needs_static_row, session.is_early, session.overwritten) = (is_for_conditions, is_early, overwritten);
        self.run_reads(vec![session]);
    }

    /// Runs sessions side by side until each is answered or waits for a replica.
    pub(super) fn run_reads(&mut self, mut sessions: Vec<Session<H>>) {
        if sessions.is_empty() {
            return;
        }

        let began = self.node.host.now();
        // This is a loop and not a recursion, because each of a thousand commands may be answered from memory at once.
        while !sessions.is_empty() {
            let mut steps = Vec::with_capacity(sessions.len());
            for session in sessions {
                self.continue_read(session, &mut steps);
            }
            sessions = self.run_steps(steps);

            if self.node.host.now().since_us(began) > RUN_US_MAX {
                // The sessions are deferred one by one, because a pass over all of them might take many times as long.
                let host = &mut self.node.host;
                for session in sessions {
                    host.defer(host.lane(), Deferred(DeferredWork::Read(session)));
                }
                return;
            }
        }
    }

    /// Continues commands that have pending actions.
    pub(super) fn continue_reads(&mut self, steps: Vec<Step<H::Callers>>) {
        if !steps.is_empty() {
            let sessions = self.run_steps(steps);
            self.run_reads(sessions);
        }
    }

    /// Adds the session's next commands to `steps`, or answers it.
    fn continue_read(&mut self, mut session: Session<H>, steps: &mut Vec<Step<H::Callers>>) {
        // Follow changes of the schema.
        session.refresh(self.node.state);
        session.next_column =
            session.next_column.or_else(|| self.node.state.schema().next_column(session.request.table.table.id));
        let remaining = session.request.table.remaining_columns();
        let has_all_columns = remaining.is_none();
        if let Some(remaining) = remaining {
            // A condition would take a dropped column for null, which it may never have been.
            if session.needs_static_row {
                return self.fail_read(session, Failure::schema_behind());
            }
            session.assembler.set_columns(remaining);
        }

        // Add the answers that were read ahead to the page.
        while session.after.is_none()
            && let Some(Answered { command, answer, .. }) = session.ahead.answers.front_mut().and_then(Option::take)
        {
            session.commands += 1;
            let Some(unfilled) = self.assemble(session, &command, Ok(answer)) else { return };
            session = unfilled;
        }

        // Answer if the page is done.
        if session.target >= session.request.targets.len() {
            return self.answer_page(session, None);
        }
        if session.has_done_enough(|| self.node.host.now()) {
            let next = session.pause();
            return self.answer_page(session, Some(next));
        }

        // Start the next command, or one for each of several partitions.
        match session.width() {
            0 | 1 => steps.extend(self.next_command(session, has_all_columns)),
            width => {
                let sessions = self.read_ahead(session, width);
                steps.extend(sessions.into_iter().filter_map(|session| self.next_command(session, has_all_columns)));
            }
        }
    }

    /// Starts the command for the current target; `None` if the session was answered instead.
    fn next_command(&mut self, mut session: Session<H>, has_all_columns: bool) -> Option<Step<H::Callers>> {
        // Route the target.
        let ReadTarget { target, slices } = &session.request.targets[session.target];
        let slices = slices_to_send(slices);
        let (target, route) = session.route(target);
        session.commands += 1;
        let limit_bytes = session.begin_command(&self.node.host);

        // Build the command.
        let purged_below = self.purged_below(&session.request.table, &target);
        let command = session.command(target, slices, limit_bytes);

        // Choose the replicas.
        let ReadRequest { table, level, .. } = &session.request;
        self.node.host.trace_step(|| trace::steps::read(table, *level, &command.target, &route.replicas));
        let Ranking { order, ranked_at, zone_wait_us } = self.rank_replicas(&session, &command.target, &route);
        let requirement = self.requirement_of(&session, &route);

        // Start the round. Its first actions ask the replicas.
        let mut actions = Vec::new();
        match ReadOp::start(command, requirement, &order, purged_below, table.table.options.durability, &mut actions) {
            Ok(mut op) => {
                op.keeps_plain_rows = has_all_columns
                    && session.may_be_plain()
                    && matches!(&session.reader, Receiver::Host(reader) if self.node.host.takes_plain_rows(reader));
                if session.is_early {
                    op.forbid_repair();
                }
                if matches!(session.reader, Receiver::Probe(_)) {
                    op.gather(&mut actions);
                }
                session.round = Some(Round::new(op, route, ranked_at, zone_wait_us));
                Some(Step { session, id: self.ops.reserve(), actions })
            }
            Err(unavailable) => {
                let failure = self.node.too_few_alive(*level, table, &route, unavailable);
                let failure = session.asks_all.take().unwrap_or(failure);
                self.fail_read(session, failure);
                None
            }
        }
    }

    /// Handles the end of a command. Returns the session if it needs another command.
    fn end_command(&mut self, mut session: Session<H>, result: Result<ReadAnswer, ReadError>) -> Option<Session<H>> {
        let mut round = session.round.take()?;
        self.record_latencies(&round);
        let answer = match (result, session.asks_all.take()) {
            (Ok(answer), _) => answer,
            (Err(error), earlier_failure) => return self.on_command_failed(session, &round, error, earlier_failure),
        };

        // Pass on the answers that are not for a page of this session.
        if let Receiver::Ahead(parent) = &session.reader {
            let answered = Answered { command: round.command().clone(), answer, bytes: session.memory.received() };
            self.end_read_ahead(parent, session.cost, Some(answered));
            return None;
        }
        if matches!(session.reader, Receiver::Probe(_)) {
            self.answer_probe(session, &answer);
            return None;
        }
        if session.fragments_of.is_some() {
            self.answer_fragments(session, round.command(), &answer);
            return None;
        }

        // Add the answer to the page. Plain rows that make up the whole page are not decoded.
        let Some(rows) = round.take_plain_rows() else { return self.assemble(session, round.command(), Ok(answer)) };
        let command = round.command();
        match session.assembler.end_with(&rows, &answer.end) {
            Some(Next::PageFull(resume)) => self.answer_plainly(session, &rows, Some(Start::Resume(resume))),
            Some(Next::Complete) if session.ends_target(&command.target) => self.answer_plainly(session, &rows, None),
            _ => {
                let page = Page { entries: rows.entries().clone(), end: answer.end.clone() };
                let answer = read_repair::decode(&page, command).map(|fragments| ReadAnswer { fragments, ..answer });
                return self.assemble(session, command, answer);
            }
        }
        None
    }

    /// Adds the answer to a command to the page. Returns the session if it needs another command.
    fn assemble(
        &mut self,
        mut session: Session<H>,
        command: &ReadCommand,
        answer: trefoil_model::Result<ReadAnswer>,
    ) -> Option<Session<H>> {
        if session.overwritten.is_some() {
            return self.find_overwritten(session, command, answer);
        }

        let is_whole = command.slices.is_empty() || session.needs_static_row;
        session.assembler.begin_target(if is_whole { Extent::WholePartitions } else { Extent::Slices });

        if let (Receiver::Host(reader), Ok(answer)) = (&session.reader, &answer) {
            self.node.host.on_command_answered(reader, command, answer);
        }
        match answer.and_then(|answer| session.assembler.take_of(&command.target, answer)) {
            Ok(_) if self.misses_row(&session) => self.fail_read(session, Failure::schema_behind()),
            Ok(Next::ReadAfter(position)) => {
                session.continue_after(position);
                return Some(session);
            }
            Ok(Next::Complete) => {
                session.advance(&command.target);
                return Some(session);
            }
            Ok(Next::PageFull(resume)) => self.answer_page(session, Some(Start::Resume(resume))),
            Ok(Next::TooManyTombstones { partition, found }) => {
                session.cost.tombstones = found;
                self.fail_read(session, Failure::not_applied(Cause::TooManyTombstones { partition, found }));
            }
            Err(error) => {
                let message = format!("cannot decode the data that the replicas returned: {error}");
                self.fail_read(session, Failure::not_applied(Cause::Corrupt(message)));
            }
        }
        None
    }

    /// Whether a row was left out that exists only by a column which this node has learned of too late, or not yet.
    ///
    /// A stream of pages keeps the columns that it began with, but a condition must see every row.
    fn misses_row(&self, session: &Session<H>) -> bool {
        let Some(column) = session.assembler.omitted_column() else { return false };
        let state = self.node.state;
        let resolved = &session.request.table.table;
        if state.schema().next_column(resolved.id).is_some_and(|next| column >= next) {
            // After a forced recovery of the metadata, no node may know the column.
            return self.node.host.may_be_outdated(state);
        }

        let has_column = |table: &Table| table.columns.iter().any(|it| it.id == column);
        let was_added =
            !has_column(resolved) && state.schema().table(resolved.id).is_some_and(|table| has_column(table));
        was_added && (session.needs_static_row || Some(column) >= session.next_column)
    }

    /// Answers with a page. `next` is where the next page starts within the current target, or `None` at the end.
    fn answer_page(&mut self, mut session: Session<H>, next: Option<Start>) {
        self.release_memory(&mut session);
        let stamp = session.overwritten.as_ref().map_or_else(|| self.node.now_or_seen(), |it| Stamp(it.newest.0));
        let (request, reader, cost, page) = session.into_page(next, stamp);
        self.end_read(reader, &request, cost, Ok(page));
    }

    /// Like `answer_page`, for a page that consists of the undecoded `rows`.
    fn answer_plainly(&mut self, mut session: Session<H>, rows: &PlainRows, next: Option<Start>) {
        self.release_memory(&mut session);
        session.assembler.count_plain(rows);
        let (request, reader, cost, page) = session.into_page(next, self.node.now_or_seen());
        let Receiver::Host(reader) = reader else { unreachable!("only the host takes plain rows") };
        self.node.host.finish_plain_read(reader, &request, cost, page, rows);
    }

    #[expect(clippy::boxed_local, reason = "every caller has it boxed")]
    fn fail_read(&mut self, session: Session<H>, failure: Failure) {
        let ReadSession { request, reader, mut cost, assembler, .. } = *session;
        // A read that times out among tombstones must show them too.
        cost.tombstones = cost.tombstones.max(assembler.tombstones());
        self.end_read(reader, &request, cost, Err(failure));
    }

    fn end_read(
        &mut self,
        reader: Receiver<H::Callers>,
        request: &ReadRequest,
        cost: ReadCost,
        mut result: Result<ResultPage, Failure>,
    ) {
        if result.is_ok() && request.table.has_replaced_column(self.node.state) {
            result = Err(Failure::schema_behind());
        }

        self.node.host.trace_step(|| trace::steps::read_ended(&result, &cost));
        match reader {
            Receiver::Host(reader) => self.node.host.finish_read(reader, request, cost, result),
            Receiver::Ahead(parent) => self.end_read_ahead(&parent, cost, None),
            Receiver::Search(part) => {
                let host = &mut self.node.host;
                host.defer(host.lane(), Deferred(DeferredWork::Part(Box::new(PartResult { part, cost, result }))));
            }
            Receiver::Probe(probe) => {
                let host = &mut self.node.host;
                host.defer(host.lane(), Deferred(DeferredWork::Probed(probe, result.err())));
            }
            Receiver::Step(caller) => {
                self.node.conclude(caller, result.map(|page| SerialResult { written: None, page }))
            }
        }
    }
}
