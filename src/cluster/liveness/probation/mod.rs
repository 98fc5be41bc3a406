//! Probation for nodes that are alive but keep failing to deliver.
//!
//! ```text
//! this node's links     stalls, timeouts, reconnects ──► Record ──┐
//! the peer's Report     its disk fails; it reaches no quorum ─────┼─► suspect ─► on probation, if the others suffice
//! the peers' Reports    most of them suspect this node ───────────┘
//! ```
//!
//! A node on probation is chosen last: as a leader, a coordinator, a delegate, for reads, and by clients.
//!
//! **Invariants:**
//!
//! - A node on probation stays alive, gets every write and counts for every quorum.
//! - Each of its vnodes has a majority of owners that are alive and not suspect.
//! - Refusals and slow answers are not evidence, because overload causes them.

mod groups;
mod losses;
mod record;
mod stalls;
mod succession;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, NodeId};

use groups::{Groups, is_majority};
pub use losses::{LossWatch, Segments};
pub use record::Fault;
use record::{PERSISTENT_FAULTS, Record};
pub use stalls::LinkWatch;
use stalls::{DiskWatch, Stopwatch};
pub use succession::{Candidacy, Succession};

/// A peer's report stays valid for this many microseconds.
const REPORT_LIFE_US: u64 = 10_000_000;

/// After a peer has become alive, its own links get this many microseconds to open.
const SETTLING_US: u64 = 6_000_000;

/// A peer must fail to reach this node for this many microseconds before that counts: longer than a redial takes.
const UNREACHED_US: u64 = 2_000_000;

/// A node's report on itself and on the receiver, sent in each heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// The receiver's recent faults, if the sender has it on probation for them.
    pub faults: u32,
    /// Whether the sender has no working link to the receiver.
    pub is_unreached: bool,
    /// Whether the sender reaches no quorum.
    pub is_cut_off: bool,
    /// The sender's own problem, if it has detected one.
    pub trouble: Option<String>,
    /// Whether another voter should take over if the sender leads the metadata log.
    pub yields: bool,
}

/// A node's observations of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OwnCondition {
    /// Why its storage refuses writes.
    pub write_failure: Option<String>,
    /// The age of its oldest unfinished sync, in microseconds.
    pub disk_wait_us: u64,
    /// Whether it reaches no quorum.
    pub is_cut_off: bool,
}

/// One node's judgement of all nodes, including itself.
#[derive(Debug)]
pub struct Probation {
    own: NodeId,
    condition: OwnCondition,
    disk: DiskWatch,
    nodes: BTreeMap<NodeId, Evidence>,
    copysets: Groups,
    quorums: Groups,
    voters: Vec<NodeId>,
    /// The nodes that were alive and not suspect at the last refresh.
    trusted: BTreeSet<NodeId>,
    clock: Stopwatch,
}

#[derive(Debug, Default)]
struct Evidence {
    record: Record,
    incarnation: u64,
    /// The time of the first handshake with that incarnation.
    met_at: Option<Instant>,
    /// Set from the end of a link to the next handshake.
    is_lost: bool,
    reconnects: u64,
    report: Report,
    report_age_us: u64,
    alive_us: u64,
    unreached_us: u64,
}

impl Probation {
    /// Creates a state in which no node is suspect.
    pub fn new(own: NodeId) -> Probation {
        let (condition, disk, copysets, quorums, voters, trusted, clock) = Default::default();
        let nodes = BTreeMap::from([(own, Evidence::default())]);
        Probation { own, condition, disk, nodes, copysets, quorums, voters, trusted, clock }
    }

    /// Takes the members, owners and voters from the metadata.
    pub fn follow(&mut self, state: &ClusterState) {
        self.nodes.retain(|node, _| *node == self.own || state.ring().is_member(*node));
        self.copysets = Groups::copysets(state.ring());
        self.quorums = Groups::quorums(state);
        self.voters = state.voters().iter().copied().collect();
    }

    /// Records a handshake. A new process starts without faults.
    pub fn record_handshake(&mut self, node: NodeId, incarnation: u64, now: Instant) {
        let evidence = self.nodes.entry(node).or_default();
        if evidence.incarnation != incarnation {
            *evidence = Evidence { incarnation, met_at: Some(now), ..Evidence::default() };
        } else if std::mem::take(&mut evidence.is_lost) {
            evidence.reconnects += 1;
            evidence.record.add(Fault::Reconnected, now);
        }
    }

    /// When this node first met the latest process of a peer.
    pub fn met_at(&self, node: NodeId) -> Option<Instant> {
        self.nodes.get(&node)?.met_at
    }

    /// Records the end of a link to an incarnation. It is a fault only if that process turns out to be still running.
    pub fn lost(&mut self, node: NodeId, incarnation: u64) {
        let evidence = self.nodes.entry(node).or_default();
        evidence.is_lost |= evidence.incarnation == incarnation;
    }

    /// Records a fault of a link to an incarnation.
    pub fn failed(&mut self, node: NodeId, incarnation: u64, fault: Fault, now: Instant) {
        let Some(evidence) = self.nodes.get_mut(&node).filter(|it| it.incarnation == incarnation) else { return };
        evidence.record.add(fault, now);

        // Under packet loss, each peer sees only a part of the evidence.
        let is_troubled = |peer: NodeId| peer == node || self.accuses(peer, 1);
        if self.copysets.of(self.own).any(|set| set.contains(&node) && is_majority(set, is_troubled)) {
            self.nodes.entry(self.own).or_default().record.add(Fault::ManyLinks, now);
        }
    }

    /// Stores a peer's report.
    pub fn reported(&mut self, node: NodeId, report: Report) {
        let evidence = self.nodes.entry(node).or_default();
        (evidence.report, evidence.report_age_us) = (report, 0);
    }

    /// Records this node's own condition. Call it ten times a second.
    pub fn observe(&mut self, condition: OwnCondition, now: Instant) {
        if let Some(fault) = self.disk.look(condition.disk_wait_us, now) {
            self.nodes.entry(self.own).or_default().record.add(fault, now);
        }
        self.condition = condition;
    }

    /// Returns the nodes on probation, each with the cause. Call it ten times a second.
    pub fn refresh(&mut self, alive: &BTreeSet<NodeId>, now: Instant) -> BTreeMap<NodeId, String> {
        let passed_us = self.clock.lap_us(now);
        for (node, evidence) in &mut self.nodes {
            evidence.advance_time(passed_us, alive.contains(node));
        }

        let accusation = self.accusation(1);
        self.excuse_peers(|_| accusation.is_some(), now);
        self.acquit(now);

        let mut suspects = BTreeMap::new();
        suspects.extend(alive.iter().filter_map(|node| Some((*node, self.suspicion(*node)?))));
        self.trusted = alive.clone();
        self.trusted.retain(|node| !suspects.contains_key(node) && (*node != self.own || accusation.is_none()));
        suspects.retain(|node, _| self.copysets.can_spare(*node, &self.trusted));

        // The accusers are a majority themselves, even if this node fails to hear them well.
        if let Some(cause) = accusation {
            suspects.entry(self.own).or_insert(cause);
        }
        suspects
    }

    /// This node's report for a peer.
    pub fn report_for(&self, node: NodeId, is_alive: bool) -> Report {
        Report {
            faults: self.faults_of(node),
            is_unreached: !is_alive,
            is_cut_off: self.condition.is_cut_off,
            trouble: self.suspicion(self.own),
            yields: self.yields(),
        }
    }

    /// Whether a new link to the node must carry a large message before it is used. A handshake alone is too small to
    /// show that a path works.
    pub fn needs_proof(&self, node: NodeId) -> bool {
        self.faults_of(node) > 0 && self.may_test(node)
    }

    /// Whether every quorum of every keyspace can do without the node. A test with a large message may end its links.
    pub fn may_test(&self, node: NodeId) -> bool {
        self.quorums.can_spare(node, &self.trusted)
    }

    /// How often the links to the node's current process were lost and reopened.
    pub fn reconnects(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |evidence| evidence.reconnects)
    }

    /// Describes this node's disk while it hangs.
    pub fn hung_disk(&self) -> Option<String> {
        self.disk
            .hung_for_s()
            .map(|seconds| format!("the disk has not finished a write in {seconds} s; check the disk"))
    }

    /// Describes this node's network while most of its peers cannot reach it, or keep losing their links to it.
    pub fn impairment(&self) -> Option<String> {
        self.accusation(PERSISTENT_FAULTS)
    }

    fn recorded_faults(&self, node: NodeId) -> u32 {
        self.nodes.get(&node).map_or(0, |evidence| evidence.record.faults())
    }

    fn faults_of(&self, node: NodeId) -> u32 {
        let faults = self.recorded_faults(node);
        if faults > 0 && self.copysets.can_spare(node, &self.trusted) { faults } else { 0 }
    }

    /// Whether this node should not lead the metadata log. An election also makes changes fail, so one fault is not
    /// enough.
    fn yields(&self) -> bool {
        self.disk.hung_for_s().is_some()
            || self.recorded_faults(self.own) >= PERSISTENT_FAULTS
            || is_majority(&self.voters, |voter| self.accuses(voter, PERSISTENT_FAULTS))
    }

    fn suspicion(&self, node: NodeId) -> Option<String> {
        let evidence = self.nodes.get(&node)?;
        let trouble = if node == self.own { &self.condition.write_failure } else { &evidence.report.trouble };
        let is_cut_off = evidence.report.is_cut_off && evidence.alive_us >= SETTLING_US;
        let cause = trouble.as_deref().or(is_cut_off.then_some("it cannot reach a quorum"));
        cause.or(evidence.record.cause()).map(str::to_owned)
    }

    /// Whether the peer cannot reach this node, or counts at least these `faults` against it.
    fn accuses(&self, peer: NodeId, faults: u32) -> bool {
        self.nodes.get(&peer).is_some_and(|it| it.unreached_us >= UNREACHED_US || it.report.faults >= faults)
    }

    /// Describes the accusation against this node, if its accusers are a majority of one of its copysets.
    fn accusation(&self, faults: u32) -> Option<String> {
        let set = self.copysets.of(self.own).find(|set| is_majority(set, |peer| self.accuses(peer, faults)))?;

        let accusers = set.iter().filter(|peer| self.accuses(**peer, faults));
        let names = accusers.map(|peer| peer.0.to_string()).collect::<Vec<_>>().join(", ");
        Some(if is_majority(set, |peer| self.accuses(peer, u32::MAX)) {
            format!("nodes {names} hear this node, but cannot open a link to its peer port")
        } else {
            format!("the links from nodes {names} to this node have stalled or failed")
        })
    }

    /// Clears faults where most of a copyset is suspect. Nodes that have recovered are cleared first, so that their
    /// probation does not shield a node that is failing. If most links still fail, the cause is at this end or
    /// everywhere.
    fn acquit(&mut self, now: Instant) {
        let sets = self.copysets.all().filter(|set| is_majority(set, |node| self.suspicion(node).is_some()));
        for set in sets.map(<[NodeId]>::to_vec).collect::<Vec<_>>() {
            let members = self.nodes.iter_mut().filter(|(node, _)| set.contains(node));
            for (_, evidence) in members {
                evidence.record.forget_if_recovered();
            }

            if is_majority(&set, |node| node != self.own && self.recorded_faults(node) > 0) {
                self.excuse_peers(|node| set.contains(&node), now);
            }
        }
    }

    fn excuse_peers(&mut self, is_excused: impl Fn(NodeId) -> bool, now: Instant) {
        let peers = self.nodes.iter_mut().filter(|(node, _)| **node != self.own && is_excused(**node));
        for (_, evidence) in peers {
            evidence.record = Record::excused(now);
        }
    }
}

impl Evidence {
    fn advance_time(&mut self, passed_us: u64, is_alive: bool) {
        self.report_age_us += passed_us;
        if self.report_age_us > REPORT_LIFE_US {
            self.report = Report::default();
        }

        self.alive_us = if is_alive { self.alive_us + passed_us } else { 0 };
        let is_unreached = self.report.is_unreached && self.alive_us >= SETTLING_US;
        self.unreached_us = if is_unreached { self.unreached_us + passed_us } else { 0 };

        if is_alive {
            self.record.worked(passed_us);
        }
    }
}
