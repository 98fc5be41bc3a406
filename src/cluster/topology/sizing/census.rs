//! Compares the members of each zone with its declared size. Any node can do that, from its own view of liveness.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use trefoil_meta::metadata::{ClusterState, DeclaredSize};
use trefoil_meta::ring::copysets::partners_to_remove;
use trefoil_meta::ring::{NodeState, Zone};
use trefoil_model::NodeId;
use trefoil_model::cold::ColdSort;

use crate::topology::{Driver, Goal};

/// The members of all zones that have a declared size.
#[derive(Debug)]
pub struct Census<'a> {
    state: &'a ClusterState,
    /// The zones, in ascending order.
    pub zones: Vec<ZoneCensus<'a>>,
    /// The nodes with data that are not alive, in any region.
    absent: Vec<NodeId>,
}

/// The members of one zone. A node is *unwanted* if the declared size does not permit it to hold data.
#[derive(Debug)]
pub struct ZoneCensus<'a> {
    /// The zone.
    pub zone: &'a Zone,
    /// Its declared size.
    pub size: &'a DeclaredSize,
    /// The nodes with data, alive or not, except the unwanted ones.
    nodes: Vec<NodeId>,
    unwanted_nodes: Vec<NodeId>,
    /// How many nodes with data are not alive.
    absent: usize,
    /// How many of those are unwanted.
    absent_unwanted: usize,
    /// The live spares that are neither parked nor unwanted, with voters first.
    spares: Vec<NodeId>,
    unwanted_spares: Vec<NodeId>,
    /// The parked spares that are alive, except those that are about to be unparked.
    pub removable: Vec<NodeId>,
    /// The parked spares that are alive and not unwanted.
    reusable: Vec<NodeId>,
    is_balanced: bool,
}

/// Why the ring cannot approach its declared size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// A node with data is not alive.
    Unreachable(NodeId),
    /// A zone lacks so many running machines.
    Machines(Zone, usize),
    /// A surplus spare votes, because the cluster has too few zones.
    Voter(NodeId),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Unreachable(NodeId(id)) => {
                write!(f, "node {id} is unreachable; nothing is resized until it returns or is replaced")
            }
            Obstacle::Machines(zone, 1) => {
                write!(f, "zone {zone} needs 1 more machine; join one, or start a parked one")
            }
            Obstacle::Machines(zone, count) => {
                write!(f, "zone {zone} needs {count} more machines; join them, or start parked ones")
            }
            Obstacle::Voter(NodeId(id)) => {
                write!(f, "spare node {id} cannot be parked while it votes in the metadata log; ask for one more spare")
            }
        }
    }
}

impl<'a> Census<'a> {
    /// Counts the members, of which those in `alive` are running.
    pub fn take(state: &'a ClusterState, alive: &BTreeSet<NodeId>) -> Census<'a> {
        let sizes = state.sizing().regions();
        let zones = state.ring().owners().keys();
        let zones = zones.filter_map(|zone| Some(ZoneCensus::take(state, alive, zone, sizes.get(&zone.region)?)));
        let absent = state.ring().data_nodes().map(|node| node.id).filter(|node| !alive.contains(node));
        Census { state, zones: zones.collect(), absent: absent.collect() }
    }

    /// Whether every zone is as declared, and no plan or replacement is unfinished.
    pub fn is_met(&self) -> bool {
        !Driver::has_work(self.state) && self.zones.iter().all(ZoneCensus::is_met)
    }

    /// What the cluster needs from outside. Empty if it can proceed by itself.
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let mut obstacles: Vec<Obstacle> = self.absent.iter().copied().map(Obstacle::Unreachable).collect();
        for zone in &self.zones {
            let missing = zone.missing_spares().saturating_sub(zone.reusable.len());
            obstacles.extend((missing > 0).then(|| Obstacle::Machines(zone.zone.clone(), missing)));

            let voters = zone.surplus_spares().filter(|node| self.state.voter_sets().includes(*node));
            obstacles.extend(voters.map(Obstacle::Voter));
        }
        obstacles
    }

    /// The next plan, if the ring is at rest and a region can reach its size. Also returns how long it must settle.
    ///
    /// A region changes only once all its zones can, so that they stay equal and aligned.
    pub(super) fn goal(&self) -> Option<(Goal, u32)> {
        if Driver::has_work(self.state) || !self.absent.is_empty() {
            return None;
        }

        let lacks_nodes = |zone: &&ZoneCensus| zone.missing_nodes() > zone.spares.len();
        let blocked: BTreeSet<&String> = self.zones.iter().filter(lacks_nodes).map(|it| &it.zone.region).collect();
        let mut goal = Goal::default();
        let mut settle_s = None;
        for zone in self.zones.iter().filter(|it| !it.has_its_nodes() && !blocked.contains(&it.zone.region)) {
            goal.add.extend(zone.spares.iter().take(zone.missing_nodes()));
            goal.remove.extend(zone.unwanted_nodes.iter().copied().chain(zone.surplus_nodes(self.state)));
            settle_s = settle_s.max(Some(zone.size.settle_s));
        }
        Some((goal, settle_s?))
    }

    /// Whether the running plan leads away from the size of some zone.
    pub(super) fn opposes_plan(&self) -> bool {
        let ring = self.state.ring();
        self.zones.iter().any(|zone| {
            let [before, after] = [ring.owners(), ring.target_owners()]
                .map(|owners| owners.get(zone.zone).into_iter().flatten().copied().collect::<BTreeSet<NodeId>>());
            let per_zone = zone.size.per_zone as usize;
            let is_needed = |node: &NodeId| after.len() < per_zone && zone.nodes.contains(node);
            let is_needless = |node: &NodeId| after.len() > per_zone || zone.unwanted_nodes.contains(node);
            before.difference(&after).any(is_needed) || after.difference(&before).any(is_needless)
        })
    }
}

impl<'a> ZoneCensus<'a> {
    fn take(state: &ClusterState, alive: &BTreeSet<NodeId>, zone: &'a Zone, size: &'a DeclaredSize) -> ZoneCensus<'a> {
        let ring = state.ring();
        let mut shares: BTreeMap<NodeId, usize> = BTreeMap::new();
        for owner in ring.owners().get(zone).into_iter().flatten() {
            *shares.entry(*owner).or_default() += 1;
        }
        let fewest = shares.values().min().copied().unwrap_or(0);

        let mut census = ZoneCensus {
            zone,
            size,
            nodes: Vec::new(),
            unwanted_nodes: Vec::new(),
            absent: 0,
            absent_unwanted: 0,
            spares: Vec::new(),
            unwanted_spares: Vec::new(),
            removable: Vec::new(),
            reusable: Vec::new(),
            is_balanced: shares.values().all(|share| *share <= fewest + 1),
        };
        for node in ring.members().filter(|node| node.zone == *zone && ring.witness() != Some(node.id)) {
            let is_alive = alive.contains(&node.id);
            let is_wanted = size.permits(node);
            if node.state != NodeState::Joining {
                census.absent += usize::from(!is_alive);
                census.absent_unwanted += usize::from(!is_alive && !is_wanted);
                (if is_wanted { &mut census.nodes } else { &mut census.unwanted_nodes }).push(node.id);
            } else if is_alive && state.sizing().parked().contains(&node.id) {
                census.removable.push(node.id);
                census.reusable.extend(is_wanted.then_some(node.id));
            } else if is_alive {
                (if is_wanted { &mut census.spares } else { &mut census.unwanted_spares }).push(node.id);
            }
        }

        census.spares.cold_sort_by_key(|node| (!state.voter_sets().includes(*node), *node));
        let recalled: Vec<NodeId> = census.recalled_spares().collect();
        census.removable.retain(|node| !recalled.contains(node));
        census
    }

    /// How many machines should run, not counting removable ones. It falls only after a node has given up its data.
    pub fn machines_wanted(&self) -> usize {
        self.node_count() + self.nodes_to_add() + self.size.spares as usize
    }

    /// The number of nodes with data, including those that are joining, leaving or unreachable.
    pub fn node_count(&self) -> usize {
        self.nodes.len() + self.unwanted_nodes.len()
    }

    /// The number of live spares that are not parked.
    pub fn spare_count(&self) -> usize {
        self.spares.len() + self.unwanted_spares.len()
    }

    /// Whether a machine beyond the declared size is not removable yet.
    pub fn has_surplus(&self) -> bool {
        self.nodes.len() > self.size.per_zone as usize
            || !self.unwanted_nodes.is_empty()
            || !self.unwanted_spares.is_empty()
            || self.spares.len() > self.needed_spares()
    }

    fn is_met(&self) -> bool {
        self.has_its_nodes() && self.absent == 0 && self.missing_spares() == 0 && !self.has_surplus()
    }

    fn has_its_nodes(&self) -> bool {
        self.nodes.len() == self.size.per_zone as usize && self.unwanted_nodes.is_empty() && self.is_balanced
    }

    fn missing_nodes(&self) -> usize {
        (self.size.per_zone as usize).saturating_sub(self.nodes.len())
    }

    /// The missing nodes, except those that will come as replacements of unwanted ones.
    fn nodes_to_add(&self) -> usize {
        self.missing_nodes().saturating_sub(self.absent_unwanted)
    }

    /// The declared spares, those for growth, and one for each node that may have to be replaced.
    fn needed_spares(&self) -> usize {
        self.size.spares as usize + self.nodes_to_add() + self.absent
    }

    /// An unwanted spare can still replace a dead node.
    fn missing_spares(&self) -> usize {
        self.needed_spares().saturating_sub(self.spares.len() + self.unwanted_spares.len().min(self.absent))
    }

    /// The spares to park. A zone with an unreachable node keeps them all.
    pub(super) fn surplus_spares(&self) -> impl Iterator<Item = NodeId> {
        let surplus = self.spares.iter().skip(self.needed_spares()).chain(&self.unwanted_spares);
        surplus.copied().filter(|_| self.absent == 0)
    }

    /// The parked spares to unpark.
    pub(super) fn recalled_spares(&self) -> impl Iterator<Item = NodeId> {
        self.reusable.iter().take(self.missing_spares()).copied()
    }

    /// The nodes beyond the declared number, chosen such that the zones stay aligned.
    fn surplus_nodes(&self, state: &ClusterState) -> Vec<NodeId> {
        let surplus = self.nodes.len().saturating_sub(self.size.per_zone as usize);
        let choose = |count: usize| {
            let partners = partners_to_remove(state.ring().owners(), count).into_iter();
            let chosen: Vec<NodeId> = partners.filter(|node| self.nodes.contains(node)).take(surplus).collect();
            (chosen.len() == surplus).then_some(chosen)
        };
        // Some of the partners may be unwanted nodes, which leave anyway.
        (surplus..=self.node_count()).find_map(choose).unwrap_or_default()
    }
}
