//! Derives the events about nodes from successive views of the cluster.
//!
//! Drivers read the tokens when a node joins or leaves, and most ignore MOVED_NODE. So a change of the ring is
//! announced when its move has ended and the tokens are final. Until then, a request that a driver sends to a former
//! replica is forwarded.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Ring;
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;

use super::nodes::{Member, listed};
use super::tokens::tokens;

/// A TOPOLOGY_CHANGE or a STATUS_CHANGE, with the node's CQL address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RingEvent {
    /// NEW_NODE
    New(SocketAddr),
    /// REMOVED_NODE
    Removed(SocketAddr),
    /// MOVED_NODE
    Moved(SocketAddr),
    /// UP
    Up(SocketAddr),
    /// DOWN
    Down(SocketAddr),
}

/// Remembers the nodes and tokens that have been announced to drivers.
#[derive(Debug, Default)]
pub struct RingWatcher {
    /// The ring of `tokens`; `None` before the first update.
    ring: Option<Arc<Ring>>,
    tokens: BTreeMap<NodeId, Vec<i64>>,
    announced: BTreeMap<NodeId, Member>,
}

impl RingWatcher {
    /// The events since the previous call; none on the first.
    pub fn update(&mut self, state: &ClusterState, members: &[Member]) -> Vec<RingEvent> {
        let ring = state.ring();
        let is_first = self.ring.is_none();
        let mut moved = Vec::new();
        let is_settled = is_first || ring.moving().is_none();
        if is_settled && self.ring.as_ref().is_none_or(|known| !Arc::ptr_eq(known, ring)) {
            let before = std::mem::replace(&mut self.tokens, tokens(ring));
            moved.extend(self.tokens.iter().filter(|(node, now)| before.get(node) != Some(now)).map(|(node, _)| *node));
            self.ring = Some(ring.clone());
        }

        let listed = listed(ring, &self.tokens, members).into_iter().map(|member| (member.node, member.clone()));
        let before = std::mem::replace(&mut self.announced, listed.collect_map());
        if is_first {
            return Vec::new();
        }

        let is_gone = |old: &&Member| self.announced.get(&old.node).is_none_or(|new| new.cql != old.cql);
        let mut events: Vec<RingEvent> =
            before.values().filter(is_gone).map(|old| RingEvent::Removed(old.cql)).collect();

        for Member { node, cql, is_up, .. } in self.announced.values() {
            let Some(old) = before.get(node).filter(|old| old.cql == *cql) else {
                events.push(RingEvent::New(*cql));
                continue;
            };
            if moved.contains(node) {
                events.push(RingEvent::Moved(*cql));
            }
            if old.is_up != *is_up {
                events.push(if *is_up { RingEvent::Up(*cql) } else { RingEvent::Down(*cql) });
            }
        }
        events
    }
}
