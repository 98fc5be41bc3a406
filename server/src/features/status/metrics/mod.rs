//! Collects the node's state as gauges when `/metrics` is scraped, and renders all metrics for Prometheus.
//!
//! Events on the request path are recorded where they happen, through [`crate::metrics`]. `docs/metrics.md` is
//! generated from the help of all metrics, which names each label in backticks.

use std::io;
use std::sync::{Arc, OnceLock};

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use trefoil_cluster::liveness::State;
use trefoil_meta::metadata::ClusterState;
use trefoil_storage::store::{CompactionStatus, ScrubStatus};

use crate::admin::names::{expected_peers, table_name};
use crate::clock;
use crate::coordinate::Shared;
use crate::disk_space::DiskSpace;
use crate::features::status::admin::{alarms, change_streams, indexes};
use crate::foreground::BACKGROUND_SHARE;
use crate::hints::{Hints, TargetStatus};
use crate::metrics::tables::TABLES;

mod backup;
mod drill;
mod join_token;
mod process;
mod repair;
mod replication;
mod ring;
#[cfg(test)]
mod tests;

pub(crate) use process::{cpu_time, resident_bytes};

const LARGE_PARTITIONS: &str = "trefoil_large_partitions_total";
const READ_QUEUE: &str = "trefoil_read_queue";
const REQUESTS_IN_FLIGHT: &str = "trefoil_requests_in_flight";
const REQUESTS_QUEUED: &str = "trefoil_requests_queued";
const REQUEST_BYTES_IN_FLIGHT: &str = "trefoil_request_bytes_in_flight";
const REQUEST_MEMORY_BYTES: &str = "trefoil_request_memory_bytes";
const LOG_QUEUE: &str = "trefoil_log_queue_records";
const LOG_BYTES: &str = "trefoil_log_bytes";
const LOG_KEPT_BYTES: &str = "trefoil_log_kept_bytes";
const LOG_UNARCHIVED_BYTES: &str = "trefoil_log_unarchived_bytes";
const LOG_UNARCHIVED_LOST: &str = "trefoil_log_unarchived_lost";
const MEMTABLE_BYTES: &str = "trefoil_memtable_bytes";
const MEMTABLES_FROZEN: &str = "trefoil_memtables_frozen";
const FLUSHES: &str = "trefoil_flushes_total";
const COMPACTIONS: &str = "trefoil_compactions_total";
const COMPACTIONS_RUNNING: &str = "trefoil_compactions_running";
const COMPACTION_BACKLOG_BYTES: &str = "trefoil_compaction_backlog_bytes";
const COMPACTION_BACKLOG_FILES: &str = "trefoil_compaction_backlog_files";
const COMPACTION_BYTES: &str = "trefoil_compaction_running_bytes";
const COMPACTION_BYTES_READ: &str = "trefoil_compaction_running_bytes_read";
const SCRUBBED_FILES: &str = "trefoil_scrub_files_total";
const SCRUBBED_BYTES: &str = "trefoil_scrub_bytes_total";
const SCRUB_DAMAGED: &str = "trefoil_scrub_damaged_total";
const SCRUB_WAITING_FILES: &str = "trefoil_scrub_waiting_files";
const SCRUB_WAITING_BYTES: &str = "trefoil_scrub_waiting_bytes";
const TABLE_SSTABLES: &str = "trefoil_table_sstables";
const TABLE_SSTABLE_BYTES: &str = "trefoil_table_sstable_bytes";
const TABLE_READ_AMPLIFICATION: &str = "trefoil_table_read_amplification";
const TABLE_WRITE_AMPLIFICATION: &str = "trefoil_table_write_amplification";
const TABLE_SPACE_AMPLIFICATION: &str = "trefoil_table_space_amplification";
const SSTABLES: &str = "trefoil_sstables";
const SSTABLE_BYTES: &str = "trefoil_sstable_bytes";
const SSTABLE_INDEX_BYTES: &str = "trefoil_sstable_index_bytes";
const QUARANTINED: &str = "trefoil_sstables_quarantined";
const LOG_FAILED: &str = "trefoil_log_failed";
const STORAGE_FAILED: &str = "trefoil_storage_failed";
const STORAGE_FREE_BYTES: &str = "trefoil_storage_free_bytes";
const STORAGE_SIZE_BYTES: &str = "trefoil_storage_size_bytes";
const ALARMS: &str = "trefoil_alarms";
const TLS_EXPIRY: &str = "trefoil_tls_expiry_timestamp_seconds";
const TLS_LIFETIME: &str = "trefoil_tls_lifetime_seconds";
const SNAPSHOTS: &str = "trefoil_snapshots";
const SNAPSHOT_ONLY_BYTES: &str = "trefoil_snapshot_only_bytes";
const TABLES_LEAVING: &str = "trefoil_tables_leaving";
const HINT_BYTES: &str = "trefoil_hint_bytes";
const HINT_OLDEST_SECONDS: &str = "trefoil_hint_oldest_seconds";
const HINT_FILES_DAMAGED: &str = "trefoil_hint_files_damaged";
const HINTS_WRITTEN: &str = "trefoil_hints_written_total";
const HINTS_ENDED: &str = "trefoil_hints_ended_total";
const HINTS_REFUSED: &str = "trefoil_hints_refused_total";
const CACHE_BYTES: &str = "trefoil_cache_bytes";
const CACHE_HITS: &str = "trefoil_cache_hits_total";
const CACHE_INDEX_BYTES: &str = "trefoil_cache_index_bytes";
const CACHE_INDEX_MISSES: &str = "trefoil_cache_index_misses_total";
const CACHE_MISSES: &str = "trefoil_cache_misses_total";
const NODES: &str = "trefoil_nodes";
const NODES_ALIVE: &str = "trefoil_nodes_alive";
const NODES_ON_PROBATION: &str = "trefoil_nodes_on_probation";
const PEER_ALIVE: &str = "trefoil_peer_alive";
const PEER_LINKS: &str = "trefoil_peer_links";
const PEER_PHI: &str = "trefoil_peer_phi";
const PEER_ROUND_TRIP_SECONDS: &str = "trefoil_peer_round_trip_seconds";
const PEER_CLOCK_AHEAD_SECONDS: &str = "trefoil_peer_clock_ahead_seconds";
const CLOCK_OFF_SECONDS: &str = "trefoil_clock_off_seconds";
const EPOCH: &str = "trefoil_metadata_epoch";
const GENERATION: &str = "trefoil_metadata_generation";
const UPTIME_SECONDS: &str = "trefoil_uptime_seconds";
const BUILD: &str = "trefoil_build_info";

/// The recorder of this process, once [`install`] has run.
pub(crate) static INSTALLED: OnceLock<PrometheusHandle> = OnceLock::new();

/// Installs the metrics recorder of this process. It must be called before anything is recorded, and fails if another
/// recorder is installed.
pub fn install() -> io::Result<PrometheusHandle> {
    let recorder = PrometheusBuilder::new().build_recorder();
    let handle = recorder.handle();
    metrics::set_global_recorder(recorder).map_err(io::Error::other)?;

    describe();
    process::describe();
    crate::metrics::register();
    gauge!(BUILD, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    Ok(INSTALLED.get_or_init(|| handle).clone())
}

/// Renders the text of `/metrics`: the recorded metrics and, once `node` has started, its current state.
pub fn render(handle: &PrometheusHandle, node: &OnceLock<Arc<Shared>>) -> String {
    gauge!(UPTIME_SECONDS).set(clock::now().0 as f64 / 1e6);
    let mut of_objects = String::new();
    if let Some(shared) = node.get() {
        collect_node(shared);
        of_objects = render_once(|| collect_objects(shared));
        let state = shared.cluster.load_full();
        TABLES
            .show(|id| table_name(&state, id).map(|(keyspace, table)| format!("{keyspace}.{table}")), &mut of_objects);
    }

    process::collect_connections();
    let mut text = handle.render();
    text.push_str(&of_objects);
    process::show(&mut text);
    crate::metrics::show_histograms(&mut text);
    text
}

/// Renders the metrics that `collect` sets, with a recorder of their own. The process's recorder never forgets a
/// series.
fn render_once(collect: impl FnOnce()) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe();
        collect();
    });
    recorder.handle().render()
}

/// Collects the groups of metrics that have series per table, keyspace, node or region. No other code may set them.
fn collect_objects(shared: &Shared) {
    let state = shared.cluster.load_full();
    let replica = &shared.replica;
    replication::collect_metrics(&shared.replication, &state);
    repair::collect_metrics(shared);
    backup::collect_metrics(shared.archive.as_deref());
    drill::collect_metrics(shared);
    join_token::collect_metrics(&state);
    change_streams::collect_metrics(shared);
    collect_compaction(
        &state,
        &replica.store().compaction_monitor().compaction_status(replica.trusted_clock().now_s()),
    );
    collect_peers(shared);
    ring::collect_sizing(shared, &state);
}

fn collect_node(shared: &Shared) {
    ring::collect_metrics(&shared.cluster.load());
    gauge!(REQUESTS_IN_FLIGHT).set(shared.admission.requests() as f64);
    gauge!(REQUESTS_QUEUED).set(shared.admission.queued() as f64);
    gauge!(REQUEST_BYTES_IN_FLIGHT).set(shared.admission.bytes() as f64);
    gauge!(REQUEST_MEMORY_BYTES).set(shared.admission.memory().used() as f64);
    gauge!(READ_QUEUE).set(shared.replica.queued_reads() as f64);
    gauge!(LOG_QUEUE).set(shared.replica.queued_writes() as f64);

    let store = shared.replica.store().recent_status();
    gauge!(LOG_BYTES).set(store.log_bytes as f64);
    gauge!(LOG_KEPT_BYTES).set(store.log_kept_bytes as f64);
    gauge!(LOG_UNARCHIVED_BYTES).set(store.log_unarchived_bytes as f64);
    gauge!(LOG_UNARCHIVED_LOST).set(store.log_unarchived_lost as f64);
    gauge!(MEMTABLE_BYTES).set(store.memtable_bytes as f64);
    gauge!(MEMTABLES_FROZEN).set(store.memtables_frozen as f64);
    gauge!(SSTABLES).set(store.sstables as f64);
    gauge!(SSTABLE_BYTES).set(store.sstable_bytes as f64);
    gauge!(SSTABLE_INDEX_BYTES).set(shared.replica.store().index_bytes() as f64);
    gauge!(QUARANTINED).set(store.sstables_quarantined as f64);

    gauge!(LOG_FAILED).set(if shared.replica.store().recent_log_failure().is_some() { 1.0 } else { 0.0 });
    gauge!(STORAGE_FAILED).set(if shared.storage_failure().is_some() { 1.0 } else { 0.0 });
    if let Some(space) = DiskSpace::of(shared.replica.store().directory()) {
        gauge!(STORAGE_FREE_BYTES).set(space.free_bytes as f64);
        gauge!(STORAGE_SIZE_BYTES).set(space.total_bytes as f64);
    }

    gauge!(ALARMS).set(alarms::active(shared).len() as f64);
    if let Some(tls) = shared.peers.transport().tls() {
        gauge!(TLS_EXPIRY).set(tls.expires_s() as f64);
        gauge!(TLS_LIFETIME).set(tls.lifetime_s() as f64);
    }

    gauge!(SNAPSHOTS).set(store.snapshots as f64);
    gauge!(SNAPSHOT_ONLY_BYTES).set(store.snapshot_only_bytes as f64);
    gauge!(TABLES_LEAVING).set(store.tables_leaving as f64);

    gauge!(CACHE_BYTES).set(store.cache_bytes as f64);
    counter!(CACHE_HITS).absolute(store.cache_hits);
    counter!(CACHE_MISSES).absolute(store.cache_misses);
    let (index_bytes, index_misses) = shared.replica.store().index_cache_usage();
    gauge!(CACHE_INDEX_BYTES).set(index_bytes as f64);
    counter!(CACHE_INDEX_MISSES).absolute(index_misses);

    counter!(FLUSHES).absolute(store.flushes);
    counter!(COMPACTIONS).absolute(store.compactions);
    counter!(LARGE_PARTITIONS).absolute(store.large_partitions);

    indexes::collect_metrics(shared.replica.store());
    collect_hints(&shared.hints);

    let state = shared.cluster.load();
    collect_scrub(&shared.replica.scrub_status());
    let alive = shared.peers.alive();
    gauge!(NODES).set(state.expected_members(&alive).count() as f64);
    gauge!(NODES_ALIVE).set(alive.len() as f64);
    gauge!(NODES_ON_PROBATION).set(shared.peers.health.causes().len() as f64);
    gauge!(CLOCK_OFF_SECONDS).set(shared.peers.system_clock_off().unwrap_or(0) as f64 / 1e6);
    gauge!(EPOCH).set(state.epoch().index as f64);
    gauge!(GENERATION).set(f64::from(state.epoch().generation));
}

fn collect_hints(hints: &Hints) {
    let reported = hints.status();
    let sum = |of: fn(&TargetStatus) -> u64| reported.values().map(of).sum::<u64>();
    gauge!(HINT_BYTES).set(sum(|status| status.pending_bytes) as f64);
    gauge!(HINT_OLDEST_SECONDS).set(reported.values().map(TargetStatus::oldest_s).max().unwrap_or(0) as f64);
    gauge!(HINT_FILES_DAMAGED).set(sum(|status| status.damaged_files) as f64);
    counter!(HINTS_WRITTEN).absolute(sum(|status| status.written));

    let ended = [
        ("delivered", sum(|status| status.delivered)),
        ("expired", sum(|status| status.expired)),
        ("too_late", sum(|status| status.too_late)),
        ("unacceptable", sum(|status| status.unacceptable)),
    ];
    for (how, count) in ended {
        counter!(HINTS_ENDED, "how" => how).absolute(count);
    }

    let refused = [
        ("queue", hints.refused_queue()),
        ("bytes", sum(|status| status.refused_bytes)),
        ("age", sum(|status| status.refused_age)),
        ("disk", sum(|status| status.refused_disk)),
    ];
    for (bound, count) in refused {
        counter!(HINTS_REFUSED, "bound" => bound).absolute(count);
    }
}

fn describe_hints() {
    describe_gauge!(HINT_BYTES, Unit::Bytes, "Size of the undelivered hints for other nodes");
    describe_gauge!(HINT_OLDEST_SECONDS, Unit::Seconds, "Age of the oldest undelivered hint");
    describe_gauge!(HINT_FILES_DAMAGED, "Damaged hint files that were set aside");
    describe_counter!(HINTS_WRITTEN, "Hints written");
    describe_counter!(HINTS_ENDED, "Hints removed, by `how`: delivered, expired, too_late or unacceptable");
    describe_counter!(HINTS_REFUSED, "Missed writes not stored as hints, by `bound`: queue, bytes, age or disk");
}

fn collect_peers(shared: &Shared) {
    gauge!(PEER_LINKS).set(shared.peers.links() as f64);
    for view in expected_peers(shared) {
        let labels = [("node", view.node.0.to_string())];
        gauge!(PEER_ALIVE, &labels).set(if view.state == State::Alive { 1.0 } else { 0.0 });
        gauge!(PEER_PHI, &labels).set(view.phi);
        gauge!(PEER_ROUND_TRIP_SECONDS, &labels).set(view.round_trip_us.unwrap_or(0) as f64 / 1e6);
        gauge!(PEER_CLOCK_AHEAD_SECONDS, &labels).set(view.ahead_us.unwrap_or(0) as f64 / 1e6);
    }
}

fn collect_scrub(status: &ScrubStatus) {
    counter!(SCRUBBED_FILES).absolute(status.files);
    counter!(SCRUBBED_BYTES).absolute(status.bytes);
    counter!(SCRUB_DAMAGED).absolute(status.damaged);
    gauge!(SCRUB_WAITING_FILES).set(status.waiting_files as f64);
    gauge!(SCRUB_WAITING_BYTES).set(status.waiting_bytes as f64);
}

fn collect_compaction(state: &ClusterState, status: &CompactionStatus) {
    gauge!(COMPACTIONS_RUNNING).set(status.running.len() as f64);
    gauge!(COMPACTION_BACKLOG_BYTES).set(status.backlog_bytes() as f64);
    gauge!(COMPACTION_BACKLOG_FILES).set(status.backlog_files() as f64);
    gauge!(COMPACTION_BYTES).set(status.running.iter().map(|running| running.bytes).sum::<u64>() as f64);
    gauge!(COMPACTION_BYTES_READ).set(status.running.iter().map(|running| running.bytes_read).sum::<u64>() as f64);

    for files in &status.tables {
        let Some((keyspace, table)) = table_name(state, files.table) else { continue };
        let labels = [("table", format!("{keyspace}.{table}"))];
        gauge!(TABLE_SSTABLES, &labels).set(files.files as f64);
        gauge!(TABLE_SSTABLE_BYTES, &labels).set(files.bytes as f64);
        gauge!(TABLE_READ_AMPLIFICATION, &labels).set(files.read_amplification as f64);
        gauge!(TABLE_WRITE_AMPLIFICATION, &labels).set(files.write_amplification);
        gauge!(TABLE_SPACE_AMPLIFICATION, &labels).set(files.space_amplification);
    }
}

fn describe_compaction() {
    indexes::describe_metrics();
    describe_counter!(SCRUBBED_FILES, "SSTables checked against their hash");
    describe_counter!(SCRUBBED_BYTES, Unit::Bytes, "Bytes read by the scrub");
    describe_counter!(SCRUB_DAMAGED, "Damaged SSTables found by the scrub");
    describe_gauge!(SCRUB_WAITING_FILES, "SSTables due for a scrub");
    describe_gauge!(SCRUB_WAITING_BYTES, Unit::Bytes, "Size of the SSTables due for a scrub");

    describe_gauge!(
        BACKGROUND_SHARE,
        "Fraction of its time that background work may run; below 1 while it yields to requests"
    );
    describe_gauge!(COMPACTIONS_RUNNING, "Compactions in progress");
    describe_gauge!(
        COMPACTION_BACKLOG_BYTES,
        Unit::Bytes,
        "Bytes that pending and running compactions still have to read"
    );
    describe_gauge!(COMPACTION_BACKLOG_FILES, "Input files of pending and running compactions");
    describe_gauge!(COMPACTION_BYTES, Unit::Bytes, "Input size of running compactions");
    describe_gauge!(COMPACTION_BYTES_READ, Unit::Bytes, "Input that running compactions have read");

    describe_gauge!(TABLE_SSTABLES, "Live SSTables, by `table`");
    describe_gauge!(TABLE_SSTABLE_BYTES, Unit::Bytes, "Size of live SSTables, by `table`");
    describe_gauge!(TABLE_READ_AMPLIFICATION, "Most SSTables that a read of one partition may open, by `table`");
    describe_gauge!(
        TABLE_WRITE_AMPLIFICATION,
        "Bytes written to SSTables per byte flushed since the start, by `table`"
    );
    describe_gauge!(TABLE_SPACE_AMPLIFICATION, "Size on disk relative to the size without duplicate rows, by `table`");
}

fn describe() {
    replication::describe();
    repair::describe();
    ring::describe();
    backup::describe();
    drill::describe();
    join_token::describe();
    change_streams::describe_metrics();
    crate::metrics::describe();
    describe_compaction();
    describe_hints();

    describe_counter!(
        LARGE_PARTITIONS,
        "Partitions written to an SSTable above guardrails.partition_mib_warn or partition_rows_warn"
    );

    describe_gauge!(READ_QUEUE, "Reads waiting for a disk reader thread");
    describe_gauge!(REQUESTS_IN_FLIGHT, "Client requests in progress");
    describe_gauge!(REQUESTS_QUEUED, "Admitted client requests that have not started");
    describe_gauge!(REQUEST_BYTES_IN_FLIGHT, Unit::Bytes, "Size of the client requests in progress");
    describe_gauge!(REQUEST_MEMORY_BYTES, Unit::Bytes, "Memory held by large requests, results and unsent answers");

    describe_gauge!(LOG_QUEUE, "Records waiting to be written to the commit log");
    describe_gauge!(LOG_BYTES, Unit::Bytes, "Commit log that a restart would replay");
    describe_gauge!(LOG_KEPT_BYTES, Unit::Bytes, "Commit log retained only for other replicas or the backup archive");
    describe_gauge!(LOG_UNARCHIVED_BYTES, Unit::Bytes, "Commit log not yet archived");
    describe_gauge!(LOG_UNARCHIVED_LOST, "Commit log segments removed before they were archived, since the start");

    describe_gauge!(MEMTABLE_BYTES, Unit::Bytes, "Memory held by memtables");
    describe_gauge!(MEMTABLES_FROZEN, "Memtables waiting to be flushed");
    describe_counter!(FLUSHES, "Memtables flushed");
    describe_counter!(COMPACTIONS, "Compactions finished");
    describe_gauge!(SSTABLES, "Live SSTables");
    describe_gauge!(SSTABLE_BYTES, Unit::Bytes, "Size of live SSTables");
    describe_gauge!(SSTABLE_INDEX_BYTES, Unit::Bytes, "Memory held by SSTable indexes and filters outside the cache");
    describe_gauge!(QUARANTINED, "SSTables quarantined as damaged or missing");

    describe_gauge!(LOG_FAILED, "1 if the commit log has failed and refuses writes until a restart");
    describe_gauge!(
        STORAGE_FAILED,
        "1 while files cannot be written, or after the metadata log has stopped on this node"
    );
    describe_gauge!(STORAGE_FREE_BYTES, Unit::Bytes, "Space that the node can still use on the data's file system");
    describe_gauge!(STORAGE_SIZE_BYTES, Unit::Bytes, "Size of that file system, without reserved blocks");

    describe_gauge!(ALARMS, "Active alarms; `trefoil status` shows their causes");
    describe_gauge!(TLS_EXPIRY, "When the node's certificate, or a CA that it depends on, expires (Unix time)");
    describe_gauge!(TLS_LIFETIME, Unit::Seconds, "Validity period of the certificate that expires first");

    describe_gauge!(SNAPSHOTS, "Snapshots, including damaged ones");
    describe_gauge!(SNAPSHOT_ONLY_BYTES, Unit::Bytes, "Disk space held only by snapshots");
    describe_gauge!(TABLES_LEAVING, "Dropped or truncated tables whose data is not yet removed");

    describe_cache();

    describe_gauge!(NODES, "Nodes in the cluster, except parked spares that are off");
    describe_gauge!(NODES_ALIVE, "Nodes that this node sees as alive, including itself");
    describe_gauge!(NODES_ON_PROBATION, "Nodes that this node has on probation, including itself");
    describe_gauge!(PEER_ALIVE, "1 if this node sees the peer as alive, by `node`");
    describe_gauge!(PEER_LINKS, "Open links to other nodes; each carries two heartbeats per second in each direction");
    describe_gauge!(PEER_PHI, "Suspicion level (phi) of the failure detector, by `node`");
    describe_gauge!(PEER_ROUND_TRIP_SECONDS, Unit::Seconds, "Latest heartbeat round trip, by `node`");
    describe_gauge!(
        PEER_CLOCK_AHEAD_SECONDS,
        Unit::Seconds,
        "How far the peer's clock is ahead of this node's, by `node`"
    );
    describe_gauge!(
        CLOCK_OFF_SECONDS,
        Unit::Seconds,
        "How far this node's clock is ahead of the majority's; 0 while within tolerance"
    );

    describe_gauge!(EPOCH, "Index of the last metadata log entry applied");
    describe_gauge!(GENERATION, "Generation of the metadata log; a forced recovery raises it");
    describe_gauge!(UPTIME_SECONDS, Unit::Seconds, "Time since the process started");
    describe_gauge!(BUILD, "Always 1, with the release in `version`");
}

fn describe_cache() {
    describe_gauge!(CACHE_BYTES, Unit::Bytes, "Memory held by the block cache");
    describe_counter!(CACHE_HITS, "Block cache hits");
    describe_gauge!(CACHE_INDEX_BYTES, Unit::Bytes, "Part of the block cache held by SSTable indexes and filters");
    describe_counter!(CACHE_INDEX_MISSES, "Pages of SSTable indexes and filters read into the block cache");
    describe_counter!(CACHE_MISSES, "Block cache misses");
}
