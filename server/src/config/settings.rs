//! The description of a numeric setting, and the settings and defaults that `sections.rs` does not declare.

use std::thread::available_parallelism;

use tracing::Level;

use super::{
    ClusterConfig, CompactionConfig, Config, GuardrailsConfig, HintsConfig, LimitsConfig, LogConfig, LogFormat,
    NetworkConfig, NodeConfig, ReplicationConfig, ScrubConfig, SnapshotsConfig, StorageConfig,
};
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

impl Number {
    pub(super) const fn new(key: &'static str, min: u64, max: u64, default: u64, about: &'static str) -> Number {
        Number { key, min, max, default, about }
    }
}

/// Its default of 0 stands for a setting that is left out.
pub(super) const MEMORY_MIB: Number = Number::new(
    "memory_mib",
    512,
    1 << 22,
    0,
    "Memory budget of the process, which the sizes that are not set follow. The default is half the memory of the \
     host or its cgroup",
);

pub(super) const SLOW_MS: Number =
    Number::new("slow_ms", 1, 3_600_000, SLOW_MS_DEFAULT, "A request that takes longer is logged, at level warn");

/// The setting `node.runtimes`, whose default depends on the machine.
pub(super) fn runtimes() -> Number {
    let cores = available_parallelism().map_or(1, usize::from);
    let default = (cores / 2).clamp(1, 64) as u64;
    Number::new("runtimes", 1, 64, default, "Threads that serve requests; the default is half the cores")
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

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig { level: Level::INFO, format: LogFormat::Text, slow_ms: SLOW_MS.default }
    }
}
