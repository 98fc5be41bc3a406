//! The read that runs concurrently with a round's prepare, and the rule that decides whether its rows may be used.
//!
//! Nothing orders it after the promises, so it may miss a commit of a lower ballot. Its rows therefore count only if
//! the highest proposal of the quorum was settled before the read started. Otherwise the round reads again. Decision
//! 0111 has the safety argument.
//!
//! **Invariant:** an early read writes nothing. A read repair could spread a commit that no leader then finishes.

use trefoil_model::{Instant, Stamp};

use super::proposal::{Ballot, Proposal};
use super::proposer::{Phase, Running};
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::in_flight::Op;
use crate::requests::operation::ResultPage;
use crate::requests::roles::SerialOps;

/// The promises must arrive within this many microseconds of the read's start. It is below the minimum of
/// `replication.purge_after_s`, so a proposal that was purged before the promises was reconciled before the read.
const PROMISES_US_MAX: u64 = 500_000;

/// A read that started before a quorum had promised.
pub(super) struct EarlyRead {
    started: Instant,
    /// The leader's own reconciled watermark from before the read.
    reconciled: Stamp,
    /// Set if the read has ended.
    pub(super) result: Option<Result<ResultPage, Failure>>,
}

impl<H: Host> SerialOps<'_, '_, H> {
    /// Decides whether to read before the promises arrive. The last two arguments are from the leader's own replica.
    pub(super) fn plan_early_read(
        &self,
        proposer: &Running<H>,
        highest: Option<&(Ballot, Proposal)>,
        reconciled: Stamp,
    ) -> Option<EarlyRead> {
        // After a failed ballot, another leader is likely to be at work.
        (proposer.failed_ballots == 0 && self.was_settled(proposer, highest, reconciled)).then(|| EarlyRead {
            started: self.node.host.recently(),
            reconciled,
            result: None,
        })
    }

    /// Whether the leader knew before its read that `highest` and all earlier proposals are on a quorum or void. That
    /// an empty proposal is settled now says nothing about the time at which its predecessor was committed.
    ///
    /// Only the running round finishes proposals of its partition on this node, and never during a prepare.
    fn was_settled(&self, proposer: &Running<H>, highest: Option<&(Ballot, Proposal)>, reconciled: Stamp) -> bool {
        highest.is_none_or(|(ballot, proposal)| {
            ballot.is_reconciled(reconciled) || self.partitions.is_finished(&proposer.partition(), proposal.id)
        })
    }

    /// Continues a round whose `highest` proposal is settled. Returns it if it waits for its early read.
    pub(super) fn obtain_rows(
        &mut self,
        mut proposer: Running<H>,
        early_read: Option<EarlyRead>,
        highest: Option<&(Ballot, Proposal)>,
    ) -> Option<Op<H::Callers>> {
        let Some(EarlyRead { started, reconciled, result }) = early_read else {
            self.read_partition(proposer);
            return None;
        };

        let is_timely = self.node.host.now().since_us(started) <= PROMISES_US_MAX;
        let is_current = is_timely && self.was_settled(&proposer, highest, reconciled);
        match result {
            _ if !is_current => self.read_again(proposer, "an earlier write may have overtaken the first read"),
            Some(result) => self.on_early_rows(proposer, result),
            None => {
                proposer.phase = Phase::ReadingEarly;
                return Some(Op::Serial(proposer));
            }
        }
        None
    }

    /// Continues with the result of an early read that the promises have validated.
    pub(super) fn on_early_rows(&mut self, proposer: Running<H>, result: Result<ResultPage, Failure>) {
        match result {
            Ok(page) => self.propose(proposer, page),
            // No other failure may reach the client: replicas that differ look like overloaded ones.
            Err(failure) if matches!(*failure.cause, Cause::Timeout { .. }) => self.fail_ballot(proposer, failure),
            Err(_) => self.read_again(proposer, "the replicas differed or failed"),
        }
    }

    fn read_again(&mut self, proposer: Running<H>, reason: &str) {
        self.node.host.trace_step(|| format!("Reading again after the promises: {reason}"));
        self.read_partition(proposer);
    }
}
