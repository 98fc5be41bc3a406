//! The progress of one page through its targets.

use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{
    ColumnId, Instant, LiveColumns, NodeId, PagePosition, ReadCost, Stamp, Target, Token, TokenRange, Vnode,
};

use super::ahead::{Parent, ReadAhead};
use super::counter_probe::Probe;
use super::memory::ReadMemory;
use super::overwritten::Overwritten;
use super::round::Round;
use super::search::Part;
use crate::coordinator::{Assembler, PageLimits, PagingState, ReadGuards, Requirement, Start, bit};
use crate::requests::failure::Failure;
use crate::requests::host::Callers;
use crate::requests::in_flight::NEVER;
use crate::requests::operation::{ReadRequest, ReadTarget, ResultPage, TableView};
use crate::requests::recipient::Caller;
use crate::requests::route::Route;

/// A page is returned unfilled after this many commands, so that a scan of an empty table ends.
const COMMANDS_MAX: u32 = 4_096;

/// The recipient of a read's result.
pub(super) enum Receiver<C: Callers> {
    /// The front end's handle.
    Host(C::Reader),
    /// The read is a step of a serial operation, and cannot end early.
    Step(Caller<C>),
    /// The read is part of a search.
    Search(Box<Part>),
    /// The read is one command that another read runs ahead.
    Ahead(Parent),
    /// The read precedes a write to a counter table.
    Probe(Box<Probe<C>>),
}

impl<C: Callers> Receiver<C> {
    /// See [`Part::nominators`].
    pub(super) fn nominators(&self) -> Option<&Arc<[NodeId]>> {
        if let Receiver::Search(part) = self { part.nominators.as_ref() } else { None }
    }

    /// Adds the nominators to the replicas that the level requires. If one of them is not a replica, the requirement
    /// cannot be met.
    pub(super) fn with_nominators(&self, requirement: Requirement, route: &Route) -> Requirement {
        let Some(nodes) = self.nominators() else { return requirement };
        let found = route.replicas.nodes.iter().enumerate().filter(|(_, replica)| nodes.contains(&replica.node));
        requirement.including(found.fold(0, |mask, (at, _)| mask | bit(at)), nodes.len() as u32)
    }
}

/// A read in flight.
pub(in crate::requests) struct ReadSession<C: Callers> {
    pub(super) request: ReadRequest,
    pub(super) reader: Receiver<C>,
    pub(super) started: Instant,
    pub(super) memory: ReadMemory,
    pub(super) cost: ReadCost,
    pub(super) now_s: i64,
    rows_left: Option<u64>,
    pub(super) assembler: Assembler,
    /// The first column that this node had not heard of at the first command.
    pub(super) next_column: Option<ColumnId>,
    /// The index of the current target.
    pub(super) target: usize,
    /// Where the next command starts within the target.
    pub(super) after: Option<PagePosition>,
    /// For a scan: the tokens that no command has covered yet.
    remaining: TokenRange,
    /// Whether each command of a scan covers only one vnode.
    pub(super) is_split: bool,
    /// Whether the static row is returned even if no row is in the requested ranges.
    pub(super) needs_static_row: bool,
    /// See [`super::StepRead::is_early`].
    pub(super) is_early: bool,
    /// See [`super::StepRead::overwritten`].
    pub(super) overwritten: Option<Box<Overwritten>>,
    /// Set for a read of fragments: the replica that must take part.
    pub(super) fragments_of: Option<NodeId>,
    pub(super) commands: u32,
    pub(super) ahead: ReadAhead,
    /// The current command.
    pub(super) round: Option<Round>,
    /// Set instead of `round` while a command waits for its retry.
    pub(super) stale: Option<StaleRetry>,
    /// Set while a command is repeated on all replicas, because some are catching up. It holds the failure to return if
    /// that attempt fails too.
    pub(super) asks_all: Option<Failure>,
}

/// The retry of a command that failed because nodes have different metadata.
pub(super) struct StaleRetry {
    pub(super) at: Instant,
    /// The answer if no time is left.
    pub(super) failure: Failure,
}

impl<C: Callers> ReadSession<C> {
    pub(in crate::requests) fn is_scan(&self) -> bool {
        self.request.is_scan()
    }

    pub(super) fn new(
        request: ReadRequest,
        reader: Receiver<C>,
        started: Instant,
        wall_us: i64,
    ) -> Box<ReadSession<C>> {
        let now_s = wall_us.div_euclid(1_000_000);
        let paging = request.paging.as_deref();
        let rows_left = paging.map_or(request.limit, |state| state.rows_left);
        let rows = request.page_rows.min(rows_left.and_then(|left| u32::try_from(left).ok()).unwrap_or(u32::MAX));
        let limits = PageLimits {
            rows: rows.max(1),
            bytes: u64::from(request.page_bytes),
            rows_per_partition: request.per_partition_limit,
        };

        // Too many tombstones end the page of a scan instead of failing it: see `has_done_enough`.
        let tombstones_max = if request.is_scan() { u64::MAX } else { request.guards.tombstones_max };
        let start = paging.map_or(&Start::Beginning, |state| &state.start);
        let assembler = Assembler::new(limits, now_s, LiveColumns::of(&request.table.table), start.resume())
            .guarded(ReadGuards { tombstones_max, ..request.guards });

        let target = paging.map_or(0, |state| state.target as usize);
        let after = start.resume().map(|resume| resume.position.clone());
        let mut remaining = tokens_of(request.targets.get(target));
        if let Start::Behind(token) = start {
            remaining.after = remaining.after.max(Some(*token));
        } else if let Some(position) = &after {
            skip_to(&mut remaining, position);
        }

        Box::new(ReadSession {
            request,
            reader,
            started,
            memory: ReadMemory::default(),
            cost: ReadCost::default(),
            now_s,
            rows_left,
            assembler,
            next_column: None,
            target,
            after,
            remaining,
            is_split: false,
            needs_static_row: false,
            is_early: false,
            overwritten: None,
            fragments_of: None,
            commands: 0,
            ahead: ReadAhead::default(),
            round: None,
            stale: None,
            asks_all: None,
        })
    }

    pub(in crate::requests) fn due(&self) -> Instant {
        let wake_at = match &self.round {
            _ if self.ahead.pending > 0 => return NEVER,
            Some(round) => round.wake_at,
            None => self.stale.as_ref().map(|stale| stale.at).or(self.memory.retry_at),
        };
        wake_at.map_or(self.request.deadline, |wake_at| wake_at.min(self.request.deadline))
    }

    /// True for every replica of the current command: failing one that is not awaited changes nothing.
    pub(in crate::requests) fn waits_for(&self, node: NodeId) -> bool {
        self.round.as_ref().is_some_and(|round| round.route.replicas.contains(node))
    }

    /// Routes by `state` from now on. A client's read also follows a TRUNCATE; a serial one starts again as a whole.
    pub(super) fn refresh(&mut self, state: &Arc<ClusterState>) {
        self.request.table.refresh(state);
        if !matches!(self.reader, Receiver::Step(_)) && self.fragments_of.is_none() {
            self.request.table.follow_truncation(state);
        }
    }

    /// Whether the page is returned although it is not full.
    pub(super) fn has_done_enough(&self, now: impl FnOnce() -> Instant) -> bool {
        let is_half_spent = |now: Instant| now.since_us(self.started) > self.request.deadline.since_us(now);
        self.commands >= COMMANDS_MAX
            || (self.memory.is_spent() && self.commands > 0 && !matches!(self.reader, Receiver::Step(_)))
            || self.assembler.skipped_tombstones() > self.request.guards.tombstones_max
            || (self.commands > 0 && is_half_spent(now()))
    }

    /// Where the next page starts if this one ends before the next command.
    pub(super) fn pause(&self) -> Start {
        match (self.after.clone(), self.remaining.after) {
            (Some(position), _) => Start::Resume(self.assembler.pause(position)),
            (None, Some(token)) => Start::Behind(token),
            (None, None) => Start::Beginning,
        }
    }

    /// The target of the next command and its replicas. For a scan, the longest run of vnodes with the same replicas.
    pub(super) fn route(&self, target: &Target) -> (Target, Route) {
        let TableView { state, keyspace, .. } = &self.request.table;
        if let Target::Partition(key) = target {
            return (target.clone(), self.request.table.route(key.token()));
        }

        let ring = state.ring();
        let bits = state.ring().vnode_bits();
        // The ring orders the replicas differently for each vnode; only the set matters here.
        let sorted = |vnode: Vnode| Route::of(ring, keyspace, vnode).sorted();
        let first = self.remaining.after.map_or(Token(i64::MIN), |after| Token(after.0.saturating_add(1)));
        let last = self.remaining.up_to.map_or(Vnode(bits.count() - 1), |up_to| bits.vnode(up_to));
        let mut vnode = bits.vnode(first);
        let mut route = sorted(vnode);
        while !self.is_split && vnode < last && sorted(Vnode(vnode.0 + 1)).has_same_nodes(&route) {
            vnode.0 += 1;
        }

        let up_to = match (bits.range(vnode).up_to, self.remaining.up_to) {
            (Some(end), Some(up_to)) => Some(end.min(up_to)),
            (end, up_to) => end.or(up_to),
        };
        let run = TokenRange { after: self.remaining.after, up_to };
        route.replicas.placement = ring.placement_in(run);
        (Target::Scan(run), route)
    }

    /// Moves past a command that ended at `position`. The next run of a scan starts there, because it may be shorter than
    /// this one if vnodes have moved.
    pub(super) fn continue_after(&mut self, position: PagePosition) {
        skip_to(&mut self.remaining, &position);
        self.after = Some(position);
    }

    /// Moves past a command that returned all of `covered`: to the next run of a scan, or to the next target.
    pub(super) fn advance(&mut self, covered: &Target) {
        self.after = None;
        match covered {
            Target::Scan(run) if !self.ends_target(covered) => self.remaining.after = run.up_to,
            _ => {
                self.target += 1;
                self.ahead.answers.pop_front();
                self.remaining = tokens_of(self.request.targets.get(self.target));
            }
        }
    }

    /// Whether the current command is the first of a read whose only limit is the size of its page.
    pub(super) fn may_be_plain(&self) -> bool {
        let ReadRequest { targets, per_partition_limit, .. } = &self.request;
        self.commands == 1 && targets.len() == 1 && per_partition_limit.is_none() && self.rows_left.is_none()
    }

    /// Whether a command that returns all of `covered` reaches the end of the current target.
    pub(super) fn ends_target(&self, covered: &Target) -> bool {
        !matches!(covered, Target::Scan(run) if run.up_to.is_some() && run.up_to != self.remaining.up_to)
    }

    /// Ends the session with the rows that it has.
    #[inline]
    pub(super) fn into_page(
        self,
        next: Option<Start>,
        stamp: Stamp,
    ) -> (ReadRequest, Receiver<C>, ReadCost, ResultPage) {
        let ReadSession { request, reader, mut cost, now_s, rows_left, assembler, target, commands, .. } = self;
        cost.tombstones = assembler.tombstones();
        let bytes = assembler.bytes();
        let skipped_tombstones = assembler.skipped_tombstones();
        let large_row = assembler.large_row().cloned();
        let rows = assembler.into_rows();

        let rows_left = rows_left.map(|left| left.saturating_sub(rows.len() as u64));
        let next = next.filter(|_| rows_left != Some(0));
        let next = next.map(|start| PagingState { target: target as u32, start, rows_left });
        (request, reader, cost, ResultPage { rows, next, now_s, stamp, commands, bytes, skipped_tombstones, large_row })
    }
}

/// Removes the partitions before `position` from `remaining`. The partition at `position` stays, because it may have
/// more rows.
fn skip_to(remaining: &mut TokenRange, position: &PagePosition) {
    remaining.after = position.partition.token().0.checked_sub(1).map(Token).max(remaining.after);
}

fn tokens_of(target: Option<&ReadTarget>) -> TokenRange {
    match target {
        Some(ReadTarget { target: Target::Scan(range), .. }) => *range,
        _ => TokenRange::ALL,
    }
}
