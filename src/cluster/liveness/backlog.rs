//! Links that deliver, but more slowly than writes are queued for them.
//!
//! Such writes look lost: their deadlines pass, and the receiver learns from reports that it lacks them. Sending them
//! again by another delegate, a hint or a fetch would multiply the traffic on a network that is already full.

use std::collections::BTreeMap;

use trefoil_meta::ring::{RegionNumber, Ring};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId};

/// A backlog counts for this many microseconds after it was last seen. Its last writes still have to be reported.
const AFTERMATH_US: u64 = 3_000_000;

/// Nothing waits for a backlog for more microseconds than this, because a full queue does lose writes.
const WAIT_US_MAX: u64 = 60_000_000;

/// The backlogs of one node's links, and of the links to it.
#[derive(Debug, Default)]
pub struct Backlogs {
    /// The region of each node outside this node's region.
    remote: BTreeMap<NodeId, RegionNumber>,
    outgoing: BTreeMap<NodeId, Episode>,
    incoming_until: Instant,
}

#[derive(Debug)]
struct Episode {
    since: Instant,
    until: Instant,
}

impl Backlogs {
    /// Takes the regions from the ring.
    pub fn follow(&mut self, ring: &Ring, own: NodeId) {
        let regions = ring.members().filter_map(|node| Some((node.id, ring.region_of(node.id)?)));
        self.remote = regions.filter(|(_, region)| Some(*region) != ring.region_of(own)).collect_map();
    }

    /// Records that a link to `node` has a backlog and makes progress.
    pub fn observed(&mut self, node: NodeId, now: Instant) {
        self.outgoing.retain(|_, episode| now < episode.until);
        self.outgoing.entry(node).or_insert(Episode { since: now, until: now }).until = now.plus_us(AFTERMATH_US);
    }

    /// Whether writes for `node` are late but still in transit, directly or through a delegate in its region.
    pub fn delays(&self, node: NodeId, now: Instant) -> bool {
        let region = self.remote.get(&node);
        self.outgoing.iter().any(|(other, episode)| {
            let is_on_the_way = *other == node || (region.is_some() && self.remote.get(other) == region);
            is_on_the_way && now < episode.until && now.since_us(episode.since) < WAIT_US_MAX
        })
    }

    /// Records that a peer [delays](Backlogs::delays) writes for this node.
    pub fn announced(&mut self, now: Instant) {
        self.incoming_until = now.plus_us(AFTERMATH_US);
    }

    /// For how many microseconds a mutation must be missing before it is fetched.
    pub fn fetch_patience_us(&self, usual_us: u64, now: Instant) -> u64 {
        if now < self.incoming_until { WAIT_US_MAX } else { usual_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_covers_the_region_of_a_delegate_for_a_limited_time() {
        let at = |seconds: u64| Instant(seconds * 1_000_000);
        let remote = [(4, 1), (5, 1), (7, 2)].map(|(node, region)| (NodeId(node), RegionNumber(region))).into();
        let mut backlogs = Backlogs { remote, ..Backlogs::default() };
        let delayed = |backlogs: &Backlogs, now| Vec::from_iter((1..8).filter(|id| backlogs.delays(NodeId(*id), now)));

        backlogs.observed(NodeId(2), at(0));
        backlogs.observed(NodeId(4), at(1));
        assert_eq!([2, 3, 4].map(|seconds| delayed(&backlogs, at(seconds))), [vec![2, 4, 5], vec![4, 5], vec![]]);

        (10..70).for_each(|seconds| backlogs.observed(NodeId(2), at(seconds)));
        assert_eq!([69, 70].map(|seconds| delayed(&backlogs, at(seconds))), [vec![2], vec![]]);

        backlogs.announced(at(80));
        assert_eq!([82, 83].map(|seconds| backlogs.fetch_patience_us(5, at(seconds))), [WAIT_US_MAX, 5]);
    }
}
