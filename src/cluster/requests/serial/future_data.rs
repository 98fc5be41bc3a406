//! Keeps a conditional write from being applied under data whose timestamp is ahead of the clock.
//!
//! A round's timestamps follow the HLC of a quorum, which is above every default timestamp that those replicas have
//! stored. Only explicit timestamps, loaded data and the writes of older releases can be later. A replica whose table
//! has such data says so in its promise. The round then proposes only one write, and first reads what that overwrites:
//! it waits for a timestamp that is near, and refuses the write under one that is far.

use trefoil_model::codec::mutation::unpack_mutation;
use trefoil_model::{Direction, Invalid, LiveColumns, Stamp, TableId, Target, Timestamp};

use super::combine::Outcome;
use super::contended;
use super::proposal::Proposal;
use super::proposer::{Phase, Running};
use crate::coordinator::ReadGuards;
use crate::requests::Context;
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::in_flight::Op;
use crate::requests::operation::{ReadRequest, ReadTarget, ResultPage};
use crate::requests::read::{Overwritten, StepRead};
use crate::requests::recipient::Caller;
use crate::requests::roles::SerialOps;
use crate::requests::write::client_clock::Lead;

/// The HLC timestamp that a promise reports if the replica stores later data than its HLC. Needs cluster level 7.
pub(in crate::requests) const SEEN_FUTURE_DATA: Stamp = Stamp(i64::MAX);

/// The rows in each command of the read.
const COMMAND_ROWS: u32 = 4_096;

impl<H: Host> Context<'_, H> {
    /// Whether this replica may store data of the table with a timestamp above its HLC.
    pub(super) fn stores_future_data(&self, table: TableId) -> bool {
        self.host.newest_timestamp(table).is_some_and(|newest| newest > self.stamper.latest().timestamp())
    }
}

impl<H: Host> SerialOps<'_, '_, H> {
    /// Reads what the only write of a proposal overwrites.
    pub(super) fn read_overwritten(&mut self, mut proposer: Running<H>, proposal: Proposal, outcomes: Vec<Outcome>) {
        let read = &proposer.request.read;
        let live = LiveColumns::of(&read.table.table);
        let mutation = match unpack_mutation(proposal.mutation.clone().unwrap_or_default(), &live) {
            Ok(mutation) => mutation,
            Err(error) => {
                let failure = read.table.refuse(error.into());
                return self.fail_round(proposer, &failure);
            }
        };

        let overwritten = Overwritten::new(mutation, Timestamp(proposal.id.stamp.0 - 1));
        let request = ReadRequest {
            targets: vec![ReadTarget { target: Target::Partition(proposer.key.clone()), slices: overwritten.slices() }],
            direction: Direction::Forward,
            limit: None,
            per_partition_limit: None,
            page_rows: if overwritten.needs_no_rows() { 1 } else { COMMAND_ROWS },
            paging: None,
            guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
            level: proposer.request.serial.quorum(),
            ..read.clone()
        };
        let wall_us = self.node.host.catch_up().wall_us(proposer.ballot.stamp);
        let overwritten = Some(Box::new(overwritten));
        let read = StepRead { request, wall_us, is_for_conditions: false, is_early: false, overwritten };

        self.node.host.trace_step(|| "The table has future timestamps; reading what the write overwrites".to_owned());
        proposer.phase = Phase::ReadingOverwritten(proposal, outcomes);
        let id = self.ops.insert(Op::Serial(proposer));
        self.reads().read_step(read, Caller::Op(id));
    }

    /// Proposes the write if it is above everything that it overwrites.
    pub(super) fn on_overwritten(
        &mut self,
        mut proposer: Running<H>,
        (proposal, outcomes): (Proposal, Vec<Outcome>),
        page: &ResultPage,
    ) {
        let newest = page.stamp;
        if page.next.is_some() {
            let message = "the rows that the conditional write changes could not be read in time".to_owned();
            return self.fail_ballot(proposer, Failure::not_applied(Cause::DeadlineExceeded(message)));
        }
        if newest < proposal.id.stamp {
            return self.propose_evaluated(proposer, proposal, outcomes);
        }

        match self.node.lead_of(newest.timestamp(), proposer.deadline()) {
            Lead::Observe => {
                proposer.request.read.observed = newest;
                self.prepare(proposer);
            }
            Lead::Wait(until) => {
                proposer.phase = Phase::Backoff(until);
                self.ops.insert(Op::Serial(proposer));
            }
            Lead::TooFar(ahead_us) => {
                let failure = proposer.request.read.table.refuse(Invalid::new(format!(
                    "the conditional write would have no effect, because a value or deletion that it overwrites has \
                     the timestamp {} µs, which is {} ms ahead of the clock; wait, or write without a condition and \
                     with a higher USING TIMESTAMP",
                    newest.0,
                    ahead_us / 1_000
                )));
                if let Some(at) = outcomes.iter().rposition(Outcome::is_write)
                    && let Some(operation) = proposer.operations[at].take()
                {
                    self.node.conclude(operation.caller, Err(proposer.failure_of(at, &failure)));
                }
                self.abandon_round(proposer, &contended());
            }
        }
    }
}
