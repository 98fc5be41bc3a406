//! The input of the [`Fetcher`](super::Fetcher): the mutations that this replica is missing, and the replicas that have
//! them.

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, NodeId};
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::{ReceivedSet, Slice};

/// A keyspace vnode with missing mutations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lacking {
    pub(super) slice: Slice,
    /// The live replicas that have reported missing mutations.
    pub(super) holders: Vec<Holder>,
    /// The replicas of this region that precede this node as the vnode's importer, in order.
    pub(super) importers: Vec<Importer>,
}

/// A replica that has some of the missing mutations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) node: NodeId,
    pub(super) is_remote: bool,
    pub(super) ids: ReceivedSet,
}

/// A replica that could fetch a vnode's mutations from another region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Importer {
    pub(super) node: NodeId,
    /// Whether it is alive and has reported the vnode as intact.
    pub(super) is_ready: bool,
}

impl Lacking {
    /// The keyspace vnode.
    pub fn slice(&self) -> Slice {
        self.slice
    }

    /// The vnodes in which node `own` has lacked mutations for `age_us` or since its start, in ascending order.
    pub fn all(
        own: NodeId,
        exchange: &Exchange,
        state: &ClusterState,
        is_alive: impl Fn(NodeId) -> bool,
        age_us: u64,
        now: Instant,
    ) -> Vec<Lacking> {
        let ring = state.ring();
        let region = state.ring().region_of(own);

        let lacking = |slice: Slice| {
            let replicas = ring.holders_of(state.schema().keyspace(slice.0)?, slice.1).replicas;
            let neighbours = replicas.nodes.iter().filter(|replica| Some(replica.region) == region);
            let mut order: Vec<NodeId> = neighbours.map(|replica| replica.node).collect();
            let first = importer_index(slice, order.len());
            order.rotate_left(first);

            let importer = |node| Importer { node, is_ready: is_alive(node) && exchange.has_reported(slice, node) };
            let holder = |(node, ids)| Holder { node, is_remote: ring.region_of(node) != region, ids };
            Some(Lacking {
                slice,
                holders: exchange
                    .missing_mutations(slice)
                    .into_iter()
                    .filter(|(node, _)| is_alive(*node))
                    .map(holder)
                    .collect(),
                importers: order.into_iter().take_while(|node| *node != own).map(importer).collect(),
            })
        };
        exchange.behind(age_us, now).into_iter().filter_map(lacking).collect()
    }
}

/// The index of the importer of a vnode among a region's `replicas`. It is a hash, because the vnode number also
/// selects the zones of keyspaces with fewer replicas than zones.
fn importer_index((keyspace, vnode): Slice, replicas: usize) -> usize {
    let hash = vnode.0.wrapping_add(keyspace.0).wrapping_mul(0x9e37_79b9);
    ((u64::from(hash) * replicas as u64) >> 32) as usize
}

#[cfg(test)]
mod tests {
    use trefoil_model::{KeyspaceId, Vnode};

    use super::*;

    #[test]
    fn the_replicas_of_a_region_import_equal_shares() {
        let share =
            |at: usize| (0..1024).filter(|vnode| importer_index((KeyspaceId(1), Vnode(*vnode)), 3) == at).count();
        assert!([0, 1, 2].map(share).iter().all(|share| (335..=348).contains(share)), "{:?}", [0, 1, 2].map(share));
    }
}
