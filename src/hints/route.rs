//! Routes a hint to the replica that has its target's role today.

use crate::model::{Keyspace, NodeId, Vnode};
use crate::ring::{NodeState, Ring};

/// The node that gets a hint which `keeper` has stored for `target`.
///
/// That is `target` as long as it is a replica of `vnode`, and then the replica in its zone. If the zone has no copy any
/// more, the hint goes to the keeper or else to the first replica, since a duplicate is harmless. Without a keyspace (it
/// was dropped) or replicas, `target` decides what becomes of it. A learner never gets a hint, and neither does an old
/// replica from Joint on: both fetch missing mutations.
pub fn destination(ring: &Ring, keyspace: Option<&Keyspace>, vnode: Vnode, target: NodeId, keeper: NodeId) -> NodeId {
    let Some(keyspace) = keyspace else { return if is_replaced(ring, target) { keeper } else { target } };
    let replicas = ring.replicas_of(keyspace, vnode);
    if replicas.contains(target) {
        return target;
    }
    let zone_of = |node| ring.node(node).map(|node| &node.zone);
    let zone = zone_of(target);
    let holders = || replicas.nodes.iter().map(|replica| replica.node);
    let in_zone = holders().find(|node| zone.is_some() && zone_of(*node) == zone);
    let own = holders().find(|node| *node == keeper);
    in_zone.or(own).or_else(|| holders().next()).unwrap_or(target)
}

/// Whether all hints for `target` go to other nodes, so that their delivery need not wait for it.
pub fn is_replaced(ring: &Ring, target: NodeId) -> bool {
    !ring.node(target).is_some_and(|node| node.state.owns_vnodes() && node.state != NodeState::Down)
}
