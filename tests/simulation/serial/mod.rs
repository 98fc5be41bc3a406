//! Conditional writes, serial reads and logged batches, in the seeds above two billion. This file has their clients and
//! the faults that are aimed at them; `verdict.rs` has the invariants.
//!
//! Requests come in bursts on one partition through several nodes. A round takes milliseconds, so random faults would
//! rarely hit one: some proposals and batches are followed at once by a fault at their node. The partition may then rest,
//! so that its proposal stays open while replicas reconcile, purge, move and rebuild.

use trefoil_cluster::coordinator::Consistency;
use trefoil_meta::metadata::ClusterState;

use crate::cluster::Cluster;
use crate::event::Event;
use crate::faults::Fault;
use crate::linearizability::{COLUMNS, Change, Condition, Write};
use crate::scheduler::Sim;
use calls::{Calls, Request, is_local, table_of};
use tables::BATCHES;

pub mod calls;
mod checker;
mod client_clocks;
mod early_read;
mod known_bugs;
mod purging;
mod removals;
mod rounds;
pub mod script;
pub mod tables;
mod tombstones;
mod undos;
mod verdict;

/// The partitions that take conditional writes. Each has one history per seed.
pub const PARTITIONS: u8 = 8;

/// The longest time between two bursts.
const REST_US_MAX: u64 = 600_000;

const COMMIT_LEVELS: [Consistency; 6] = [
    Consistency::Quorum,
    Consistency::Quorum,
    Consistency::Quorum,
    Consistency::LocalQuorum,
    Consistency::One,
    Consistency::All,
];

#[derive(Default)]
pub struct Serial {
    pub calls: Calls,
    /// Whether deletions are frequent, often interrupted, and purged at the first chance.
    pub is_purging: bool,
    /// No request goes to a partition before this time.
    resting_until_us: [u64; PARTITIONS as usize],
    /// When the placement version of each partition last changed.
    moved_us: [u64; PARTITIONS as usize],
    /// The calls of the last reads, once they have started.
    last_reads: Option<Vec<usize>>,
}

#[derive(Debug, Clone, Copy)]
pub enum SerialEvent {
    Burst,
    /// A request on this partition.
    Call(u8),
    /// A node loses its connections, with the messages in them.
    Isolate(usize),
}

impl Cluster {
    pub fn on_serial(&mut self, event: SerialEvent) {
        let sim = &mut self.sim;
        match event {
            _ if sim.now_us >= sim.shape.turmoil_us => {}
            SerialEvent::Burst => {
                let delay = sim.delay(1_000, REST_US_MAX);
                sim.after(delay, Event::Serial(SerialEvent::Burst));
                let partition = sim.random.below(u64::from(PARTITIONS)) as u8;
                let within_us = *sim.random.pick(&[10, 10, 100]) * sim.shape.latency_us;
                for _ in 0..=sim.random.below(4) {
                    let delay = sim.delay(0, within_us);
                    sim.after(delay, Event::Serial(SerialEvent::Call(partition)));
                }
                if sim.random.one_in(5) {
                    self.send_batch();
                }
                if self.sim.serial.is_purging && self.sim.random.one_in(2) {
                    let node = self.sim.random.below(self.nodes.len() as u64) as usize;
                    self.purge_deletions(node);
                }
            }
            SerialEvent::Call(partition) => self.send_serial(partition),
            SerialEvent::Isolate(node) => {
                let peers: Vec<usize> = sim.network.peers(node).filter(|_| !sim.random.one_in(4)).collect();
                self.isolate(node, &peers);
                let wires = peers.iter().flat_map(|peer| [(node, *peer), (*peer, node)]).collect();
                let most_us = *self.sim.random.pick(&[100_000, 3_000_000, 15_000_000]);
                let delay = self.sim.delay(1_000, most_us);
                self.sim.after(delay, Event::Fault(Fault::Mend(wires)));
            }
        }
    }

    /// Cuts the wires between a node and these peers. Both ends notice at once.
    fn isolate(&mut self, node: usize, peers: &[usize]) {
        self.sim.note(|| format!("FAULT n{node} is cut off from {peers:?}"));
        self.sim.count("nodes cut off within a round");
        for peer in peers {
            self.sim.network.cut(node, *peer);
            self.sim.network.cut(*peer, node);
            if self.nodes[node].process.is_some() {
                self.nodes[node].hang_up(&mut self.sim, *peer);
            }
        }
    }

    /// The running nodes through which a partition may be used.
    fn coordinators(&self, is_local: bool) -> Vec<usize> {
        let is_fit = |at: &usize| self.nodes[*at].process.is_some() && (!is_local || self.sim.shape.regions[*at] == 0);
        (0..self.nodes.len()).filter(is_fit).collect()
    }

    fn send_serial(&mut self, partition: u8) {
        let (nodes, sim) = (self.coordinators(is_local(partition)), &mut self.sim);
        if nodes.is_empty() || sim.now_us < sim.serial.resting_until_us[usize::from(partition)] {
            return;
        }
        let request = if sim.random.one_in(4) {
            Request::Read(partition)
        } else {
            Request::Write(partition, draw_write(sim, partition))
        };
        let (node, level) = (*sim.random.pick(&nodes), *sim.random.pick(&COMMIT_LEVELS));
        self.nodes[node].call(sim, request, level);
    }

    fn send_batch(&mut self) {
        let (nodes, sim) = (self.coordinators(false), &mut self.sim);
        if nodes.is_empty() {
            return;
        }
        let (first, count) = (sim.random.below(8) as u8, 2 + sim.random.below(3) as u8);
        let parts = (first..first + count).map(|partition| (BATCHES + usize::from(sim.random.one_in(3)), partition));
        let (request, node) = (Request::Batch(parts.collect()), *sim.random.pick(&nodes));
        let number = self.nodes[node].call(sim, request, Consistency::Quorum);
        sim.aim_at_call(node, number);
    }
}

impl Sim {
    pub fn note_moved_partitions(&mut self, before: &ClusterState) {
        for (partition, moved_us) in (0..).zip(&mut self.serial.moved_us) {
            let vnode = before.ring().vnode_bits().vnode(tables::key(partition).token());
            if before.ring().placement(vnode) != self.metadata.latest().ring().placement(vnode) {
                *moved_us = self.now_us;
            }
        }
    }

    /// Now and then, lets a fault hit `node` while it works on this call.
    fn aim_at_call(&mut self, node: usize, number: usize) {
        let request = &self.serial.calls.all[number].request;
        // The first table has the shortest lateness.
        let is_deletion =
            matches!(request, Request::Write(at, Write { change: Change::Delete, .. }) if table_of(*at) == 0);
        let (aimed_one_in, resting_one_in, rest_us_max) = match self.serial.is_purging {
            true => (if is_deletion { 4 } else { 256 }, 1, 15_000_000),
            false => (16, 4, 40_000_000),
        };
        if self.shape.calm_us.is_none() || !self.random.one_in(aimed_one_in) {
            return;
        }
        let delay = self.delay(0, 4 * self.shape.latency_us + 2 * self.shape.sync_us);
        let other = self.random.below(self.shape.nodes() as u64) as usize;
        let event = match self.random.below(if self.serial.is_purging { 2 } else { 8 }) {
            0 => Event::Fault(Fault::Kill(node)),
            1 => Event::Fault(Fault::PowerLoss(node)),
            2 => Event::Fault(Fault::PowerLoss(other)),
            _ => Event::Serial(SerialEvent::Isolate(node)),
        };
        self.after(delay, event);
        let Request::Write(partition, _) = self.serial.calls.all[number].request else { return };
        if self.random.one_in(resting_one_in) {
            let rest_us = self.delay(1_000_000, rest_us_max);
            self.serial.resting_until_us[usize::from(partition)] = self.now_us + rest_us;
            if self.serial.is_purging {
                // Another fault meets the round that completes the proposal.
                self.after(rest_us, Event::Serial(SerialEvent::Isolate(other)));
            }
        }
        for _ in 0..4 {
            let delay = delay + self.delay(0, 20 * self.shape.latency_us);
            self.after(delay, Event::Serial(SerialEvent::Call(partition)));
        }
    }
}

/// A write whose values are the number of its call. About half of the conditions hold.
fn draw_write(sim: &mut Sim, partition: u8) -> Write {
    let (calls, random) = (&sim.serial.calls.all, &mut sim.random);
    let (number, column) = (calls.len() as u64, random.below(COLUMNS as u64) as usize);
    let last_set = calls.iter().rev().find_map(|call| match &call.request {
        Request::Write(it, Write { change: Change::Update { set, .. }, .. }) if *it == partition => {
            set[column].filter(|_| call.proposed_us.is_some())
        }
        _ => None,
    });
    let condition = match random.below(8) {
        0..=1 => Condition::NotExists,
        2..=4 => Condition::Exists,
        _ => Condition::Equals(column, last_set),
    };
    let set = std::array::from_fn(|at| (at == column || random.one_in(4)).then_some(number));
    let change = match random.below(10) {
        0 => Change::Delete,
        1..4 if sim.serial.is_purging => Change::Delete,
        kind => Change::Update { set, append: (kind > 1).then_some(number) },
    };
    Write { condition, change }
}
