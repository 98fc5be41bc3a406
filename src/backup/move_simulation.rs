//! Simulates backups while the ring doubles, shrinks, gains a region from a backup and replaces a node. A restore to
//! every point in time must be possible, and must equal the writes up to that time.
//!
//! The metadata, the coverage of parts, the quorums and the demand for backups are the real code. A write reaches a
//! quorum at once and the other holders later. Streamed rows are not logged, former holders keep leftovers or drop
//! them, tombstones are purged once all holders have them, and a node that stops loses the end of its log.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::simulation::Random;
use super::{BackedUp, Chain, Coverage, Holding, RequiredRegions, check_regions};
use crate::metadata::{
    Birth, ClusterState, Entry, Epoch, Level, Member, Plan, PlanStart, Target, TopologyChange, apply, birth_at,
};
use crate::model::{CreateKeyspace, Keyspace, NodeId, Vnode, VnodeBits};
use crate::ring::{self, NodeState, Phase, Zone, assign, members_by_zone};

const SEEDS: u64 = 24;
const KEYS: u64 = 16;
const VNODES: u64 = 4;
/// How far the archived log of a node lags, in ticks.
const LAG: u64 = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// Any part of a present replica counts.
    TrustsEveryPart,
    /// The parts of former holders are read too.
    ReadsLeftovers,
    EndWithoutBackup,
    BackupBeforeLearn,
}

/// The tick of a write is its timestamp and its mutation ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    tick: u64,
    key: u64,
    deletes: bool,
}

impl Write {
    fn vnode(&self) -> Vnode {
        Vnode((self.key % VNODES) as u32)
    }
}

/// The writes whose value is visible, by key.
fn visible(writes: impl IntoIterator<Item = Write>) -> BTreeMap<u64, u64> {
    let newest: BTreeMap<u64, Write> = BTreeSet::from_iter(writes).into_iter().map(|it| (it.key, it)).collect();
    newest.into_iter().filter(|(_, write)| !write.deletes).map(|(key, write)| (key, write.tick)).collect()
}

#[derive(Default)]
struct Node {
    data: BTreeSet<Write>,
    /// With the tick at which each was logged.
    log: Vec<(u64, Write)>,
    /// The placement version under which it has copied each vnode.
    filled: BTreeMap<Vnode, u64>,
    stopped: Option<u64>,
}

struct Part {
    /// The length of the log at the snapshot.
    position: usize,
    data: BTreeSet<Write>,
    holding: Holding,
}

#[derive(Default)]
struct Backup {
    cut: Option<u64>,
    parts: BTreeMap<NodeId, Part>,
}

struct World {
    random: Random,
    fault: Fault,
    now: u64,
    state: ClusterState,
    keyspace: Keyspace,
    /// Every version of the metadata, with the tick from which it was in force.
    states: Vec<(u64, ClusterState)>,
    nodes: BTreeMap<NodeId, Node>,
    writes: Vec<Write>,
    /// Per vnode: all holders have had every write up to this tick.
    reconciled: [u64; VNODES as usize],
    running: Option<Backup>,
    backups: Vec<Backup>,
}

fn zone(region: &str, name: &str) -> Zone {
    Zone { region: region.to_owned(), name: name.to_owned() }
}

impl World {
    /// Nodes 1 to 3 serve in `us`. Nodes 4 to 6 are spares there, and 7 to 9 in `eu`.
    fn new(seed: u64, fault: Fault, copies: Option<u32>) -> World {
        let member = |name: &str| Member {
            zone: zone("us", name),
            peer_address: format!("{name}:1"),
            client_address: format!("{name}:2"),
        };
        let (vnode_bits, members) = (VnodeBits::new(2).unwrap(), ["a", "b", "c"].map(member).into());
        let born = Birth { cluster: Uuid::nil(), name: "s".to_owned(), vnode_bits, members };
        let replication = copies.map(|copies| ("us".to_owned(), copies)).into_iter().collect();
        let create = Entry::CreateKeyspace(CreateKeyspace { name: "ks".to_owned(), replication, if_not_exists: false });
        let mut state = apply(&birth_at(&born, Level::TWO).unwrap(), Epoch { generation: 0, index: 1 }, &create).0;
        for (region, name) in ["us", "eu"].into_iter().flat_map(|region| ["a", "b", "c"].map(|name| (region, name))) {
            state.add_node(zone(region, name), format!("{region}{name}:1"), format!("{region}{name}:2"));
        }
        World {
            random: Random(seed),
            fault,
            now: 0,
            keyspace: Keyspace::clone(state.keyspace_named("ks").unwrap()),
            states: vec![(0, state.clone())],
            nodes: (1..=9).map(|id| (NodeId(id), Node::default())).collect(),
            state,
            writes: Vec::new(),
            reconciled: Default::default(),
            running: None,
            backups: Vec::new(),
        }
    }

    fn change(&mut self, change: TopologyChange) {
        self.commit(&Entry::Topology(change));
    }

    fn commit(&mut self, entry: &Entry) {
        let epoch = Epoch { generation: 0, index: self.state.epoch().index + 1 };
        let (next, verdict) = apply(&self.state, epoch, entry);
        verdict.unwrap();
        self.state = next;
        self.states.push((self.now + 1, self.state.clone()));
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn holders(&self, vnode: Vnode) -> Vec<NodeId> {
        self.state.ring().holders_of(&self.keyspace, vnode).replicas.nodes.iter().map(|it| it.node).collect()
    }

    fn is_filled(&self, id: NodeId, vnode: Vnode) -> bool {
        let since = self.state.unfilled_since(id, (self.keyspace.id, vnode));
        since.is_none_or(|since| self.nodes[&id].filled.get(&vnode) >= Some(&since))
    }

    fn missing(&self, id: NodeId, vnode: Vnode) -> Vec<Write> {
        let recent = self.writes.iter().rev().take_while(|write| write.tick > self.reconciled[vnode.0 as usize]);
        recent.filter(|write| write.vnode() == vnode && !self.nodes[&id].data.contains(write)).copied().collect()
    }

    fn receive(&mut self, id: NodeId, write: Write) {
        let (now, node) = (self.now, self.node(id));
        node.data.insert(write);
        node.log.push((now, write));
    }

    /// One write, some catching up and purging, and a step of the running backup.
    fn tick(&mut self) {
        self.now += 1;
        let write = Write { tick: self.now, key: self.random.below(KEYS), deletes: self.random.below(3) == 0 };
        self.writes.push(write);
        let holders = self.state.ring().holders_of(&self.keyspace, write.vnode());
        let (all, can_skip) = (self.holders(write.vnode()), self.keyspace.replication.is_empty());
        let is_intact = all.iter().all(|id| self.is_filled(*id, write.vnode()));
        let skipped = all.get(self.random.below(6) as usize).filter(|_| can_skip && is_intact).copied();
        for id in all.into_iter().filter(|id| Some(*id) != skipped) {
            let is_learner = holders.phase == Phase::Learn && !holders.is_old(id);
            if self.is_filled(id, write.vnode()) && (!is_learner || self.random.below(2) == 0) {
                self.receive(id, write);
            }
        }
        let vnode = Vnode(self.random.below(VNODES) as u32);
        self.catch_up(vnode);
        self.back_up();
    }

    fn catch_up(&mut self, vnode: Vnode) {
        let holders = self.holders(vnode);
        let filled: Vec<NodeId> = holders.iter().copied().filter(|id| self.is_filled(*id, vnode)).collect();
        for id in &filled {
            self.missing(*id, vnode).into_iter().for_each(|write| self.receive(*id, write));
        }
        if filled.len() == holders.len() {
            self.reconciled[vnode.0 as usize] = self.now;
            for id in holders {
                let data = &mut self.node(id).data;
                let live = visible(data.iter().copied());
                data.retain(|write| write.vnode() != vnode || live.get(&write.key) == Some(&write.tick));
            }
        }
    }

    fn backed_up(&self, id: NodeId) -> BackedUp {
        let Some(newest) = self.backups.last() else { return BackedUp::Never };
        let without = || BackedUp::Without(Some(Holding::of(id, self.state_at(newest.cut.unwrap()))));
        newest.parts.get(&id).map_or_else(without, |part| BackedUp::With(part.holding.clone()))
    }

    fn back_up(&mut self) {
        let nodes: Vec<NodeId> = self.state.ring().data_nodes().map(|node| node.id).collect();
        let Some(mut backup) = self.running.take() else {
            let is_needed = || nodes.iter().any(|id| self.backed_up(*id).is_outdated(*id, &self.state));
            if self.backups.is_empty() || self.now.is_multiple_of(97) || is_needed() {
                self.running = Some(Backup::default());
            }
            return;
        };
        match backup.cut {
            None if nodes.iter().all(|id| backup.parts.contains_key(id)) => backup.cut = Some(self.now),
            None => {
                let id = nodes[self.random.below(nodes.len() as u64) as usize];
                let (data, holding) = (self.nodes[&id].data.clone(), Holding::of(id, &self.state));
                backup.parts.entry(id).or_insert(Part { position: self.nodes[&id].log.len(), data, holding });
            }
            Some(cut) if self.now > cut + LAG => {
                backup.parts.retain(|id, _| self.archived(*id) >= cut + LAG);
                return self.backups.extend(self.restore(&backup, cut).map(|_| backup));
            }
            Some(_) => {}
        }
        self.running = Some(backup);
    }

    /// The last tick of a node's archived log. The log is closed up to [`LAG`] before it.
    fn archived(&self, id: NodeId) -> u64 {
        self.nodes[&id].stopped.unwrap_or(self.now)
    }

    fn state_at(&self, tick: u64) -> &ClusterState {
        &self.states.iter().rev().find(|(since, _)| *since <= tick).unwrap().1
    }

    /// A part's data of one vnode, and its log up to a tick.
    fn copy(&self, (id, part): (NodeId, &Part), vnode: Vnode, end: u64) -> Vec<Write> {
        let logged = self.nodes[&id].log[part.position..].iter().take_while(|(tick, _)| *tick <= end);
        part.data.iter().chain(logged.map(|(_, write)| write)).filter(|it| it.vnode() == vnode).copied().collect()
    }

    /// The rows that a restore from `backup` yields, unless it is refused.
    fn restore(&self, backup: &Backup, at: u64) -> Option<BTreeMap<u64, u64>> {
        let state = self.state_at(at);
        let observed = backup.parts.values().filter(|_| self.fault != Fault::TrustsEveryPart).map(|part| {
            let mut holding = part.holding.clone();
            self.states.iter().filter(|(since, _)| *since <= at).for_each(|(_, state)| holding.observe(state));
            holding
        });
        let coverage: Coverage = observed.collect();
        let closed = backup.parts.keys().filter(|id| self.archived(**id) >= at + LAG);
        let present = closed.map(|id| (*id, Chain { pieces: 1 })).collect();
        check_regions(state, [&self.keyspace].into_iter(), (&present, &coverage), &RequiredRegions::default()).ok()?;
        let mut writes = Vec::new();
        for vnode in state.ring().vnodes() {
            let replicas = coverage.replicas(state, &self.keyspace, vnode);
            let is_read = |id: NodeId| replicas.contains(&(id, true)) || self.fault == Fault::ReadsLeftovers;
            for (id, part) in backup.parts.iter().filter(|(id, _)| is_read(**id)) {
                let end = self.nodes[id].stopped.map_or(u64::MAX, |stopped| stopped - LAG / 2);
                writes.extend(self.copy((*id, part), vnode, end.min(at + LAG)));
            }
        }
        Some(visible(writes.into_iter().filter(|write| write.tick <= at)))
    }

    /// Lets a learner or an heir copy a vnode, if it has a source. Its mutation IDs say nothing about reconciled writes.
    fn fill(&mut self, id: NodeId, vnode: Vnode) {
        let mut sources = self.holders(vnode).into_iter().filter(|other| self.is_filled(*other, vnode));
        let copied: Vec<Write> = if self.state.plan().is_some_and(|plan| !plan.seeded.is_empty()) {
            let slice = (self.keyspace.id, vnode);
            let is_usable = |part: &Part| match self.fault {
                Fault::BackupBeforeLearn => part.holding.has(slice) == Some(true),
                _ => part.holding.seeds(&self.state, slice),
            };
            let Some((from, part)) = self.backups.last().unwrap().parts.iter().find(|(_, it)| is_usable(it)) else {
                return;
            };
            self.copy((*from, part), vnode, self.now - LAG)
        } else {
            self.nodes[&sources.next().unwrap()].data.iter().filter(|write| write.vnode() == vnode).copied().collect()
        };
        let (placement, node) = (self.state.ring().placement(vnode), self.node(id));
        node.data.retain(|write| write.vnode() != vnode);
        node.data.extend(copied);
        node.filled.insert(vnode, placement);
    }

    /// Takes one vnode a step further, as the driver would.
    fn advance(&mut self, vnode: Vnode) {
        let (holders, ring) = (self.holders(vnode), self.state.ring());
        let vnodes = BTreeMap::from([(vnode, ring.placement(vnode))]);
        let awaits = |id: &NodeId| self.backed_up(*id).awaited(*id, &self.state).contains(&vnode);
        let phase = match (ring.phase(vnode), holders.iter().find(|id| !self.is_filled(**id, vnode))) {
            (_, Some(learner)) => return self.fill(*learner, vnode),
            (Phase::Pending, _) if !self.state.names_tell((self.keyspace.id, vnode)) => {
                return self.commit(&Entry::Compared { keyspace: self.keyspace.id, vnodes });
            }
            (Phase::Pending, _) => Phase::Learn,
            (Phase::Learn, _) => Phase::Joint,
            (Phase::Joint, _) if self.fault == Fault::EndWithoutBackup || !holders.iter().any(awaits) => Phase::Done,
            (Phase::Joint | Phase::Done, _) => return,
        };
        if phase == Phase::Done {
            self.tick();
            self.catch_up(vnode);
        }
        self.change(TopologyChange::Advance { phase, vnodes });
        let remaining = self.holders(vnode);
        for id in holders.into_iter().filter(|id| !remaining.contains(id)) {
            if self.random.below(2) == 0 {
                self.node(id).data.retain(|write| write.vnode() != vnode);
            }
        }
    }

    /// Runs a plan that gives the ring to these nodes. The retiring ones stop as soon as it ends.
    fn run_plan(&mut self, nodes: &[u32], plan: Plan, abort_after: Option<u64>) {
        let ring = self.state.ring();
        let serving = nodes.iter().map(|id| ring.node(NodeId(*id)).unwrap().clone());
        let serving: Vec<_> = serving.map(|node| ring::Node { state: NodeState::Serving, ..node }).collect();
        let owners = assign(&members_by_zone(serving.iter()), ring.owners(), ring.vnode_bits());
        let (id, retiring, began) = (Uuid::from_u128(self.now.into()), plan.retiring.clone(), self.now);
        let target = Target { owners, ..Target::default() };
        let start = PlanStart { plan: Plan { id, ..plan }, target, ring_version: ring.version() };
        self.change(TopologyChange::Start(Box::new(start)));
        while self.state.plan().is_some() {
            assert!(self.now < began + 2_000, "the plan does not end");
            self.tick();
            let vnode = Vnode(self.random.below(VNODES) as u32);
            if abort_after.is_some_and(|ticks| self.now >= began + ticks) {
                self.change(TopologyChange::Abort { plan: id });
            } else if self.state.ring().vnodes().all(|vnode| self.state.ring().phase(vnode) == Phase::Done) {
                self.change(TopologyChange::Finish { plan: id });
            } else {
                self.advance(vnode);
            }
        }
        let now = self.now;
        retiring.into_iter().for_each(|id| self.node(id).stopped = Some(now));
    }

    fn idle(&mut self, ticks: u64) {
        (0..ticks).for_each(|_| self.tick());
    }

    /// A node dies, and a spare takes its place.
    fn replace(&mut self, dead: NodeId, spare: NodeId) {
        self.state.ring().vnodes().for_each(|vnode| self.catch_up(vnode));
        self.node(dead).stopped = Some(self.now);
        self.change(TopologyChange::Remove { node: dead, spare: Some(spare) });
        for vnode in self.state.ring().vnodes() {
            self.idle(5);
            self.fill(spare, vnode);
            let vnodes = BTreeMap::from([(vnode, self.state.ring().placement(vnode))]);
            self.change(TopologyChange::Filled { node: spare, vnodes });
        }
    }

    /// Compares every replica and every restore with the writes.
    fn check(&mut self) -> Result<(), String> {
        self.idle(3 * LAG);
        let model = |at: u64| visible(self.writes.iter().copied().filter(|write| write.tick <= at));
        for at in self.backups[0].cut.unwrap()..self.now - LAG {
            let mut bases = self.backups.iter().rev().filter(|backup| backup.cut <= Some(at));
            let restored = self.restore(bases.next().unwrap(), at).ok_or(format!("{at} cannot be restored"))?;
            // An operator may name an older backup.
            let older = bases.take(3).filter_map(|backup| self.restore(backup, at));
            if older.chain([restored]).any(|rows| rows != model(at)) {
                return Err(format!("a restore to {at} differs"));
            }
        }
        let expected = model(self.now);
        for vnode in self.state.ring().vnodes() {
            self.catch_up(vnode);
            for id in self.holders(vnode) {
                let found = visible(self.nodes[&id].data.iter().copied());
                if (0..KEYS).any(|key| key % VNODES == u64::from(vnode.0) && found.get(&key) != expected.get(&key)) {
                    return Err(format!("replica {id} differs"));
                }
            }
        }
        Ok(())
    }
}

fn trial(seed: u64, fault: Fault) -> Result<(), String> {
    let copies = [None, Some(1), None, Some(2)][seed as usize % 4];
    let mut world = World::new(seed, fault, copies);
    world.idle(60);
    let abort_after = Some(world.random.below(80));
    world.run_plan(&[1, 2, 3, 4, 5, 6], Plan::default(), abort_after);
    world.run_plan(&[1, 2, 3, 4, 5, 6], Plan::default(), None);
    world.idle(40);
    // The founders vote, so they become spares.
    world.run_plan(&[4, 5, 6], Plan::default(), None);
    world.idle(seed % 50);
    if seed % 4 == 2 {
        world.idle(60);
        world.replace(NodeId(4), NodeId(1));
    } else {
        world.run_plan(&[1, 2, 3], Plan { retiring: [4, 5, 6].map(NodeId).into(), ..Plan::default() }, None);
    }
    if seed.is_multiple_of(4) {
        world.run_plan(&[1, 2, 3, 7, 8, 9], Plan { seeded: ["eu".to_owned()].into(), ..Plan::default() }, None);
    }
    world.check()
}

#[test]
fn every_time_within_and_after_a_move_is_restored_exactly() {
    for seed in 0..SEEDS {
        assert_eq!(trial(seed, Fault::None), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_simulation_finds_the_planted_faults_of_moves() {
    for (fault, symptom) in [
        (Fault::TrustsEveryPart, "a restore to"),
        (Fault::ReadsLeftovers, "a restore to"),
        (Fault::EndWithoutBackup, "cannot be restored"),
        (Fault::BackupBeforeLearn, "differs"),
    ] {
        let is_found = (0..SEEDS).any(|seed| trial(seed, fault).is_err_and(|error| error.contains(symptom)));
        assert!(is_found, "{fault:?} was not found");
    }
}
