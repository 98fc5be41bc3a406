//! Sends a write once to each other region: one replica there, the *delegate*, relays it to the others.
//!
//! | event | the coordinator sends the record |
//! |---|---|
//! | the delegate's link fails, or it refuses to relay | to the next delegate, for the replicas that have not answered |
//! | answers are overdue | likewise; late answers of the earlier delegate still count |
//! | the delegate cannot send to a replica | directly to that replica |
//!
//! Replicas in other regions get no hints. They fetch missed mutations from commit logs, which crosses the WAN once.
//!
//! **Invariants:**
//!
//! - An attempt sends the record to each replica at most once.
//! - A relayed answer counts for the replica that it names, and only if that replica is in the sender's region.

use trefoil_model::{Instant, NodeId};

use super::Write;
use crate::coordinator::{FailureReason, ReplicaMask, bit, indices};
use crate::requests::Context;
use crate::requests::host::{Callers, Host, Takeover};
use crate::requests::messages::{Relayed, Reply, ToPeer};
use crate::requests::routing::{PerReplica, is_local};

/// How long a caller waits for one delegate, in microseconds, unless that exceeds a third of its remaining time.
const AWAITED_PATIENCE_US: u64 = 500_000;

/// How long a delegate may be silent if no caller waits for it, in microseconds. It is long, because more copies would
/// only make a congested link worse.
const SILENT_PATIENCE_US: u64 = 1_500_000;

/// A delegate is given at least this many round-trip times of its fastest possible successor. Round trips grow longer
/// when the WAN is congested.
const ROUND_TRIPS_MIN: u64 = 2;

/// Backlogs are compared in steps of this many requests, so that consecutive writes share a delegate and a batch.
const BACKLOG_STEP: u64 = 64;

/// The progress of a write in the other regions. Empty in a single region.
#[derive(Default)]
pub(in crate::requests) struct Delegations {
    /// The replicas that are reached through delegates.
    pub(super) remote: ReplicaMask,
    /// The replicas to which the coordinator has sent the record itself.
    contacted: ReplicaMask,
    /// The request version of this attempt.
    version: u64,
    regions: Vec<Region>,
}

/// One other region.
struct Region {
    members: ReplicaMask,
    delegate: Option<Delegate>,
}

struct Delegate {
    node: NodeId,
    sent_at: Instant,
    /// The delegate is not replaced for slowness before this time, because the other replicas would be no faster.
    kept_until: Instant,
    has_answered: bool,
}

impl Delegations {
    pub(super) fn is_delegate(&self, node: NodeId) -> bool {
        self.regions.iter().any(|region| region.delegate.as_ref().is_some_and(|delegate| delegate.node == node))
    }
}

impl<C: Callers> Write<C> {
    /// The earliest time at which a delegate becomes overdue and has to be replaced.
    pub(super) fn takeover_at(&self) -> Option<Instant> {
        self.delegations.regions.iter().filter_map(|region| self.overdue_at(region)).min()
    }

    fn overdue_at(&self, region: &Region) -> Option<Instant> {
        let delegate = region.delegate.as_ref().filter(|_| self.candidates(region.members) != 0)?;
        let patience_us = match self.awaits_other_regions() {
            true => AWAITED_PATIENCE_US.min(self.deadline.since_us(delegate.sent_at) / 3),
            false if delegate.has_answered => return None,
            false => SILENT_PATIENCE_US,
        };
        Some(delegate.sent_at.plus_us(patience_us).max(delegate.kept_until))
    }

    /// The members of `replicas` that have neither answered nor been contacted by the coordinator.
    fn candidates(&self, replicas: ReplicaMask) -> ReplicaMask {
        replicas & self.op.outstanding() & !self.delegations.contacted
    }

    fn awaits_other_regions(&self) -> bool {
        self.caller.is_some() && !is_local(self.level)
    }
}

impl<H: Host> Context<'_, H> {
    /// Groups the replicas of other regions for a new attempt.
    pub(super) fn plan_delegations(&self, write: &mut Write<H::Callers>, version: u64) {
        let nodes = &write.replicas.nodes;
        write.delegations = Delegations::default();

        // Replicas are listed region by region.
        let is_one_region = nodes.first().map(|first| first.region) == nodes.last().map(|last| last.region);
        // After a move, the coordinator of a retry may be in a region without replicas.
        if is_one_region && write.replicas.contains(self.host.id()) {
            return;
        }

        let own_region = self.own_region(self.state, &write.replicas);
        let mut first = 0;
        for replicas in nodes.chunk_by(|one, next| one.region == next.region) {
            let members = (first..first + replicas.len()).fold(0, |mask, replica| mask | bit(replica));
            first += replicas.len();
            if Some(replicas[0].region) != own_region {
                write.delegations.remote |= members;
                write.delegations.regions.push(Region { members, delegate: None });
            }
        }
        write.delegations.version = version;
    }

    /// Sends the record to one replica in each other region.
    pub(super) fn start_delegations(&mut self, id: u64, write: &mut Write<H::Callers>) {
        for region in 0..write.delegations.regions.len() {
            self.delegate(id, write, region);
        }
    }

    /// Replaces the delegates whose answers are overdue.
    pub(super) fn replace_slow_delegates(&mut self, id: u64, write: &mut Write<H::Callers>, now: Instant) {
        for region in 0..write.delegations.regions.len() {
            if write.overdue_at(&write.delegations.regions[region]).is_none_or(|at| at > now) {
                continue;
            }

            let candidates = indices(write.candidates(write.delegations.regions[region].members));
            let round_trips_us = candidates.map(|replica| self.host.round_trip_us(write.replicas.nodes[replica].node));
            let least_us = round_trips_us.min().unwrap_or(0).saturating_mul(ROUND_TRIPS_MIN);
            let is_awaited = write.awaits_other_regions();

            let Some(delegate) = &mut write.delegations.regions[region].delegate else { continue };
            delegate.kept_until = delegate.sent_at.plus_us(least_us);
            if !is_awaited && self.host.is_congested(delegate.node) {
                delegate.kept_until = now.plus_us(SILENT_PATIENCE_US);
            }

            if delegate.kept_until <= now {
                self.host.on_takeover(Takeover::Slow);
                self.delegate(id, write, region);
            }
        }
    }

    /// Handles a reply or a broken link of `replica`, which is in another region.
    pub(super) fn on_remote_reply(&mut self, id: u64, write: &mut Write<H::Callers>, replica: usize, reply: Reply) {
        let Delegations { contacted, regions, .. } = &mut write.delegations;
        let region = regions.iter().position(|region| region.members & bit(replica) != 0);
        // The link to a replica that was not contacted does not carry this write.
        let Some(region) = region.filter(|_| *contacted & bit(replica) != 0) else { return };

        let (from, Region { members, delegate }) = (write.replicas.nodes[replica].node, &mut regions[region]);
        let members = *members;
        let delegate = delegate.as_mut().filter(|delegate| delegate.node == from);
        match (reply, delegate) {
            (Reply::Relayed(relayed), delegate) => {
                if let Some(delegate) = delegate {
                    delegate.has_answered = true;
                }
                self.count_relayed(id, write, members, relayed);
            }
            (Reply::Acknowledged, _) => self.count_reply(write, from, Ok(())),
            (failure, delegate) => {
                let was_delegate = delegate.is_some();
                self.count_reply(write, from, Err(failure.into_reason()));
                if was_delegate && write.candidates(members) != 0 {
                    self.host.on_takeover(Takeover::Failed);
                    self.delegate(id, write, region);
                }
            }
        }
    }

    fn count_relayed(&mut self, id: u64, write: &mut Write<H::Callers>, members: ReplicaMask, relayed: Relayed) {
        for (node, answer) in relayed.answers {
            let Some(replica) = write.index_of(node).filter(|replica| members & bit(*replica) != 0) else { continue };
            if answer != Err(FailureReason::Disconnected) {
                self.count_reply(write, node, answer);
            } else if write.candidates(bit(replica)) != 0 {
                self.host.on_takeover(Takeover::Unreachable);
                self.contact(id, write, replica, &[]);
            }
        }
    }

    /// Chooses a new delegate for a region: the best remaining candidate that can be reached.
    fn delegate(&mut self, id: u64, write: &mut Write<H::Callers>, region: usize) {
        write.delegations.regions[region].delegate = None;
        let members = write.delegations.regions[region].members;
        while let Some(chosen) = self.choose_delegate(write, write.candidates(members)) {
            let node_of = |replica: usize| write.replicas.nodes[replica].node;
            let others: PerReplica<NodeId> = indices(write.candidates(members & !bit(chosen))).map(node_of).collect();
            let node = node_of(chosen);
            if self.contact(id, write, chosen, &others) {
                let sent_at = self.host.recently();
                let delegate = Delegate { node, sent_at, kept_until: sent_at, has_answered: false };
                write.delegations.regions[region].delegate = Some(delegate);
                return;
            }
        }
    }

    /// The candidate with the shortest backlog; those on probation come last. Among equals, different coordinators
    /// prefer different nodes.
    fn choose_delegate(&self, write: &Write<H::Callers>, candidates: ReplicaMask) -> Option<usize> {
        let own = self.host.id().0;
        let count = candidates.count_ones();
        let on_probation = self.host.on_probation(&write.replicas);
        indices(candidates).min_by_key(|replica| {
            let node = write.replicas.nodes[*replica].node;
            (on_probation & bit(*replica) != 0, self.host.backlog(node) / BACKLOG_STEP, node.0.abs_diff(own) % count)
        })
    }

    /// Sends the record to `replica`, which relays it to `others`, and returns whether it was sent. A failure to send
    /// counts as a failure of that replica.
    fn contact(&mut self, id: u64, write: &mut Write<H::Callers>, replica: usize, others: &[NodeId]) -> bool {
        write.delegations.contacted |= bit(replica);
        let node = write.replicas.nodes[replica].node;
        let record = write.record.bytes();
        let request = match others {
            [] => ToPeer::Write(record),
            _ => ToPeer::Relay { record, others, is_awaited: write.awaits_other_regions() },
        };
        let sent = self.host.send(node, id, write.delegations.version, write.deadline, request);
        if let Err(reason) = sent {
            self.count_reply(write, node, Err(reason));
        }
        sent.is_ok()
    }
}
