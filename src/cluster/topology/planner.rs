//! Turns a goal into a plan: the target layout, what it moves, and how long that takes.
//!
//! Each zone is balanced over the nodes that remain in it, with as few moves as possible ([`assign`]). The plan is then
//! applied to a copy of the state, so a proposal is refused for the same reasons as its entry would be.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{ClusterState, Entry, Plan, PlanStart, Reason, Refusal, Target, TopologyChange, apply};
use trefoil_meta::ring::{Factors, NodeState, Owners, Replicas, Ring, Zone, assign};
use trefoil_model::{KeyspaceId, NodeId, Vnode};
use uuid::Uuid;

use super::{Limits, Observations};

/// A purpose lists at most this many nodes or names of each kind.
const LISTED_MAX: usize = 4;

/// The change that an operator asks for. The default only balances each zone over its present nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Goal {
    /// Spares that get vnodes. A spare in a new zone or region adds that zone.
    pub add: BTreeSet<NodeId>,
    /// Nodes that give up all vnodes. Together with `add` they must leave a node in every zone.
    pub remove: BTreeSet<NodeId>,
    /// Zones whose nodes all give up their vnodes. Keyspaces stop naming a region that loses all its zones.
    pub remove_zones: BTreeSet<Zone>,
    /// Whether the nodes that are removed become Gone. Otherwise they become spares, and keep their IDs.
    pub retire: bool,
    /// New replication, by keyspace.
    pub replication: BTreeMap<KeyspaceId, Factors>,
}

/// A plan that has not been started, with its cost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The layout afterwards.
    pub target: Target,
    /// The nodes that are Gone afterwards.
    pub retiring: BTreeSet<NodeId>,
    /// The [`Ring::version`] that the proposal was computed for.
    pub ring_version: u64,
    /// How many vnodes change their replicas.
    pub vnodes: u32,
    /// The bytes that are copied, as far as sizes were observed.
    pub bytes: u64,
    /// The estimated duration.
    pub seconds: u64,
    /// The effect on each node that owns vnodes before or afterwards.
    pub nodes: BTreeMap<NodeId, NodeChange>,
    /// The keyspaces whose number of copies changes, with the number before and afterwards.
    pub copies: BTreeMap<KeyspaceId, (u32, u32)>,
}

/// The effect of a plan on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeChange {
    /// The number of vnodes that the node owns before the plan.
    pub vnodes_before: u32,
    /// The number of vnodes that the node owns afterwards.
    pub vnodes_after: u32,
    /// The bytes that the node receives.
    pub bytes_in: u64,
    /// The bytes that the node frees when the plan ends.
    pub bytes_out: u64,
    /// The bytes that the node sends.
    pub bytes_sent: u64,
    /// The node's bytes, before or afterwards, in the vnodes that move. A backup may have to upload them all.
    pub bytes_moving: u64,
}

impl Goal {
    /// Describes the goal in a few words.
    pub fn purpose(&self, state: &ClusterState) -> String {
        let part = |verb: &str, noun: &str, names: Vec<String>| match names.len() {
            0 => None,
            1 => Some(format!("{verb} {noun} {}", names[0])),
            2..=LISTED_MAX => Some(format!("{verb} {noun}s {}", names.join(", "))),
            count => Some(format!("{verb} {count} {noun}s")),
        };
        let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0.to_string()).collect();
        let keyspaces = self.replication.keys().filter_map(|id| Some(state.schema().keyspace(*id)?.name.clone()));

        let parts = [
            part("add", "node", ids(&self.add)),
            part(if self.retire { "retire" } else { "empty" }, "node", ids(&self.remove)),
            part("remove", "zone", self.remove_zones.iter().map(ToString::to_string).collect()),
            part("change the replication of", "keyspace", keyspaces.collect()),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        if parts.is_empty() { "balance the ring".to_owned() } else { parts.join("; ") }
    }
}

impl Proposal {
    /// Whether the ring already is as the goal asks.
    pub fn is_empty(&self) -> bool {
        self.vnodes == 0 && self.retiring.is_empty() && self.target.replication.is_empty()
    }

    /// The entry that starts the plan. The proposal determines `plan.retiring`.
    pub fn start(&self, plan: Plan) -> Entry {
        let plan = Plan { retiring: self.retiring.clone(), ..plan };
        let start = PlanStart { plan, target: self.target.clone(), ring_version: self.ring_version };
        Entry::Topology(TopologyChange::Start(Box::new(start)))
    }
}

/// Plans `goal`. Without observations the proposal has no sizes, and disks are not checked.
pub fn plan(
    state: &ClusterState,
    goal: &Goal,
    observations: &Observations,
    limits: &Limits,
) -> Result<Proposal, Refusal> {
    state.topology().no_plan("plan")?;

    let ring = state.ring();
    let in_removed_zones = ring.data_nodes().filter(|node| goal.remove_zones.contains(&node.zone));
    let removed: BTreeSet<NodeId> = in_removed_zones.map(|node| node.id).chain(goal.remove.iter().copied()).collect();
    let owners = assign(&members(ring, goal, &removed)?, ring.owners(), ring.vnode_bits());
    let mut proposal = Proposal {
        target: Target { replication: replication(state, goal, &owners)?, owners },
        retiring: if goal.retire { removed } else { BTreeSet::new() },
        ring_version: ring.version(),
        vnodes: 0,
        bytes: 0,
        seconds: 0,
        nodes: BTreeMap::new(),
        copies: BTreeMap::new(),
    };

    // Any ID will do but that of the last plan, which would make this a repeated entry.
    let id = Uuid::from_u128(!state.topology().ended_plan().map_or(0, |ended| ended.plan.id.as_u128()));
    let (started, verdict) = apply(state, state.epoch(), &proposal.start(Plan { id, ..Plan::default() }));
    verdict?;

    measure(&mut proposal, &started, observations, limits);
    check_disks(&proposal, observations, limits)?;
    Ok(proposal)
}

/// The nodes of each zone after the plan.
fn members(ring: &Ring, goal: &Goal, removed: &BTreeSet<NodeId>) -> Result<BTreeMap<Zone, Vec<NodeId>>, Refusal> {
    let refuse = |subject: String, explanation: &str| Err(Refusal::new(Reason::BadMembers, subject, explanation));
    for id in goal.add.iter().chain(removed) {
        let explanation = match ring.node(*id) {
            None => "no such node; see `trefoil node list`",
            Some(node) if node.state == NodeState::Down => "it is down; use `trefoil node replace` or `remove`",
            Some(node) if node.state == NodeState::Gone => "it has left the cluster; see `trefoil node list`",
            Some(_) if ring.witness() == Some(*id) => "it is the witness, which holds no data",
            Some(node) if goal.add.contains(id) && (removed.contains(id) || goal.remove_zones.contains(&node.zone)) => {
                "it cannot be both added and removed"
            }
            Some(_) => continue,
        };
        return refuse(format!("node {}", id.0), explanation);
    }
    if let Some(zone) = goal.remove_zones.iter().find(|zone| !ring.owners().contains_key(zone)) {
        return refuse(format!("zone {}", zone.to_string().escape_debug()), "no zone of this name holds data");
    }

    let mut members: BTreeMap<Zone, Vec<NodeId>> = BTreeMap::new();
    // An owner that is down stays, so that the entry is refused with its name.
    let owners: BTreeSet<NodeId> = ring.owners().values().flatten().copied().collect();
    for node in ring.nodes().filter(|node| owners.contains(&node.id) || goal.add.contains(&node.id)) {
        if !removed.contains(&node.id) {
            members.entry(node.zone.clone()).or_default().push(node.id);
        }
    }

    let is_emptied = |zone: &&Zone| !members.contains_key(*zone) && !goal.remove_zones.contains(*zone);
    if let Some(zone) = ring.owners().keys().find(is_emptied) {
        let explanation = "it would have no node left, but each zone holds its own replica; add a spare of that zone in \
                           the same plan, or remove the zone itself";
        return refuse(format!("zone {zone}"), explanation);
    }
    if members.is_empty() {
        return refuse("plan".to_owned(), "no zone would be left; keep at least one");
    }
    match members.iter().find(|(_, nodes)| nodes.len() > ring.placements().len()) {
        Some((zone, _)) => {
            let vnodes = ring.placements().len();
            refuse(format!("zone {zone}"), &format!("it would have more nodes than the {vnodes} vnodes; add fewer"))
        }
        None => Ok(members),
    }
}

/// The replication that changes: as the goal asks, because a region is removed, or because a factor gets its zones.
fn replication(state: &ClusterState, goal: &Goal, owners: &Owners) -> Result<BTreeMap<KeyspaceId, Factors>, Refusal> {
    if let Some(id) = goal.replication.keys().find(|id| state.schema().keyspace(**id).is_none()) {
        return Err(Refusal::new(Reason::UnknownKeyspace, format!("keyspace {}", id.0), "no such keyspace"));
    }

    let zones_in = |region: &str| owners.keys().filter(|zone| zone.region == region).count() as u32;
    let mut changed = BTreeMap::new();
    for keyspace in state.schema().keyspaces() {
        let refuse =
            |explanation| Err(Refusal::new(Reason::BadCopies, format!("keyspace {}", keyspace.name), explanation));

        let mut factors = keyspace.replication.clone();
        factors.retain(|region, _| zones_in(region) > 0);
        if let Some(asked) = goal.replication.get(&keyspace.id) {
            factors = asked.clone();
        } else if factors.is_empty() && !keyspace.replication.is_empty() {
            return refuse("it would have no replica left; give it one in another region, or drop it".to_owned());
        } else if let Some((region, copies)) = factors.iter().find(|(region, copies)| **copies > zones_in(region)) {
            return refuse(format!(
                "it has {copies} replicas in region {region}, each in its own zone, but only {} would be left; lower \
                 its replication first with ALTER KEYSPACE",
                zones_in(region)
            ));
        }

        for (region, asked) in state.unmet_factors(keyspace) {
            let Some(factor) = factors.get_mut(&region).filter(|factor| **factor == keyspace.replication[&region])
            else {
                continue;
            };
            *factor = asked.min(zones_in(&region));

            let is_shared = |(zone, nodes): (&Zone, &Vec<NodeId>)| {
                zone.region == region && nodes.windows(2).any(|pair| pair[0] != pair[1])
            };
            if *factor < asked && owners.iter().any(is_shared) && !state.ring().owners().iter().any(is_shared) {
                return refuse(format!(
                    "it has asked for {asked} replicas in region {region}, but would keep {factor}, because each \
                     needs its own zone; add nodes in other zones first, or lower its replication with ALTER KEYSPACE"
                ));
            }
        }

        if factors != keyspace.replication {
            changed.insert(keyspace.id, factors);
        }
    }
    Ok(changed)
}

/// Fills in the cost of a proposal, given the state in which it has just started.
fn measure(proposal: &mut Proposal, started: &ClusterState, observations: &Observations, limits: &Limits) {
    let ring = started.ring();
    let nodes = &mut proposal.nodes;
    for id in ring.owners().values().flatten() {
        nodes.entry(*id).or_default().vnodes_before += 1;
    }
    for id in ring.target_owners().values().flatten() {
        nodes.entry(*id).or_default().vnodes_after += 1;
    }

    let affected: Vec<Vnode> = ring.vnodes().filter(|vnode| started.is_affected(*vnode)).collect();
    for (keyspace, vnode) in
        started.schema().keyspaces().flat_map(|keyspace| affected.iter().map(move |it| (keyspace, *it)))
    {
        let old = ring.old_replicas_of(keyspace, vnode);
        let new = ring.new_replicas_of(keyspace, vnode);
        let size_on = |node: NodeId| observations.get(&node)?.bytes.get(&(keyspace.id, vnode)).copied();
        let size = old.nodes.iter().filter_map(|replica| size_on(replica.node)).max().unwrap_or(0);
        for replica in old.nodes.iter().chain(&new.nodes) {
            let node = nodes.entry(replica.node).or_default();
            if !old.contains(replica.node) {
                node.bytes_in = node.bytes_in.saturating_add(size);
            } else if !new.contains(replica.node) {
                node.bytes_out = node.bytes_out.saturating_add(size_on(replica.node).unwrap_or(size));
            }
        }

        let holders: BTreeSet<NodeId> = old.nodes.iter().chain(&new.nodes).map(|replica| replica.node).collect();
        for holder in holders {
            let node = nodes.entry(holder).or_default();
            node.bytes_moving = node.bytes_moving.saturating_add(size);

            let senders = if old.contains(holder) { Vec::new() } else { senders(ring, &old, holder) };
            for sender in &senders {
                let node = nodes.entry(*sender).or_default();
                node.bytes_sent = node.bytes_sent.saturating_add(size / senders.len() as u64);
            }
        }
        if old.len() != new.len() {
            proposal.copies.insert(keyspace.id, (old.len() as u32, new.len() as u32));
        }
    }

    let received = || nodes.values().map(|node| node.bytes_in);
    proposal.vnodes = affected.len() as u32;
    proposal.bytes = received().fold(0, u64::saturating_add);
    // Nodes work in parallel, and only the last barrier does not overlap with copying.
    let most_bytes = nodes.values().map(|node| node.bytes_in.max(node.bytes_sent)).max().unwrap_or(0);
    let copying_s = most_bytes.div_ceil(limits.stream_bytes_per_s.max(1));
    proposal.seconds = if affected.is_empty() { 0 } else { copying_s.saturating_add(limits.barrier_s) };
}

/// The `old` replicas among which a new holder chooses its source: those in its zone, or else in its region, or all.
fn senders(ring: &Ring, old: &Replicas, receiver: NodeId) -> Vec<NodeId> {
    let zone = |node: NodeId| ring.node(node).map(|node| &node.zone);
    let distance = |node: NodeId| (zone(node) != zone(receiver), ring.region_of(node) != ring.region_of(receiver));

    let all = || old.nodes.iter().map(|replica| replica.node);
    let nearest = all().map(distance).min();
    all().filter(|node| Some(distance(*node)) == nearest).collect()
}

/// Refuses a plan that would fill a disk beyond the limit. A node frees space only when the plan ends, so its peak is
/// its present use plus all that it receives.
fn check_disks(proposal: &Proposal, observations: &Observations, limits: &Limits) -> Result<(), Refusal> {
    for (id, change) in proposal.nodes.iter().filter(|(_, change)| change.bytes_in > 0) {
        let Some(disk) = observations.get(id).filter(|disk| disk.disk_total > 0) else { continue };
        let peak = u128::from(disk.disk_total.saturating_sub(disk.disk_free)) + u128::from(change.bytes_in);
        let percent = (peak * 100).div_ceil(u128::from(disk.disk_total));
        if percent > u128::from(limits.disk_percent_max) {
            let explanation = format!(
                "receiving {} MiB would fill its disk to {percent} %, above topology.disk_percent_max of {}; free \
                 space there, or give its zone more nodes",
                change.bytes_in.div_ceil(1 << 20),
                limits.disk_percent_max
            );
            return Err(Refusal::new(Reason::TooMany, format!("node {}", id.0), explanation));
        }
    }
    Ok(())
}
