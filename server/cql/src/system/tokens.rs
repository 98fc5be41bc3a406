//! Tokens from which a driver computes Trefoil's replicas.
//!
//! A driver walks up the ring from a key's token and, in each datacenter, takes the first nodes that it meets in
//! distinct racks. So each vnode ends in one token for the owner in each zone, in the order in which the ring chooses
//! zones for that vnode:
//!
//! ```text
//!   ──── vnode 0 ────────── a b c ┤──── vnode 1 ────────── b c a ┤──── vnode 2 ────────── c a b ┤
//! ```
//!
//! The walk then finds the replicas for every replication factor. Only a key that hashes to one of the published
//! tokens may be sent to another node, which forwards it.

use std::collections::BTreeMap;

use trefoil_meta::ring::{Factors, RegionNumber, Ring};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, KeyspaceId, NodeId, Vnode};

/// The tokens of each node that owns vnodes, in ascending order. A moving vnode counts for its new owners as soon as
/// they coordinate its writes.
pub fn tokens(ring: &Ring) -> BTreeMap<NodeId, Vec<i64>> {
    let in_every_zone = Keyspace { id: KeyspaceId(u32::MAX), name: String::new(), replication: Factors::new() };
    let mut tokens = BTreeMap::<NodeId, Vec<i64>>::new();
    for (last, owners) in ranges(ring, &in_every_zone) {
        for (distance, owner) in (0..).zip(owners.into_iter().rev()) {
            tokens.entry(owner).or_default().push(last - distance);
        }
    }
    tokens
}

/// The last token and the replicas of each run of vnodes that have the same replicas in the same order.
pub(crate) fn ranges(ring: &Ring, keyspace: &Keyspace) -> Vec<(i64, Vec<NodeId>)> {
    let mut ranges: Vec<(i64, Vec<NodeId>)> = Vec::new();
    for vnode in ring.vnodes() {
        let replicas: Vec<NodeId> =
            ring.replicas_of(keyspace, vnode).nodes.iter().map(|replica| replica.node).collect();
        let (_, last) = bounds(ring, vnode);
        match ranges.last_mut() {
            Some((end, same)) if *same == replicas => *end = last,
            _ => ranges.push((last, replicas)),
        }
    }
    ranges
}

/// The token before a vnode, and its last token.
pub(super) fn bounds(ring: &Ring, vnode: Vnode) -> (i64, i64) {
    let range = ring.vnode_bits().range(vnode);
    (range.after.map_or(i64::MIN, |token| token.0), range.up_to.map_or(i64::MAX, |token| token.0))
}

/// The replication factors after the running move, if any, with every region listed.
pub(super) fn target_factors(ring: &Ring, keyspace: &Keyspace) -> Factors {
    let replicas = ring.new_replicas_of(keyspace, Vnode(0));
    factors(ring, |region| replicas.count_in(region))
}

/// The replication factors reported to drivers. During a move each is the lower of the old and the new one, so that a
/// driver finds only real replicas, whether or not a vnode has moved yet.
pub(super) fn routing_factors(ring: &Ring, keyspace: &Keyspace) -> Factors {
    let old = ring.old_replicas_of(keyspace, Vnode(0));
    let new = ring.new_replicas_of(keyspace, Vnode(0));
    factors(ring, |region| old.count_in(region).min(new.count_in(region)))
}

fn factors(ring: &Ring, count: impl Fn(RegionNumber) -> usize) -> Factors {
    let counted = ring.region_names().zip(0..).map(|(name, at)| (name.to_owned(), count(RegionNumber(at)) as u32));
    counted.filter(|(_, factor)| *factor > 0).collect_map()
}
