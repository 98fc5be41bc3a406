//! Replication lag from this node's region to each other region.
//!
//! The lag is the age of the oldest mutation that was coordinated in this region, is on this node, and has not been
//! reported by a quorum of its replicas in the other region. Without such a mutation it is 0.
//!
//! Mutation IDs carry no time, so each round records the received sets that changed as a *checkpoint*, and ages count
//! from there. A checkpoint is dropped once the other region has reported all of it. Each set is confirmed only once, so
//! the cost follows the number of changes, not the number of vnodes.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId};

use super::{Exchange, LAST};
use crate::received::Slice;
use crate::received::reported_state::ReportedState;

/// The maximum number of checkpoints per region. Further changes are added to the newest one, which overstates their
/// age during a long backlog.
const CHECKPOINTS_MAX: usize = 6;

/// The region of each node that holds data.
pub type NodeRegions = BTreeMap<NodeId, String>;

/// This node's mutations that other regions have not confirmed.
#[derive(Debug, Default)]
pub struct RegionLag {
    /// The number of the exchange's last report at the previous round.
    report_number: u64,
    /// The unconfirmed checkpoints of each region, oldest first.
    unconfirmed: BTreeMap<String, VecDeque<Checkpoint>>,
}

#[derive(Debug)]
struct Checkpoint {
    since: Instant,
    sets: BTreeMap<Slice, ReportedState>,
}

impl RegionLag {
    /// Records the changes since the previous call. Call it after each round of reports.
    pub fn record(&mut self, exchange: &Exchange, regions: &NodeRegions, now: Instant) {
        let previous = std::mem::replace(&mut self.report_number, exchange.number);

        self.unconfirmed.retain(|region, _| regions.values().any(|name| name == region));
        for region in regions.values().filter(|region| regions.get(&exchange.own).is_some_and(|own| own != *region)) {
            self.unconfirmed.entry(region.clone()).or_default();
        }

        self.confirm(exchange, regions);
        for (region, checkpoints) in &mut self.unconfirmed {
            let changes = exchange.changes.range((Bound::Excluded((previous, LAST)), Bound::Unbounded));
            let mut sets: BTreeMap<Slice, ReportedState> = changes
                .filter_map(|(_, slice)| Some((*slice, &exchange.slices.get(slice)?.own)))
                .filter(|(slice, own)| !is_confirmed(exchange, regions, region, *slice, own))
                .map(|(slice, own)| (slice, own.clone()))
                .collect();
            if let Some(newest) = checkpoints.get_mut(CHECKPOINTS_MAX - 1) {
                newest.sets.append(&mut sets);
            } else if !sets.is_empty() {
                checkpoints.push_back(Checkpoint { since: now, sets });
            }
        }
    }

    /// The lag to each other region, in microseconds.
    pub fn measure(&mut self, exchange: &Exchange, regions: &NodeRegions, now: Instant) -> BTreeMap<String, u64> {
        self.confirm(exchange, regions);
        let age_us = |checkpoints: &VecDeque<Checkpoint>| checkpoints.front().map_or(0, |old| now.since_us(old.since));
        self.unconfirmed.iter().map(|(region, checkpoints)| (region.clone(), age_us(checkpoints))).collect_map()
    }

    /// Drops confirmed sets, oldest first, and stops at the first unconfirmed one.
    fn confirm(&mut self, exchange: &Exchange, regions: &NodeRegions) {
        for (region, checkpoints) in &mut self.unconfirmed {
            while let Some(oldest) = checkpoints.front_mut() {
                match oldest.sets.first_entry() {
                    None => {
                        checkpoints.pop_front();
                    }
                    Some(set) if is_confirmed(exchange, regions, region, *set.key(), set.get()) => {
                        set.remove();
                    }
                    Some(_) => break,
                }
            }
        }
    }
}

/// Whether a quorum of the replicas in `region` has reported all mutations of `held` that began in this node's region.
fn is_confirmed(exchange: &Exchange, regions: &NodeRegions, region: &str, slice: Slice, held: &ReportedState) -> bool {
    let Some(state) = exchange.slices.get(&slice) else { return true };
    let own_region = regions.get(&exchange.own);
    let nothing = ReportedState::default();
    let has_all = |replica: &&NodeId| {
        let missing = state.counted(**replica).unwrap_or(&nothing).lacks(held);
        missing.runs().all(|(origin, _, _)| regions.get(&origin) != own_region)
    };

    let replicas = state.others.iter().filter(|node| regions.get(*node).is_some_and(|name| name == region));
    let count = replicas.clone().count();
    count == 0 || replicas.filter(has_all).count() > count / 2
}

#[cfg(test)]
mod tests {
    use trefoil_model::{KeyspaceId, MutationId, Stamp, Vnode};

    use super::super::PURGE_AFTER_US;
    use super::*;
    use crate::received::ReceivedSet;

    const SLICE: Slice = (KeyspaceId(1), Vnode(7));

    /// Node 1 in `us`, whose lag is measured, and nodes 2 to 4 in `eu`.
    struct World {
        nodes: Vec<Exchange>,
        regions: NodeRegions,
        lag: RegionLag,
        now: Instant,
    }

    impl World {
        fn new() -> World {
            let ids = [1, 2, 3, 4].map(NodeId);
            let mut nodes = ids.map(|id| Exchange::new(id, 1, Stamp(0), PURGE_AFTER_US)).to_vec();
            nodes.iter_mut().for_each(|node| node.place(SLICE, 1, &ids, Instant(0)));
            let regions = ids.into_iter().zip(["us", "eu", "eu", "eu"].map(str::to_owned)).collect();
            World { nodes, regions, lag: RegionLag::default(), now: Instant(0) }
        }

        /// A node receives the first `count` mutations of an origin, and node 1 learns of that.
        fn receive(&mut self, node: u32, origin: u32, count: u64) {
            let mut set = ReceivedSet::default();
            for sequence in 1..=count {
                set.add(MutationId { origin: NodeId(origin), incarnation: 1, sequence });
            }
            let exchange = &mut self.nodes[node as usize - 1];
            exchange.own_changed(SLICE, &set, self.now);
            if node != 1 {
                let report = exchange.report_for(NodeId(1));
                self.nodes[0].on_report(NodeId(node), report, self.now);
            }
        }

        /// Runs a round on node 1, and returns the lag in seconds one second later.
        fn round(&mut self) -> u64 {
            self.nodes[0].report_for(NodeId(2));
            self.lag.record(&self.nodes[0], &self.regions, self.now);
            self.now = Instant(self.now.0 + 1_000_000);
            self.lag.measure(&self.nodes[0], &self.regions, self.now)["eu"] / 1_000_000
        }
    }

    #[test]
    fn lag_grows_during_a_cut_and_ends_when_a_quorum_has_the_whole_backlog() {
        let mut world = World::new();
        assert_eq!([world.round(), world.round()], [0, 0], "silence without writes is no lag");
        for second in 1..=20 {
            world.receive(1, 1, second);
            assert_eq!(world.round(), second);
        }
        assert_eq!(world.lag.unconfirmed["eu"].len(), CHECKPOINTS_MAX);
        world.receive(2, 1, 20);
        assert_eq!(world.round(), 21, "one of three is no quorum");
        world.receive(3, 1, 2);
        assert_eq!(world.round(), 20, "the third write is now the oldest");
        world.receive(3, 1, 19);
        assert_eq!(world.round(), 18, "the age of the newest checkpoint");
        world.receive(3, 1, 20);
        assert_eq!(world.round(), 0);
    }

    #[test]
    fn a_removed_region_is_forgotten() {
        let mut world = World::new();
        world.round();
        world.regions.retain(|_, region| region.as_str() == "us");
        world.lag.record(&world.nodes[0], &world.regions, world.now);
        assert!(world.lag.measure(&world.nodes[0], &world.regions, world.now).is_empty());
    }

    #[test]
    fn steady_writes_do_not_accumulate_lag() {
        let mut world = World::new();
        for second in 2..50 {
            world.receive(1, 1, second);
            [2, 3].into_iter().for_each(|node| world.receive(node, 1, second - 2));
            assert!((1..=2).contains(&world.round()));
        }
    }

    #[test]
    fn writes_of_other_regions_and_dropped_keyspaces_do_not_count() {
        let mut world = World::new();
        world.receive(1, 2, 5);
        assert_eq!(world.round(), 0);
        world.receive(1, 1, 1);
        assert_eq!(world.round(), 1);
        world.nodes[0].remove(SLICE);
        assert_eq!(world.round(), 0);
    }
}
