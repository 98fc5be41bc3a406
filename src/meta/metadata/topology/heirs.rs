//! Applies the entries that remove dead nodes and give their vnodes to heirs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::{KeyspaceId, NodeId, Vnode};

use super::{Heir, Topology, TopologyEditor, enter};
use crate::metadata::change_streams::losses::Lost;
use crate::metadata::{Applied, Reason, Refusal, Verdict};
use crate::ring::{Factors, Node, NodeState, Owners, Phase, Replicas, Ring};

impl Topology {
    /// Whether a node that is down has no vnodes left, and all its heirs are filled.
    pub(in crate::metadata) fn is_succeeded(&self, ring: &Ring, node: NodeId) -> bool {
        !is_listed_as_owner(ring, node) && self.heirs().all(|(_, _, heir)| heir.of != node)
    }
}

impl TopologyEditor<'_> {
    /// Declares a node down and returns its moving vnodes to Pending. It keeps its vnodes until heirs are named.
    pub(in crate::metadata) fn declare_down(&mut self, node: NodeId) {
        if !self.ring.is_member(node) {
            return;
        }

        self.record_loss(Lost::Node(node), &self.vnodes_of(node));
        self.edit_ring(|layout| {
            layout.nodes.entry(node).and_modify(|node| node.state = NodeState::Down);
            layout.witness = layout.witness.filter(|witness| *witness != node);
        });

        if let Some(plan) = &mut self.topology_mut().plan {
            plan.retiring.remove(&node);
        }
        self.loads.excuse(|pending| pending == node);
        self.loads.forget_finished_catch_ups(self.schema);
    }

    /// For a forced recovery: advances the vnodes in Joint of which only new replicas survive in some keyspace, unless
    /// only old ones survive in another. A vnode in Learn may not be copied yet.
    pub(in crate::metadata) fn keep_last_copies(&mut self, survivors: &BTreeSet<NodeId>) {
        let ring = Arc::clone(self.ring);
        let survives = |side: Replicas| side.nodes.iter().any(|replica| survivors.contains(&replica.node));

        let mut vnodes = BTreeSet::new();
        for vnode in ring.vnodes().filter(|vnode| ring.phase(*vnode) == Phase::Joint) {
            let mut needs_new = false;
            let mut needs_old = false;
            for keyspace in self.schema.keyspaces() {
                let has_old = survives(ring.old_replicas_of(keyspace, vnode));
                let has_new = survives(ring.new_replicas_of(keyspace, vnode));
                needs_new |= has_new && !has_old;
                needs_old |= has_old && !has_new;
            }
            if needs_new && !needs_old {
                vnodes.insert(vnode);
            }
        }

        self.edit_ring(|layout| {
            for vnode in &vnodes {
                enter(layout, *vnode, Phase::Done);
            }
        });
        self.record_loss(Lost::Several, &vnodes);
    }

    fn vnodes_of(&self, node: NodeId) -> BTreeSet<Vnode> {
        self.ring.vnodes().filter(|vnode| self.ring.owns(node, *vnode)).collect()
    }

    fn known_node(&self, id: NodeId) -> Result<Node, Refusal> {
        let unknown =
            || Refusal::new(Reason::UnknownNode, format!("node {}", id.0), "no such node; see `trefoil node list`");
        self.ring.node(id).cloned().ok_or_else(unknown)
    }

    fn no_restore(&self, subject: &str) -> Result<(), Refusal> {
        if self.loads.closed().is_empty() {
            return Ok(());
        }
        Err(Refusal::new(Reason::InUse, subject, "a restore is running; wait until its tables open, or abort it"))
    }

    pub(super) fn remove_node(&mut self, id: NodeId, spare: Option<NodeId>) -> Verdict {
        let node = self.known_node(id)?;
        let subject = format!("node {}", id.0);
        let is_owner = is_listed_as_owner(self.ring, id);
        if !self.ring.is_member(id) && !is_owner {
            return Ok(Applied::AlreadySo);
        }

        self.no_restore(&subject)?;
        if self.ring.is_member(id) {
            self.voters.require_majority_without(self.ring, id)?;
        }
        if let Some(spare) = spare {
            self.check_spare(&node, spare, is_owner)?;
        }

        if !self.ring.is_member(id) {
            self.record_loss(Lost::Node(id), &self.vnodes_of(id));
        }

        // This must precede the choice of heirs, because returning vnodes to Pending can take them from this node.
        self.declare_down(id);
        let inherited = self.vnodes_of(id);
        let heirs = self.choose_heirs(&node, spare)?;

        self.edit_ring(|layout| {
            let sides = [&mut layout.owners].into_iter().chain(layout.moving.as_mut().map(|to| &mut to.owners));
            for by_vnode in sides.filter_map(|owners| owners.get_mut(&node.zone)) {
                for (vnode, heir) in &heirs {
                    let owner = &mut by_vnode[vnode.0 as usize];
                    *owner = if *owner == id { *heir } else { *owner };
                }
            }
        });

        let ring = self.ring.clone();
        let next_keyspace = KeyspaceId(self.schema.next_keyspace);
        self.topology_mut().heirs.retain(|(_, heir), _| *heir != id);
        for (vnode, heir) in heirs.into_iter().filter(|(vnode, _)| inherited.contains(vnode)) {
            let claim = Heir { of: id, since: ring.placement(vnode), next_keyspace };
            self.topology_mut().heirs.insert((vnode, heir), claim);
            self.repeat_undos(heir);
        }

        Ok(Applied::Changed)
    }

    fn check_spare(&self, dead: &Node, id: NodeId, is_owner: bool) -> Result<(), Refusal> {
        let spare = self.known_node(id)?;
        let explanation = if !is_owner {
            format!("node {} owns no vnodes, so there is nothing to take over; use `trefoil node remove`", dead.id.0)
        } else if !self.ring.spares().any(|spare| spare.id == id) {
            "it is not a spare; join a node with an empty directory, and name that one".to_owned()
        } else if spare.zone != dead.zone {
            format!("it is in zone {}, but node {} is in {}; join a node there", spare.zone, dead.id.0, dead.zone)
        } else {
            return Ok(());
        };
        Err(Refusal::new(Reason::BadMembers, format!("node {}", id.0), explanation))
    }

    /// The successor of `dead` in each vnode for which either side lists it: the spare; or else the vnode's owner on
    /// the other side, if that one stays; or else the node of the zone with the fewest vnodes, then the lowest ID.
    fn choose_heirs(&self, dead: &Node, spare: Option<NodeId>) -> Result<BTreeMap<Vnode, NodeId>, Refusal> {
        let column = |owners: &Owners| owners.get(&dead.zone).cloned().unwrap_or_default();
        let old = column(self.ring.owners());
        let new = column(self.ring.target_owners());
        let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
        for owner in (if new.is_empty() { &old } else { &new }).iter().filter(|id| self.ring.is_member(**id)) {
            *loads.entry(*owner).or_default() += 1;
        }

        let mut heirs = BTreeMap::new();
        for vnode in self.ring.vnodes() {
            let owners = [&new, &old].map(|side| side.get(vnode.0 as usize).copied());
            if !owners.contains(&Some(dead.id)) {
                continue;
            }

            let other = owners.into_iter().flatten().find(|owner| loads.contains_key(owner));
            let least_loaded = || loads.iter().min_by_key(|(_, load)| **load).map(|(id, _)| *id);
            match spare.or(other).or_else(least_loaded) {
                Some(heir) => {
                    loads.entry(heir).and_modify(|load| *load += usize::from(owners[0] != Some(heir)));
                    heirs.insert(vnode, heir);
                }
                // The plan removes the zone, and this vnode has already left it.
                None if new.is_empty() && self.ring.phase(vnode) == Phase::Done => {}
                None => {
                    let explanation = format!(
                        "no other node would hold the data of zone {}; join a node in that zone and use `trefoil node \
                         replace`{}",
                        dead.zone,
                        if self.topology.plan().is_some() { ", or abort the running plan" } else { "" }
                    );
                    return Err(Refusal::new(Reason::BadMembers, format!("node {}", dead.id.0), explanation));
                }
            }
        }
        Ok(heirs)
    }

    pub(super) fn cut_region(&mut self, region: &str) -> Verdict {
        let subject = format!("region {}", region.escape_debug());
        let in_region = self.ring.nodes().filter(|node| node.zone.region == region);
        let nodes: Vec<NodeId> = in_region.map(|node| node.id).collect();
        if self.ring.region(region).is_none() {
            let is_cut = !nodes.is_empty() && !nodes.iter().any(|node| self.ring.is_member(*node));
            let unknown = Refusal::new(Reason::UnknownRegion, subject, "no region of this name holds data");
            return if is_cut { Ok(Applied::AlreadySo) } else { Err(unknown) };
        }

        self.no_restore(&subject)?;
        if self.ring.layout().sides().any(|owners| owners.keys().all(|zone| zone.region == region)) {
            return Err(Refusal::new(Reason::BadMembers, subject, "no other region holds all the data"));
        }

        let is_only_there = |factors: &Factors| factors.len() == 1 && factors.contains_key(region);
        let mut keyspaces = self.schema.keyspaces.values();
        if let Some(lost) =
            keyspaces.find(|it| is_only_there(&it.replication) || is_only_there(self.ring.target_replication(it)))
        {
            let explanation = format!("keyspace {} would have no replica left; drop it first", lost.name);
            return Err(Refusal::new(Reason::InUse, subject, explanation));
        }

        for node in &nodes {
            if self.ring.is_member(*node) {
                self.voters.require_majority_without(self.ring, *node)?;
            }
            self.declare_down(*node);
        }

        // The loss also covers vnodes whose replicas in the region were down before, or were yet to receive them.
        self.record_loss(Lost::NewReplicas, &self.ring.vnodes().collect());
        self.topology_mut().heirs.retain(|(_, heir), _| !nodes.contains(heir));
        if let Some(plan) = &mut self.topology_mut().plan {
            plan.seeded.remove(region);
        }

        for keyspace in self.schema.keyspaces.values_mut().filter(|keyspace| keyspace.replication.contains_key(region))
        {
            Arc::make_mut(keyspace).replication.remove(region);
        }

        self.edit_ring(|layout| {
            layout.owners.retain(|zone, _| zone.region != region);
            if let Some(to) = &mut layout.moving {
                to.owners.retain(|zone, _| zone.region != region);
                for factors in to.replication.values_mut() {
                    factors.retain(|name, _| name != region);
                }
            }
        });
        Ok(Applied::Changed)
    }

    pub(super) fn heir_filled(&mut self, node: NodeId, vnodes: &BTreeMap<Vnode, u64>) -> Verdict {
        let filled: BTreeSet<Vnode> = self.unchanged(vnodes).collect();
        let heirs = &mut self.topology_mut().heirs;
        let before = heirs.len();
        heirs.retain(|(vnode, heir), _| *heir != node || !filled.contains(vnode));
        Ok(if heirs.len() < before { Applied::Changed } else { Applied::AlreadySo })
    }

    pub(super) fn retire(&mut self, id: NodeId) -> Verdict {
        let explanation = match self.known_node(id)?.state {
            NodeState::Gone => return Ok(Applied::AlreadySo),
            NodeState::Down if self.topology.is_succeeded(self.ring, id) => {
                return self.set_gone(id).map(|()| Applied::Changed);
            }
            NodeState::Down => "its vnodes have not been rebuilt elsewhere yet",
            _ => "it has not been declared down; use `trefoil node decommission` or `trefoil node remove`",
        };
        Err(Refusal::new(Reason::InUse, format!("node {}", id.0), explanation))
    }

    pub(super) fn set_gone(&mut self, id: NodeId) -> Result<(), Refusal> {
        if self.voters.includes(id) {
            return Err(Refusal::new(Reason::InUse, format!("node {}", id.0), "it still votes in the metadata log"));
        }
        self.edit_ring(|layout| {
            layout.nodes.entry(id).and_modify(|node| node.state = NodeState::Gone);
        });
        Ok(())
    }
}

fn is_listed_as_owner(ring: &Ring, node: NodeId) -> bool {
    ring.layout().sides().flat_map(|owners| owners.values()).any(|by_vnode| by_vnode.contains(&node))
}
