//! A node's settings: parsing, validation and defaults. `docs/settings.md` is generated from this module.
//!
//! ```text
//!  node.toml ──load.rs, section.rs──► Config ──► options of the store, limits, listeners, log
//!  environment  (ranges and defaults:   └──write.rs──► commented TOML that parses to the same Config
//!  host          sections.rs, sizing.rs)
//! ```
//!
//! An unknown, missing or out-of-range setting is an error that names the file, the setting, the value and the valid
//! values. Nothing is corrected silently, and no other module reads the file.

mod auth;
mod backup;
mod catalog;
mod declared;
mod environment;
mod host;
mod joined;
mod load;
mod network;
mod section;
mod sections;
mod settings;
mod sizing;
#[cfg(test)]
mod tests;
mod tls;
mod write;

pub use crate::archive::{CheckpointSettings, DrillSettings, Upload};
pub use crate::net::tls::{TlsConfig, TlsError};
pub use crate::net::transport::{TransportError, TransportSettings};
pub use crate::peers::LinkCompression;
pub use crate::sstable_file::DiskAccessMode;
pub use auth::AuthConfig;
pub use backup::BackupConfig;
pub(crate) use environment::{Environment, variables_of};
pub(crate) use joined::{JOINED_FILE, Joined, Sources};
pub(crate) use network::NO_CQL;
pub use network::{CqlAddresses, NetworkConfig};
pub use sections::{
    CompactionConfig, GuardrailsConfig, HintsConfig, LimitsConfig, RepairConfig, ReplicationConfig, ScrubConfig,
    SnapshotsConfig, StorageConfig, StreamingConfig, TopologyConfig,
};
pub use sizing::Sizing;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use trefoil_cluster::topology;
use trefoil_meta::ring::Zone;
use trefoil_model::VnodeBits;
use trefoil_storage::store::{BeforeDrop, SnapshotOptions, StoreOptions};

use crate::archive::BackupSettings;
use crate::coordinate::{Admission, Guardrails, Limits};
use crate::hints::HintSettings;
use crate::replica::{CompactionSettings, ScrubSettings};
use crate::replication::{ReplicationSettings, WithoutOthers};

/// All settings of a node. Numbers have the same units as in the file, and each name ends in its unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The cluster's settings at bootstrap.
    pub cluster: ClusterConfig,
    /// This node.
    pub node: NodeConfig,
    /// The node's certificate and the trusted CAs; `None` for plaintext.
    pub tls: Option<TlsConfig>,
    /// Advertised addresses, seeds, and the opt-out from TLS and authentication.
    pub network: NetworkConfig,
    /// The sizes of the store.
    pub storage: StorageConfig,
    /// The memory budget, and the sizes that follow it or the host.
    pub sizing: Sizing,
    /// The threads and throughput of compaction.
    pub compaction: CompactionConfig,
    /// The periodic integrity check of SSTables.
    pub scrub: ScrubConfig,
    /// `[replication]`.
    pub replication: ReplicationConfig,
    /// `[repair]`.
    pub repair: RepairConfig,
    /// `[topology]`.
    pub topology: TopologyConfig,
    /// `[streaming]`.
    pub streaming: StreamingConfig,
    /// Automatic snapshots.
    pub snapshots: SnapshotsConfig,
    /// The hints that are stored for nodes that miss writes.
    pub hints: HintsConfig,
    /// The backup settings; `None` disables backups.
    pub backup: Option<BackupConfig>,
    /// The limits on each request, and on concurrent requests.
    pub limits: LimitsConfig,
    /// The thresholds for warnings and refusals.
    pub guardrails: GuardrailsConfig,
    /// Authentication and the audit log.
    pub auth: AuthConfig,
    /// The level and format of the node's log.
    pub log: LogConfig,
}

/// The cluster's settings at bootstrap. They must be the same on every initial member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The name of the cluster.
    pub name: String,
    /// The number of vnodes, which cannot change after bootstrap.
    pub vnodes: VnodeBits,
    /// The initial members, which get the node IDs 1, 2, ... in this order.
    pub initial_members: Vec<MemberConfig>,
}

/// An initial member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberConfig {
    /// Its `node.peer_address`; the wildcard if that is a DNS name (see [`NetworkConfig::member_names`]).
    pub address: SocketAddr,
    /// The member's region and zone.
    pub zone: Zone,
}

/// This node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The node's region and zone.
    pub zone: Zone,
    /// The listen address for clients. It is also advertised, unless [`NetworkConfig`] has another address.
    pub client_address: SocketAddr,
    /// The listen address for other nodes. It is also advertised, unless [`NetworkConfig`] has another address.
    pub peer_address: SocketAddr,
    /// The listen address of the HTTP port, which serves metrics and health checks.
    pub http_address: SocketAddr,
    /// Threads that serve requests, each with its own connections.
    pub runtimes: usize,
}

/// The settings of the node's log, which goes to standard error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// The least important level that is logged.
    pub level: tracing::Level,
    /// The format of the lines; each event is one line.
    pub format: LogFormat,
    /// A request that takes longer is logged.
    pub slow_ms: u64,
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// JSON, for programs.
    Json,
}

/// An error in the settings. Its message is one line.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", file.display())]
pub struct ConfigError {
    /// The settings file.
    pub file: PathBuf,
    /// The error in that file.
    pub problem: Problem,
}

/// The kinds of error in a settings file.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The file does not exist or cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    /// The file is not valid TOML.
    #[error("invalid TOML on line {line}: {reason}")]
    Syntax {
        /// The line number, counted from 1.
        line: usize,
        /// The parser's message.
        reason: String,
    },
    /// A setting has an invalid value.
    #[error("{setting} = {value}: {reason}")]
    Value {
        /// The setting with its section.
        setting: String,
        /// The value as written in the file.
        value: String,
        /// The reason, which describes the valid values.
        reason: String,
    },
    /// A required setting is missing.
    #[error("{setting} is missing: {reason}")]
    Missing {
        /// The setting with its section.
        setting: String,
        /// A description of the valid values.
        reason: String,
    },
    /// A key is not a known setting.
    #[error("{setting} is not a setting; {section} accepts {known}")]
    Unknown {
        /// The key as written in the file, with its section.
        setting: String,
        /// The section.
        section: String,
        /// The settings that the section accepts.
        known: String,
    },
}

impl Config {
    /// The settings of the store, which lives in `store` within the data directory.
    pub fn store(&self) -> StoreOptions {
        let StorageConfig { segment_mib, log_kept_mib, memtable_mib, cache_mib, .. } = self.storage;
        StoreOptions {
            directory: self.node.data_dir.join("store"),
            segment_bytes: segment_mib << 20,
            log_kept_bytes_max: log_kept_mib << 20,
            memtable_budget_bytes: memtable_mib << 20,
            cache_bytes: cache_mib << 20,
            snapshots: self.snapshots.options(),
            opening_threads: None,
        }
    }

    /// The settings of the planner and the driver.
    pub(crate) fn topology_limits(&self) -> topology::Limits {
        topology::Limits {
            replace_after_ms: self.topology.replace_after_s * 1_000,
            abort_after_ms: self.topology.abort_after_s * 1_000,
            disk_percent_max: self.topology.disk_percent_max,
            barrier_s: self.replication.closed_behind_s,
            stream_bytes_per_s: self.streaming.mib_per_s << 20,
            ..topology::Limits::default()
        }
    }

    /// The node's backup settings, or `None` if it makes no backups.
    pub fn backup_of_nodes(&self) -> Option<BackupSettings> {
        // A witness has nothing to back up, but may share the settings of the other nodes.
        self.backup
            .as_ref()
            .filter(|_| !self.is_witness())
            .map(|backup| backup.of_nodes(self.replication.of_nodes().closed_behind))
    }
}

impl ReplicationConfig {
    /// Converts the section to the node's replication settings.
    pub fn of_nodes(&self) -> ReplicationSettings {
        ReplicationSettings {
            report: Duration::from_millis(self.report_ms),
            closed_behind: Duration::from_secs(self.closed_behind_s),
            purge_after: Duration::from_secs(self.purge_after_s),
            fetch_bytes_per_s: self.fetch_mib_per_s << 20,
            without_others: if self.start_alone { WithoutOthers::Start } else { WithoutOthers::Wait },
            link_compression: self.link_compression,
        }
    }
}

impl CompactionConfig {
    /// Converts the section to the settings of the compaction threads.
    pub fn of_threads(&self) -> CompactionSettings {
        CompactionSettings { threads: self.threads as usize, bytes_per_s: self.mib_per_s << 20 }
    }
}

impl ScrubConfig {
    /// Converts the section to the settings of the scrub thread.
    pub fn of_thread(&self) -> ScrubSettings {
        ScrubSettings { period_s: self.every_days as i64 * 24 * 3_600, bytes_per_s: self.mib_per_s << 20 }
    }
}

impl SnapshotsConfig {
    fn options(&self) -> SnapshotOptions {
        SnapshotOptions {
            before_drop: if self.before_drop { BeforeDrop::Snapshot } else { BeforeDrop::Nothing },
            kept_s: self.dropped_kept_days * 24 * 3_600,
            kept_most: self.dropped_kept_most as usize,
        }
    }
}

impl HintsConfig {
    /// Converts the section to the node's limits on hints.
    pub fn bounds(&self) -> HintSettings {
        HintSettings {
            bytes_max: self.mib_per_node << 20,
            window_s: self.window_s,
            kept_s: self.kept_s,
            bytes_per_s: self.mib_per_s << 20,
            queue_bytes: (self.queue_mib << 20) as usize,
        }
    }
}

impl LimitsConfig {
    /// The limits on a single request.
    pub fn of_requests(&self) -> Limits {
        Limits {
            timeout_default: Duration::from_millis(self.timeout_default_ms),
            timeout_max: Duration::from_millis(self.timeout_max_ms),
            page_rows_default: self.page_rows_default as u32,
            page_bytes_default: (self.page_kib_default << 10) as u32,
            mutation_bytes_max: (self.mutation_mib_max << 20) as usize,
        }
    }

    /// Creates the admission control that limits concurrent requests.
    pub fn admission(&self) -> Admission {
        Admission::new(self.requests_in_flight, self.request_mib_in_flight << 20)
    }
}

impl GuardrailsConfig {
    /// The thresholds that requests are checked against.
    pub fn of_requests(&self) -> Guardrails {
        Guardrails {
            value_bytes_warn: self.value_kib_warn << 10,
            value_bytes_max: self.value_kib_max << 10,
            row_bytes_warn: self.row_kib_warn << 10,
            row_bytes_max: self.row_kib_max << 10,
            key_bytes_warn: self.key_bytes_warn,
            partition_bytes_warn: self.partition_mib_warn << 20,
            partition_rows_warn: self.partition_rows_warn,
            tombstones_warn: self.tombstones_warn,
            tombstones_max: self.tombstones_max,
            ranges_max: self.ranges_max,
            batch_mutations_warn: self.batch_mutations_warn,
            batch_mutations_max: self.batch_mutations_max,
            batch_bytes_warn: self.batch_kib_warn << 10,
            keyspaces_max: self.keyspaces_max,
            tables_max: self.tables_max,
            tables_per_keyspace_max: self.tables_per_keyspace_max,
            columns_max: self.columns_max,
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        })
    }
}
