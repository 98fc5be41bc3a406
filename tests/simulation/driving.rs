//! The shell around the topology [`Driver`], on whichever node leads the metadata log.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_cluster::topology::{Driver, Limits, Observation, Observations};
use trefoil_meta::metadata::{Entry, Voters};
use trefoil_model::{Instant, NodeId, Stamp};

use super::cluster::Cluster;
use super::event::{Event, Message, Timer};
use super::node::{Node, Process};
use super::scheduler::{EPOCH_US, Sim};
use super::shape::{node_id, place_of};

/// From one step of the driver to the next.
const STEP_US: u64 = 500_000;

/// How long a new holder may be unreachable.
const ABORT_AFTER_MS: u64 = 20_000;

/// From one comparison of replicas that have lost data to the next.
const COMPARE_US: u64 = 3_000_000;

#[derive(Default)]
pub struct Driving {
    driver: Driver,
    /// The answers since the last step, however old their questions are.
    observations: Observations,
}

impl Node {
    /// Decides on the observations that have arrived, and asks for new ones.
    pub fn drive(&mut self, sim: &mut Sim) {
        self.timer(sim, STEP_US, Timer::Drive);
        let has_leader = sim.metadata.latest().ring().is_member(node_id(sim.operator.leader));
        if !has_leader || (sim.now_us < sim.shape.turmoil_us && sim.random.one_in(500)) {
            sim.operator.leader = self.at;
        }
        if sim.operator.leader != self.at || !Driver::has_work(&self.state) {
            self.running().driving = Driving::default();
            return;
        }
        let (own, state, observation) = (self.id(), self.state.clone(), self.observe(sim));
        let Driving { driver, observations } = &mut self.running().driving;
        observations.insert(own, observation);
        let learning_max = sim.shape.learning_max;
        let limits = Limits { learning_max, abort_after_ms: ABORT_AFTER_MS, replace_after_ms: 0, ..Limits::default() };
        let step = driver.step(&state, &std::mem::take(observations), &limits, sim.now_us / 1_000);
        sim.operator.waiting = step.waiting;
        for entry in step.entries {
            let is_late = sim.now_us < sim.shape.turmoil_us && sim.random.one_in(10);
            let delay = sim.delay(500, if is_late { 20_000_000 } else { 20_000 });
            sim.after(delay, Event::Propose(Box::new(entry)));
        }
        for member in state.ring().members().filter(|member| member.id != own) {
            let _ = self.send(sim, place_of(member.id), Message::Observe);
        }
    }

    fn observe(&self, sim: &Sim) -> Observation {
        let Process { exchange, stamper, hints, copier, .. } = self.process.as_ref().unwrap();
        let mut observation = Observation {
            clock: stamper.seen().max(Stamp(self.wall_us(sim))),
            hints: hints.values().filter(|target| !target.is_drained()).count() as u64,
            ..Observation::of(&self.state, self.id(), exchange, &copier.merges, Instant(sim.now_us))
        };
        for vnode in sim.backups.awaited(self.id(), &self.state) {
            observation.vnodes.entry(vnode).and_modify(|progress| progress.awaits_backup = true);
        }
        observation
    }

    pub fn on_observe(&mut self, sim: &mut Sim, from: usize) {
        let observation = self.observe(sim).encode().into();
        let _ = self.send(sim, from, Message::Observed { observation });
    }

    pub fn on_observed(&mut self, from: NodeId, observation: Bytes) {
        self.running().driving.observations.insert(from, Observation::decode(observation).unwrap());
    }
}

impl Cluster {
    /// Records that the replicas of vnodes which may have lost mutation IDs are equal again, as the server does after an
    /// audit. Such a vnode neither moves nor purges before. A real audit runs only where the IDs hide a difference.
    pub fn compare_after_losses(&mut self) {
        self.sim.after(COMPARE_US, Event::Compare);
        let state = self.sim.metadata.latest().clone();
        let now_s = (EPOCH_US + self.sim.now_us as i64) / 1_000_000;
        for (keyspace, vnode) in
            self.sim.shape.schema.slices().into_iter().filter(|slice| !state.ids_imply_data(*slice))
        {
            let placement = state.ring().placement(vnode);
            let holders: Vec<usize> = self.sim.holders((keyspace, vnode)).into_iter().map(place_of).collect();
            let set_if_ready = |at: &usize| {
                let Node { process, state, .. } = &self.nodes[*at];
                let process = process.as_ref().filter(|process| process.log.is_idle())?;
                (state.ring().placement(vnode) == placement).then(|| process.store.received_of((keyspace, vnode)))
            };
            let Some(sets) = holders.iter().map(set_if_ready).collect::<Option<Vec<_>>>() else { continue };
            let mut tables = state.schema().tables().filter(|table| table.keyspace == keyspace);
            if tables.all(|table| self.compare_replicas(table.id, vnode, now_s).is_ok()) {
                self.sim.propose(&Entry::Compared { keyspace, vnodes: [(vnode, placement)].into() });
            } else if sets.windows(2).all(|pair| pair[0] == pair[1]) {
                self.nodes[holders[0]].heal(&mut self.sim, (keyspace, vnode));
            }
        }
        if !self.sim.shape.is_moving {
            return;
        }
        // Voters follow the membership by a protocol of their own, which needs Raft.
        let voters = state.wanted_voters(&BTreeSet::new());
        if voters != *state.voters() {
            self.sim.propose(&Entry::Voters(Voters::settled(voters)));
        }
        // Its heirs have all that it can have had.
        if self.sim.damaged.is_some_and(|node| self.nodes[node].is_retired && !self.sim.operator.is_declaring)
            && state.topology().heirs().next().is_none()
        {
            self.sim.damaged = None;
        }
    }
}
