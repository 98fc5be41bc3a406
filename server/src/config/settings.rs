//! The numeric settings with their ranges, defaults and help, and the default of each section.

use std::thread::available_parallelism;

use tracing::Level;

use super::{
    ClusterConfig, CompactionConfig, Config, DiskAccessMode, GuardrailsConfig, HintsConfig, LimitsConfig, LogConfig,
    LogFormat, NetworkConfig, NodeConfig, ReplicationConfig, ScrubConfig, SnapshotsConfig, StorageConfig,
};
use crate::peers::LinkCompression;
use crate::settings::SLOW_MS_DEFAULT;

/// A setting that is a whole number. The name ends in its unit.
pub(super) struct Number {
    /// The name of the setting within its section.
    pub key: &'static str,
    /// The lowest valid value.
    pub min: u64,
    /// The highest valid value.
    pub max: u64,
    /// The value if the setting is absent.
    pub default: u64,
    /// Its help in the commented file and in `docs/settings.md`: sentences, without the final period.
    pub about: &'static str,
}

pub(super) const fn number(key: &'static str, min: u64, max: u64, default: u64, about: &'static str) -> Number {
    Number { key, min, max, default, about }
}

/// Its default of 0 stands for a setting that is left out.
pub(super) const MEMORY_MIB: Number = number(
    "memory_mib",
    512,
    1 << 22,
    0,
    "Memory budget of the process, which the sizes that are not set follow. The default is half the memory of the \
     host or its cgroup",
);
// More than twice the largest message of 20 MiB, so that no record needs more than half a segment.
pub(super) const SEGMENT_MIB: Number =
    number("segment_mib", 48, 1_024, 64, "Size of a commit log segment; each node adds up to 25 %");
pub(super) const LOG_KEPT_MIB: Number = number(
    "log_kept_mib",
    0,
    1 << 24,
    10 << 10,
    "Commit log retained for lagging replicas and the backup archive; beyond it the oldest is removed. The default \
     follows the disk, from 10 to 64 GiB",
);
pub(super) const MEMTABLE_MIB: Number = number(
    "memtable_mib",
    8,
    1 << 20,
    256,
    "Memory for all memtables; flushing starts at half of it, and writes wait above it. The default follows the \
     memory budget",
);
pub(super) const CACHE_MIB: Number = number(
    "cache_mib",
    8,
    1 << 20,
    256,
    "Memory for the cache of decoded SSTable blocks. The default follows the memory budget",
);

pub(super) const MIB_PER_S: Number = number(
    "mib_per_s",
    1,
    1 << 20,
    64,
    "Read throughput; rises up to fourfold while the backlog exceeds a minute's work. The default is 32 for each \
     default thread",
);

pub(super) const REPORT_MS: Number =
    number("report_ms", 100, 60_000, 1_000, "Interval between replication reports to the other replicas");
pub(super) const CLOSED_BEHIND_S: Number = number(
    "closed_behind_s",
    1,
    3_600,
    60,
    "Lag of the closed timestamp: an older write is refused unless some replica already has it. Before raising it, \
     keep the node stopped for that long",
);
pub(super) const PURGE_AFTER_S: Number = number(
    "purge_after_s",
    1,
    1 << 20,
    600,
    "How long all replicas must have held a tombstone before it is purged; lower it only in tests",
);
pub(super) const FETCH_MIB_PER_S: Number =
    number("fetch_mib_per_s", 1, 1 << 20, 16, "Throughput limit for fetching missing data from other replicas");

/// The setting `compaction.threads`. This default applies only without a memory budget: see `sizing.rs`.
pub(super) fn threads() -> Number {
    let cores = available_parallelism().map_or(1, usize::from);
    let default = (cores / 2).clamp(2, 8) as u64;
    number(
        "threads",
        1,
        64,
        default,
        "Maximum concurrent compactions; several run only with a large backlog. The default is half the cores, from 2 \
         to 16",
    )
}

pub(super) const SCRUB_EVERY_DAYS: Number = number(
    "every_days",
    0,
    3_650,
    30,
    "Interval at which each SSTable is checked against its hash; 0 disables scrubbing",
);
pub(super) const SCRUB_MIB_PER_S: Number = number("mib_per_s", 1, 1 << 20, 4, "Read throughput limit");

pub(super) const DROPPED_KEPT_DAYS: Number =
    number("dropped_kept_days", 1, 3_650, 7, "Retention of these automatic snapshots");
pub(super) const DROPPED_KEPT_MOST: Number = number(
    "dropped_kept_most",
    1,
    10_000,
    100,
    "Maximum for one table name; beyond it, or 2000 in all, the oldest is removed early",
);

pub(super) const REQUESTS_IN_FLIGHT: Number =
    number("requests_in_flight", 16, 1_000_000, 16_384, "Concurrent client requests; more are refused");
pub(super) const REQUEST_MIB_IN_FLIGHT: Number = number(
    "request_mib_in_flight",
    20,
    1 << 16,
    256,
    "Memory for requests, their results and unsent answers. The default follows the memory budget",
);
pub(super) const TIMEOUT_DEFAULT_MS: Number =
    number("timeout_default_ms", 10, 600_000, 5_000, "Timeout of a request that sets no deadline");
pub(super) const TIMEOUT_MAX_MS: Number =
    number("timeout_max_ms", 10, 600_000, 60_000, "Upper limit on any request's timeout");
pub(super) const PAGE_ROWS_DEFAULT: Number =
    number("page_rows_default", 1, 100_000, 5_000, "Rows per page if the request sets no limit");
// A page holds at least one row, whose cells may together be as large as a mutation.
pub(super) const PAGE_KIB_DEFAULT: Number =
    number("page_kib_default", 4, 4_096, 1_024, "Default and maximum page size");
pub(super) const MUTATION_MIB_MAX: Number = number("mutation_mib_max", 1, 16, 16, "Largest mutation of one partition");

pub(super) const HINT_MIB_PER_NODE: Number =
    number("mib_per_node", 1, 1 << 20, 10_240, "Disk space for hints per target node; beyond it no hints are written");
pub(super) const HINT_WINDOW_S: Number = number(
    "window_s",
    1,
    604_800,
    10_800,
    "Hint window: no hints are written for a node while its oldest undelivered hint is older",
);
pub(super) const HINT_KEPT_S: Number = number("kept_s", 1, 31_536_000, 259_200, "Older hints expire undelivered");
pub(super) const HINT_MIB_PER_S: Number =
    number("mib_per_s", 1, 1 << 20, 16, "Delivery throughput limit per target node; a hint counts as at least 1 KiB");
pub(super) const HINT_QUEUE_MIB: Number =
    number("queue_mib", 1, 1_024, 32, "Memory for hints waiting to be written; hints that do not fit are dropped");

pub(super) const VALUE_KIB_WARN: Number = number("value_kib_warn", 1, 8192, 1024, "Warn about a larger value");
pub(super) const VALUE_KIB_MAX: Number = number("value_kib_max", 1, 8192, 8192, "Refuse a larger value");
pub(super) const ROW_KIB_WARN: Number =
    number("row_kib_warn", 1, 16_384, 4096, "Warn when a larger row is written or read");
pub(super) const ROW_KIB_MAX: Number =
    number("row_kib_max", 1, 16_384, 16_384, "Refuse a mutation that writes more to one row");
pub(super) const KEY_BYTES_WARN: Number =
    number("key_bytes_warn", 1, 65_535, 4096, "Warn about a larger partition or clustering key");
pub(super) const PARTITION_MIB_WARN: Number =
    number("partition_mib_warn", 1, 1_048_576, 128, "Warn about a larger partition in one SSTable");
pub(super) const PARTITION_ROWS_WARN: Number =
    number("partition_rows_warn", 1, 1_000_000_000, 500_000, "Warn about a partition with more rows in one SSTable");
pub(super) const TOMBSTONES_WARN: Number =
    number("tombstones_warn", 1, 1_000_000_000, 1000, "Warn when a page skips more tombstones");
pub(super) const TOMBSTONES_MAX: Number = number(
    "tombstones_max",
    1,
    1_000_000_000,
    100_000,
    "Fail a read that skips more in one page; a scan ends its page instead",
);
pub(super) const RANGES_MAX: Number =
    number("ranges_max", 1, 100_000, 10_000, "Refuse a read with more clustering ranges");
pub(super) const BATCH_MUTATIONS_WARN: Number =
    number("batch_mutations_warn", 1, 1_000_000, 1000, "Warn about a batch with more mutations");
pub(super) const BATCH_MUTATIONS_MAX: Number =
    number("batch_mutations_max", 1, 1_000_000, 20_000, "Refuse a batch with more mutations");
pub(super) const BATCH_KIB_WARN: Number = number("batch_kib_warn", 1, 20_480, 5120, "Warn about a larger batch");
pub(super) const KEYSPACES_MAX: Number = number("keyspaces_max", 1, 1000, 100, "Maximum keyspaces in the cluster");
pub(super) const TABLES_MAX: Number = number("tables_max", 1, 5000, 1000, "Maximum tables in the cluster");
pub(super) const TABLES_PER_KEYSPACE_MAX: Number =
    number("tables_per_keyspace_max", 1, 5000, 500, "Maximum tables in a keyspace");
pub(super) const COLUMNS_MAX: Number = number("columns_max", 1, 1000, 500, "Maximum columns in a table");

pub(super) const SLOW_MS: Number =
    number("slow_ms", 1, 3_600_000, SLOW_MS_DEFAULT, "A request that takes longer is logged, at level warn");

/// The setting `node.runtimes`, whose default depends on the machine.
pub(super) fn runtimes() -> Number {
    let cores = available_parallelism().map_or(1, usize::from);
    let default = (cores / 2).clamp(1, 64) as u64;
    number("runtimes", 1, 64, default, "Threads that serve requests; the default is half the cores")
}

impl Config {
    /// The settings of a member of `cluster`, with defaults for everything but `cluster` and `node`.
    pub fn of_member(cluster: ClusterConfig, node: NodeConfig) -> Config {
        Config {
            cluster,
            node,
            network: NetworkConfig::default(),
            storage: StorageConfig::default(),
            sizing: super::Sizing::default(),
            compaction: CompactionConfig::default(),
            scrub: ScrubConfig::default(),
            replication: ReplicationConfig::default(),
            repair: super::RepairConfig::default(),
            topology: super::TopologyConfig::default(),
            streaming: super::StreamingConfig::default(),
            snapshots: SnapshotsConfig::default(),
            hints: HintsConfig::default(),
            tls: None,
            backup: None,
            limits: LimitsConfig::default(),
            guardrails: GuardrailsConfig::default(),
            auth: super::AuthConfig::default(),
            log: LogConfig::default(),
        }
    }
}

impl Default for StorageConfig {
    fn default() -> StorageConfig {
        StorageConfig {
            segment_mib: SEGMENT_MIB.default,
            log_kept_mib: LOG_KEPT_MIB.default,
            memtable_mib: MEMTABLE_MIB.default,
            cache_mib: CACHE_MIB.default,
            huge_pages: false,
            disk_access_mode: DiskAccessMode::default(),
        }
    }
}

impl Default for ReplicationConfig {
    fn default() -> ReplicationConfig {
        ReplicationConfig {
            report_ms: REPORT_MS.default,
            closed_behind_s: CLOSED_BEHIND_S.default,
            purge_after_s: PURGE_AFTER_S.default,
            fetch_mib_per_s: FETCH_MIB_PER_S.default,
            start_alone: false,
            link_compression: LinkCompression::default(),
        }
    }
}

impl Default for CompactionConfig {
    fn default() -> CompactionConfig {
        CompactionConfig { threads: threads().default, mib_per_s: MIB_PER_S.default }
    }
}

impl Default for ScrubConfig {
    fn default() -> ScrubConfig {
        ScrubConfig { every_days: SCRUB_EVERY_DAYS.default, mib_per_s: SCRUB_MIB_PER_S.default }
    }
}

impl Default for SnapshotsConfig {
    fn default() -> SnapshotsConfig {
        SnapshotsConfig {
            before_drop: true,
            dropped_kept_days: DROPPED_KEPT_DAYS.default,
            dropped_kept_most: DROPPED_KEPT_MOST.default,
        }
    }
}

impl Default for HintsConfig {
    fn default() -> HintsConfig {
        HintsConfig {
            mib_per_node: HINT_MIB_PER_NODE.default,
            window_s: HINT_WINDOW_S.default,
            kept_s: HINT_KEPT_S.default,
            mib_per_s: HINT_MIB_PER_S.default,
            queue_mib: HINT_QUEUE_MIB.default,
        }
    }
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsConfig {
            requests_in_flight: REQUESTS_IN_FLIGHT.default,
            request_mib_in_flight: REQUEST_MIB_IN_FLIGHT.default,
            timeout_default_ms: TIMEOUT_DEFAULT_MS.default,
            timeout_max_ms: TIMEOUT_MAX_MS.default,
            page_rows_default: PAGE_ROWS_DEFAULT.default,
            page_kib_default: PAGE_KIB_DEFAULT.default,
            mutation_mib_max: MUTATION_MIB_MAX.default,
        }
    }
}

impl Default for GuardrailsConfig {
    fn default() -> GuardrailsConfig {
        GuardrailsConfig {
            value_kib_warn: VALUE_KIB_WARN.default,
            value_kib_max: VALUE_KIB_MAX.default,
            row_kib_warn: ROW_KIB_WARN.default,
            row_kib_max: ROW_KIB_MAX.default,
            key_bytes_warn: KEY_BYTES_WARN.default,
            partition_mib_warn: PARTITION_MIB_WARN.default,
            partition_rows_warn: PARTITION_ROWS_WARN.default,
            tombstones_warn: TOMBSTONES_WARN.default,
            tombstones_max: TOMBSTONES_MAX.default,
            ranges_max: RANGES_MAX.default,
            batch_mutations_warn: BATCH_MUTATIONS_WARN.default,
            batch_mutations_max: BATCH_MUTATIONS_MAX.default,
            batch_kib_warn: BATCH_KIB_WARN.default,
            keyspaces_max: KEYSPACES_MAX.default,
            tables_max: TABLES_MAX.default,
            tables_per_keyspace_max: TABLES_PER_KEYSPACE_MAX.default,
            columns_max: COLUMNS_MAX.default,
        }
    }
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig { level: Level::INFO, format: LogFormat::Text, slow_ms: SLOW_MS.default }
    }
}
