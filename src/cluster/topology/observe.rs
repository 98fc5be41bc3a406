//! Derives the replication part of a node's [`Observation`] from its exchange.

use std::collections::BTreeSet;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId, Stamp, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Exchange;

use super::{Observation, VnodeProgress, observed_vnodes};
use crate::repair::Merges;

/// A mutation that has been missing for this long is no longer on its way, in microseconds.
const MISSING_MUTATION_AGE_US: u64 = 4_000_000;

impl Observation {
    /// The epoch, the progress and the number of vnodes that await a rebuild on `node`, which serves `state`. The
    /// caller fills in the other fields.
    pub fn of(state: &ClusterState, node: NodeId, exchange: &Exchange, merges: &Merges, now: Instant) -> Observation {
        let ring = state.ring();
        let behind: BTreeSet<Slice> = exchange.behind(MISSING_MUTATION_AGE_US, now).into_iter().collect();
        let progress = |vnode: Vnode| {
            let placement = ring.placement(vnode);
            let held = state.schema().keyspaces().filter(|keyspace| ring.is_holder(keyspace, vnode, node));
            let slices: Vec<Slice> = held.map(|keyspace| (keyspace.id, vnode)).collect();
            // The exchange may follow a later state already.
            let is_in_service =
                |slice: Slice| exchange.placement(slice) == Some(placement) && exchange.is_intact(slice);
            let reconciled = |slice: &Slice| match is_in_service(*slice) {
                true => exchange.reconciled(*slice),
                false => Stamp::default(),
            };
            VnodeProgress {
                placement,
                is_filled: slices.iter().all(|slice| is_in_service(*slice) && !behind.contains(slice))
                    && !merges.delays_move(node, state, exchange, vnode),
                reconciled: slices.iter().map(reconciled).min().unwrap_or_default(),
                ..VnodeProgress::default()
            }
        };

        Observation {
            epoch: state.epoch(),
            vnodes: observed_vnodes(state, node).into_iter().map(|vnode| (vnode, progress(vnode))).collect_map(),
            withdrawn: exchange.withdrawn().filter(|slice| !state.is_learner(node, *slice)).count() as u64,
            ..Observation::default()
        }
    }
}
