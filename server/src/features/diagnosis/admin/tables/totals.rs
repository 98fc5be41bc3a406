//! Adds up the nodes' statistics of one table.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Table, Token};
use trefoil_proto::v1;

use crate::coordinate::top::PartitionId;
use crate::features::diagnosis::admin::top;
use crate::metrics::{latency, tables};

/// The sums over the nodes that have answered.
#[derive(Default)]
pub(super) struct Totals {
    sstables: u64,
    disk_bytes: u64,
    memtable_bytes: u64,
    /// The contents of each zone, by zone number.
    zones: BTreeMap<usize, Contents>,
    requests: v1::TableCounters,
    reads_per_s: f64,
    writes_per_s: f64,
    largest: Vec<v1::NodePartition>,
    largest_incomplete: bool,
}

/// The sums that the nodes of one zone have reported. A zone holds a vnode at most once.
#[derive(Default)]
struct Contents {
    vnodes: u64,
    rows: u64,
    partitions: u64,
}

impl Totals {
    /// Adds one node of `zone`, whose requests were counted for `window_us`, and keeps the `limit` largest partitions.
    pub(super) fn add(&mut self, zone: usize, node: v1::NodeTable, window_us: u64, limit: usize) {
        self.sstables = self.sstables.saturating_add(node.sstables);
        self.disk_bytes = self.disk_bytes.saturating_add(node.disk_bytes);
        self.memtable_bytes = self.memtable_bytes.saturating_add(node.memtable_bytes);

        let contents = self.zones.entry(zone).or_default();
        contents.vnodes += u64::from(node.vnodes);
        contents.rows = contents.rows.saturating_add(node.rows);
        contents.partitions = contents.partitions.saturating_add(node.partitions);

        if let Some(requests) = &node.requests {
            let rate = |counts: &[u64]| latency::total(counts) as f64 * 1e6 / window_us.max(1) as f64;
            self.reads_per_s += rate(&requests.read_latencies);
            self.writes_per_s += rate(&requests.write_latencies);
            tables::add(&mut self.requests, requests);
        }

        self.largest_incomplete |= node.largest_incomplete;
        for found in node.largest {
            // A copy, because the key shares the buffer of the whole answer.
            self.largest.push(v1::NodePartition { key_prefix: Bytes::copy_from_slice(&found.key_prefix), ..found });
        }

        let identity = |found: &v1::NodePartition| (found.token, found.key_bytes, found.key_prefix.clone());
        self.largest.cold_sort_by_key(|found| (identity(found), Reverse(found.bytes)));
        self.largest.dedup_by_key(|found| identity(found));
        self.largest.cold_sort_by_key(|found| Reverse(found.bytes));
        self.largest.truncate(limit);
    }

    /// The count for one copy of a ring of `vnodes`: the mean of the zones that reported a complete copy. If there is
    /// no such zone, it is extrapolated from the reported vnodes, which is inexact if they differ in size.
    fn for_one_copy(&self, count: fn(&Contents) -> u64, vnodes: u32) -> Option<u64> {
        let is_whole = |zone: &Contents| zone.vnodes == u64::from(vnodes);
        let has_whole = self.zones.values().any(is_whole);
        let mut sum = 0.0_f64;
        let mut reported = 0_u64;
        for zone in self.zones.values().filter(|zone| !has_whole || is_whole(zone)) {
            sum += count(zone) as f64;
            reported += zone.vnodes;
        }

        (reported > 0).then(|| (sum * f64::from(vnodes) / reported as f64).round() as u64)
    }

    /// Builds the table's statistics. A token reveals a short key, so it is hidden whenever the key is.
    pub(super) fn finish(self, keyspace: &str, table: &Table, vnodes: u32, shows_keys: bool) -> v1::TableStatistics {
        let reads = latency::total(&self.requests.read_latencies);
        let per_read = |sum: u64| (reads > 0).then(|| sum as f64 / reads as f64);

        let large = |found: &v1::NodePartition| {
            let id = PartitionId::new(table.id, Token(found.token), found.key_bytes as usize, &found.key_prefix);
            let partition = shows_keys.then(|| v1::HotPartition {
                keyspace: keyspace.to_owned(),
                ..top::partition(table, id, found.key_prefix.clone())
            });
            v1::LargePartition { partition, bytes: found.bytes, sstables: found.sstables }
        };

        v1::TableStatistics {
            keyspace: keyspace.to_owned(),
            table: table.name.clone(),
            sstables: self.sstables,
            disk_bytes: self.disk_bytes,
            memtable_bytes: self.memtable_bytes,
            rows: self.for_one_copy(|zone| zone.rows, vnodes),
            partitions: self.for_one_copy(|zone| zone.partitions, vnodes),
            reads: Some(traffic(&self.requests.read_latencies, self.requests.read_max_us, self.reads_per_s)),
            writes: Some(traffic(&self.requests.write_latencies, self.requests.write_max_us, self.writes_per_s)),
            errors: self.requests.errors,
            sstables_per_read: per_read(self.requests.sstables),
            tombstones_per_read: per_read(self.requests.tombstones),
            tombstones_max: self.requests.tombstones_max,
            largest: self.largest.iter().map(large).collect(),
            largest_incomplete: self.largest_incomplete,
        }
    }
}

/// The percentiles are capped at `max_us`, the slowest request, because interpolation within a bucket can exceed it.
fn traffic(counts: &[u64], max_us: u64, per_s: f64) -> v1::TableTraffic {
    let [p50_us, p99_us] =
        [0.5, 0.99].map(|fraction| latency::percentile_us(counts, fraction).map(|us| us.min(max_us)));
    v1::TableTraffic { requests: latency::total(counts), per_s, p50_us, p99_us }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_and_a_partition_count_once_however_many_replicas_answer() {
        let mut totals = Totals::default();
        assert_eq!(totals.for_one_copy(|zone| zone.rows, 1_024), None);
        // Two nodes in each of three zones.
        for answered in 1..=6 {
            let found = |token: i64, bytes: u64| v1::NodePartition { token, bytes, ..v1::NodePartition::default() };
            let largest = vec![found(7, 100 + answered), found(answered as i64, answered)];
            totals.add(
                answered as usize % 3,
                v1::NodeTable { vnodes: 512, rows: 500, largest, ..v1::NodeTable::default() },
                0,
                2,
            );
            assert_eq!(totals.for_one_copy(|zone| zone.rows, 1_024), Some(1_000));
        }
        let largest: Vec<(i64, u64)> = totals.largest.iter().map(|found| (found.token, found.bytes)).collect();
        assert_eq!(largest, [(7, 106), (6, 6)]);
    }

    #[test]
    fn a_zone_with_a_silent_node_does_not_skew_the_rows() {
        let mut totals = Totals::default();
        for (zone, rows) in [(0, 36), (0, 1), (1, 36)] {
            totals.add(zone, v1::NodeTable { vnodes: 512, rows, ..v1::NodeTable::default() }, 0, 0);
        }
        assert_eq!(totals.for_one_copy(|zone| zone.rows, 1_024), Some(37));
    }

    #[test]
    fn no_percentile_exceeds_the_slowest_request() {
        // One request of 101 to 250 microseconds.
        let found = traffic(&[0, 1], 180, 0.0);
        assert_eq!((found.p50_us, found.p99_us), (Some(175), Some(180)));
    }
}
