//! A small cluster for the tests of plans: the real `apply`, planner and driver, with ideal nodes.

#![allow(clippy::unwrap_used, reason = "tests")]

mod driver;
mod histories;
mod last_copies;
mod planner;
mod restores;
mod sizing;
mod spares;

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, Plan, Refusal, TopologyChange, Verdict, Voters, apply,
    initial_state,
};
use trefoil_meta::ring::{Factors, NodeState, Phase, Zone};
use trefoil_model::{CreateKeyspace, KeyspaceId, NodeId, Stamp, Vnode, VnodeBits};
use uuid::Uuid;

use super::{Driver, Goal, Limits, Observation, Observations, Step, VnodeProgress, observed_vnodes, plan};

const VNODES: usize = 16;

fn zone(path: &str) -> Zone {
    let (region, name) = path.split_once('/').unwrap_or(("eu", path));
    Zone { region: region.into(), name: name.into() }
}

fn ids(numbers: impl IntoIterator<Item = u32>) -> BTreeSet<NodeId> {
    numbers.into_iter().map(NodeId).collect()
}

fn factors(copies: &[(&str, u32)]) -> Factors {
    copies.iter().map(|(region, copies)| ((*region).to_owned(), *copies)).collect()
}

fn adding(spares: impl IntoIterator<Item = u32>) -> Goal {
    Goal { add: ids(spares), ..Goal::default() }
}

struct World {
    state: ClusterState,
    driver: Driver,
    limits: Limits,
    now_ms: u64,
    /// Nodes that do not answer, and that all others have not heard since time 0.
    absent: BTreeSet<NodeId>,
}

impl World {
    /// Founders and spares in these zones, numbered in this order, and keyspace 1, which is replicated everywhere.
    fn new(founders: &[&str], spares: &[&str]) -> World {
        World::at(Level::NEWEST, founders, spares)
    }

    fn at(level: Level, founders: &[&str], spares: &[&str]) -> World {
        let member = |(at, path): (usize, &&str)| Member {
            zone: zone(path),
            peer_address: format!("n{at}:1"),
            client_address: format!("n{at}:2"),
        };
        let (members, vnode_bits) = (founders.iter().enumerate().map(member).collect(), VnodeBits::new(4).unwrap());
        let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(1), name: "c".into(), vnode_bits, members };
        let mut state = initial_state(&bootstrap, level).unwrap();
        for path in spares {
            state.add_node(zone(path), "spare:1".into(), "spare:2".into());
        }
        let limits = Limits { learning_max: 4, ..Limits::default() };
        let mut world = World { state, driver: Driver::default(), limits, now_ms: 0, absent: BTreeSet::new() };
        world.create_keyspace("all", &[]).unwrap();
        world
    }

    fn apply(&mut self, entry: &Entry) -> Verdict {
        let epoch = Epoch { generation: 0, index: self.state.epoch().index + 1 };
        let (next, verdict) = apply(&self.state, epoch, entry);
        self.state = next;
        verdict
    }

    fn change(&mut self, change: TopologyChange) -> Verdict {
        self.apply(&Entry::Topology(change))
    }

    fn create_keyspace(&mut self, name: &str, copies: &[(&str, u32)]) -> Verdict {
        let keyspace = CreateKeyspace { name: name.into(), replication: factors(copies), if_not_exists: false };
        self.apply(&Entry::from(keyspace))
    }

    fn start_entry(&self, goal: &Goal) -> Result<Entry, Refusal> {
        let id = Uuid::from_u128(self.state.epoch().index.into());
        let proposal = plan(&self.state, goal, &Observations::new(), &self.limits)?;
        Ok(proposal.start(Plan { id, purpose: "a test".into(), ..Plan::default() }))
    }

    fn start(&mut self, goal: &Goal) {
        self.apply(&self.start_entry(goal).unwrap()).unwrap();
    }

    fn abort(&mut self) {
        self.change(TopologyChange::Abort { plan: self.state.topology().plan().unwrap().id }).unwrap();
    }

    /// Every node that answers is filled, and reconciled through 500 ms ago.
    fn observations(&self) -> Observations {
        let (ring, clock) = (self.state.ring(), Stamp(self.now_ms as i64 * 1_000));
        let progress = |vnode: Vnode| {
            let reconciled = Stamp(clock.0 - 500_000);
            (
                vnode,
                VnodeProgress { placement: ring.placement(vnode), is_filled: true, reconciled, awaits_backup: false },
            )
        };
        let observe = |node: NodeId| Observation {
            epoch: self.state.epoch(),
            clock,
            vnodes: observed_vnodes(&self.state, node).into_iter().map(progress).collect(),
            silent_ms: self.absent.iter().map(|node| (*node, self.now_ms)).collect(),
            ..Observation::default()
        };
        ring.members().filter(|node| !self.absent.contains(&node.id)).map(|node| (node.id, observe(node.id))).collect()
    }

    /// Lets a second pass, and returns the driver's decision on the edited observations.
    fn decide(&mut self, edit: impl FnOnce(&mut Observations)) -> Step {
        self.now_ms += 1_000;
        let mut observations = self.observations();
        edit(&mut observations);
        self.driver.step(&self.state, &observations, &self.limits, self.now_ms)
    }

    fn step_with(&mut self, edit: impl FnOnce(&mut Observations)) -> Step {
        let step = self.decide(edit);
        for entry in &step.entries {
            self.apply(entry).unwrap();
        }
        step
    }

    fn step(&mut self) -> Step {
        self.step_with(|_| {})
    }

    /// The entries of the other jobs: the voters follow the ring, and replicas are found equal after a loss.
    fn chores(&self) -> Vec<Entry> {
        let placements: BTreeMap<Vnode, u64> =
            self.state.ring().vnodes().zip(self.state.ring().placements().to_vec()).collect();
        let compared =
            self.state.schema().keyspaces().map(|it| Entry::Compared { keyspace: it.id, vnodes: placements.clone() });
        compared.chain([Entry::Voters(Voters::settled(self.state.wanted_voters(&self.absent)))]).collect()
    }

    fn run_until(&mut self, is_reached: impl Fn(&World) -> bool) {
        for _ in 0..200 {
            if is_reached(self) {
                return;
            }
            for entry in self.chores() {
                self.apply(&entry).unwrap();
            }
            self.step();
        }
        panic!("stuck: {:?}", self.step());
    }

    fn settle(&mut self) {
        self.run_until(|world| !Driver::has_work(&world.state));
    }

    fn count(&self, phase: Phase) -> usize {
        self.state.ring().vnodes().filter(|vnode| self.state.ring().phase(*vnode) == phase).count()
    }

    fn owned(&self, node: u32) -> usize {
        self.state.ring().vnodes().filter(|vnode| self.state.ring().owns(NodeId(node), *vnode)).count()
    }

    fn state_of(&self, node: u32) -> NodeState {
        self.state.ring().node(NodeId(node)).unwrap().state
    }

    fn copies(&self, keyspace: u32) -> usize {
        self.state.ring().replicas_of(self.state.schema().keyspace(KeyspaceId(keyspace)).unwrap(), Vnode(0)).len()
    }
}
