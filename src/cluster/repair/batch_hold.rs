//! Holds back purging while a logged batch may be open and cannot be replayed.
//!
//! A replay needs a local quorum of the entry's replicas. The replicas of a part may be other nodes, which know nothing
//! of the batch, even in another region. So while any vnode lacks its quorum in a region, no purge watermark rises.

use std::collections::BTreeSet;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, KeyspaceId, NodeId};

/// After an outage, purging is held for as long as it lasted, so that batches can be replayed, but for at most this
/// many microseconds.
const REPLAY_US_MAX: u64 = 600_000_000;

/// One node's record of the outages that hold back its purging.
#[derive(Debug, Default)]
pub struct BatchHold {
    /// When the present outage began.
    since: Option<Instant>,
    until: Option<Instant>,
}

impl BatchHold {
    /// The keyspaces whose purge watermarks must not rise now.
    pub fn held(
        &mut self,
        state: &ClusterState,
        is_alive: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> BTreeSet<KeyspaceId> {
        self.since = BatchHold::missing_quorum(state, is_alive).map(|_| self.since.unwrap_or(now));
        let end = self.since.map(|since| now.plus_us(now.since_us(since).min(REPLAY_US_MAX)));
        self.until = self.until.max(end);

        let mut held = BTreeSet::new();
        if Some(now) <= self.until {
            held.extend(state.schema().keyspaces().map(|keyspace| keyspace.id));
        }
        held
    }

    /// The name of a keyspace that holds back purging, and a node that one of its local quorums lacks.
    pub fn missing_quorum(state: &ClusterState, is_alive: impl Fn(NodeId) -> bool) -> Option<(&str, NodeId)> {
        let ring = state.ring();
        if ring.data_nodes().all(|node| is_alive(node.id)) {
            return None;
        }

        let mut layouts = BTreeSet::new();
        for keyspace in
            state.schema().keyspaces().filter(|keyspace| state.schema().tables_in(keyspace).next().is_some())
        {
            if !layouts.insert((&keyspace.replication, ring.target_replication(keyspace))) {
                continue;
            }
            for vnode in ring.vnodes() {
                for local in ring.replicas_of(keyspace, vnode).nodes.chunk_by(|one, next| one.region == next.region) {
                    let mut dead = local.iter().filter(|replica| !is_alive(replica.node));
                    if 2 * dead.clone().count() >= local.len() {
                        return dead.next().map(|replica| (keyspace.name.as_str(), replica.node));
                    }
                }
            }
        }
        None
    }
}
