//! A simulated cluster without random faults or clients, which a test drives step by step.

use std::sync::Arc;

use trefoil_cluster::coordinator::Consistency;
use trefoil_meta::metadata::{ClusterState, Level, Plan};

use trefoil_cluster::topology::{Goal, Limits, Observations, plan};
use uuid::Uuid;

use super::calls::{Call, Request};
use super::tables;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::faults::Fault;
use crate::linearizability::{Change, Condition, Row, Write};
use crate::random::Random;
use crate::shape::{HASTY, Shape, node_id};

pub const SECOND_US: u64 = 1_000_000;

/// The longest that a test waits for a condition.
const PATIENCE_US: u64 = 300 * SECOND_US;

/// Three replicas in three zones. The row of partition 0 exists.
pub struct Script {
    pub cluster: Cluster,
    /// The node that leads partition 0 while all are up.
    pub leader: usize,
    pub others: [usize; 2],
}

/// Runs a test under several timings of messages and disks, and checks the history of each run.
pub fn each_timing(timings: u64, has_spares: bool, test: impl Fn(&mut Script)) {
    for seed in 1..=timings {
        let mut script = Script::start_with(seed, has_spares, |_| {});
        test(&mut script);
        script.cluster.check_histories().unwrap_or_else(|fault| script.cluster.sim.fail(fault));
        script.expect_no_failure();
    }
}

/// Prints the end of the trace if the test fails.
impl Drop for Script {
    fn drop(&mut self) {
        let trace = self.cluster.sim.trace();
        let lines =
            if std::thread::panicking() { crate::soak::parameter("trace").unwrap_or(crate::TRACE_LINES) } else { 0 };
        trace[trace.len().saturating_sub(lines)..].iter().for_each(|line| println!("{line}"));
    }
}

impl Script {
    /// At the newest level. `prepare` changes the metadata that the nodes start with.
    pub fn start_with(seed: u64, has_spares: bool, prepare: fn(&mut ClusterState)) -> Script {
        Script::start_at(Level::NEWEST, seed, has_spares, prepare)
    }

    pub fn start_at(level: Level, seed: u64, has_spares: bool, prepare: fn(&mut ClusterState)) -> Script {
        let mut random = Random::new(seed);
        let zones: &[u16] = if has_spares { &[0, 1, 2, 0, 1, 2] } else { &[0, 1, 2] };
        let shapes = std::iter::repeat_with(|| Shape::draw_serial(&mut random, level, has_spares));
        let shape = { shapes }.find(|shape| shape.zones == zones && !shape.is_faultless()).unwrap();
        let mut state = ClusterState::clone(&shape.state);
        prepare(&mut state);
        // Random faults end with the turmoil.
        let shape =
            Shape { state: Arc::new(state), turmoil_us: 0, strays: 0, skew_us: 1_000, settling: HASTY, ..shape };
        let mut script = Script { cluster: Cluster::new(seed, shape, random, true), leader: 0, others: [0; 2] };
        script.cluster.sim.after(0, Event::Compare);
        script.run_for(3 * SECOND_US);
        let insert = script.write(0, Condition::NotExists);
        script.leader = script.finish(insert).leader.unwrap();
        script.others = [1, 2].map(|step| (script.leader + step) % 3);
        script.run_for(SECOND_US);
        script
    }

    fn expect_no_failure(&self) {
        assert_eq!(self.cluster.sim.failure, None);
    }

    pub fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) {
        let until_us = self.cluster.sim.now_us + PATIENCE_US;
        while !is_done(&self.cluster) {
            assert!(self.cluster.sim.now_us < until_us, "the awaited condition never holds");
            let event = self.cluster.sim.next().unwrap();
            self.cluster.happen(event);
            self.expect_no_failure();
        }
    }

    pub fn run_for(&mut self, duration_us: u64) {
        let until_us = self.cluster.sim.now_us + duration_us;
        // This event does nothing here, but stops the clock at the right time.
        self.cluster.sim.at(until_us, Event::Trouble);
        self.run_until(|cluster| cluster.sim.now_us >= until_us);
    }

    /// Runs for a random part of the time that a round takes.
    pub fn run_briefly(&mut self) {
        let sim = &mut self.cluster.sim;
        let duration_us = sim.delay(0, 4 * sim.shape.latency_us + 2 * sim.shape.sync_us);
        self.run_for(duration_us);
    }

    pub fn send(&mut self, node: usize, request: Request) -> usize {
        self.cluster.nodes[node].call(&mut self.cluster.sim, request, Consistency::Quorum)
    }

    /// Starts a write that sets the first column to the number of its call, and appends that number.
    pub fn write(&mut self, node: usize, condition: Condition) -> usize {
        let number = Some(self.cluster.sim.serial.calls.all.len() as u64);
        let change = Change::Update { set: [number, None, None], append: number };
        self.send(node, Request::Write(0, Write { condition, change }))
    }

    /// Starts a write on the leader, and runs until its proposal is about to leave.
    pub fn propose(&mut self) -> usize {
        let number = self.write(self.leader, Condition::Exists);
        self.run_until(|cluster| cluster.sim.serial.calls.all[number].leader.is_some());
        number
    }

    pub fn finish(&mut self, number: usize) -> &Call {
        self.run_until(|cluster| cluster.sim.serial.calls.all[number].end.is_some());
        &self.cluster.sim.serial.calls.all[number]
    }

    /// Repeats a call until one is answered with a result, and returns its number.
    pub fn retry(&mut self, start: impl Fn(&mut Script) -> usize) -> usize {
        for _ in 0..20 {
            let number = start(self);
            if self.finish(number).result().is_some() {
                return number;
            }
            self.run_for(SECOND_US);
        }
        panic!("a request keeps failing");
    }

    pub fn read(&mut self, node: usize) -> Row {
        let number = self.retry(|script| script.send(node, Request::Read(0)));
        tables::row_of(&self.finish(number).result().unwrap().page)
    }

    /// The row of partition 0 as one replica stores it, with its tombstones.
    pub fn stored(&mut self, node: usize) -> Option<trefoil_model::Row> {
        Some(self.cluster.nodes[node].stored_row(0).unwrap()).filter(|row| *row != trefoil_model::Row::default())
    }

    /// Starts a plan that moves all data to the three spare nodes.
    pub fn replace_all_replicas(&mut self) {
        let state = self.cluster.sim.metadata.latest();
        let goal =
            Goal { add: (3..6).map(node_id).collect(), remove: (0..3).map(node_id).collect(), ..Goal::default() };
        let proposal = plan(state, &goal, &Observations::new(), &Limits::default()).unwrap();
        self.cluster.sim.propose(&proposal.start(Plan { id: Uuid::from_u128(1), ..Plan::default() }));
    }

    /// Cuts one node off, and reconnects all others.
    pub fn isolate(&mut self, node: usize) {
        self.mend();
        let peers: Vec<usize> = self.cluster.sim.network.peers(node).collect();
        self.cluster.isolate(node, &peers);
    }

    pub fn mend(&mut self) {
        self.cluster.sim.network.mend_all();
    }

    /// Kills a node. It stays down until [`Script::resume`].
    pub fn stop(&mut self, node: usize) {
        self.cluster.nodes[node].is_away = true;
        self.cluster.kill(node);
    }

    pub fn resume(&mut self, node: usize) {
        self.cluster.nodes[node].skew_us = 0;
        self.cluster.on_fault(Fault::Return(node));
        self.run_until(|cluster| cluster.nodes[node].process.is_some());
    }
}
