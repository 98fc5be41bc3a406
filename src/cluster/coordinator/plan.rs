//! Orders the replicas of a read by distance and load.

use smallvec::SmallVec;

/// A list of replica indices. It needs no allocation for the replica counts of most keyspaces.
pub type Order = SmallVec<usize, 6>;

/// The distance of a replica from the coordinator. Nearer ones sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Distance {
    /// The coordinator itself.
    Own,
    /// In the coordinator's zone.
    Zone,
    /// In the coordinator's region.
    Region,
    /// In another region.
    Remote,
}

/// The indices of the live replicas, nearest first. Equally near replicas rotate as `turn` increases, so that they
/// share the work.
pub fn nearest_first(distances: &[Distance], alive: u64, turn: usize) -> Order {
    let count = distances.len().max(1);
    let mut order: Order = (0..distances.len()).filter(|replica| alive >> replica & 1 == 1).collect();
    order.sort_by_key(|&replica| (distances[replica], (replica + turn) % count));
    order
}

/// How busy and how fast a replica is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Load {
    /// The replica's mean latency in microseconds, if known.
    pub usual_us: Option<u64>,
    /// The requests sent to it that are not yet answered.
    pub in_flight: u64,
}

/// A replica is slow if its latency exceeds that of the fastest one times this factor, plus this many microseconds.
const SLOW: (u64, u64) = (4, 5_000);

/// A replica is also slow if its requests in flight exceed those of the least busy one times this factor, plus this
/// margin.
const BUSY: (u64, u64) = (4, 256);

/// Like [`nearest_first`], but moves slow replicas after the others, separately for the coordinator's region and for
/// remote ones. Slow replicas are ordered by latency, and are still asked when no other is left.
pub fn best_first(distances: &[Distance], loads: &[Load], alive: u64, turn: usize) -> Order {
    let mut order = nearest_first(distances, alive, turn);

    let is_remote = |replica: usize| distances[replica] == Distance::Remote;
    let peers = |remote: bool| order.iter().filter(move |replica| is_remote(**replica) == remote).map(|at| loads[*at]);
    let limits = [false, true].map(|remote| {
        // A replica whose latency is unknown does not count as the fastest.
        let usual = peers(remote).filter_map(|load| load.usual_us).min();
        let busy = peers(remote).map(|load| load.in_flight).min();
        let limit = |least: Option<u64>, (times, more)| least.unwrap_or(0).saturating_mul(times).saturating_add(more);
        (limit(usual, SLOW), limit(busy, BUSY))
    });

    let is_slow = |replica: usize| {
        let (usual, busy) = limits[usize::from(is_remote(replica))];
        loads[replica].usual_us.is_some_and(|us| us > usual) || loads[replica].in_flight > busy
    };

    if order.iter().any(|&replica| is_slow(replica)) {
        // Compared with the local replica, which needs no network, all others may be slow. They are then still ranked
        // by latency.
        order.sort_by_key(|&replica| {
            (is_remote(replica), is_slow(replica).then(|| loads[replica].usual_us.unwrap_or(u64::MAX)))
        });
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_and_busy_replicas_come_last_within_their_reach() {
        use Distance::{Own, Region, Remote};
        let distances = [Own, Region, Region, Remote, Remote];
        let order = |loads: [(Option<u64>, u64); 5]| {
            let loads = loads.map(|(usual_us, in_flight)| Load { usual_us, in_flight });
            best_first(&distances, &loads, 0b11111, 0).to_vec()
        };
        let fast = (Some(300), 3);
        assert_eq!(order([fast; 5]), [0, 1, 2, 3, 4]);
        assert_eq!(
            order([(Some(40_000), 0), (None, 0), (None, 0), fast, fast]),
            [0, 1, 2, 3, 4],
            "others are not known"
        );
        assert_eq!(order([(Some(40_000), 0), fast, fast, fast, fast]), [1, 2, 0, 3, 4]);
        assert_eq!(order([fast, (Some(7_000), 3), fast, (Some(90_000), 3), (Some(70_000), 3)]), [0, 2, 1, 3, 4]);
        assert_eq!(order([fast, (Some(300), 400), fast, (Some(900_000), 3), (Some(70_000), 3)]), [0, 2, 1, 4, 3]);
        assert_eq!(order([fast, (Some(50_000), 3), (Some(7_000), 3), fast, fast]), [0, 2, 1, 3, 4]);
        let (all, dead) = ([Load::default(); 5], 0b10110);
        assert_eq!(best_first(&distances, &all, dead, 0)[..], [1, 2, 4]);
    }
}
