//! This node's part of the statistics of tables.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tonic::Status;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Instant, KeyspaceId, Table, TableId};
use trefoil_proto::convert::schema::table_id;
use trefoil_proto::v1;
use trefoil_storage::store::{PartitionSize, TableCensus};

use crate::clock;
use crate::coordinate::Shared;
use crate::metrics::tables::TABLES;
use crate::runtime::erased::spawn_blocking;

/// How long after a request's arrival SSTables may be sampled, and partitions measured, in microseconds. The next
/// request finds the samples in memory, and so gets further.
const SAMPLING_US: u64 = 4_000_000;
const MEASURING_US: u64 = 8_000_000;

/// The most bytes of a key that are reported.
const KEY_PREFIX_BYTES: usize = 256;

/// Lets one report at a time read indexes, so that a hung disk blocks only one thread.
static READING: Semaphore = Semaphore::const_new(1);

/// Lets one report without partitions run at a time, because each takes a core to walk all memtables.
static COUNTING: Semaphore = Semaphore::const_new(1);

/// Reports on `tables`, each with up to `partitions` of its largest partitions.
pub(super) async fn collect(
    shared: Arc<Shared>,
    tables: Vec<Arc<Table>>,
    partitions: usize,
) -> Result<v1::NodeTables, Status> {
    let arrived = clock::now();
    let slots: &'static Semaphore = if partitions > 0 { &READING } else { &COUNTING };
    let permit = slots.acquire().await.ok();
    let report = spawn_blocking(move || {
        let _permit = permit;
        report(&shared, &tables, partitions, arrived)
    });
    report.await.map_err(|error| Status::internal(error.to_string()))
}

fn report(shared: &Shared, tables: &[Arc<Table>], partitions: usize, arrived: Instant) -> v1::NodeTables {
    let (mut requests, since) = TABLES.recent();
    let window_us = clock::now().since_us(since);
    let censuses = take_censuses(shared, tables);

    let is_late = |allowed_us: u64| clock::now().since_us(arrived) > allowed_us;
    let sampled: Vec<bool> =
        censuses.iter().map(|(_, census)| partitions == 0 || census.sample_files(&|| is_late(SAMPLING_US))).collect();

    let mut reported = Vec::new();
    for ((id, census), is_sampled) in censuses.into_iter().zip(sampled) {
        let (largest, is_measured) = match partitions {
            0 => (Vec::new(), true),
            _ => census.largest(partitions, &|| is_late(MEASURING_US)),
        };
        let estimate = census.estimate();
        reported.push(v1::NodeTable {
            id: table_id(id),
            sstables: estimate.sstables,
            disk_bytes: estimate.disk_bytes,
            memtable_bytes: estimate.memtable_bytes,
            vnodes: estimate.vnodes,
            rows: estimate.rows,
            partitions: estimate.partitions,
            requests: requests.remove(&id),
            largest: largest.iter().map(partition).collect(),
            largest_incomplete: !(is_sampled && is_measured),
        });
    }
    v1::NodeTables { window_us, tables: reported }
}

/// Takes a census of each table. The largest table comes first, because time may run out.
fn take_censuses(shared: &Shared, tables: &[Arc<Table>]) -> Vec<(TableId, TableCensus)> {
    let state = shared.cluster.load_full();
    let now_s = shared.replica.trusted_clock().now_s();
    let mut replicated: BTreeMap<KeyspaceId, Vec<bool>> = BTreeMap::new();
    let mut censuses = Vec::new();

    for table in tables {
        let (ring, Some(keyspace)) = (state.ring(), state.schema().keyspace(table.keyspace)) else { continue };
        let is_replica = replicated.entry(table.keyspace).or_insert_with(|| {
            ring.vnodes().map(|vnode| ring.is_replica(keyspace, vnode, shared.identity.node)).collect()
        });
        if let Some(census) = TableCensus::take(shared.replica.store(), table.id, is_replica, now_s) {
            censuses.push((table.id, census));
        }
    }

    censuses.cold_sort_by_key(|(_, census)| Reverse(census.estimate().disk_bytes));
    censuses
}

fn partition(size: &PartitionSize) -> v1::NodePartition {
    let key = size.key.bytes();
    v1::NodePartition {
        token: size.key.token().0,
        key_bytes: key.len() as u32,
        key_prefix: Bytes::copy_from_slice(&key[..key.len().min(KEY_PREFIX_BYTES)]),
        bytes: size.bytes,
        sstables: size.sstables,
    }
}
