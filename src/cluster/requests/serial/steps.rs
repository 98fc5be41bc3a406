//! The phases of a ballot after its prepare. Each is an ordinary read or write whose result returns to the round.

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, PaxosTag};
use trefoil_model::{COMMIT_WINDOW_US, Durability, InternalTable, TableId};

use super::SerialResult;
use super::claims::awaits_old_rows;
use super::combine::Outcome;
use super::proposal::{Proposal, ProposalId, ProposalRows};
use super::proposer::{Phase, Running};
use crate::coordinator::WriteOp;
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::in_flight::Op;
use crate::requests::operation::{ReadRequest, ResultPage, TableView, WriteResult};
use crate::requests::read::StepRead;
use crate::requests::recipient::{Caller, Recipient};
use crate::requests::roles::SerialOps;
use crate::requests::route::Route;
use crate::requests::routing::is_local;
use crate::requests::write::Write;
use crate::requests::write::dropped_columns::without_dropped_columns;

/// How long a proposal from before the announcement of an undo can still be committed by its own round, in microseconds.
/// The undo waits longer before it looks for open writes.
const UNANNOUNCED_AGE_US_MAX: i64 = 1_500_000;

impl<H: Host> SerialOps<'_, '_, H> {
    /// The route by the current metadata. Fails unless this node may lead and enough replicas are alive for every phase.
    pub(super) fn current_serial_route(&self, proposer: &mut Running<H>) -> Result<Route, Failure> {
        let table = &mut proposer.request.read.table;
        table.refresh(self.node.state);
        if self.node.state.schema().table(table.table.id).is_none() {
            return Err(Failure::table_dropped());
        }

        let route = table.route(proposer.key.token());
        if !self.node.may_coordinate(table.keyspace.id, &route) {
            return Err(Failure::cannot_coordinate());
        }
        self.serial_write_op(proposer, &route, proposer.request.program.is_some()).map(|_| route)
    }

    pub(super) fn proposals_of(&self, proposer: &Running<H>) -> Option<TableView> {
        let keyspace = proposer.request.read.table.keyspace.id;
        TableView::of(self.node.state, TableId::internal(keyspace, InternalTable::Proposals))
    }

    /// Counts acknowledgements for the serial quorum, and for the request's own level too if `is_own_commit`.
    fn serial_write_op(&self, proposer: &Running<H>, route: &Route, is_own_commit: bool) -> Result<WriteOp, Failure> {
        let ReadRequest { table, level, .. } = &proposer.request.read;
        let node = &*self.node;
        let quorum = proposer.request.serial.quorum();
        let op = node.write_op(quorum, table, route)?;
        if !is_own_commit || *level == quorum {
            return Ok(op);
        }
        let asked = node.requirement_in(*level, table.state.ring().region_of(proposer.origin), route);
        let refuse = |unavailable| node.too_few_alive(*level, table, route, unavailable);
        WriteOp::start(asked.clone(), op.targets()).map_err(refuse)?;

        // The level that the commit's errors name comes first.
        let serial = node.requirement(quorum, &table.state, route);
        let both = if is_local(*level) { serial.and(asked) } else { asked.and(serial) };
        WriteOp::start(both, op.targets()).map_err(refuse)
    }

    /// The read of the rows at a quorum. It replaces any earlier one.
    pub(super) fn begin_read(&self, proposer: &mut Running<H>, is_early: bool) -> StepRead {
        proposer.rows_charge = None;
        StepRead {
            request: ReadRequest { level: proposer.request.serial.quorum(), ..proposer.request.read.clone() },
            // Ballots increase, so a row that one operation has seen expired stays expired.
            wall_us: self.node.host.catch_up().wall_us(proposer.ballot.stamp),
            is_for_conditions: proposer.request.program.is_some(),
            is_early,
            overwritten: None,
        }
    }

    /// Reads the rows. Every earlier proposal is committed to a quorum, or never will be.
    pub(super) fn read_partition(&mut self, mut proposer: Running<H>) {
        let read = self.begin_read(&mut proposer, false);
        proposer.phase = Phase::Reading;
        let id = self.ops.insert(Op::Serial(proposer));
        self.reads().read_step(read, Caller::Op(id));
    }

    /// Takes the result of a step. Returns the round if it still waits for promises.
    pub(in crate::requests) fn on_serial_step(
        &mut self,
        mut proposer: Running<H>,
        step: Result<SerialResult, Failure>,
    ) -> Option<Op<H::Callers>> {
        match &mut proposer.phase {
            Phase::Preparing(promises) => {
                if let Some(early_read) = &mut promises.early_read {
                    early_read.result = Some(step.map(|step| step.page));
                }
                return Some(Op::Serial(proposer));
            }
            Phase::ReadingEarly => self.on_early_rows(proposer, step.map(|step| step.page)),
            _ => self.continue_ballot(proposer, step),
        }
        None
    }

    /// Continues after a read, an accept or a commit.
    fn continue_ballot(&mut self, mut proposer: Running<H>, step: Result<SerialResult, Failure>) {
        let step = match step {
            Ok(step) => step,
            Err(failure) => return self.fail_ballot(proposer, failure),
        };
        let chosen = match std::mem::replace(&mut proposer.phase, Phase::Idle) {
            Phase::Reading => return self.propose(proposer, step.page),
            Phase::ReadingOverwritten(proposal, outcomes) => {
                return self.on_overwritten(proposer, (proposal, outcomes), &step.page);
            }
            Phase::Accepting(Proposal { id, mutation: Some(mutation) }) => return self.commit(proposer, id, mutation),
            Phase::Accepting(Proposal { id, .. }) | Phase::Committing(id) => id,
            Phase::Idle | Phase::Backoff(_) | Phase::Preparing(_) | Phase::ReadingEarly => {
                unreachable!("no other phase ends here")
            }
        };

        self.partitions.set_finished(proposer.partition(), chosen);
        let Some(own) = proposer.attempts.iter().position(|(id, _)| *id == chosen) else {
            return self.prepare(proposer);
        };

        let (_, mut outcomes) = proposer.attempts.swap_remove(own);
        for outcome in &mut outcomes {
            if let Outcome::Answer(Ok(result)) = outcome {
                result.page.stamp = result.page.stamp.max(step.page.stamp);
                if let Some(written) = &mut result.written {
                    written.stamp = step.page.stamp;
                }
            }
        }
        self.end_round(proposer, outcomes);
    }

    /// Evaluates the conditions, and proposes the changes, or nothing.
    pub(super) fn propose(&mut self, mut proposer: Running<H>, page: ResultPage) {
        // From here on, the outcome of a write counts as unknown.
        if self.node.state.is_dropped(proposer.partition().0) {
            return self.fail_round(proposer, &Failure::table_dropped());
        }

        let table = &proposer.request.read.table;
        proposer.precedes_undo |= !awaits_old_rows(self.node.state, table, proposer.key.token());
        proposer.has_future_data |= self.node.stores_future_data(proposer.partition().0);

        match self.node.evaluate(&proposer, page) {
            Ok((proposal, outcomes)) if proposer.has_future_data && proposal.mutation.is_some() => {
                self.read_overwritten(proposer, proposal, outcomes);
            }
            Ok((proposal, outcomes)) => self.propose_evaluated(proposer, proposal, outcomes),
            Err(failure) => self.fail_ballot(proposer, failure),
        }
    }

    /// Proposes the changes, or nothing, and keeps the outcomes in case that is chosen.
    pub(super) fn propose_evaluated(&mut self, mut proposer: Running<H>, proposal: Proposal, outcomes: Vec<Outcome>) {
        let proposed = if proposal.mutation.is_some() { "the write" } else { "no change" };
        self.node.host.trace_step(|| format!("Evaluated the rows; proposing {proposed}"));
        proposer.attempts.push((proposal.id, outcomes));
        self.accept(proposer, proposal);
    }

    /// Stores a proposal under the current ballot.
    pub(super) fn accept(&mut self, mut proposer: Running<H>, proposal: Proposal) {
        let Some(proposals) = self.proposals_of(&proposer) else {
            return self.fail_round(proposer, &Failure::table_dropped());
        };

        let table = proposer.partition().0;
        let ballot = proposer.ballot;
        let stored =
            ProposalRows { proposals: &proposals.table, table, key: &proposer.key }.mutation(ballot, &proposal);

        if proposer.attempts.iter().flat_map(|(_, outcomes)| outcomes).any(Outcome::is_write) {
            proposer.ballots.push(ballot);
        }
        proposer.phase = Phase::Accepting(proposal);
        match stored {
            Ok(mutation) => self.send_record(proposer, PaxosTag::Proposal(table, ballot.stamp), &mutation),
            Err(error) => self.fail_round(proposer, &proposals.refuse(error.into())),
        }
    }

    /// Writes a chosen proposal to its table. If a column of it was dropped, a later round commits the rest.
    fn commit(&mut self, mut proposer: Running<H>, id: ProposalId, mutation: Bytes) {
        let rest = without_dropped_columns(self.node.state, &mutation);
        if rest.is_some() && proposer.owns(id) {
            return self.abandon_round(proposer, &Failure::schema_behind());
        }

        // A proposal from before the announcement may create a row, and the undo may have compared its partition
        // already.
        let is_overtaken = proposer.precedes_undo
            && awaits_old_rows(self.node.state, &proposer.request.read.table, proposer.key.token())
            && self.node.now_or_seen().0 - id.stamp.0 > UNANNOUNCED_AGE_US_MAX;
        if is_overtaken && proposer.owns(id) {
            let message = "an undo of the table began during this conditional write; retry".to_owned();
            return self.abandon_round(proposer, &Failure::not_applied(Cause::Unavailable(message)));
        }

        proposer.phase = Phase::Committing(id);
        self.send_record(proposer, PaxosTag::Commit, &rest.unwrap_or(mutation));
    }

    /// Writes a proposal or a commit, if the ballot is still valid.
    fn send_record(&mut self, mut proposer: Running<H>, tag: PaxosTag, mutation: &[u8]) {
        let is_own_commit = matches!(proposer.phase, Phase::Committing(id) if proposer.owns(id));
        let checked = self.current_serial_route(&mut proposer).and_then(|route| {
            let op = self.serial_write_op(&proposer, &route, is_own_commit)?;
            Ok((route, op, self.node.next_stamp(proposer.ballot.stamp)?))
        });
        let (route, op, mut guard) = match checked {
            Ok(checked) => checked,
            Err(failure) => return self.fail_ballot(proposer, failure),
        };

        let table = proposer.request.read.table.clone();
        let stamp = guard.stamp;
        // The window is limited by the lateness too: a later conditional deletion must not be purged while this commit
        // can still arrive.
        let lateness_s = self.node.state.lateness_at(&table.table, stamp);
        let window_us = COMMIT_WINDOW_US.min(i64::from(lateness_s.max(1)) * 1_000_000);
        if route.replicas.placement != proposer.ballot.placement || stamp.0 - proposer.ballot.stamp.0 > window_us {
            drop(guard);
            let message = "the replicas have changed, or a step of the conditional write took too long".to_owned();
            return self.fail_ballot(proposer, Failure::not_applied(Cause::Unavailable(message)));
        }

        let name = guard.name(table.keyspace.id, route.replicas.vnode);
        let record = match CheckedRecord::around(name, table.keyspace.id, stamp, Some(tag), mutation) {
            Ok(record) => record,
            Err(error) => {
                drop(guard);
                return self.fail_round(proposer, &table.refuse(error.into()));
            }
        };
        self.node.host.on_stamped(&record, None);

        let asked = proposer.request.read.level;
        let quorum = proposer.request.serial.quorum();
        // The level decides only whether other regions are awaited, and what errors say.
        let level = if is_own_commit && !is_local(asked) { asked } else { quorum };
        let mut write = Write::new(op, route, record, level, proposer.deadline());
        write.is_recovery = !is_own_commit;

        let id = self.ops.insert(Op::Serial(proposer));
        let result = WriteResult { stamp, timestamp: stamp.timestamp(), warnings: Vec::new() };
        write.caller = Some((Recipient::Step(Caller::Op(id)), result));
        self.replicator().replicate(write, Some(Durability::Commit));
        drop(guard);
    }
}
