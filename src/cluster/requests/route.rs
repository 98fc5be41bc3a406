//! The nodes that a request goes to, and which of them count for its consistency level.
//!
//! | phase of the vnode | writes go to | the level is met in | mutation IDs come from |
//! |---|---|---|---|
//! | no move, Pending, Done | the replicas | the replicas | the replicas |
//! | Learn | both sets | the old set | the old set |
//! | Joint | both sets | the old set and the new set | the new set |
//!
//! **Invariant:** quorums of adjacent phases intersect. Each change of phase raises the placement version, and an answer
//! counts only under the version by which the request was routed.

use trefoil_meta::ring::{Holders, Phase, Replicas, Ring};
use trefoil_model::{Keyspace, NodeId, Vnode};

use crate::coordinator::{ReplicaMask, bit, indices};

/// The holders of one vnode. One that is in neither set is a learner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) replicas: Replicas,
    /// The set that is being replaced. It equals `new` unless the vnode is in Joint.
    pub(super) old: ReplicaMask,
    /// The set that assigns mutation IDs.
    pub(super) new: ReplicaMask,
}

impl Route {
    /// The route of writes: all holders, listed region by region.
    pub(super) fn of(ring: &Ring, keyspace: &Keyspace, vnode: Vnode) -> Route {
        let Holders { replicas, old, new, phase, .. } = ring.holders_of(keyspace, vnode);
        Route { replicas, old, new: if phase == Phase::Learn { old } else { new } }
    }

    /// The holders that count for levels.
    pub(super) fn counted(&self) -> ReplicaMask {
        self.old | self.new
    }

    pub(super) fn is_joint(&self) -> bool {
        self.old != self.new
    }

    /// Whether `node` is one of the holders in `set`.
    pub(super) fn has(&self, set: ReplicaMask, node: NodeId) -> bool {
        indices(set).any(|at| self.replicas.nodes[at].node == node)
    }

    /// The route without learners and sorted by node, so that vnodes which can be read together have equal lists.
    pub(super) fn sorted(mut self) -> Route {
        if !self.is_joint() && self.new.count_ones() as usize == self.replicas.len() {
            self.replicas.nodes.sort_unstable_by_key(|replica| replica.node);
            return self;
        }

        let mut order: Vec<usize> = indices(self.counted()).collect();
        order.sort_unstable_by_key(|at| self.replicas.nodes[*at].node);
        let renumber = |set: ReplicaMask| {
            order.iter().enumerate().filter(|(_, from)| set & bit(**from) != 0).fold(0, |mask, (to, _)| mask | bit(to))
        };
        let nodes = order.iter().map(|at| self.replicas.nodes[*at]).collect();
        Route { old: renumber(self.old), new: renumber(self.new), replicas: Replicas { nodes, ..self.replicas } }
    }

    /// Whether both routes have the same nodes in the same roles.
    pub(super) fn has_same_nodes(&self, other: &Route) -> bool {
        (self.old, self.new) == (other.old, other.new) && self.replicas.nodes == other.replicas.nodes
    }
}
