//! Chooses the voters: one per zone, regions in turn, and present voters before others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::NodeId;
use trefoil_model::cold::ColdSort;

use crate::metadata::ClusterState;
use crate::ring::{Node, NodeState, Ring};

/// The maximum number of voters. More would make every entry slower and the log hardly safer.
const VOTERS_MAX: usize = 5;

/// The fewest voters that survive the loss of one.
const TOLERANT_MIN: usize = 3;

/// The voters of a new cluster: the node with the lowest ID in each zone, at most five. With more zones, regions take
/// turns, in the order of their lowest IDs. A witness votes too, and then no region gets so many votes that the others
/// would lack a majority without it.
///
/// Stored states that name no voters depend on this result, so it must never change.
pub fn founding_voters(ring: &Ring) -> BTreeSet<NodeId> {
    let regions: Vec<Vec<NodeId>> = one_per_zone(ring.nodes()).into_values().collect();
    round_robin(ring.witness(), regions, |ids| ids.first().copied())
}

impl ClusterState {
    /// The nodes that should vote. Of those in `unreachable`, only present voters are considered.
    ///
    /// A voter keeps its vote for as long as it serves its zone; silence alone does not move a vote.
    pub fn wanted_voters(&self, unreachable: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let present = self.voters();
        let parked = self.sizing.parked();
        let chosen = choose(&self.ring, present, &(unreachable | parked));
        // Rather than shrink the set, wait for a successor that is only unreachable.
        let needed = choose(&self.ring, present, parked).len().min(present.len()).max(1);
        if chosen.len() < needed { present.clone() } else { chosen }
    }
}

fn choose(ring: &Ring, present: &BTreeSet<NodeId>, unreachable: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let is_candidate = |node: &&Node| {
        matches!(node.state, NodeState::Serving | NodeState::Joining)
            && (present.contains(&node.id) || !unreachable.contains(&node.id))
    };

    let mut candidates: Vec<&Node> = ring.nodes().filter(is_candidate).collect();
    candidates.cold_sort_by_key(|node| (!present.contains(&node.id), node.state != NodeState::Serving, node.id));
    let regions = one_per_zone(candidates.iter().copied());
    let witness = candidates.iter().find(|node| Some(node.id) == ring.witness());
    let third_site = candidates.iter().find(|node| regions.len() == 2 && !regions.contains_key(&*node.zone.region));

    // The region with the most votes keeps them, even while one of its voters is being replaced.
    let rank = |ids: &[NodeId]| {
        let region = |id: &NodeId| ring.node(*id).map(|node| &node.zone.region);
        let votes = present.iter().filter(|voter| region(voter) == ids.first().and_then(region)).count();
        (Reverse(votes), ids.first().copied())
    };
    let mut chosen = round_robin(witness.or(third_site).map(|node| node.id), regions.into_values().collect(), rank);

    // With too few zones, a second node of a zone or a spare stands in, if that makes three.
    for node in &candidates {
        if present.len().min(candidates.len()) >= TOLERANT_MIN && chosen.len() < TOLERANT_MIN {
            chosen.insert(node.id);
        }
    }

    // Two voters stop if either fails, so they are worse than one.
    if present.len() == 1 && chosen.len() == 2 {
        return candidates.iter().map(|node| node.id).filter(|id| chosen.contains(id)).take(1).collect();
    }
    chosen
}

/// For each region, the first serving node of each of its zones, in the order of `nodes`.
fn one_per_zone<'a>(nodes: impl Iterator<Item = &'a Node>) -> BTreeMap<&'a str, Vec<NodeId>> {
    let mut zones = BTreeSet::new();
    let mut regions: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for node in nodes {
        if node.state == NodeState::Serving && zones.insert(&node.zone) {
            regions.entry(&node.zone.region).or_default().push(node.id);
        }
    }
    regions
}

/// The witness, then nodes taken round-robin from the regions in ascending order of `rank`.
fn round_robin<K: Ord>(
    witness: Option<NodeId>,
    mut regions: Vec<Vec<NodeId>>,
    rank: impl Fn(&[NodeId]) -> K,
) -> BTreeSet<NodeId> {
    regions.cold_sort_by_key(|ids| rank(ids));
    let turns = regions.iter().map(Vec::len).max().unwrap_or(0);
    let in_turns = (0..turns).flat_map(|turn| regions.iter().filter_map(move |ids| ids.get(turn))).copied();
    let mut voters: Vec<NodeId> = witness.into_iter().chain(in_turns).take(VOTERS_MAX).collect();

    let is_essential = |region: &[NodeId], voters: &[NodeId]| {
        2 * voters.iter().filter(|voter| region.contains(voter)).count() >= voters.len()
    };
    while witness.is_some() && voters.len() > TOLERANT_MIN && regions.iter().any(|ids| is_essential(ids, &voters)) {
        voters.pop();
    }
    voters.into_iter().collect()
}
