//! Checks the steps of a move (docs/replication.md), and how a run with moves ends.
//!
//! - Only the old replicas assign mutation IDs before Joint, and only the new ones from then on.
//! - A write in Joint meets its level in both sets.
//! - When a move ends, each mutation from before Joint is on all new replicas or on no holder.
//! - Without faults, no request at QUORUM fails.
//! - Once faults end, plans and replacements finish, and no node keeps data that it does not hold.

use std::sync::Arc;

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::{Cause, Failure};
use trefoil_cluster::topology::Driver;
use trefoil_meta::metadata::{ClusterState, Entry, TopologyChange};
use trefoil_meta::ring::Phase;
use trefoil_model::{MutationId, NodeId};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::received::Slice;
use trefoil_storage::sstable::{BlockCache, Sstable};

use super::audit::Audit;
use super::cluster::Cluster;
use super::copies::{Demand, holders, sets};
use super::event::Event;
use super::floors::Step;
use super::scheduler::Sim;
use super::schema::PARTITIONS;

/// How long after the last fault plans and replacements must have finished. A reversed plan needs two barriers.
const FINISHING_US: u64 = 300_000_000;

/// By then the nodes of a run without faults are connected.
const STARTED_US: u64 = 5_000_000;

impl Sim {
    /// `entry` has been committed on the state `before`.
    pub fn on_committed(&mut self, before: &ClusterState, entry: &Entry) {
        let after = self.metadata.latest().clone();
        let is_end = matches!(entry, Entry::Topology(TopologyChange::Advance { phase: Phase::Done, .. }));
        for slice in self.shape.schema.slices() {
            let placement = after.ring().placement(slice.1);
            let (former, present) = (holders(before, slice), holders(&after, slice));
            if placement == before.ring().placement(slice.1) {
                if former.len() != present.len() || former.iter().any(|node| !present.contains(node)) {
                    self.fail(format!("{slice:?} goes from {former:?} to {present:?} under one placement version"));
                }
                continue;
            }
            for node in present.iter().filter(|node| !former.contains(node)) {
                self.oracle.enter(*node, slice, placement);
            }
            if self.shape.is_backdating && after.ring().phase(slice.1) == Phase::Joint {
                self.after(0, Event::Audit(Audit::Joint(slice)));
            }
            let step = match (before.ring().phase(slice.1), after.ring().phase(slice.1)) {
                (Phase::Pending, Phase::Learn) => Step::Begin(self.shape.copies(&sets(&after, slice)[1])),
                (Phase::Joint, _) if is_end => Step::End,
                (Phase::Learn, Phase::Joint) | (Phase::Pending | Phase::Done, _) => continue,
                (Phase::Learn | Phase::Joint, _) => Step::Abort,
            };
            self.take_step(before, slice, step);
        }
    }

    fn take_step(&mut self, before: &ClusterState, slice: Slice, step: Step) {
        let [old, new] = sets(before, slice);
        match (step, before.ring().phase(slice.1)) {
            (Step::Begin(_), _) => {}
            (Step::End, _) => {
                self.count("moves ended");
                if old.len() != new.len() {
                    self.count(if old.len() < new.len() { "copies added" } else { "copies removed" });
                }
                self.check_end(before, slice);
                if self.shape.is_backdating {
                    self.after(0, Event::Audit(Audit::Moved(slice)));
                }
            }
            (Step::Abort, Phase::Joint) => {
                self.count("moves aborted in Joint");
                self.note_end_of_move();
            }
            (Step::Abort, _) => self.count("moves aborted in Learn"),
        }
        let schema = &self.shape.schema;
        let tables = (0..schema.tables.len()).filter(|table| schema.tables[*table].keyspace == slice.0);
        for table in tables {
            let partitions = (0..PARTITIONS).filter(|it| schema.bits.vnode(schema.partition(*it).token()) == slice.1);
            partitions.for_each(|partition| self.history.moved(table, partition, step));
        }
    }

    /// The move of a slice ends. `joint` is the last state in which it was in Joint.
    fn check_end(&mut self, joint: &ClusterState, slice: Slice) {
        let (oracle, [_, new]) = (&self.oracle, sets(joint, slice));
        let mut all = holders(joint, slice);
        all.retain(|node| oracle.is_intact(*node, slice));
        if let Some(node) = new.iter().find(|node| oracle.entered.contains_key(&(**node, slice))) {
            return self.fail(format!("{slice:?} has moved to {node}, which has not copied it"));
        }
        let assigned = oracle.placements.get(&slice).into_iter().flatten();
        let earlier = assigned.filter(|(_, placement)| *placement < joint.ring().placement(slice.1));
        let fault = earlier.map(|(name, _)| *name).find_map(|name| {
            let has = all.iter().find(|node| oracle.held(**node, slice, name))?;
            let lacks = all.iter().find(|node| new.contains(node) && !oracle.held(**node, slice, name))?;
            Some(format!("{slice:?} has moved to {lacks}, which lacks {name:?} from before Joint; {has} has it"))
        });
        fault.into_iter().for_each(|fault| self.fail(fault));
    }

    /// A node that serves `state` has assigned a mutation ID.
    pub fn check_origin(&mut self, state: &ClusterState, slice: Slice, name: MutationId) {
        let ([old, new], phase) = (sets(state, slice), state.ring().phase(slice.1));
        if !(if phase == Phase::Joint { new } else { old }).contains(&name.origin) {
            self.fail(format!("{name:?} of {slice:?} is assigned in {phase:?} by a node of the wrong set"));
        }
        self.oracle.placements.entry(slice).or_default().push((name, state.ring().placement(slice.1)));
    }

    /// A write that was routed by `state` is acknowledged.
    pub fn check_joint_write(&mut self, state: &ClusterState, slice: Slice, name: MutationId, demand: Demand) {
        if state.ring().phase(slice.1) != Phase::Joint {
            return;
        }
        self.count("writes acknowledged in Joint");
        for set in sets(state, slice) {
            let have = set.iter().filter(|node| self.oracle.has_had(**node, slice, name)).count();
            if have < demand.of(self.shape.copies(&set)) {
                self.fail(format!(
                    "{name:?} of {slice:?} is acknowledged at {demand:?}, and {have} of {set:?} have it"
                ));
            }
        }
    }

    /// A client's request through `coordinator` has failed.
    pub fn check_failure(&mut self, coordinator: NodeId, level: Consistency, failure: &Failure) {
        let is_served = self.now_us > STARTED_US && self.metadata.latest().ring().is_member(coordinator);
        let is_valid = level == Consistency::Quorum && !matches!(*failure.cause, Cause::Invalid(_));
        if self.shape.is_faultless() && is_served && is_valid {
            self.fail(format!("a request through {coordinator} fails although nothing is wrong: {failure:?}"));
        }
    }
}

impl Cluster {
    /// Schedules the inspection once the ring has come to rest.
    pub fn await_rest(&mut self) {
        let (sim, state) = (&self.sim, self.sim.metadata.latest());
        if !Driver::has_work(state) {
            self.sim.after(self.sim.shape.settling_us(), Event::Inspect);
        } else if sim.now_us < sim.shape.turmoil_us + FINISHING_US {
            self.sim.after(5_000_000, Event::AwaitRest);
        } else {
            let phases: Vec<Phase> = state.ring().vnodes().map(|vnode| state.ring().phase(vnode)).collect();
            let fault = format!("the ring does not come to rest: {phases:?}, waiting for {:?}", sim.operator.waiting);
            self.sim.fail(fault);
        }
    }

    /// No file has data of a vnode that its node does not hold.
    pub fn inspect_former_holders(&mut self) {
        for node in self.nodes.iter().filter(|node| !node.is_retired) {
            let Some(process) = &node.process else { continue };
            // The server compacts without the pauses of the simulation.
            while process.store.compactor().compact_next(node.wall_us(&self.sim) / 1_000_000, &Unpaced).unwrap() {}
            // Data in a memtable would reach a file later.
            process.store.flush(None).unwrap();
            for (file, path) in process.store.live_files() {
                let keyspace = self.sim.metadata.latest().schema().table(file.table).unwrap().keyspace;
                let sstable = Sstable::open(&node.disk, &path, Arc::new(BlockCache::new(0))).unwrap();
                let mut slices = sstable.vnodes().spans.iter().map(|span| (keyspace, span.vnode));
                if let Some(slice) = slices.find(|slice| !self.sim.holders(*slice).contains(&node.id())) {
                    self.sim.fail(format!("n{} still has data of {slice:?}", node.at));
                }
            }
        }
    }
}
