//! The first phase of a ballot: collects promises, and decides what follows from the highest proposal among them.

use trefoil_model::{COMMIT_WINDOW_US, DOUBT_US_MAX, NodeId, Stamp};

use super::early_read::EarlyRead;
use super::proposal::{Ballot, Proposal, ProposalRows};
use super::proposer::{Phase, Running};
use crate::coordinator::{Consistency, FailureReason, ReplicaMask, Requirement, bit, indices};
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::{Host, SerialMetric};
use crate::requests::in_flight::Op;
use crate::requests::messages::wire::{Answer, Body, Message};
use crate::requests::messages::{Reply, ToPeer};
use crate::requests::recipient::Caller;
use crate::requests::roles::SerialOps;
use crate::requests::route::Route;
use crate::requests::stamps::NoStamp;

/// The answers to one prepare.
pub(super) struct Promises {
    route: Route,
    requirement: Requirement,
    outstanding: ReplicaMask,
    promised: ReplicaMask,
    failures: Vec<(NodeId, FailureReason)>,
    is_preempted: bool,
    highest: Option<(Ballot, Proposal)>,
    /// The highest reconciled watermark that a replica had before it answered.
    reconciled: Stamp,
    /// Whether a replica has data that the leader's clock cannot follow.
    has_future_data: bool,
    pub(super) early_read: Option<EarlyRead>,
}

impl Promises {
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        self.route.has(self.outstanding, node)
    }

    pub(super) fn timeout(&self, level: Consistency) -> Failure {
        let (required, received) = self.requirement.shortfall(self.promised);
        Failure::not_applied(Cause::Timeout { level, required, received })
    }

    /// The failure of the ballot, if it has failed.
    fn failure(&self, level: Consistency) -> Option<Failure> {
        if self.is_preempted {
            return Some(self.timeout(level));
        }
        (!self.requirement.met_by(self.promised | self.outstanding)).then(|| {
            let (required, received) = self.requirement.shortfall(self.promised);
            Failure::not_applied(Cause::ReplicasFailed { level, required, received, failures: self.failures.clone() })
        })
    }
}

impl<H: Host> SerialOps<'_, '_, H> {
    /// Starts a new ballot under the current metadata.
    pub(super) fn prepare(&mut self, mut proposer: Running<H>) {
        let route = match self.current_serial_route(&mut proposer) {
            Ok(route) => route,
            Err(failure) => return self.give_up_lead(proposer, &failure),
        };

        let stamp = match self.node.next_stamp(proposer.request.read.observed) {
            Ok(guard) => guard.stamp,
            Err(NoStamp::Soon) => return self.fail_ballot(proposer, NoStamp::Soon.into()),
            Err(no_stamp) => return self.fail_round(proposer, &no_stamp.into()),
        };

        let table = proposer.partition().0;
        let placement = route.replicas.placement;
        let requirement = self.node.requirement(proposer.request.serial.quorum(), self.node.state, &route);
        let outstanding = self.node.host.alive(&route.replicas) & requirement.scope();
        let nodes: Vec<NodeId> = indices(outstanding).map(|at| route.replicas.nodes[at].node).collect();
        let mut promises = Promises {
            route,
            requirement,
            outstanding,
            promised: 0,
            failures: Vec::new(),
            is_preempted: false,
            highest: None,
            reconciled: Stamp::default(),
            has_future_data: false,
            early_read: None,
        };

        self.node.host.trace_step(|| format!("Paxos prepare at {}", proposer.request.serial));
        let body = Body::Prepare { table, key: proposer.key.clone(), ballot: stamp };
        let message = Message { epoch: self.node.state.epoch(), body }.encode();
        let deadline = proposer.deadline();
        let id = self.ops.reserve();

        for node in nodes {
            let reply = if node == self.node.host.id() {
                let (reconciled, reply) = self.local_replica().promise(id, (table, &proposer.key, stamp), deadline);
                promises.reconciled = promises.reconciled.max(reconciled);
                reply
            } else {
                let sent = self.node.host.send(node, id, placement, deadline, ToPeer::Serial(&message));
                sent.err().map(|reason| Reply::Failed(reason, String::new()))
            };
            if let Some(reply) = reply {
                self.count_promise(&proposer, &mut promises, node, reply);
            }
        }

        proposer.ballot = Ballot { placement, stamp };
        self.await_promises(id, proposer, promises);
    }

    /// Stores the round under the `id` of its prepare, and reads the partition meanwhile.
    fn await_promises(&mut self, id: u64, mut proposer: Running<H>, mut promises: Promises) {
        let is_open = !promises.requirement.met_by(promises.promised)
            && promises.failure(proposer.request.serial.quorum()).is_none();
        if is_open {
            promises.early_read = self.plan_early_read(&proposer, promises.highest.as_ref(), promises.reconciled);
        }
        let read = promises.early_read.is_some().then(|| self.begin_read(&mut proposer, true));

        let next = self.after_promise(proposer, promises);
        self.ops.settle(id, next);
        if let Some(read) = read {
            self.reads().read_step(read, Caller::Op(id));
        }
    }

    pub(in crate::requests) fn on_serial_reply(
        &mut self,
        mut proposer: Running<H>,
        from: NodeId,
        reply: Reply,
    ) -> Option<Op<H::Callers>> {
        match std::mem::replace(&mut proposer.phase, Phase::Idle) {
            Phase::Preparing(mut promises) => {
                self.count_promise(&proposer, &mut promises, from, reply);
                self.after_promise(proposer, promises)
            }
            phase => {
                proposer.phase = phase;
                Some(Op::Serial(proposer))
            }
        }
    }

    fn count_promise(&self, proposer: &Running<H>, promises: &mut Promises, from: NodeId, reply: Reply) {
        let Some(at) = indices(promises.outstanding).find(|at| promises.route.replicas.nodes[*at].node == from) else {
            return;
        };
        promises.outstanding &= !bit(at);
        match self.read_promise(proposer, promises, reply) {
            Ok(()) => promises.promised |= bit(at),
            Err(reason) => promises.failures.push((from, reason)),
        }
    }

    /// Processes one answer to a prepare. The clock advances past every timestamp in it, so that the next timestamp
    /// follows all earlier writes of the partition, conditional or not.
    fn read_promise(&self, proposer: &Running<H>, promises: &mut Promises, reply: Reply) -> Result<(), FailureReason> {
        let observe = |stamp: Stamp| self.node.observe(stamp).map_err(|_| FailureReason::Clock);
        let (page, watermarks) = match reply {
            Reply::Page(page, _, watermarks) => (page, watermarks),
            Reply::Serial(bytes) => {
                let Ok(Answer::Preempted { promised }) = Answer::decode(bytes) else {
                    return Err(FailureReason::Malformed);
                };
                observe(promised)?;
                promises.is_preempted = true;
                return Err(FailureReason::Stale);
            }
            reply => return Err(reply.into_reason()),
        };

        let proposals = self.proposals_of(proposer).ok_or(FailureReason::Stale)?;
        let rows = ProposalRows { proposals: &proposals.table, table: proposer.partition().0, key: &proposer.key };
        let found = rows.highest(page).map_err(|_| FailureReason::Malformed)?;

        if let Some((ballot, proposal)) = &found {
            observe(ballot.stamp.max(proposal.id.stamp))?;
        }
        if let Some(watermarks) = watermarks {
            promises.has_future_data |= observe(watermarks.seen).is_err();
            promises.reconciled = promises.reconciled.max(watermarks.reconciled);
        }

        let ballot_of = |found: &Option<(Ballot, Proposal)>| found.as_ref().map(|(ballot, _)| *ballot);
        if ballot_of(&found) > ballot_of(&promises.highest) {
            promises.highest = found;
        }
        Ok(())
    }

    /// Returns the round if it waits for more answers or for its early read. Later phases have other ids.
    fn after_promise(&mut self, mut proposer: Running<H>, promises: Promises) -> Option<Op<H::Callers>> {
        let level = proposer.request.serial.quorum();
        if promises.requirement.met_by(promises.promised) {
            proposer.has_future_data = promises.has_future_data;
            return self.resolve_highest_proposal(proposer, promises);
        }
        if let Some(failure) = promises.failure(level) {
            self.fail_ballot(proposer, failure);
            return None;
        }
        proposer.phase = Phase::Preparing(promises);
        Some(Op::Serial(proposer))
    }

    /// Finishes the highest proposal if it may be chosen and not committed. Otherwise continues with the rows.
    fn resolve_highest_proposal(&mut self, proposer: Running<H>, mut promises: Promises) -> Option<Op<H::Callers>> {
        let level = proposer.request.serial.quorum();
        if proposer.ballots.first().is_some_and(|first| proposer.ballot.stamp.0 - first.stamp.0 > DOUBT_US_MAX) {
            self.abandon_round(proposer, &promises.timeout(level));
            return None;
        }

        let Some((ballot, proposal)) = promises.highest.take() else {
            return self.obtain_rows(proposer, promises.early_read, None);
        };
        if ballot.placement > proposer.ballot.placement || ballot.stamp >= proposer.ballot.stamp {
            self.fail_ballot(proposer, promises.timeout(level));
            return None;
        }

        if proposer.owns(proposal.id) {
            self.accept_again(proposer, proposal, promises.reconciled);
            return None;
        }
        // The other proposer may have finished this round's writes before its own, or may never have seen them.
        if proposer.ballots.first().is_some_and(|first| ballot > *first) && !proposer.ballots.contains(&ballot) {
            self.abandon_round(proposer, &promises.timeout(level));
            return None;
        }

        let is_settled = proposal.mutation.is_none()
            || ballot.is_reconciled(promises.reconciled)
            || self.partitions.is_finished(&proposer.partition(), proposal.id);
        if is_settled {
            return self.obtain_rows(proposer, promises.early_read, Some(&(ballot, proposal)));
        }

        self.node.host.count_serial(SerialMetric::ProposalAdopted);
        self.accept_again(proposer, proposal, promises.reconciled);
        None
    }

    /// Proposes a stored proposal under this ballot, unless deletions that cover its write may be purged. A proposal
    /// becomes that old only through an earlier, interrupted attempt to finish it. Rounds then fail until the
    /// reconciled watermark has settled that attempt.
    fn accept_again(&mut self, proposer: Running<H>, proposal: Proposal, reconciled: Stamp) {
        let lateness_s = self.node.state.lateness_at(&proposer.request.read.table.table, reconciled);
        if proposal.mutation.is_none() || reconciled.0.saturating_sub(proposal.id.stamp.0) <= age_us_max(lateness_s) {
            return self.accept(proposer, proposal);
        }

        let message = "an interrupted conditional write to this partition is older than the table's lateness, and \
                       might undo a purged deletion; retry once all replicas have been up for a few minutes (`trefoil \
                       status --replication`)";
        self.fail_round(proposer, &Failure::not_applied(Cause::Unavailable(message.to_owned())));
    }
}

/// How far below the reconciled watermark a write can be proposed again, in microseconds. That is one commit window
/// less than tombstones are kept, because the replicas' watermarks differ.
fn age_us_max(lateness_s: u32) -> i64 {
    (i64::from(lateness_s) * 1_000_000 - COMMIT_WINDOW_US).max(DOUBT_US_MAX + COMMIT_WINDOW_US)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_retry_of_a_write_is_settled_once_it_is_too_old_to_adopt() {
        let last = Ballot { placement: 1, stamp: Stamp(DOUBT_US_MAX) };
        for lateness_s in [1, 20, 60, 3_600] {
            assert!(last.is_reconciled(Stamp(age_us_max(lateness_s) + 1)), "{lateness_s}");
        }
    }
}
