//! Limits the bandwidth of the reports to one peer.
//!
//! A report lists every set that has changed, so its size follows the number of busy keyspace vnodes. A later report
//! replaces earlier ones, so skipping a round only delays news, and no safety argument depends on that delay.
//!
//! Only the last part of a split report carries the closed timestamp. With a long pause after each part, the sets would
//! change faster than they are sent, and the last part would never come. The parts are therefore sent as one *burst*:
//! each builds on the previous one without awaiting its acknowledgement, and the pause for all follows the last. If a
//! part is lost, the peer rejects the rest as a gap, and the next burst starts from the last acknowledged report.

use trefoil_model::{Instant, NodeId};

use super::Exchange;

/// The average limit per peer and round, before compression.
const BYTES_PER_ROUND: usize = 128 << 10;

/// The most rounds that are skipped in a row. Two intervals must fit in the 120 s after which a reconcile job gives up,
/// and one in the 60 s after which a mutation is accepted only if a replica has reported it.
const SKIPS_MAX: usize = 30;

/// A longer report interval counts as this many microseconds when the pause after a burst is computed.
const ROUND_US_MAX: u64 = 1_000_000;

/// After a report to another region, or a part of a burst, one round is skipped per this many bytes.
const BYTES_PER_SHORT_SKIP: usize = 4 << 10;

/// The most rounds that `BYTES_PER_SHORT_SKIP` can skip.
const SHORT_SKIPS_MAX: usize = 4;

/// The most parts in one burst.
const BURST_PARTS_MAX: usize = 8;

/// The pacing of the reports to one peer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pace {
    /// The earliest time of the next report.
    due: Instant,
    /// The number of the part that the next one continues.
    pub(super) open_part: Option<u64>,
    burst_parts: usize,
    burst_bytes: usize,
}

impl Pace {
    /// Records a sent message, and computes when the next is due. `part` is its number if it is not the last part of
    /// its report.
    fn sent(&mut self, bytes: usize, part: Option<u64>, is_remote: bool, interval_us: u64, now: Instant) {
        self.burst_parts += 1;
        self.burst_bytes += bytes;
        self.open_part = part.filter(|_| self.burst_parts < BURST_PARTS_MAX);

        let mut pause_us = 0;
        if is_remote || self.open_part.is_some() {
            pause_us = skip_us((bytes / BYTES_PER_SHORT_SKIP).min(SHORT_SKIPS_MAX), interval_us);
        }
        if self.open_part.is_none() {
            pause_us = pause_us.max(skip_us(self.burst_bytes / BYTES_PER_ROUND, interval_us.min(ROUND_US_MAX)));
            (self.burst_parts, self.burst_bytes) = (0, 0);
        }

        self.due = now.plus_us(pause_us);
    }
}

/// The pause that skips `rounds`, up to the limit. It ends between two rounds, so that their jitter does not matter.
fn skip_us(rounds: usize, round_us: u64) -> u64 {
    let rounds = rounds.min(SKIPS_MAX);
    if rounds == 0 { 0 } else { round_us.saturating_mul(rounds as u64).saturating_add(round_us / 2) }
}

impl Exchange {
    /// Returns the encoded report for `peer` and its number of keyspace vnodes, or `None` if this round is skipped.
    /// Call it every `interval_us`. `is_remote` says that the peer is in another region.
    pub fn due_report(
        &mut self,
        peer: NodeId,
        is_remote: bool,
        interval_us: u64,
        now: Instant,
    ) -> Option<(Vec<u8>, usize)> {
        let known = self.peers.entry(peer).or_default();
        if now < known.pace.due {
            // `RegionLag` uses this number to distinguish the changes of one round from earlier ones.
            self.number += 1;
            return None;
        }

        // A new incarnation of this node has forgotten its parts.
        let previous = known.pace.open_part.filter(|part| known.parts.contains_key(part));
        let report = self.report_after(peer, previous);
        let encoded = report.encode();
        let number = report.number.number;

        let known = self.peers.entry(peer).or_default();
        let part = known.parts.contains_key(&number).then_some(number);
        known.pace.sent(encoded.len(), part, is_remote, interval_us, now);
        Some((encoded, report.slices.len()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_model::{KeyspaceId, MutationId, Stamp, Vnode};

    use super::super::{PURGE_AFTER_US, Taken};
    use super::*;
    use crate::received::report::Report;
    use crate::received::{ReceivedSet, Slice};

    const SECOND_US: u64 = 1_000_000;
    const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

    /// The round of the next report, after one in round 0.
    fn next_round(bytes: usize, is_remote: bool) -> u64 {
        let mut pace = Pace::default();
        pace.sent(bytes, None, is_remote, SECOND_US, Instant(0));
        pace.due.0.div_ceil(SECOND_US).max(1)
    }

    #[test]
    fn small_reports_are_prompt_and_large_ones_keep_the_rate_up_to_the_longest_pause() {
        assert_eq!([40, 60_000, BYTES_PER_ROUND - 1].map(|bytes| next_round(bytes, false)), [1, 1, 1]);
        assert_eq!([40, 4_095, 4_096, 10_000, 60_000].map(|bytes| next_round(bytes, true)), [1, 1, 2, 3, 5]);
        for (bytes, round) in [(600_000, 5), (3_000_000, 23), (6_000_000, 31), (20 << 20, 31)] {
            assert_eq!([next_round(bytes, false), next_round(bytes, true)], [round; 2]);
        }
    }

    #[test]
    fn a_burst_is_limited_and_followed_by_the_pause_for_all_its_parts() {
        let mut pace = Pace::default();
        for part in 1..BURST_PARTS_MAX as u64 {
            pace.sent(20 << 20, Some(part), false, SECOND_US, Instant(0));
            assert_eq!((pace.open_part, pace.due), (Some(part), Instant(4_500_000)));
        }
        pace.sent(40, Some(8), false, SECOND_US, Instant(0));
        assert_eq!((pace.open_part, pace.due), (None, Instant(30_500_000)));
    }

    /// Two replicas of a keyspace whose reports are split into a few parts.
    struct Pair {
        nodes: [Exchange; 2],
        slices: Vec<Slice>,
        set: ReceivedSet,
    }

    impl Pair {
        fn new() -> Pair {
            let slices: Vec<Slice> = (0..20).map(|vnode| (KeyspaceId(1), Vnode(vnode))).collect();
            let nodes = NODES.map(|node| {
                let mut exchange = Exchange::new(node, 1, Stamp(0), PURGE_AFTER_US).in_parts_of(150);
                slices.iter().for_each(|slice| exchange.place(*slice, 1, &NODES, Instant(0)));
                exchange
            });
            Pair { nodes, slices, set: ReceivedSet::default() }
        }

        /// Writes to every vnode on both replicas, and closes the timestamp `sequence`.
        fn write(&mut self, sequence: u64) {
            self.set.add(MutationId { origin: NODES[0], incarnation: 1, sequence });
            for node in &mut self.nodes {
                self.slices.iter().for_each(|slice| node.own_changed(*slice, &self.set, Instant(0)));
                let closed = node.publish(Stamp(sequence as i64));
                node.close(closed);
            }
        }

        /// Sends the rest of a burst to the other node, without the part `lost`. Returns how many parts it rejects.
        fn burst(&mut self, from: usize, lost: Option<usize>) -> usize {
            let (to, mut gaps) = (1 - from, 0);
            let sent = self.nodes[from].peers.get(&NODES[to]).map_or(0, |peer| peer.pace.burst_parts);
            for part in sent..BURST_PARTS_MAX {
                let (report, _) = self.nodes[from].due_report(NODES[to], false, SECOND_US, Instant(0)).unwrap();
                let report = Report::decode(report.into()).unwrap();
                let is_last = report.closed_through > Stamp::default();
                if lost != Some(part) {
                    gaps += usize::from(self.nodes[to].on_report(NODES[from], report, Instant(0)) == Taken::Gap);
                }
                if is_last {
                    assert!(part >= 2, "the report has at least three parts");
                    return gaps;
                }
            }
            panic!("the burst has no last part");
        }

        fn reconciled(&self, node: usize) -> Vec<Stamp> {
            self.slices.iter().map(|slice| self.nodes[node].reconciled(*slice)).collect()
        }
    }

    #[test]
    fn a_split_report_advances_the_watermark_without_acknowledgements() {
        let mut pair = Pair::new();
        for sequence in 1..=3 {
            pair.write(sequence);
            assert_eq!(pair.burst(0, None), 0);
            assert!(pair.nodes[1].status().all(|status| status.lacking == [(NODES[0], Some(0))]));
        }
        assert!(pair.reconciled(1).iter().all(|stamp| *stamp >= Stamp(1)), "{:?}", pair.reconciled(1));
    }

    #[test]
    fn a_burst_with_a_lost_part_closes_nothing_and_is_repeated() {
        let mut pair = Pair::new();
        pair.write(1);
        assert!(pair.burst(0, Some(1)) > 0);
        assert_eq!(pair.reconciled(1), [Stamp(0); 20]);
        assert_eq!(pair.burst(0, None), 0);
        assert_eq!(pair.reconciled(1), [Stamp(1); 20]);
    }

    #[test]
    fn a_receiver_that_restarts_within_a_burst_rejects_the_rest() {
        let mut pair = Pair::new();
        pair.write(1);
        let restarted = pair.nodes[1].clone();
        let (first, _) = pair.nodes[0].due_report(NODES[1], false, SECOND_US, Instant(0)).unwrap();
        pair.nodes[1].on_report(NODES[0], Report::decode(first.into()).unwrap(), Instant(0));
        pair.nodes[1] = restarted;
        assert_eq!(pair.burst(0, None), 2);
        assert_eq!(pair.reconciled(1), [Stamp(0); 20]);
        assert_eq!(pair.burst(0, None), 0);
        assert_eq!(pair.reconciled(1), [Stamp(1); 20]);
    }

    #[test]
    fn a_handshake_ends_a_burst() {
        let mut pair = Pair::new();
        pair.write(1);
        pair.nodes[0].due_report(NODES[1], false, SECOND_US, Instant(0)).unwrap();
        pair.nodes[0].answer_handshake(NODES[1], Stamp(0), None);
        assert_eq!(pair.burst(0, None), 0);
    }

    #[test]
    fn rounds_are_skipped_for_one_peer_only() {
        let mut exchange = Exchange::new(NODES[0], 1, Stamp(0), PURGE_AFTER_US);
        (0..2_048).for_each(|vnode| exchange.place((KeyspaceId(1), Vnode(vnode)), 1, &NODES, Instant(0)));
        let mut is_due = |peer, second: u64| {
            exchange.due_report(NodeId(peer), true, SECOND_US, Instant(second * SECOND_US)).is_some()
        };
        assert_eq!([is_due(2, 0), is_due(2, 1), is_due(3, 1), is_due(2, 5)], [true, false, true, true]);
    }
}
