//! The sets of nodes whose majorities decide a probation.

use std::collections::BTreeSet;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Replica, Ring};
use trefoil_model::NodeId;

/// A region with fewer zones has no majority without any of them, so it is judged together with all others.
const ZONES_MIN: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Groups(BTreeSet<Vec<NodeId>>);

impl Groups {
    /// The nodes that own a vnode together.
    pub(super) fn copysets(ring: &Ring) -> Groups {
        let mut sets = BTreeSet::new();
        for region in ring.region_names() {
            let is_small = ring.owners().keys().filter(|zone| zone.region == region).count() < ZONES_MIN;
            let zones = ring.owners().iter().filter(|(zone, _)| is_small || zone.region == region);
            let zones: Vec<_> = zones.map(|(_, owners)| owners).collect();
            sets.extend(ring.vnodes().map(|vnode| zones.iter().map(|owners| owners[vnode.0 as usize]).collect()));
        }
        Groups(sets)
    }

    /// The replicas of which a QUORUM or LOCAL_QUORUM of any keyspace needs a majority.
    pub(super) fn quorums(state: &ClusterState) -> Groups {
        let ring = state.ring();
        let mut seen = BTreeSet::new();
        let mut sets = BTreeSet::new();
        for keyspace in
            state.schema().keyspaces().filter(|it| seen.insert((&it.replication, ring.target_replication(it))))
        {
            for holders in ring.vnodes().map(|vnode| ring.holders_of(keyspace, vnode)) {
                for side in [holders.old].into_iter().chain((holders.new != holders.old).then_some(holders.new)) {
                    let replicas: Vec<&Replica> = holders.among(side).collect();
                    let regions = replicas.chunk_by(|one, next| one.region == next.region);
                    sets.extend(regions.chain([&replicas[..]]).map(|set| set.iter().map(|it| it.node).collect()));
                }
            }
        }
        Groups(sets)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &[NodeId]> {
        self.0.iter().map(Vec::as_slice)
    }

    pub(super) fn of(&self, node: NodeId) -> impl Iterator<Item = &[NodeId]> {
        self.all().filter(move |set| set.contains(&node))
    }

    /// Whether each set of `node` has a majority of other nodes that are `trusted`.
    pub(super) fn can_spare(&self, node: NodeId, trusted: &BTreeSet<NodeId>) -> bool {
        self.of(node).all(|set| is_majority(set, |other| other != node && trusted.contains(&other)))
    }
}

pub(super) fn is_majority(nodes: &[NodeId], counts: impl Fn(NodeId) -> bool) -> bool {
    2 * nodes.iter().filter(|node| counts(**node)).count() > nodes.len()
}
