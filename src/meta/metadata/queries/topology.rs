//! The queries of a [`ClusterState`] about plans, heirs and moving vnodes.

use std::collections::BTreeMap;

use trefoil_model::{Keyspace, KeyspaceId, NodeId, Vnode};

use crate::metadata::topology::{is_affected, is_learner};
use crate::metadata::{ClusterState, Topology};
use crate::ring::Replicas;

impl ClusterState {
    /// The plans and the heirs.
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Whether a replica that has all mutation IDs of a keyspace vnode is certain to have all its data.
    ///
    /// After a replica has lost data, this is false until all replicas were found to be identical. Before the loss,
    /// that replica may have passed on data without its mutation ID, and the mutation may now exist nowhere else.
    pub fn ids_imply_data(&self, slice: (KeyspaceId, Vnode)) -> bool {
        self.topology.ids_imply_data(&self.ring, &self.compared, slice)
    }

    /// Whether `node` is receiving a keyspace vnode that is in Learn.
    pub fn is_learner(&self, node: NodeId, slice: (KeyspaceId, Vnode)) -> bool {
        is_learner(&self.ring, &self.schema, node, slice)
    }

    /// If `node` is a learner or an heir of a keyspace vnode: the placement version from which it holds it. Data that
    /// the node has from before that version is a leftover. This ends with Joint or with
    /// [`crate::metadata::TopologyChange::Filled`].
    pub fn unfilled_since(&self, node: NodeId, slice: (KeyspaceId, Vnode)) -> Option<u64> {
        self.topology.unfilled_since(&self.ring, &self.schema, node, slice)
    }

    /// Whether a vnode may enter Learn: one replica can then stand for all, given its mutation IDs.
    pub fn may_move(&self, vnode: Vnode) -> bool {
        self.topology.may_move(&self.ring, &self.schema, &self.compared, vnode)
    }

    /// The vnodes in which `node` awaits a rebuild but whose loss the metadata has not recorded, with their placement
    /// versions. A move has then overtaken the node's [`crate::metadata::Entry::Withdrawn`], which it must propose
    /// again.
    pub fn unrecorded_losses<'a>(
        &self,
        node: NodeId,
        withdrawn: impl IntoIterator<Item = &'a (KeyspaceId, Vnode)>,
    ) -> BTreeMap<Vnode, u64> {
        self.topology.unrecorded_losses(&self.ring, &self.schema, node, withdrawn)
    }

    /// The nodes that audits and repair jobs compare: all holders that count for requests. Learners take part only in
    /// a plan that loads them from a backup, because it repairs them before Joint.
    pub fn compared_replicas(&self, keyspace: &Keyspace, vnode: Vnode) -> Replicas {
        self.topology.compared_replicas(&self.ring, keyspace, vnode)
    }

    /// Whether there is a plan, and it waits for a restore.
    pub fn is_plan_paused(&self) -> bool {
        self.topology.is_plan_paused(&self.loads)
    }

    /// Whether the plan changes a vnode's replicas in some keyspace, including any that may yet be created.
    pub fn is_affected(&self, vnode: Vnode) -> bool {
        is_affected(&self.ring, &self.schema, vnode)
    }

    /// Whether a node that is down has no vnodes left, and all its heirs are filled.
    pub fn is_succeeded(&self, node: NodeId) -> bool {
        self.topology.is_succeeded(&self.ring, node)
    }
}
