//! Declares the sections whose settings are numbers, flags and words. Each setting is listed once.

use std::thread::available_parallelism;

use super::declared::{Declared, Flag, Word};
use super::section::Section;
use super::settings::Number;
use super::{DiskAccessMode, LinkCompression, Problem, Sizing};

const YEAR_S: u64 = 365 * 86_400;
const DISK_ACCESS_MODES: [DiskAccessMode; 2] = [DiskAccessMode::Standard, DiskAccessMode::Mmap];

/// Defines the struct of a section, with its defaults, its reader and its writer. A setting has a name, a type, a kind
/// with its arguments, and its help. The associated function of the same name returns that description.
macro_rules! declare {
    ($(#[$doc:meta])* struct $config:ident in $name:literal {
        $($key:ident: $ty:ty = $kind:ident $(<$of:ty>)? ($($argument:expr),*), $about:literal;)*
    }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $config {
            $(#[doc = $about] pub $key: $ty,)*
        }

        impl $config {
            $(pub(super) fn $key() -> $kind $(<$of>)? {
                $kind::new(stringify!($key), $($argument,)* $about)
            })*
        }

        impl Default for $config {
            fn default() -> $config {
                $config { $($key: $config::$key().default,)* }
            }
        }

        impl Declared for $config {
            const NAME: &'static str = $name;

            fn read(section: &mut Section) -> Result<$config, Problem> {
                Ok($config { $($key: $config::$key().read(section)?,)* })
            }

            fn lines(&self, sizing: &Sizing) -> String {
                [$($config::$key().lines($name, sizing, self.$key),)*].concat()
            }

            fn numbers() -> Vec<Number> {
                [$($config::$key().into_number(),)*].into_iter().flatten().collect()
            }
        }
    };
}

declare! {
    /// Sizes of the store.
    struct StorageConfig in "storage" {
        // More than twice the largest message of 20 MiB, so that no record needs more than half a segment.
        segment_mib: u64 = Number(48, 1_024, 64), "Size of a commit log segment; each node adds up to 25 %";
        log_kept_mib: u64 = Number(0, 1 << 24, 10 << 10),
            "Commit log retained for lagging replicas and the backup archive; beyond it the oldest is removed. The \
             default follows the disk, from 10 to 64 GiB";
        memtable_mib: u64 = Number(8, 1 << 20, 256),
            "Memory for all memtables; flushing starts at half of it, and writes wait above it. The default follows \
             the memory budget";
        cache_mib: u64 = Number(8, 1 << 20, 256),
            "Memory for the cache of decoded SSTable blocks. The default follows the memory budget";
        huge_pages: bool = Flag(false), "Allow transparent huge pages";
        disk_access_mode: DiskAccessMode = Word<DiskAccessMode>(DISK_ACCESS_MODES, DiskAccessMode::name),
            "standard, or mmap to map SSTables; then a disk error ends the process";
    }
}

declare! {
    /// The resources of compaction. The compaction strategy is an option of each table.
    struct CompactionConfig in "compaction" {
        threads: u64 = Number(1, 64, default_threads()),
            "Maximum concurrent compactions; several run only with a large backlog. The default is half the cores, \
             from 2 to 16";
        mib_per_s: u64 = Number(1, 1 << 20, 64),
            "Read throughput; rises up to fourfold while the backlog exceeds a minute's work. The default is 32 for \
             each default thread";
    }
}

declare! {
    /// The settings of scrubbing, which rereads SSTables to check that they are intact.
    struct ScrubConfig in "scrub" {
        every_days: u64 = Number(0, 3_650, 30),
            "Interval at which each SSTable is checked against its hash; 0 disables scrubbing";
        mib_per_s: u64 = Number(1, 1 << 20, 4), "Read throughput limit";
    }
}

declare! {
    /// How replicas keep each other informed.
    struct ReplicationConfig in "replication" {
        report_ms: u64 = Number(100, 60_000, 1_000), "Interval between replication reports to the other replicas";
        closed_behind_s: u64 = Number(1, 3_600, 60),
            "Lag of the closed timestamp: an older write is refused unless some replica already has it. Before \
             raising it, keep the node stopped for that long";
        purge_after_s: u64 = Number(1, 1 << 20, 600),
            "How long all replicas must have held a tombstone before it is purged; lower it only in tests";
        fetch_mib_per_s: u64 = Number(1, 1 << 20, 16), "Throughput limit for fetching missing data from other replicas";
        start_alone: bool = Flag(false),
            "Start and vote without the nodes that do not answer; only if they are lost permanently";
        link_compression: LinkCompression = Word<LinkCompression>(LinkCompression::ALL, LinkCompression::name),
            "Compression of links to other zones and regions: auto, always, regions or off";
    }
}

declare! {
    /// The limits of repair jobs on this node.
    struct RepairConfig in "repair" {
        disk_mib_per_s: u64 = Number(1, 1 << 20, 64),
            "Limit on the table data that this node reads for audits and verify";
        wan_mib_per_s: u64 = Number(1, 1 << 20, 8), "Limit on the traffic of this node's audit calls to other regions";
    }
}

declare! {
    /// How plans and replacements are decided. The settings of the node that decides apply.
    struct TopologyConfig in "topology" {
        replace_after_s: u64 = Number(0, YEAR_S, 1_800), "Silence after which a spare replaces a node; 0 for never";
        abort_after_s: u64 = Number(1, YEAR_S, 300), "Absence of a receiving node after which its moves start over";
        disk_percent_max: u64 = Number(1, 100, 80), "A plan is refused if it would fill a disk beyond this percentage";
    }
}

declare! {
    /// The limit of moves and rebuilds on this node.
    struct StreamingConfig in "streaming" {
        mib_per_s: u64 = Number(1, 1 << 20, 128),
            "Limit on data that moves and rebuilds read here, and that they or fills send here";
    }
}

declare! {
    /// The snapshots that a node takes automatically.
    struct SnapshotsConfig in "snapshots" {
        before_drop: bool = Flag(true), "Take a snapshot of a table before it is dropped or truncated";
        dropped_kept_days: u64 = Number(1, 3_650, 7), "Retention of these automatic snapshots";
        dropped_kept_most: u64 = Number(1, 10_000, 100),
            "Maximum for one table name; beyond it, or 2000 in all, the oldest is removed early";
    }
}

declare! {
    /// The limits on storing and delivering hints for nodes that miss writes.
    struct HintsConfig in "hints" {
        mib_per_node: u64 = Number(1, 1 << 20, 10_240),
            "Disk space for hints per target node; beyond it no hints are written";
        window_s: u64 = Number(1, 604_800, 10_800),
            "Hint window: no hints are written for a node while its oldest undelivered hint is older";
        kept_s: u64 = Number(1, 31_536_000, 259_200), "Older hints expire undelivered";
        mib_per_s: u64 = Number(1, 1 << 20, 16),
            "Delivery throughput limit per target node; a hint counts as at least 1 KiB";
        queue_mib: u64 = Number(1, 1_024, 32),
            "Memory for hints waiting to be written; hints that do not fit are dropped";
    }
}

declare! {
    /// The limits on each request, and on concurrent requests.
    struct LimitsConfig in "limits" {
        requests_in_flight: u64 = Number(16, 1_000_000, 16_384), "Concurrent client requests; more are refused";
        request_mib_in_flight: u64 = Number(20, 1 << 16, 256),
            "Memory for requests, their results and unsent answers. The default follows the memory budget";
        timeout_default_ms: u64 = Number(10, 600_000, 5_000), "Timeout of a request that sets no deadline";
        timeout_max_ms: u64 = Number(10, 600_000, 60_000), "Upper limit on any request's timeout";
        page_rows_default: u64 = Number(1, 100_000, 5_000), "Rows per page if the request sets no limit";
        // A page holds at least one row, whose cells may together be as large as a mutation.
        page_kib_default: u64 = Number(4, 4_096, 1_024), "Default and maximum page size";
        mutation_mib_max: u64 = Number(1, 16, 16), "Largest mutation of one partition";
    }
}

declare! {
    /// Thresholds for warnings and refusals, which keep one table or request from harming all others.
    struct GuardrailsConfig in "guardrails" {
        value_kib_warn: u64 = Number(1, 8192, 1024), "Warn about a larger value";
        value_kib_max: u64 = Number(1, 8192, 8192), "Refuse a larger value";
        row_kib_warn: u64 = Number(1, 16_384, 4096), "Warn when a larger row is written or read";
        row_kib_max: u64 = Number(1, 16_384, 16_384), "Refuse a mutation that writes more to one row";
        key_bytes_warn: u64 = Number(1, 65_535, 4096), "Warn about a larger partition or clustering key";
        partition_mib_warn: u64 = Number(1, 1_048_576, 128), "Warn about a larger partition in one SSTable";
        partition_rows_warn: u64 = Number(1, 1_000_000_000, 500_000),
            "Warn about a partition with more rows in one SSTable";
        tombstones_warn: u64 = Number(1, 1_000_000_000, 1000), "Warn when a page skips more tombstones";
        tombstones_max: u64 = Number(1, 1_000_000_000, 100_000),
            "Fail a read that skips more in one page; a scan ends its page instead";
        ranges_max: u64 = Number(1, 100_000, 10_000), "Refuse a read with more clustering ranges";
        batch_mutations_warn: u64 = Number(1, 1_000_000, 1000), "Warn about a batch with more mutations";
        batch_mutations_max: u64 = Number(1, 1_000_000, 20_000), "Refuse a batch with more mutations";
        batch_kib_warn: u64 = Number(1, 20_480, 5120), "Warn about a larger batch";
        keyspaces_max: u64 = Number(1, 1000, 100), "Maximum keyspaces in the cluster";
        tables_max: u64 = Number(1, 5000, 1000), "Maximum tables in the cluster";
        tables_per_keyspace_max: u64 = Number(1, 5000, 500), "Maximum tables in a keyspace";
        columns_max: u64 = Number(1, 1000, 500), "Maximum columns in a table";
    }
}

/// This default applies only without a memory budget: see `sizing.rs`.
fn default_threads() -> u64 {
    (available_parallelism().map_or(1, usize::from) / 2).clamp(2, 8) as u64
}
