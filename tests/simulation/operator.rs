//! The operator of a ring that changes: starts and aborts plans, and replaces or removes dead nodes. Also aims faults at
//! the moments when a vnode changes its phase.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_cluster::topology::{Goal, Limits, Observations, Waiting, plan};
use trefoil_meta::metadata::{ClusterState, Entry, Plan, TopologyChange, apply};
use trefoil_meta::ring::{Node, Phase, Zone};
use trefoil_model::NodeId;
use uuid::Uuid;

use super::cluster::Cluster;
use super::copies::holders;
use super::event::Event;
use super::faults::Fault;
use super::random::Random;
use super::scheduler::Sim;
use super::shape::{REGIONS, node_id, place_of};

/// How long a node that was declared dead may still run, in microseconds.
const ZOMBIE_US_MAX: u64 = 3_000_000;

/// What the operator does.
#[derive(Debug, Clone, Copy)]
pub enum Operation {
    /// Whatever the seed chooses.
    Any,
    Abort,
    /// Replaces or removes a node. If it still runs, it does so until the given time.
    Declare(usize, u64),
}

#[derive(Default)]
pub struct Operator {
    /// The node that runs the driver.
    pub leader: usize,
    /// The nodes that the driver waited for in its latest step.
    pub waiting: BTreeSet<Waiting>,
    /// Whether a plan has changed zones or replication.
    pub has_changed_copies: bool,
    plans: u128,
    /// Set from a node's death until it is declared.
    pub is_declaring: bool,
}

impl Cluster {
    pub fn operate(&mut self, operation: Operation) {
        let sim = &mut self.sim;
        match operation {
            Operation::Declare(node, until_us) => self.declare(node, until_us),
            _ if sim.now_us >= sim.shape.turmoil_us => {}
            Operation::Abort => sim.abort_plan(),
            Operation::Any => {
                let delay = sim.delay(1_000_000, (sim.shape.turmoil_us / 8).min(30_000_000));
                sim.after(delay, Event::Operate(Operation::Any));
                match sim.random.below(12) {
                    _ if sim.operator.is_declaring => {}
                    0 => sim.abort_plan(),
                    1 if sim.shape.is_losing && !sim.shape.is_faultless() => self.lose_node(),
                    _ => sim.start_plan(),
                }
            }
        }
    }

    /// A node dies for good, unless another has lost data or none could succeed it.
    fn lose_node(&mut self) {
        let sim = &mut self.sim;
        let node = sim.random.below(sim.shape.nodes() as u64) as usize;
        if sim.damaged.is_some() || removals(sim.metadata.latest(), node_id(node)).is_empty() {
            return;
        }
        (sim.damaged, sim.operator.is_declaring) = (Some(node), true);
        if sim.random.one_in(3) {
            let until_us = sim.now_us + sim.delay(1_000, ZOMBIE_US_MAX);
            sim.count("running nodes declared dead");
            return self.declare(node, until_us);
        }
        let most_us = *sim.random.pick(&[100_000, 20_000_000]);
        let (delay, now_us) = (sim.delay(1_000, most_us), sim.now_us);
        sim.after(delay, Event::Operate(Operation::Declare(node, now_us)));
        sim.history.disk_lost(now_us);
        self.retire(node);
    }

    fn declare(&mut self, node: usize, until_us: u64) {
        let sim = &mut self.sim;
        sim.operator.is_declaring = false;
        let choices = removals(sim.metadata.latest(), node_id(node));
        if choices.is_empty() {
            // The ring has changed meanwhile, and the node has to be repaired after all.
            self.nodes[node].is_retired = !sim.metadata.latest().ring().is_member(node_id(node));
            return sim.after(0, Event::Start { node });
        }
        let spare = *sim.random.pick(&choices);
        sim.count(if spare.is_some() { "dead nodes replaced" } else { "dead nodes removed" });
        if until_us >= sim.now_us {
            sim.history.disk_lost(until_us);
            sim.at(until_us, Event::Retire { node });
        }
        sim.propose(&Entry::Topology(TopologyChange::Remove { node: node_id(node), spare }));
    }

    /// A node stops for good.
    pub fn retire(&mut self, node: usize) {
        self.nodes[node].is_retired = true;
        self.kill(node);
    }
}

impl Sim {
    fn start_plan(&mut self) {
        let state = self.metadata.latest().clone();
        let goal = self.draw_goal(&state);
        let Ok(proposal) = plan(&state, &goal, &Observations::new(), &Limits::default()) else { return };
        // A single copy does not survive the loss of a disk.
        if proposal.is_empty() || (self.shape.is_losing && proposal.copies.values().any(|(_, after)| *after < 2)) {
            return;
        }
        self.operator.plans += 1;
        let (before, after) = (state.ring().owners(), &proposal.target.owners);
        self.operator.has_changed_copies |= !goal.replication.is_empty() || before.keys().ne(after.keys());
        let adds = |region| after.keys().any(|zone| !before.contains_key(zone) && zone.region == region);
        for (is_so, what) in [
            (!goal.add.is_empty(), "plans that add nodes"),
            (!goal.remove.is_empty(), "plans that remove nodes"),
            (!goal.replication.is_empty(), "plans that change replication"),
            (adds(REGIONS[0]), "plans that add a zone"),
            (adds(REGIONS[1]), "plans that add a region"),
            (!goal.remove_zones.is_empty(), "plans that remove zones"),
            (proposal.copies.values().any(|(_, after)| *after == 1), "plans that leave a single copy"),
        ] {
            is_so.then(|| self.count(what));
        }
        self.propose(&proposal.start(Plan { id: Uuid::from_u128(self.operator.plans), ..Plan::default() }));
    }

    /// A goal, which the planner may refuse.
    fn draw_goal(&mut self, state: &ClusterState) -> Goal {
        let (ring, random) = (state.ring(), &mut self.random);
        let owners: Vec<&Node> = ring.data_nodes().collect();
        let mut goal = Goal { retire: random.one_in(6), ..Goal::default() };
        let mut spares: Vec<&Node> = ring.spares().collect();
        let is_partial = random.one_in(3);
        spares.retain(|_| !is_partial || random.one_in(2));
        let first_of_zone = |zone| owners.iter().find(|node| node.zone == zone).map(|node| node.id);
        match random.below(8) {
            0..=1 => goal.add = spares.iter().map(|spare| spare.id).collect(),
            // Each spare takes the place of a node.
            2 => {
                goal.add = spares.iter().map(|spare| spare.id).collect();
                goal.remove = spares.iter().filter_map(|spare| first_of_zone(spare.zone.clone())).collect();
            }
            3..=4 => {
                for zone in ring.owners().keys() {
                    let nodes: Vec<&&Node> = owners.iter().filter(|node| node.zone == *zone).collect();
                    goal.remove.extend((nodes.len() > 1 && !random.one_in(4)).then(|| random.pick(&nodes).id));
                }
            }
            5 => {
                let last = ring.owners().keys().last().unwrap();
                let is_removed =
                    |zone: &&Zone| *zone == last || (zone.region == last.region && last.region != REGIONS[0]);
                goal.remove_zones = ring.owners().keys().filter(is_removed).cloned().collect();
            }
            _ => {
                let keyspace = random.pick(&self.shape.schema.tables).keyspace;
                goal.replication.insert(keyspace, draw_replication(random, state));
            }
        }
        goal
    }

    fn abort_plan(&mut self) {
        let Some(plan) = self.metadata.latest().topology().plan().map(|plan| plan.id) else { return };
        self.propose(&Entry::Topology(TopologyChange::Abort { plan }));
        let is_reversed = self.metadata.latest().topology().plan().is_some();
        self.count(if is_reversed { "plans reversed" } else { "plans aborted" });
    }

    /// Follows a change of the topology with faults, and stops the nodes that have left.
    pub fn aim_at(&mut self, before: &ClusterState, change: &TopologyChange) {
        let after = self.metadata.latest().clone();
        match change {
            TopologyChange::Advance { phase, vnodes } => {
                if self.shape.is_archiving && *phase == Phase::Done {
                    self.check_move_ends(before, vnodes);
                }
                let keyspace = self.random.pick(&self.shape.schema.tables).keyspace;
                let slice = (keyspace, *vnodes.keys().next().unwrap());
                self.aim_at_phase(*phase, &holders(if *phase == Phase::Done { before } else { &after }, slice));
            }
            TopologyChange::Finish { .. } => {
                self.count("plans finished");
                for node in before.ring().members().filter(|node| !after.ring().is_member(node.id)) {
                    self.count("nodes decommissioned");
                    self.after(ZOMBIE_US_MAX, Event::Retire { node: place_of(node.id) });
                }
            }
            TopologyChange::Retire { .. } => self.count("dead nodes retired"),
            _ => {}
        }
    }

    fn aim_at_phase(&mut self, phase: Phase, holders: &[NodeId]) {
        let delay = self.delay(1_000, 4_000_000);
        if phase.is_moving() && self.random.one_in(10) {
            self.after(delay, Event::Operate(Operation::Abort));
        }
        if self.shape.is_faultless() {
            return;
        }
        let node = if self.random.one_in(4) { self.operator.leader } else { place_of(*self.random.pick(holders)) };
        match self.random.below(12) {
            0 => self.after(delay, Event::Fault(Fault::Kill(node))),
            1 => self.after(delay, Event::Fault(Fault::PowerLoss(node))),
            2 => {
                let calls = 1 + self.random.below(60);
                self.after(0, Event::Fault(Fault::PowerWithin(node, calls)));
            }
            // Several holders stay in the previous phase, enough for a quorum.
            3..=6 => {
                let for_us = self.delay(1_000_000, 20_000_000);
                let (first, count) = (self.random.below(2) as usize * holders.len() / 2, holders.len().div_ceil(2));
                for node in holders.iter().skip(first).take(count) {
                    self.after(0, Event::Fault(Fault::Deaf(place_of(*node), for_us)));
                }
            }
            _ => {}
        }
    }
}

/// One to three copies in each region that holds data, or one in every zone.
fn draw_replication(random: &mut Random, state: &ClusterState) -> BTreeMap<String, u32> {
    let mut factors = BTreeMap::new();
    if !random.one_in(4) {
        for region in state.ring().region_names() {
            if factors.is_empty() || random.one_in(2) {
                factors.insert(region.to_owned(), 1 + random.below(3) as u32);
            }
        }
    }
    factors
}

/// The ways in which a dead member can be succeeded: by a spare, or by the others of its zone.
fn removals(state: &ClusterState, node: NodeId) -> Vec<Option<NodeId>> {
    let choices = state.ring().spares().map(|spare| Some(spare.id)).chain([None]);
    let is_accepted = |spare: &Option<NodeId>| {
        apply(state, state.epoch(), &Entry::Topology(TopologyChange::Remove { node, spare: *spare })).1.is_ok()
    };
    choices.filter(|_| state.ring().is_member(node)).filter(is_accepted).collect()
}
