//! Assigns each zone's vnodes to its nodes.
//!
//! [`assign`] is a pure, deterministic function with these guarantees: in each zone every vnode has one owner; the
//! vnode counts of a zone's members differ by at most one; and no other assignment with that balance moves fewer
//! vnodes.
//!
//! Among such assignments it prefers one with few *copysets*, the sets of nodes that together hold all replicas of some
//! data (decision 0027). All zones deal contiguous runs from the same shuffled deck of vnodes:
//!
//! ```text
//!   deck      812  40  377  5 | 990  61  204  733 | 18  ...
//!   zone a    n1 ............ | n4 .............. | n7
//!   zone b    n2 ............ | n5 .............. | n8       n1 shares data with n2 and n3, however large the zones are
//!   zone c    n3 ............ | n6 .............. | n9
//! ```
//!
//! A node with too many vnodes gives up the end of its run. The result does not depend on the IDs of existing owners,
//! so zones that grow in the same way stay aligned, even after nodes are replaced. The shuffle spreads each node over
//! the whole token range, as memtable shards expect, and over the vnode numbers that select the zones of keyspaces with
//! fewer replicas than zones.

use std::collections::BTreeMap;

use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{NodeId, VnodeBits};

use super::node::{Node, NodeState, Zone};

/// For each zone the owner of every vnode, by vnode number.
pub type Owners = BTreeMap<Zone, Vec<NodeId>>;

/// The serving nodes of each zone, in ascending order.
pub fn members_by_zone<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> BTreeMap<Zone, Vec<NodeId>> {
    let mut members: BTreeMap<Zone, Vec<NodeId>> = BTreeMap::new();
    for node in nodes.into_iter().filter(|node| node.state == NodeState::Serving) {
        members.entry(node.zone.clone()).or_default().push(node.id);
    }
    for ids in members.values_mut() {
        ids.sort_unstable();
    }
    members
}

/// Distributes the vnodes of every zone over its `members`, moving as few as possible away from their `previous` owner.
/// A zone without members is not in the result.
pub fn assign(members: &BTreeMap<Zone, Vec<NodeId>>, previous: &Owners, bits: VnodeBits) -> Owners {
    members
        .iter()
        .filter(|(_, ids)| !ids.is_empty())
        .map(|(zone, ids)| {
            let before = previous.get(zone).map_or(&[][..], Vec::as_slice);
            (zone.clone(), assign_zone(ids, before, bits.count()))
        })
        .collect()
}

/// The vnodes that a member holds, in the order of the deck, and the number that it should hold.
struct Hand {
    member: NodeId,
    vnodes: Vec<u32>,
    quota: usize,
}

fn assign_zone(members: &[NodeId], before: &[NodeId], vnodes: u32) -> Vec<NodeId> {
    let mut deck: Vec<u32> = (0..vnodes).collect();
    deck.sort_unstable_by_key(place_in_deck);

    let mut held: BTreeMap<NodeId, Vec<u32>> = members.iter().map(|&id| (id, Vec::new())).collect_map();
    let mut free = Vec::new();
    for vnode in deck {
        let kept = before.get(vnode as usize).and_then(|owner| held.get_mut(owner));
        kept.unwrap_or(&mut free).push(vnode);
    }

    let mut hands = hands(held, vnodes as usize);
    for hand in &mut hands {
        free.extend(hand.vnodes.drain(hand.quota.min(hand.vnodes.len())..));
    }
    free.sort_unstable_by_key(place_in_deck);

    let mut free = free.into_iter();
    let mut owners = vec![NodeId(0); vnodes as usize];
    for Hand { member, vnodes, quota } in hands {
        for vnode in vnodes.into_iter().chain(&mut free).take(quota) {
            owners[vnode as usize] = member;
        }
    }
    owners
}

/// The members with their quotas, in the order in which they are dealt to. The remainder of the division goes first to
/// members that have more than their share, which moves nothing, and then to those that have the fewest vnodes. So a
/// node that replaces another gets exactly the vnodes of that node.
fn hands(held: BTreeMap<NodeId, Vec<u32>>, vnodes: usize) -> Vec<Hand> {
    let quota = vnodes / held.len();
    let remainder = vnodes % held.len();
    let mut hands: Vec<Hand> = held.into_iter().map(|(member, vnodes)| Hand { member, vnodes, quota }).collect();
    hands.cold_sort_by_key(|Hand { vnodes, .. }| {
        (vnodes.len() <= quota, vnodes.len(), vnodes.first().map(place_in_deck))
    });
    for hand in &mut hands[..remainder] {
        hand.quota += 1;
    }
    hands
}

/// The sort key of a vnode in the deck: the finaliser of SplitMix64, which gives no two vnodes the same key.
fn place_in_deck(vnode: &u32) -> u64 {
    let mut bits = u64::from(*vnode).wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
