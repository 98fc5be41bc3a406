//! Latency estimates per replica. They decide which replicas are read first, and when a speculative read is sent.

use std::collections::BTreeMap;

use crate::coordinator::{Budget, Distance, Load, Order, ReplicaMask, Speed, best_first, nearest_first};
use crate::model::NodeId;
use crate::requests::routing::PerReplica;
use crate::ring::Replicas;

/// One command in this many ignores the estimates, so that a replica that has recovered gets noticed.
const EXPLORE_EVERY: u64 = 64;

/// The speculation delay for a replica with too few samples, in microseconds.
const DELAY_UNKNOWN_US: u64 = 50_000;

/// The shortest speculation delay, in microseconds.
const DELAY_MIN_US: u64 = 2_000;

/// The latency recorded for a refusal, in microseconds. Its real latency would make a replica that refuses everything
/// look like the fastest.
const REFUSED_US: u64 = 50_000;

/// The estimates of one request thread, and its budget for speculative reads.
#[derive(Default)]
pub(in crate::requests) struct LatencyTracker {
    speeds: BTreeMap<NodeId, Speed>,
    budget: Budget,
    commands: u64,
}

impl LatencyTracker {
    pub(super) fn answered(&mut self, node: NodeId, elapsed_us: u64) {
        self.speeds.entry(node).or_default().record(elapsed_us);
    }

    /// Records that a command ended without the node's answer.
    pub(super) fn abandoned(&mut self, node: NodeId, elapsed_us: u64) {
        self.speeds.entry(node).or_default().record_at_least(elapsed_us);
    }

    pub(super) fn refused(&mut self, node: NodeId) {
        self.answered(node, REFUSED_US);
    }

    /// How long to wait for these nodes before sending a speculative read.
    pub(super) fn speculation_delay_us(&self, nodes: impl Iterator<Item = NodeId>) -> u64 {
        let delay = |node: NodeId| self.speeds.get(&node).and_then(Speed::late_us).unwrap_or(DELAY_UNKNOWN_US);
        nodes.map(delay).max().unwrap_or(DELAY_UNKNOWN_US).max(DELAY_MIN_US)
    }

    /// Takes one speculative read from the budget, if it has one.
    pub(super) fn try_speculate(&mut self) -> bool {
        self.budget.spend()
    }

    /// The live replicas in the order in which a command asks them. `spread` distributes commands over equal replicas.
    pub(super) fn order(
        &mut self,
        replicas: &Replicas,
        distances: &[Distance],
        alive: ReplicaMask,
        spread: usize,
        backlog: impl Fn(NodeId) -> u64,
    ) -> Order {
        self.commands += 1;
        self.budget.earn();
        if self.commands.is_multiple_of(EXPLORE_EVERY) {
            return nearest_first(distances, alive, spread);
        }
        let load =
            |node: NodeId| Load { usual_us: self.speeds.get(&node).map(Speed::usual_us), in_flight: backlog(node) };
        let loads: PerReplica<Load> = replicas.nodes.iter().map(|replica| load(replica.node)).collect();
        best_first(distances, &loads, alive, spread)
    }
}
