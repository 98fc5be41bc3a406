//! Lookups return what a plain scan returns while vnodes move, and while the index job is stopped or loses power.

use std::sync::atomic::{AtomicU32, Ordering};

use trefoil_cluster::coordinator::Consistency;
use trefoil_storage::compaction::{Pace, Proceed, Unpaced};
use trefoil_storage::store::IndexJob;

use super::world::{Query, World};
use super::{ALL, query};
use crate::faults::Fault;
use crate::random::Random;
use crate::serial::script::SECOND_US;

const NODES: usize = 6;

/// How often each node loses power in a build. More would keep the move from ending.
const LOSSES_PER_NODE: u32 = 2;

/// Stops a build once it has begun to read an SSTable, as a shutdown does.
#[derive(Default)]
struct StopsSoon(AtomicU32);

impl Pace for StopsSoon {
    fn spend(&self, _: u64) -> Proceed {
        if self.0.fetch_add(1, Ordering::Relaxed) == 1 { Proceed::Stop } else { Proceed::On }
    }
}

/// A cluster, and the index job of each node.
struct Building {
    world: World,
    jobs: [IndexJob; NODES],
    random: Random,
}

impl Building {
    /// The three owners have an SSTable, and a memtable that overwrites and deletes some of its rows.
    fn new(seed: u64) -> Building {
        let mut world = World::new(seed, true);
        for k in 0..24 {
            world.set(ALL, (k, 0..3), "x", k % 3);
            world.set(ALL, (k, 0..3), "y", k / 8);
            world.set(ALL, (k, 0..0), "s", k % 3);
            world.set(ALL, (k, 1..2), "tags", k % 3);
        }
        ALL.iter().for_each(|node| world.flush(*node));
        for k in (0..24).step_by(5) {
            world.set(ALL, (k, 0..1), "y", (k + 1) % 3);
            world.delete(ALL, (k, 2..3), k % 2 == 0);
        }
        Building { world, jobs: Default::default(), random: Random::new(seed) }
    }

    fn unindexed_bytes(&mut self, node: usize) -> u64 {
        let store = &self.world.script.cluster.nodes[node].running().store;
        store.indexer().index_status().iter().map(|index| index.unindexed_bytes).sum()
    }

    /// Runs a node's job, and returns whether it has ended without an error. The power goes after `calls` of the disk.
    fn build(&mut self, at: usize, pace: &dyn Pace, calls: Option<u64>) -> bool {
        self.world.script.run_until(|cluster| cluster.nodes[at].process.as_ref().unwrap().log.is_idle());
        let cluster = &mut self.world.script.cluster;
        let node = &mut cluster.nodes[at];
        if let Some(calls) = calls {
            node.memory.power_off_at(node.memory.operations() + calls);
        }
        let store = &node.running().store;
        let flushes = store.status().flushes;
        let mut outcome = Ok(true);
        while matches!(outcome, Ok(true)) {
            outcome = self.jobs[at].step(store, pace);
        }
        if store.status().flushes > flushes {
            cluster.sim.synced(at);
        }
        outcome.is_ok()
    }

    fn complete(&mut self, node: usize) {
        assert!(self.build(node, &Unpaced, None), "the job of n{node} fails");
        assert_eq!(self.unindexed_bytes(node), 0, "the job of n{node} has ended early");
    }

    /// Returns whether the power went before the job had ended.
    fn lose_power(&mut self, node: usize) -> bool {
        let calls = 1 + self.random.below(20);
        let has_ended = self.build(node, &Unpaced, Some(calls));
        self.jobs[node] = IndexJob::default();
        let script = &mut self.world.script;
        script.cluster.on_fault(Fault::PowerLoss(node));
        script.stop(node);
        script.run_for(SECOND_US / 2);
        script.resume(node);
        !has_ended
    }

    fn look_up(&mut self, column: &'static str, value: i64) {
        let (conditions, page_rows) = ([(column, value)], *self.random.pick(&[5, 1_000]));
        let level = *self.random.pick(&[Consistency::One, Consistency::Quorum]);
        assert!(!self.world.search(Query { level, ..query(&conditions, true, page_rows) }).is_empty());
    }

    fn look_up_randomly(&mut self) {
        let (column, value) = (*self.random.pick(&["c", "s", "x", "y", "y", "tags"]), self.random.between(0, 3));
        self.look_up(column, value);
    }
}

#[test]
fn lookups_agree_with_scans_during_a_move_and_interrupted_builds() {
    let (mut stopped, mut crashed) = (0, 0);
    // Only every third seed stores index files.
    for seed in [3, 6] {
        let test = &mut Building::new(seed);
        (0..NODES).for_each(|node| test.complete(node));
        test.world.create_index("y");
        (0..3).for_each(|value| test.look_up("y", value));
        stopped += ALL.iter().filter(|node| !test.build(**node, &StopsSoon::default(), None)).count();
        (0..3).for_each(|value| test.look_up("y", value));

        test.world.grow();
        assert!(test.world.is_moving());
        // The job of the last node keeps its state, and must notice the SSTables that arrive.
        let mut losses_left: [u32; NODES] = std::array::from_fn(|node| LOSSES_PER_NODE * u32::from(node < NODES - 1));
        let mut rounds_after = 0;
        for node in (0..NODES).cycle().take(2_000) {
            test.look_up_randomly();
            if test.unindexed_bytes(node) > 0 && losses_left[node] > 0 {
                losses_left[node] -= 1;
                crashed += u32::from(test.lose_power(node));
            } else if test.random.one_in(2) {
                test.complete(node);
            }
            test.world.script.run_for(SECOND_US / 2);
            rounds_after += usize::from(!test.world.is_moving());
            if rounds_after == NODES {
                break;
            }
        }
        assert!(!test.world.is_moving(), "the move does not end");
        (0..NODES).for_each(|node| test.complete(node));
        ["c", "s", "x", "y", "tags"].into_iter().for_each(|column| test.look_up(column, 1));
    }
    assert!(stopped > 0 && crashed > 0, "{stopped} builds were stopped, and {crashed} lost power");
}
