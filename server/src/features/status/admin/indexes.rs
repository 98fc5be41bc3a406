//! This node's secondary indexes in its report, its metrics and `system."IndexInfo"`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::TableId;
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1;
use trefoil_storage::store::{IndexStatus, Store};

use crate::admin::names::table_name;

/// The most indexes that one node lists, because the reports of hundreds of nodes share one message.
const LISTED_MAX: usize = 50;

const BYTES: &str = "trefoil_secondary_index_bytes";
const DAMAGED: &str = "trefoil_secondary_index_damaged_total";
const PENDING_BYTES: &str = "trefoil_secondary_index_pending_bytes";

/// Adds the totals, and the indexes with the most left to build or else the largest.
pub(crate) fn report(report: &mut v1::NodeReport, state: &ClusterState, store: &Store) {
    let mut indexes = store.indexer().index_status();
    (report.index_bytes, report.unindexed_bytes) = totals(&indexes);

    indexes.cold_sort_by_key(|index| Reverse((index.unindexed_bytes, index.bytes)));
    let named = indexes.into_iter().filter_map(|index| {
        let (keyspace, table) = table_name(state, index.table)?;
        let IndexStatus { name, bytes, indexed_bytes, unindexed_bytes, .. } = index;
        Some(v1::IndexReport { keyspace, table, name, bytes, indexed_bytes, unindexed_bytes })
    });
    report.indexes = named.take(LISTED_MAX).collect();
}

/// The table and the name of each index and view that is complete on this node. If they share a name, both must be.
pub(crate) fn built(store: &Store) -> BTreeSet<(TableId, String)> {
    let mut built = BTreeSet::new();
    let mut pending = BTreeSet::new();
    for index in store.indexer().index_status() {
        let names = if index.unindexed_bytes == 0 { &mut built } else { &mut pending };
        names.insert((index.table, index.name));
    }
    built.retain(|name| !pending.contains(name));
    built
}

pub(crate) fn collect_metrics(store: &Store) {
    let (bytes, unindexed_bytes) = totals(&store.indexer().index_status());
    gauge!(BYTES).set(bytes as f64);
    gauge!(PENDING_BYTES).set(unindexed_bytes as f64);
    counter!(DAMAGED).absolute(store.damaged_index_files());
}

pub(crate) fn describe_metrics() {
    describe_gauge!(BYTES, Unit::Bytes, "Size of the files of secondary indexes");
    describe_counter!(DAMAGED, "Damaged index files that were removed, to be rebuilt");
    describe_gauge!(PENDING_BYTES, Unit::Bytes, "Data that indexes do not cover yet, counted once per index");
}

fn totals(indexes: &[IndexStatus]) -> (u64, u64) {
    (indexes.iter().map(|index| index.bytes).sum(), indexes.iter().map(|index| index.unindexed_bytes).sum())
}
