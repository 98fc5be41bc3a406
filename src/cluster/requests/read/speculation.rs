//! Latency estimates per replica. They decide which replicas are read first, and when a speculative read is sent.

use std::collections::BTreeMap;

use trefoil_meta::ring::Replicas;
use trefoil_model::NodeId;

use crate::coordinator::{Budget, Consistency, Distance, Load, Order, ReplicaMask, Speed, best_first, nearest_first};
use crate::requests::routing::PerReplica;

/// One command in this many ignores the estimates, so that a replica that has recovered gets noticed.
const EXPLORE_EVERY: u64 = 64;

/// The speculation delay for a replica with too few samples, in microseconds.
const DELAY_UNKNOWN_US: u64 = 50_000;

/// The shortest speculation delay, in microseconds.
const DELAY_MIN_US: u64 = 2_000;

/// The latency recorded for a refusal, in microseconds. Its real latency would make a replica that refuses everything
/// look like the fastest.
const REFUSED_US: u64 = 50_000;

/// A replica that takes longer than this many microseconds is stalled, and not just reading from a disk.
const STALLED_US: u64 = 100_000;

/// How long a command with `remaining_us` until its deadline waits for a replica in the coordinator's zone before it
/// may ask another. Only LOCAL_ONE waits: it accepts some latency to avoid traffic between zones.
pub(super) fn zone_wait_us(level: Consistency, remaining_us: u64) -> Option<u64> {
    (level == Consistency::LocalOne).then(|| STALLED_US.min(remaining_us / 4))
}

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

    /// Moves the replicas of the coordinator's zone that usually answer within `wait_us` to the front. Returns whether
    /// there is one.
    pub(super) fn prefer_zone(
        &self,
        order: &mut Order,
        replicas: &Replicas,
        distances: &[Distance],
        wait_us: u64,
    ) -> bool {
        let usual_us = |replica: usize| self.speeds.get(&replicas.nodes[replica].node).map_or(0, Speed::usual_us);
        let is_preferred = |replica: usize| distances[replica] <= Distance::Zone && usual_us(replica) <= wait_us;
        order.sort_by_key(|replica| !is_preferred(*replica));
        order.first().is_some_and(|replica| is_preferred(*replica))
    }
}

#[cfg(test)]
mod tests {
    use trefoil_meta::ring::{RegionNumber, Replica, ZoneNumber};
    use trefoil_model::Vnode;

    use super::*;

    /// The replica that is asked first if the own one, replica 0, usually takes `own_us` and the others 300 µs.
    fn first(level: Consistency, own_us: u64, remaining_us: u64) -> usize {
        let replica = |at: u16| Replica { node: NodeId(at.into()), region: RegionNumber(0), zone: ZoneNumber(at) };
        let replicas = Replicas { vnode: Vnode(0), placement: 1, nodes: (0..3).map(replica).collect() };
        let (mut tracker, distances) = (LatencyTracker::default(), [Distance::Own, Distance::Region, Distance::Region]);
        (0..).zip([own_us, 300, 300]).for_each(|(node, us)| tracker.answered(NodeId(node), us));
        let mut order = tracker.order(&replicas, &distances, 0b111, 0, |_| 0);
        if let Some(wait_us) = zone_wait_us(level, remaining_us) {
            assert_eq!(tracker.prefer_zone(&mut order, &replicas, &distances, wait_us), order[0] == 0);
        }
        order[0]
    }

    #[test]
    fn local_one_bypasses_its_zone_only_if_the_replica_is_stalled() {
        assert_eq!(first(Consistency::One, 40_000, 2_000_000), 1);
        assert_eq!(first(Consistency::LocalOne, 40_000, 2_000_000), 0);
        assert_eq!(first(Consistency::LocalOne, 150_000, 2_000_000), 1);
        assert_eq!(first(Consistency::LocalOne, 40_000, 50_000), 1, "it is too slow for this timeout");
    }
}
