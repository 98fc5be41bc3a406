//! Routes a hint to the replica that currently has the role of the hint's target.

use trefoil_meta::ring::{NodeState, Ring};
use trefoil_model::{Keyspace, NodeId, Vnode};

/// Returns the node that should receive a hint that `keeper` has stored for `target`.
///
/// That is `target` while it is a replica of `vnode`, and otherwise the replica in its zone. If that zone has no
/// replica, the hint goes to `keeper` or else to the first replica, since a duplicate is harmless. If the keyspace was
/// dropped or there are no replicas, the hint goes to `target`, which decides its outcome; for a dropped keyspace,
/// `keeper` stands in for a replaced target.
///
/// A learner never gets a hint, and neither does an old replica from the Joint phase on: both fetch missing mutations.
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
