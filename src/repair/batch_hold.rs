//! Holds back purging while a logged batch may be open and cannot be replayed.
//!
//! A replay needs a local quorum of the entry's replicas. The replicas of a part may be other nodes, which know nothing
//! of the batch. So while any vnode lacks its quorum in a region, no keyspace of that region raises its purge watermarks.

use std::collections::{BTreeMap, BTreeSet};

use crate::metadata::{ClusterState, Level};
use crate::model::{Instant, KeyspaceId, NodeId, Vnode};
use crate::ring::RegionNumber;

/// Replays get as long as the outage has lasted, but at most this many microseconds.
const REPLAY_US_MAX: u64 = 600_000_000;

/// One node's record of the outages that hold back its purging.
#[derive(Debug, Default)]
pub struct BatchHold {
    /// When the present outage began.
    since: Option<Instant>,
    until: BTreeMap<KeyspaceId, Instant>,
}

impl BatchHold {
    /// The keyspaces whose purge watermarks must not rise now.
    pub fn held(
        &mut self,
        state: &ClusterState,
        is_alive: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> BTreeSet<KeyspaceId> {
        let regions = regions_without_quorum(state, is_alive);
        let since = self.since.unwrap_or(now);
        self.since = (!regions.is_empty()).then_some(since);

        let end = now.plus_us(now.since_us(since).min(REPLAY_US_MAX));
        for keyspace in state.keyspaces() {
            let replicas = state.ring().replicas_of(keyspace, Vnode(0));
            if replicas.nodes.iter().any(|replica| regions.contains(&replica.region)) {
                let until = self.until.entry(keyspace.id).or_insert(end);
                *until = end.max(*until);
            }
        }

        self.until.retain(|_, until| now <= *until);
        self.until.keys().copied().collect()
    }
}

fn regions_without_quorum(state: &ClusterState, is_alive: impl Fn(NodeId) -> bool) -> BTreeSet<RegionNumber> {
    let (ring, mut regions) = (state.ring(), BTreeSet::new());
    // Below level 4, late parts are dropped by the clock.
    if state.level() < Level::FOUR || ring.data_nodes().all(|node| is_alive(node.id)) {
        return regions;
    }

    let mut layouts = BTreeSet::new();
    for keyspace in state.keyspaces().filter(|keyspace| state.tables_in(keyspace).next().is_some()) {
        if !layouts.insert((&keyspace.replication, ring.target_replication(keyspace))) {
            continue;
        }
        for vnode in ring.vnodes() {
            for local in ring.replicas_of(keyspace, vnode).nodes.chunk_by(|one, next| one.region == next.region) {
                if 2 * local.iter().filter(|replica| is_alive(replica.node)).count() <= local.len() {
                    regions.insert(local[0].region);
                }
            }
        }
    }
    regions
}
