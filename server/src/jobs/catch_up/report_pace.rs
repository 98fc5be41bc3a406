//! Spaces out large replication reports to other regions.
//!
//! A report lists every vnode that has changed, so under writes to many vnodes it would rival the records on the WAN.
//! Later reports replace earlier ones, so leaving one out only delays its news.

use std::collections::BTreeMap;
use std::time::Duration;

use trefoil::model::{Instant, NodeId};

/// A report replaces one further report per this many bytes, before compression.
const BYTES_PER_INTERVAL: usize = 4 << 10;

/// The most reports that are left out in a row.
const INTERVALS_SKIPPED_MAX: usize = 4;

/// The earliest time of the next report to each remote peer.
#[derive(Debug, Default)]
pub(super) struct ReportPace(BTreeMap<NodeId, Instant>);

impl ReportPace {
    pub(super) fn is_due(&self, peer: NodeId, now: Instant) -> bool {
        self.0.get(&peer).is_none_or(|earliest| now >= *earliest)
    }

    /// Notes a report to a peer in another region. `interval` is the usual time between reports.
    pub(super) fn sent(&mut self, peer: NodeId, bytes: usize, interval: Duration, now: Instant) {
        let pause = match (bytes / BYTES_PER_INTERVAL).min(INTERVALS_SKIPPED_MAX) as u32 {
            0 => Duration::ZERO,
            // It ends between two rounds, so that their jitter does not matter.
            skipped => interval * skipped + interval / 2,
        };
        self.0.insert(peer, now.plus_us(pause.as_micros() as u64));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_reports_are_spaced_out_and_by_at_most_five_rounds() {
        for (bytes, next_round) in [(40, 1), (4_095, 1), (4_096, 2), (10_000, 3), (20 << 20, 5)] {
            let mut pace = ReportPace::default();
            pace.sent(NodeId(4), bytes, Duration::from_secs(1), Instant(0));
            assert_eq!((1..).find(|round| pace.is_due(NodeId(4), Instant(round * 1_000_000))), Some(next_round));
            assert!(pace.is_due(NodeId(5), Instant(0)));
        }
    }
}
