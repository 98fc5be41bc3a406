//! One round on a partition's leader: its state across ballots, its retries, and its end.

use trefoil_model::pacing::backoff;
use trefoil_model::{Instant, NodeId, PartitionKey, Stamp};

use super::combine::{Operation, Outcome};
use super::partitions::Partition;
use super::prepare::Promises;
use super::proposal::{Ballot, Proposal, ProposalId};
use super::{SerialRequest, contended};
use crate::coordinator::FailureReason;
use crate::overload::Charge;
use crate::requests::dispatch::{Deferred, DeferredWork};
use crate::requests::failure::{Cause, Effect, Failure};
use crate::requests::host::{Callers, Host, SerialMetric};
use crate::requests::in_flight::{NEVER, Op};
use crate::requests::operation::TableView;
use crate::requests::recipient::Caller;
use crate::requests::roles::SerialOps;

/// The longest first backoff, in microseconds. It doubles with each failed ballot.
const BACKOFF_US: u64 = 10_000;
const BACKOFF_US_MAX: u64 = 320_000;

/// A queued operation gives way to later ones if it has less time left than two rounds take, or than this many
/// microseconds, whichever is shorter. Otherwise a long queue would start only operations that then time out.
const MARGIN_US_MAX: u64 = 250_000;

/// The round that holds a partition on this node. Its operations share one read and one proposal.
pub(in crate::requests) struct Proposer<C: Callers> {
    /// The first operation's request, with the latest deadline of all.
    pub(super) request: SerialRequest,
    pub(super) key: PartitionKey,
    /// The node that received the first request.
    pub(super) origin: NodeId,
    /// The operations, in the order of evaluation. `None` for one that has been answered.
    pub(super) operations: Vec<Option<Operation<C>>>,
    /// The memory that is charged for the rows that the round has read.
    pub(in crate::requests) rows_charge: Option<Charge>,
    pub(super) phase: Phase,
    pub(super) ballot: Ballot,
    /// The proposals of this round that have writes, and the current one. Each has the outcomes in case it is chosen.
    pub(super) attempts: Vec<(ProposalId, Vec<Outcome>)>,
    /// The ballots under which the round has proposed anything, from its first write on.
    pub(super) ballots: Vec<Ballot>,
    /// Whether the round has evaluated conditions while no undo had announced the bound of its old timestamps.
    pub(super) precedes_undo: bool,
    /// Whether the table may have timestamps above those of this ballot's writes.
    pub(super) has_future_data: bool,
    pub(super) failed_ballots: u32,
    started: Instant,
}

/// A partition whose round has ended, and whose queue is not empty.
pub(in crate::requests) struct Turn {
    partition: Partition,
    last_round_us: u64,
}

#[allow(clippy::large_enum_variant, reason = "the round is boxed, and every ballot prepares")]
pub(super) enum Phase {
    Idle,
    Backoff(Instant),
    Preparing(Promises),
    /// The promises have arrived, and allow the rows of the read that started with the prepare.
    ReadingEarly,
    Reading,
    /// The proposal and its outcomes wait for the timestamps of the data that it overwrites.
    ReadingOverwritten(Proposal, Vec<Outcome>),
    Accepting(Proposal),
    Committing(ProposalId),
}

impl<C: Callers> Proposer<C> {
    /// All operations must be able to [share a round](Operation::can_share) with the first.
    pub(super) fn new(operations: Vec<Operation<C>>, started: Instant) -> Option<Box<Self>> {
        let first = operations.first()?;
        let mut request = first.request.clone();
        let key = first.key.clone();
        let origin = first.origin;
        request.read.deadline = operations.iter().map(Operation::deadline).max()?;
        Some(Box::new(Proposer {
            request,
            key,
            origin,
            operations: operations.into_iter().map(Some).collect(),
            rows_charge: None,
            phase: Phase::Idle,
            ballot: Ballot::default(),
            attempts: Vec::new(),
            ballots: Vec::new(),
            precedes_undo: false,
            has_future_data: false,
            failed_ballots: 0,
            started,
        }))
    }

    pub(super) fn partition(&self) -> Partition {
        (self.request.read.table.table.id, self.key.token())
    }

    pub(super) fn deadline(&self) -> Instant {
        self.request.read.deadline
    }

    pub(in crate::requests) fn due(&self) -> Instant {
        let deadlines = self.operations.iter().flatten().map(Operation::deadline);
        deadlines.filter(|deadline| *deadline < self.deadline()).fold(self.phase_due(), Instant::min)
    }

    fn phase_due(&self) -> Instant {
        match self.phase {
            Phase::Backoff(until) => until,
            Phase::Idle | Phase::Preparing(_) => self.deadline(),
            // Reads and writes end by the deadline themselves.
            Phase::ReadingEarly | Phase::Reading | Phase::ReadingOverwritten(..) => NEVER,
            Phase::Accepting(_) | Phase::Committing(_) => NEVER,
        }
    }

    pub(in crate::requests) fn waits_for(&self, node: NodeId) -> bool {
        matches!(&self.phase, Phase::Preparing(promises) if promises.waits_for(node))
    }

    /// Whether this round has made the proposal.
    pub(super) fn owns(&self, id: ProposalId) -> bool {
        self.attempts.iter().any(|(own, _)| *own == id)
    }

    /// Whether any proposal has a write of the operation at this index.
    fn has_written(&self, at: usize) -> bool {
        self.attempts.iter().any(|(_, outcomes)| outcomes[at].is_write())
    }

    pub(super) fn failure_of(&self, at: usize, failure: &Failure) -> Failure {
        let effect = if self.has_written(at) { Effect::Unknown } else { Effect::NotApplied };
        Failure { effect, ..failure.clone() }
    }
}

pub(super) type Running<H> = Box<Proposer<<H as Host>::Callers>>;

impl<H: Host> SerialOps<'_, '_, H> {
    /// Starts the next round of a partition with the operations that have waited for it.
    pub(in crate::requests) fn take_turn(&mut self, Turn { partition, last_round_us }: Turn) {
        let now = self.node.host.now();
        let too_late = now.plus_us(last_round_us.saturating_mul(2).min(MARGIN_US_MAX));
        let (late, operations) = self.partitions.take_round(&partition, too_late);
        for operation in late {
            self.node.conclude(operation.caller, Err(contended()));
        }

        let trace = operations.first().and_then(|first| first.trace.clone());
        let outer = self.node.replace_trace(self.ops, trace);
        match Proposer::new(operations, now) {
            Some(proposer) if now < proposer.deadline() => self.prepare(proposer),
            Some(proposer) => self.fail_round(proposer, &contended()),
            None => {}
        }
        self.node.replace_trace(self.ops, outer);
    }

    /// Handles the deadline of an operation or of a prepare, or the end of a backoff. Returns the round if it keeps
    /// waiting.
    pub(in crate::requests) fn on_serial_due(&mut self, mut proposer: Running<H>) -> Option<Op<H::Callers>> {
        let now = self.node.host.now();
        let last = proposer.deadline();
        let message = "the deadline passed before a quorum of the partition's replicas had agreed";
        let late = Failure::not_applied(Cause::DeadlineExceeded(message.to_owned()));
        for at in 0..proposer.operations.len() {
            if let Some(operation) = proposer.operations[at].take_if(|it| it.deadline() <= now && it.deadline() < last)
            {
                self.node.conclude(operation.caller, Err(proposer.failure_of(at, &late)));
            }
        }

        match &proposer.phase {
            _ if now < proposer.phase_due() => return Some(Op::Serial(proposer)),
            Phase::Preparing(promises) => {
                let failure = promises.timeout(proposer.request.serial.quorum());
                self.fail_round(proposer, &failure);
            }
            _ => self.prepare(proposer),
        }
        None
    }

    /// Gives up the current ballot, and prepares another after a random pause if that may help and time is left.
    pub(super) fn fail_ballot(&mut self, mut proposer: Running<H>, failure: Failure) {
        let is_final = match &*failure.cause {
            Cause::ReplicasFailed { .. } | Cause::Overloaded { .. } | Cause::Timeout { .. } => false,
            // Replicas are catching up.
            Cause::Unavailable(_) | Cause::DeadlineExceeded(_) => false,
            _ => true,
        };

        let longest_us = backoff(BACKOFF_US, proposer.failed_ballots, BACKOFF_US_MAX);
        let until = self.node.host.now().plus_us(scatter(self.node.stamper.latest(), self.node.host.id()) % longest_us);
        if is_final || until >= proposer.deadline() {
            return self.fail_round(proposer, &as_contention(failure));
        }

        self.node.host.count_serial(SerialMetric::BallotFailed);
        proposer.attempts.retain(|(_, outcomes)| outcomes.iter().any(Outcome::is_write));
        proposer.failed_ballots += 1;
        proposer.phase = Phase::Backoff(until);
        self.ops.insert(Op::Serial(proposer));
    }

    /// Ends a round that cannot start a ballot here. If its vnode has moved away, the new leader takes over the
    /// operations that have proposed no write. That node waits for this one's metadata, so it does not hand them back.
    pub(super) fn give_up_lead(&mut self, mut proposer: Running<H>, failure: &Failure) {
        let route = proposer.request.read.table.route(proposer.key.token());
        if !route.has(route.new, self.node.host.id()) {
            self.restart_unwritten(&mut proposer);
        }
        self.fail_round(proposer, failure);
    }

    /// Takes the operations that have proposed no write out of the round, and finds their leader again.
    fn restart_unwritten(&mut self, proposer: &mut Running<H>) {
        for at in 0..proposer.operations.len() {
            let can_move = !proposer.has_written(at);
            if let Some(Operation { request, origin, caller, .. }) = proposer.operations[at].take_if(|_| can_move) {
                self.route_serial(request, origin, caller);
            }
        }
    }

    /// Fails all operations, except those that can continue after a TRUNCATE.
    pub(super) fn fail_round(&mut self, mut proposer: Running<H>, failure: &Failure) {
        if TableView::successor(self.node.state, &proposer.request.read.table.table).is_some() {
            self.restart_unwritten(&mut proposer);
            // Even a chosen proposal does not count as success: without its commit, no backup or snapshot has the
            // write.
            for Operation { request, origin, caller, .. } in proposer.operations.iter_mut().filter_map(Option::take) {
                self.route_serial(request, origin, Caller::Restarted(Box::new(caller)));
            }
        }

        let outcome = |at: usize| Outcome::Answer(Err(proposer.failure_of(at, failure)));
        let outcomes = (0..proposer.operations.len()).map(outcome).collect();
        self.end_round(proposer, outcomes);
    }

    /// Ends a round that cannot find out whether one of its proposals was chosen. Only the writes in them fail.
    pub(super) fn abandon_round(&mut self, proposer: Running<H>, failure: &Failure) {
        let outcome = |at: usize| match proposer.has_written(at) {
            true => Outcome::Answer(Err(proposer.failure_of(at, failure))),
            false => Outcome::Postponed,
        };
        let outcomes = (0..proposer.operations.len()).map(outcome).collect();
        self.end_round(proposer, outcomes);
    }

    /// Answers the callers, and passes the partition to the next round.
    #[allow(clippy::boxed_local, reason = "every caller has it boxed")]
    pub(super) fn end_round(&mut self, proposer: Running<H>, outcomes: Vec<Outcome>) {
        let partition = proposer.partition();
        let mut postponed = Vec::new();
        for pair in proposer.operations.into_iter().zip(outcomes) {
            match pair {
                (Some(operation), Outcome::Answer(result)) => self.node.conclude(operation.caller, result),
                (operation, _) => postponed.extend(operation),
            }
        }

        if self.partitions.leave(&partition, postponed) {
            let turn = Turn { partition, last_round_us: self.node.host.now().since_us(proposer.started) };
            self.node.host.defer(self.node.host.lane(), Deferred(DeferredWork::Turn(turn)));
        }
    }
}

/// Reports the refusal of a preempted proposal as a timeout. Replicas refuse such a proposal as stale, but clients know
/// contention as a timeout.
fn as_contention(failure: Failure) -> Failure {
    match *failure.cause {
        Cause::ReplicasFailed { level, required, received, ref failures }
            if failures.iter().any(|(_, reason)| *reason == FailureReason::Stale) =>
        {
            Failure::not_applied(Cause::Timeout { level, required, received })
        }
        _ => failure,
    }
}

/// A number that differs between nodes and between moments.
fn scatter(stamp: Stamp, node: NodeId) -> u64 {
    (stamp.0.cast_unsigned() ^ u64::from(node.0) << 20).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}
