//! One command of a read: data and digest requests, speculation, and read repair.
//!
//! [`ReadOp`] decides; this file sends. Besides replies, a command has one timer ([`Round::wake_at`]). It triggers a
//! speculative read when the first answers are late, stops waiting for optional replicas after a digest mismatch, and
//! ends the pauses of a read that waits for a tie to end.

use std::sync::Arc;

use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Instant, Mutation, NodeId, Page, ReadCommand, ReadCost, Stamp, Target, Timestamp, Vnode};

use super::Session;
use super::session::{ReadSession, Receiver};
use crate::coordinator::conflicts::ConflictGuard;
use crate::coordinator::{
    Digest, FailureReason, PlainRows, ReadAction, ReadAnswer, ReadError, ReadOp, ReplicaMask, Waiting, Want, bit,
    indices,
};
use crate::requests::host::{Callers, Host, ReadMetric};
use crate::requests::in_flight::Op;
use crate::requests::messages::{Reply, ToPeer};
use crate::requests::operation::TableView;
use crate::requests::roles::Reads;
use crate::requests::route::Route;
use crate::requests::trace::steps::local_read;
use crate::requests::write::backdated::may_be_suspended;

/// After a digest mismatch, how long to wait for replicas that the level does not need, in microseconds. At most a
/// quarter of the remaining time is used.
const WIDEN_US_MAX: u64 = 200_000;

/// After this many bytes of repairs to one replica, the remaining repairs wait for acknowledgements. That much, plus
/// the largest record, fits the queues of a link and of the commit log.
const REPAIR_WINDOW_BYTES: usize = 8 << 20;

/// One command and its replicas.
pub(super) struct Round {
    op: ReadOp,
    pub(super) route: Route,
    repairs: Vec<Repair>,
    began: Instant,
    /// Replicas that were asked at the start and whose latency is not recorded yet.
    timed: ReplicaMask,
    /// The minimum delay of a speculative read, in microseconds.
    delay_min_us: u64,
    /// The replica of the speculative read.
    speculative: Option<usize>,
    /// What the command was waiting for when its timer was last set.
    waiting: Waiting,
    pub(super) wake_at: Option<Instant>,
    /// The highest reconciled watermark that came with the pages. Like this node's own watermark, each lags so far that
    /// it held before any of the pages was read. The watermark of a new holder may be below the others' purge
    /// watermarks.
    reconciled: Stamp,
    /// The latest timestamp that came with the pages. A read repair is not dated before it, even if this node's own
    /// clock lags too far to advance to it: a restore to an earlier time must not contain the data that the repair
    /// copies.
    seen: Stamp,
    /// Replicas that did not count because they are catching up.
    pub(super) catching_up: ReplicaMask,
    /// The first replica that could not read its data, and its error message.
    pub(super) unreadable: Option<(NodeId, String)>,
}

/// The read repair of one replica.
struct Repair {
    replica: usize,
    /// The number of records that are sent and not acknowledged.
    in_flight: usize,
    /// The mutations to send once those records are acknowledged.
    pending: Vec<Mutation>,
}

/// An input of a command. Replicas are indices.
pub(super) enum Event {
    Page(usize, Page, ReadCost),
    Digest(usize, Digest, ReadCost),
    Failed(usize, FailureReason),
    /// A failure with the replica's error message.
    Explained(usize, FailureReason, String),
    CatchingUp(usize),
    Synced(usize),
    /// A replica acknowledged one repair record.
    Repaired(usize),
    /// [`Round::wake_at`] has come.
    Late,
    Expired,
}

/// A command with pending actions. Its id is reserved meanwhile.
#[must_use = "nothing else continues the read"]
pub(in crate::requests) struct Step<C: Callers> {
    pub(super) session: Box<ReadSession<C>>,
    pub(super) id: u64,
    pub(super) actions: Vec<ReadAction>,
}

/// The result of a step's actions.
enum Acted {
    Ended(Result<ReadAnswer, ReadError>),
    /// Events that happened at once. If there are none, the command waits for replies.
    Events(Vec<Event>),
    /// The local page found no memory.
    Refused,
}

impl Round {
    pub(super) fn new(op: ReadOp, route: Route, began: Instant, delay_min_us: u64) -> Round {
        let timed = op.outstanding();
        let waiting = Waiting::Nothing;
        let repairs = Vec::new();
        Round {
            op,
            route,
            repairs,
            began,
            timed,
            delay_min_us,
            speculative: None,
            waiting,
            wake_at: None,
            reconciled: Stamp::default(),
            seen: Stamp::default(),
            catching_up: 0,
            unreadable: None,
        }
    }

    pub(super) fn command(&self) -> &Arc<ReadCommand> {
        self.op.command()
    }

    /// The rows of the answer, if it has them instead of fragments.
    pub(super) fn take_plain_rows(&mut self) -> Option<Box<PlainRows>> {
        self.op.plain_rows.take()
    }

    /// Whether a replica did not count, because its value is in conflict with the others.
    pub(super) fn has_conflict(&self) -> bool {
        self.op.undecided != 0
    }

    fn node(&self, replica: usize) -> NodeId {
        self.route.replicas.nodes[replica].node
    }
}

impl<C: Callers> Step<C> {
    /// The command, if this step sends it to `node`.
    fn command_for(&self, node: NodeId) -> Option<&ReadCommand> {
        let round = self.session.round.as_ref()?;
        let asks = |action: &ReadAction| matches!(action, ReadAction::Ask(replica, _) if round.node(*replica) == node);
        self.actions.iter().any(asks).then(|| &**round.command())
    }
}

impl<H: Host> Reads<'_, '_, H> {
    /// Runs commands until they wait for replies. Returns the sessions that need another command.
    ///
    /// Each phase runs for all commands before the next starts: the code of one command exceeds the instruction cache.
    pub(super) fn run_steps(&mut self, mut steps: Vec<Step<H::Callers>>) -> Vec<Session<H>> {
        let own = self.node.host.id();
        let mut ended = Vec::new();
        while !steps.is_empty() {
            self.node.host.prefetch(steps.iter().filter_map(|step| step.command_for(own)));
            let acted: Vec<(Step<H::Callers>, Acted)> = steps.into_iter().map(|step| self.act(step)).collect();
            // Local reads have taken time; refresh `recently`.
            self.node.host.now();

            steps = Vec::new();
            for (mut step, acted) in acted {
                match acted {
                    Acted::Ended(result) => {
                        self.ops.settle(step.id, None);
                        ended.push((step.session, result));
                    }
                    Acted::Refused => {
                        let waiting = self.await_memory(step.session);
                        self.ops.settle(step.id, waiting);
                    }
                    Acted::Events(events) if events.is_empty() => {
                        self.set_timer(&mut step.session);
                        self.ops.settle(step.id, Some(Op::Read(step.session)));
                    }
                    Acted::Events(events) => {
                        for event in events {
                            self.apply(&mut step.session, event, &mut step.actions);
                        }
                        steps.push(step);
                    }
                }
            }
        }

        ended.into_iter().filter_map(|(session, result)| self.end_command(session, result)).collect()
    }

    fn act(&mut self, mut step: Step<H::Callers>) -> (Step<H::Callers>, Acted) {
        let session = &mut *step.session;
        let id = step.id;
        let mut events = Vec::new();
        let mut answer = None;
        for action in step.actions.drain(..) {
            match action {
                ReadAction::Ask(replica, want) => events.extend(self.ask(session, id, replica, Some(want))),
                ReadAction::Secure(replica) => events.extend(self.ask(session, id, replica, None)),
                ReadAction::Repair(replica, mutations) => events.extend(self.repair(session, id, replica, mutations)),
                ReadAction::Answer(result) => answer = Some(result),
            }
            if session.memory.is_refused() {
                break;
            }
        }

        if session.memory.is_refused() {
            return (step, Acted::Refused);
        }
        (step, answer.map_or(Acted::Events(events), Acted::Ended))
    }

    /// Asks a replica for data or a digest. Without `want`, asks it to make the data that it has returned durable.
    fn ask(
        &mut self,
        session: &mut ReadSession<H::Callers>,
        id: u64,
        replica: usize,
        want: Option<Want>,
    ) -> Option<Event> {
        let round = session.round.as_ref()?;
        let deadline = session.request.deadline;
        let node = round.node(replica);
        let command = round.op.command();
        let is_catching_up = node == self.node.host.id() && self.node.host.is_catching_up(command);
        let host = &mut self.node.host;

        let request = match (node == host.id(), want) {
            (true, Some(_)) if is_catching_up && session.asks_all.is_none() => return Some(Event::CatchingUp(replica)),
            // A local page serves as its own digest.
            (true, Some(_)) => {
                let read = match is_catching_up {
                    true => host.read_catching_up(id, command, deadline),
                    false => host.read(id, command, deadline),
                };
                host.trace_step(|| local_read(read.as_ref()));
                return Some(match read? {
                    Ok((page, _)) if !session.keep_page(page.entries.len(), &*host) => return None,
                    Ok((page, cost)) => Event::Page(replica, page, cost),
                    Err((reason, text)) => {
                        tracing::debug!(reason = text, "the local replica refused a read");
                        Event::Explained(replica, reason, text)
                    }
                });
            }
            (true, None) => {
                host.sync(id);
                return None;
            }
            (false, Some(Want::Page)) => ToPeer::Read(command, None),
            (false, Some(Want::Digest)) => ToPeer::Read(command, Some(round.op.unseen())),
            (false, None) => ToPeer::Sync,
        };

        let version = session.request.table.state.read_version(command.table, round.route.replicas.placement);
        let sent = host.send(node, id, version, deadline, request);
        sent.err().map(|reason| Event::Failed(replica, reason))
    }

    /// Sends a replica the data that it lacks, as records without a mutation ID.
    fn repair(
        &mut self,
        session: &mut ReadSession<H::Callers>,
        id: u64,
        replica: usize,
        mutations: Vec<Mutation>,
    ) -> Option<Event> {
        let round = session.round.as_mut()?;
        let request = &session.request;
        let own = self.node.host.id();
        let node = round.node(replica);
        let made_at = self.node.now_or_seen().max(round.seen);
        let ring = request.table.state.ring();
        let table = &request.table.table;
        let mut mutations = mutations.into_iter();
        let mut sent_bytes = 0;
        let mut in_flight = 0;

        while sent_bytes < REPAIR_WINDOW_BYTES
            && let Some(mutation) = mutations.next()
        {
            let host = &mut self.node.host;
            let vnode = ring.vnode_bits().vnode(mutation.key.token());
            let known_through = host.reconciled((table.keyspace, vnode)).max(round.reconciled);
            let kind = RecordKind::Nameless { composer: own, known_through };
            let record = CheckedRecord::encode(kind, table.keyspace, made_at, &mutation);

            host.count(ReadMetric::Repair);
            in_flight += 1;
            sent_bytes += record.bytes().len();
            let version = request.table.state.suspensions().request_version(table.id, ring.placement(vnode));
            let sent = match node == own {
                true => self.node.log(id, record, table.options.durability, request.deadline).map(drop),
                false => host.send(node, id, version, request.deadline, ToPeer::Write(record.bytes())),
            };
            if let Err(reason) = sent {
                return Some(Event::Failed(replica, reason));
            }
        }

        round.repairs.push(Repair { replica, in_flight, pending: mutations.collect() });
        None
    }

    pub(in crate::requests) fn on_read_reply(
        &mut self,
        id: u64,
        mut session: Session<H>,
        (from, reply): (NodeId, Reply),
        steps: &mut Vec<Step<H::Callers>>,
    ) -> Option<Op<H::Callers>> {
        let Some(round) = &mut session.round else { return Some(Op::Read(session)) };
        let Some(replica) = round.route.replicas.nodes.iter().position(|replica| replica.node == from) else {
            return Some(Op::Read(session));
        };

        let event = match reply {
            Reply::Page(_, _, Some(marks)) if marks.is_catching_up && session.asks_all.is_none() => {
                Event::CatchingUp(replica)
            }
            Reply::Page(page, cost, watermarks) => {
                if let Some(watermarks) = watermarks {
                    round.reconciled = round.reconciled.max(watermarks.reconciled);
                    let TableView { state, table, .. } = &session.request.table;
                    round.op.repair_only_above(state.purged_below(table, round.reconciled));
                    round.seen = round.seen.max(self.node.now_or(watermarks.seen));
                    if let Receiver::Probe(probe) = &mut session.reader {
                        probe.seen = probe.seen.max(watermarks.seen);
                    }
                    // A timestamp that is too far ahead comes from a wrong clock, as its owner will find out.
                    let _ = self.node.observe(watermarks.seen);
                }
                Event::Page(replica, page, cost)
            }
            Reply::Digest(digest, cost) => Event::Digest(replica, digest, cost),
            Reply::Synced => Event::Synced(replica),
            // A peer checks the placement version itself before it acknowledges.
            Reply::Acknowledged
                if from == self.node.host.id()
                    && self.node.placement_of(&round.command().target) > round.route.replicas.placement =>
            {
                Event::Failed(replica, FailureReason::Stale)
            }
            Reply::Acknowledged => Event::Repaired(replica),
            Reply::Failed(reason, text) => Event::Explained(replica, reason, text),
            reply => Event::Failed(replica, reply.into_reason()),
        };

        if let Event::Page(_, page, _) = &event
            && !session.keep_page(page.entries.len(), &self.node.host)
        {
            return self.await_memory(session);
        }
        self.on_read_event(id, session, event, steps)
    }

    /// Applies an event. If actions follow, the command joins `steps` and its id stays reserved.
    pub(super) fn on_read_event(
        &mut self,
        id: u64,
        mut session: Session<H>,
        event: Event,
        steps: &mut Vec<Step<H::Callers>>,
    ) -> Option<Op<H::Callers>> {
        let mut actions = Vec::new();
        self.apply(&mut session, event, &mut actions);
        if actions.is_empty() {
            self.set_timer(&mut session);
            return Some(Op::Read(session));
        }
        steps.push(Step { session, id, actions });
        Some(Op::Active)
    }

    fn apply(&mut self, session: &mut ReadSession<H::Callers>, event: Event, actions: &mut Vec<ReadAction>) {
        let Some(round) = &mut session.round else { return };
        let event = match event {
            Event::Page(replica, ..) if self.is_outdated(&session.request.table) => {
                Event::Failed(replica, FailureReason::Stale)
            }
            event => event,
        };

        if let Event::Page(replica, _, cost) | Event::Digest(replica, _, cost) = &event {
            session.cost += *cost;
            if round.timed & bit(*replica) != 0 {
                round.timed &= !bit(*replica);
                let elapsed_us = self.node.host.recently().since_us(round.began);
                self.latency.answered(round.node(*replica), elapsed_us);
            }
        }

        match event {
            Event::Page(replica, page, _) => {
                let view = &session.request.table;
                let replicas = &round.route.replicas;
                round.op.guard_conflicts(&page, |command, below| {
                    let alive = indices(self.node.host.alive(replicas)).map(|at| replicas.nodes[at].node);
                    conflict_guard(view, command, below, alive)
                });
                round.op.page(replica, page, actions);
            }
            Event::Digest(replica, digest, _) => round.op.digest(replica, digest, actions),
            Event::Failed(replica, reason) => {
                if matches!(reason, FailureReason::Stale | FailureReason::Storage | FailureReason::Overloaded) {
                    self.latency.refused(round.node(replica));
                }
                round.timed &= !bit(replica);
                round.op.fail(replica, reason, actions);
            }
            Event::Explained(replica, reason, text) => {
                if matches!(reason, FailureReason::Stale | FailureReason::Storage) && round.unreadable.is_none() {
                    round.unreadable = Some((round.node(replica), text));
                }
                self.apply(session, Event::Failed(replica, reason), actions);
            }
            Event::CatchingUp(replica) => {
                round.catching_up |= bit(replica);
                self.apply(session, Event::Failed(replica, FailureReason::Stale), actions);
            }
            Event::Synced(replica) => round.op.secured(replica, actions),
            Event::Repaired(replica) => {
                let open = round.repairs.iter_mut().find(|repair| repair.replica == replica && repair.in_flight > 0);
                let Some(repair) = open else { return };
                repair.in_flight -= 1;
                match (repair.in_flight, repair.pending.is_empty()) {
                    (0, true) => round.op.repaired(replica, actions),
                    (0, false) => actions.push(ReadAction::Repair(replica, std::mem::take(&mut repair.pending))),
                    _ => {}
                }
            }
            Event::Late if round.op.pause_us().is_some() => session.memory.forget(round.op.reread(actions)),
            Event::Late => self.on_late(round, actions),
            Event::Expired => round.op.expire(actions),
        }
    }

    /// Whether purging was suspended after the read had taken its metadata.
    fn is_outdated(&self, TableView { state, table, .. }: &TableView) -> bool {
        may_be_suspended(table)
            && self.node.is_suspended_since(table.id, state.suspensions().suspension_count(table.id))
    }

    fn on_late(&mut self, round: &mut Round, actions: &mut Vec<ReadAction>) {
        round.wake_at = None;
        match round.op.waiting() {
            Waiting::Answers if self.latency.try_speculate() => {
                round.speculative = round.op.speculate(actions);
                if round.speculative.is_some() {
                    self.node.host.count(ReadMetric::Speculated);
                }
            }
            Waiting::Pages => round.op.settle(actions),
            Waiting::Answers | Waiting::Repairs | Waiting::Nothing => {}
        }
    }

    /// Sets the timer when a command enters another phase.
    fn set_timer(&mut self, session: &mut ReadSession<H::Callers>) {
        let Some(round) = &mut session.round else { return };
        if let Some(pause_us) = round.op.pause_us() {
            // The rereads end before the deadline, so that the client learns why the read failed.
            let now = self.node.host.now();
            round.wake_at = Some(now.plus_us(pause_us.min(session.request.deadline.since_us(now) / 3)));
            round.waiting = Waiting::Nothing;
            return;
        }

        let waiting = round.op.waiting();
        if waiting == std::mem::replace(&mut round.waiting, waiting) {
            return;
        }

        round.wake_at = match waiting {
            // No other replica can stand in for a nominator.
            Waiting::Answers if session.reader.nominators().is_none() && round.op.can_speculate() => {
                let asked = indices(round.op.outstanding()).map(|replica| round.node(replica));
                Some(round.began.plus_us(self.latency.speculation_delay_us(asked).max(round.delay_min_us)))
            }
            Waiting::Pages => {
                self.node.host.count(ReadMetric::DigestMismatch);
                let now = self.node.host.now();
                Some(now.plus_us(WIDEN_US_MAX.min(session.request.deadline.since_us(now) / 4)))
            }
            Waiting::Answers | Waiting::Repairs | Waiting::Nothing => None,
        };
    }

    /// Records how long the replicas that never answered were awaited.
    pub(super) fn record_latencies(&mut self, round: &Round) {
        let late = round.timed & round.op.outstanding();
        if late == 0 {
            return;
        }

        let elapsed_us = self.node.host.recently().since_us(round.began);
        for replica in indices(late) {
            self.latency.abandoned(round.node(replica), elapsed_us);
        }
        if round.speculative.is_some_and(|replica| round.op.outstanding() & bit(replica) == 0) {
            self.node.host.count(ReadMetric::SpeculationWon);
        }
    }
}

/// The guard with which a command recognizes conflicts. All replicas have the writes below a digest bound, unless
/// mutation IDs were lost. Rows of an undo have no IDs, so the replicas that are `alive` must have loaded them.
fn conflict_guard(
    view: &TableView,
    command: &ReadCommand,
    below: Option<Timestamp>,
    mut alive: impl Iterator<Item = NodeId>,
) -> ConflictGuard {
    let bits = view.state.ring().vnode_bits();
    let is_under_undo = alive.any(|node| view.state.loads().is_loading_undo(node, command.table));
    let has_ids = |vnode: Vnode| !is_under_undo && view.state.ids_imply_data((view.keyspace.id, vnode));
    let has_all_ids = match &command.target {
        Target::Partition(key) => has_ids(bits.vnode(key.token())),
        Target::Scan(_) => (0..bits.count()).map(Vnode).all(has_ids),
    };
    ConflictGuard { known: view.state.repairs().conflicts().cells_of(command.table), has_all_ids, settled_below: below }
}
