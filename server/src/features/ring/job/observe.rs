//! This node's answer to the topology driver and the planner.

use std::collections::BTreeMap;

use trefoil_cluster::topology::Observation;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Stamp};

use crate::clock;
use crate::cluster::Cluster;
use crate::coordinate::Shared;
use crate::disk_space::DiskSpace;
use crate::replication::off_runtime;

/// Observes this node. `with_bytes` adds the size of each keyspace vnode, which looks at every SSTable.
pub(crate) async fn observe(cluster: &Cluster, with_bytes: bool) -> Observation {
    let shared = cluster.shared.clone();
    let state = cluster.state();
    let own = cluster.node();
    let observed = off_runtime(move || {
        let mut observation = {
            let merges = shared.replication.merges.lock();
            Observation::of(&state, own, &shared.replication.exchange.lock(), &merges, clock::now())
        };

        observation.clock = shared.naming.seen().max(Stamp(clock::stamp_us()));
        observation.hints = shared.hints.status().values().map(|target| target.pending_bytes).sum();
        for vnode in shared.archive.iter().flat_map(|archive| archive.awaited_by_moves(&state)) {
            observation.vnodes.entry(vnode).and_modify(|progress| progress.awaits_backup = true);
        }
        observation.streamed = shared.replication.streaming().received_bytes();

        let store = shared.replica.store();
        if with_bytes {
            observation.bytes = store.vnode_sizes();
        }
        if let Some(space) = DiskSpace::of(store.directory()) {
            (observation.disk_total, observation.disk_free) = (space.total_bytes, space.free_bytes);
        }

        observation.silent_ms = silent_ms(&shared, &state);
        observation
    });

    // If the observation fails, the default one has epoch 0, which makes the driver wait.
    observed.await.unwrap_or_default()
}

/// The members that this node considers dead, each with the milliseconds since it last heard from them.
pub(super) fn silent_ms(shared: &Shared, state: &ClusterState) -> BTreeMap<NodeId, u64> {
    let alive = shared.peers.alive();
    let is_silent = |node: NodeId| state.ring().is_member(node) && !alive.contains(&node);
    let silent = shared.peers.views().into_iter().filter(|view| is_silent(view.node));
    silent.map(|view| (view.node, view.for_us / 1_000)).collect_map()
}
