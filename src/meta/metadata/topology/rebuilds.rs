//! Applies the entries that record that a replica has lost data, and that the replicas were identical afterwards.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{KeyspaceId, NodeId, Vnode};

use super::TopologyEditor;
use crate::metadata::change_streams::losses::Lost;
use crate::metadata::{Applied, Reason, Refusal, Verdict};

impl TopologyEditor<'_> {
    /// Records that `node` has lost `vnodes`. A vnode counts only if its placement version is the one in the entry, so
    /// that a duplicate of the entry does not raise the version again.
    pub(in crate::metadata) fn record_withdrawal(&mut self, node: NodeId, vnodes: &BTreeMap<Vnode, u64>) -> Verdict {
        if self.ring.node(node).is_none() {
            return Err(Refusal::new(Reason::UnknownNode, format!("node {node}"), "no such node"));
        }

        let present = |(vnode, placement): (&Vnode, &u64)| {
            (self.ring.owns(node, *vnode) && self.ring.placement(*vnode) == *placement).then_some(*vnode)
        };
        let raised: BTreeSet<Vnode> = vnodes.iter().filter_map(present).collect();
        if raised.is_empty() {
            return Ok(Applied::AlreadySo);
        }

        self.record_loss(Lost::Node(node), &raised);
        self.repeat_undos(node);
        Ok(Applied::Changed)
    }

    /// Records that all replicas of `vnodes` are identical, for the vnodes that still have the given placement version.
    pub(in crate::metadata) fn record_comparison(
        &mut self,
        keyspace: KeyspaceId,
        vnodes: &BTreeMap<Vnode, u64>,
    ) -> Verdict {
        let is_known = self.schema.keyspaces.contains_key(&keyspace);
        let holds = |(vnode, placement): (&Vnode, &u64)| {
            let is_present = *placement > 0 && self.ring.placement(*vnode) == *placement;
            (is_known && is_present && !self.topology.ids_imply_data(self.ring, self.compared, (keyspace, *vnode)))
                .then_some((keyspace, *vnode))
        };
        let mut news: BTreeSet<_> = vnodes.iter().filter_map(holds).collect();
        if news.is_empty() {
            return Ok(Applied::AlreadySo);
        }

        self.compared.append(&mut news);
        Ok(Applied::Changed)
    }

    /// Makes a node that must rebuild vnodes load the running undos again.
    pub(super) fn repeat_undos(&mut self, node: NodeId) {
        if self.ring.is_member(node) {
            self.loads.repeat_undos(node);
        }
    }
}
