//! The stored part of a [`super::Ring`], and its invariants.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Error, NodeId, Result, VnodeBits};

use super::moves::HOLDERS_MAX;
use super::{Move, Node, NodeState, Owners, Zone};

/// Everything that defines a ring. The metadata log changes a copy, and builds the next ring from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) vnode_bits: VnodeBits,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) owners: Owners,
    pub(crate) placements: Vec<u64>,
    pub(crate) witness: Option<NodeId>,
    pub(crate) moving: Option<Move>,
}

impl Layout {
    /// The present owners, followed by the target owners if there is a move.
    pub(crate) fn sides(&self) -> impl Iterator<Item = &Owners> {
        [&self.owners].into_iter().chain(self.moving.as_ref().map(|to| &to.owners))
    }

    /// The zones of both sides.
    pub(super) fn zones(&self) -> BTreeSet<&Zone> {
        self.sides().flat_map(|owners| owners.keys()).collect()
    }

    /// Checks the invariants that the module [`super`] lists.
    pub(crate) fn check(&self) -> Result<()> {
        let broken = |reason: String| Err(Error::invalid("ring", reason));
        let vnodes = self.vnode_bits.count() as usize;
        let zones = self.zones();
        if self.placements.len() != vnodes {
            return broken(format!("found {} placement versions for {vnodes} vnodes", self.placements.len()));
        }
        if zones.len() > usize::from(u16::MAX) {
            return broken(format!("{} zones exceed the limit of {}", zones.len(), u16::MAX));
        }

        for (id, node) in &self.nodes {
            if *id != node.id {
                return broken(format!("node {} is listed as {id}", node.id));
            }
            if node.state == NodeState::Serving && !zones.contains(&node.zone) {
                return broken(format!("zone {} has nodes but no owners", node.zone));
            }
        }

        for (zone, by_vnode) in self.sides().flatten() {
            if by_vnode.len() != vnodes {
                return broken(format!("zone {zone} has owners for {} of {vnodes} vnodes", by_vnode.len()));
            }
            let may_own = |id| self.nodes.get(id).is_some_and(|node| node.zone == *zone && node.state.owns_vnodes());
            if let Some(id) = by_vnode.iter().find(|id| !may_own(*id)) {
                return broken(format!("{id} is not eligible to own a vnode of zone {zone}"));
            }
        }

        if let Some(witness) = self.witness.and_then(|id| self.nodes.get(&id))
            && zones.iter().any(|zone| zone.region == witness.zone.region)
        {
            return broken(format!("region {} has the witness, and cannot hold data", witness.zone.region));
        }

        match &self.moving {
            Some(to) if to.phases.len() != vnodes => {
                broken(format!("found {} phases for {vnodes} vnodes", to.phases.len()))
            }
            Some(to) if to.owners.is_empty() || self.owners.is_empty() => broken("no zone would hold data".into()),
            Some(to) if to.owners.len() + self.owners.len() > HOLDERS_MAX => {
                broken(format!("the zones before and after a move must not exceed {HOLDERS_MAX} together"))
            }
            _ => Ok(()),
        }
    }
}
