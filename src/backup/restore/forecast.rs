//! Predicts how long a restore takes, from the sizes of the log tails and SSTables that each node reads.
//!
//! ```text
//!   open     read the chunk headers ─► download and replay the log tail      the slowest node, without planning
//!   finish   the same ─► download the SSTables
//! ```
//!
//! The rates are assumptions, not measurements of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::ring::Ring;
use trefoil_model::{NodeId, VnodeBits};

use super::copies::vnodes_in;
use crate::objects::LogChunkHead;

/// The bytes that a node downloads per second, unless its limit is lower.
const BYTES_PER_S: u64 = 50_000_000;

/// The log records that a node replays in a second.
const RECORDS_PER_S: f64 = 200_000.0;

/// The small chunks that a node reads per second: a header and a body each, 16 requests at a time, at 25 ms per
/// request.
const CHUNKS_PER_S: f64 = 320.0;

/// The time for the metadata entries, the manifest and the parts, in seconds.
const START_S: u64 = 1;

/// The size of a log tail, or of several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogSize {
    /// The number of chunks.
    pub chunks: u64,
    /// The number of records in them.
    pub records: u64,
    /// The approximate size of those records in bytes, uncompressed.
    pub bytes: u64,
}

/// The bytes of commit log that a chunk spans, unless it crosses the end of a segment, whose size it does not record.
pub fn spanned_bytes(head: &LogChunkHead) -> Option<u64> {
    (head.from.segment == head.to.segment).then(|| head.to.offset.saturating_sub(head.from.offset))
}

impl LogSize {
    /// The size of one chunk. On average, half of one that crosses the end of a segment lies in the new segment.
    pub(super) fn of(head: &LogChunkHead) -> LogSize {
        let bytes = spanned_bytes(head).unwrap_or(head.to.offset.saturating_mul(2));
        LogSize { chunks: 1, records: head.records, bytes: if head.records == 0 { 0 } else { bytes } }
    }

    pub(super) fn plus(self, other: LogSize) -> LogSize {
        LogSize {
            chunks: self.chunks.saturating_add(other.chunks),
            records: self.records.saturating_add(other.records),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    fn seconds(self, bytes_per_s: u64) -> u64 {
        let replay_s = (self.bytes as f64 / bytes_per_s as f64).max(self.records as f64 / RECORDS_PER_S);
        (self.chunks as f64 / CHUNKS_PER_S + replay_s).ceil() as u64
    }
}

/// The predicted times of a restore, from its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forecast {
    /// The log that the slowest node replays.
    pub log: LogSize,
    /// The seconds until every node has replayed its log, which is all that an instant restore waits for.
    pub open_s: u64,
    /// The seconds until every node has loaded everything.
    pub finish_s: u64,
}

impl Forecast {
    /// Predicts a restore into `ring` that downloads `file_bytes` of SSTables in all. `sources` has, for each vnode of
    /// the backup, the nodes whose copies are read. `limit` is the download limit of one node in bytes per second, or 0
    /// for none.
    pub fn of(
        ring: &Ring,
        bits: VnodeBits,
        sources: &[BTreeSet<NodeId>],
        logs: &BTreeMap<NodeId, LogSize>,
        file_bytes: u64,
        limit: u64,
    ) -> Forecast {
        let rate = if limit == 0 { BYTES_PER_S } else { limit.min(BYTES_PER_S) };

        let log_of = |node: NodeId| {
            let owned = ring.vnodes().filter(|vnode| ring.owns(node, *vnode));
            let read = owned.flat_map(|vnode| vnodes_in(bits, ring.vnode_bits().range(vnode)));
            let nodes: BTreeSet<&NodeId> = read.filter_map(|vnode| sources.get(vnode.0 as usize)).flatten().collect();
            nodes.into_iter().filter_map(|source| logs.get(source)).copied().fold(LogSize::default(), LogSize::plus)
        };

        let tails = ring.data_nodes().map(|node| log_of(node.id));
        let log = tails.max_by_key(|log| (log.seconds(rate), log.bytes)).unwrap_or_default();
        let open_s = log.seconds(rate).saturating_add(START_S);
        let nodes = ring.data_nodes().count().max(1) as u64;
        Forecast { log, open_s, finish_s: open_s.saturating_add(file_bytes / nodes / rate) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_meta::metadata::{BootstrapRecord, Level, Member, initial_state};
    use trefoil_meta::ring::Zone;
    use uuid::Uuid;

    use super::*;

    /// A restore into one zone of `nodes`, from two nodes that have half of the tokens and 500 MB of log each.
    fn forecast(nodes: u32, file_bytes: u64, limit: u64) -> (u64, u64) {
        let member = |node: u32| Member {
            zone: Zone { region: "eu".to_owned(), name: "a".to_owned() },
            peer_address: format!("n{node}:9441"),
            client_address: format!("n{node}:9440"),
        };
        let (bits, members) = (VnodeBits::new(1).unwrap(), (0..nodes).map(member).collect());
        let seed = BootstrapRecord { cluster: Uuid::from_u128(1), name: "a".to_owned(), vnode_bits: bits, members };
        let state = initial_state(&seed, Level::ONE);
        let sources = [7, 8].map(|node| BTreeSet::from([NodeId(node)]));
        let size = LogSize { chunks: 32, records: 1_000, bytes: 500_000_000 };
        let logs = BTreeMap::from([7, 8, 9].map(|node| (NodeId(node), size)));
        let Forecast { open_s, finish_s, .. } =
            Forecast::of(state.unwrap().ring(), bits, &sources, &logs, file_bytes, limit);
        (open_s, finish_s)
    }

    #[test]
    fn the_time_to_open_depends_on_the_logs_that_a_node_reads_and_not_on_the_files() {
        assert_eq!(forecast(2, 1_000_000_000, 0), (12, 22));
        assert_eq!(forecast(2, 10_000_000_000, 0), (12, 112));
        assert_eq!(forecast(1, 1_000_000_000, 0), (22, 42));
        assert_eq!(forecast(2, 1_000_000_000, 5_000_000), (102, 202));
    }
}
