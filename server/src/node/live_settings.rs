//! Applies the cluster settings to the running parts of a node. A reset returns to the node's own value.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use tracing::Level;
use trefoil_cluster::topology;
use trefoil_meta::metadata::ClusterState;

use super::NodeSettings;
use crate::admin::Admin;
use crate::archive::Bucket;
use crate::coordinate::{Guardrails, Shared};
use crate::peers::LinkCompression;
use crate::settings::{Catalog, set_logging};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Follows the cluster settings.
pub(super) struct LiveSettings {
    pub(super) admin: Arc<Admin>,
    catalog: Catalog,
    own: Values,
    /// The cluster settings that were applied last.
    applied: Option<BTreeMap<String, String>>,
}

/// Everything that can change live. Rates are in bytes per second.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Values {
    compaction: u64,
    scrub: u64,
    fetch: u64,
    repair_disk: u64,
    repair_wan: u64,
    streaming: u64,
    hints: u64,
    /// The rate of backup uploads, or 0 for no limit.
    backup: u64,
    drill: u64,
    guardrails: Guardrails,
    topology: topology::Limits,
    link_compression: LinkCompression,
    log_level: Level,
    slow_ms: u64,
}

impl LiveSettings {
    /// Also gives `admin` the node's catalog.
    pub(super) fn new(settings: &NodeSettings, admin: &Arc<Admin>) -> LiveSettings {
        admin.catalog.get_or_init(|| settings.catalog.clone());
        LiveSettings {
            admin: admin.clone(),
            catalog: settings.catalog.clone(),
            own: Values::of(settings),
            applied: None,
        }
    }

    /// Applies the settings of `state`, unless they are already in force.
    pub(super) fn follow(&mut self, shared: &Shared, state: &ClusterState) {
        let cluster = state.settings();
        if self.applied.as_ref() == Some(cluster) {
            return;
        }

        let accepted = self.catalog.accepted(cluster);
        self.apply(shared, &self.own.overridden(&accepted));

        for (name, value) in cluster.iter().filter(|(name, _)| !accepted.contains_key(*name)) {
            tracing::warn!("ignoring the cluster setting {name} = {value}, which this build does not accept");
        }
        if self.applied.replace(cluster.clone()).is_some() || !cluster.is_empty() {
            tracing::info!(settings = ?accepted, "applied the cluster settings");
        }
    }

    fn apply(&self, shared: &Shared, values: &Values) {
        shared.replica.set_rates(values.compaction, values.scrub);
        shared.replication.limit_fetching(values.fetch);
        shared.replication.limit_streaming(values.streaming);
        *shared.peers.compression.lock() = values.link_compression;
        shared.hints.set_rate(values.hints);
        if let Some(archive) = &shared.archive {
            archive.rates.set(NonZeroU64::new(values.backup), values.drill);
        }

        shared.set_guardrails(&values.guardrails);
        self.admin.jobs.auditor.set_rates(values.repair_disk, values.repair_wan);
        self.admin.jobs.driver.set_limits(values.topology);
        set_logging(values.log_level, values.slow_ms);
    }
}

impl Values {
    fn of(settings: &NodeSettings) -> Values {
        let backup = settings.backup.as_ref().and_then(|backup| match &backup.bucket {
            Bucket::At(_, limits) | Bucket::Encrypted(_, limits, _) => limits.bytes_per_s,
            Bucket::Given(_) => None,
        });
        Values {
            compaction: settings.compaction.bytes_per_s,
            scrub: settings.scrub.bytes_per_s,
            fetch: settings.replication.fetch_bytes_per_s,
            repair_disk: settings.repair.disk_mib_per_s.max(1).saturating_mul(MIB),
            repair_wan: settings.repair.wan_mib_per_s.max(1).saturating_mul(MIB),
            streaming: settings.streaming.mib_per_s << 20,
            hints: settings.hints.bytes_per_s,
            backup: backup.map_or(0, NonZeroU64::get),
            drill: settings.backup.as_ref().map_or(0, |backup| backup.drill.mib_per_s << 20),
            guardrails: settings.guardrails.clone(),
            topology: settings.topology,
            link_compression: settings.replication.link_compression,
            log_level: settings.log.level,
            slow_ms: settings.log.slow_ms,
        }
    }

    /// Returns these values, overridden by cluster settings that [`Catalog::accepted`] has checked.
    fn overridden(&self, cluster: &BTreeMap<String, String>) -> Values {
        let mut values = self.clone();
        let guardrails = &mut values.guardrails;
        let topology = &mut values.topology;
        let numbers = [
            ("backup.drill_mib_per_s", &mut values.drill, MIB),
            ("backup.mib_per_s", &mut values.backup, MIB),
            ("compaction.mib_per_s", &mut values.compaction, MIB),
            ("guardrails.batch_kib_warn", &mut guardrails.batch_bytes_warn, KIB),
            ("guardrails.batch_mutations_max", &mut guardrails.batch_mutations_max, 1),
            ("guardrails.batch_mutations_warn", &mut guardrails.batch_mutations_warn, 1),
            ("guardrails.columns_max", &mut guardrails.columns_max, 1),
            ("guardrails.key_bytes_warn", &mut guardrails.key_bytes_warn, 1),
            ("guardrails.keyspaces_max", &mut guardrails.keyspaces_max, 1),
            ("guardrails.partition_mib_warn", &mut guardrails.partition_bytes_warn, MIB),
            ("guardrails.partition_rows_warn", &mut guardrails.partition_rows_warn, 1),
            ("guardrails.ranges_max", &mut guardrails.ranges_max, 1),
            ("guardrails.row_kib_max", &mut guardrails.row_bytes_max, KIB),
            ("guardrails.row_kib_warn", &mut guardrails.row_bytes_warn, KIB),
            ("guardrails.tables_max", &mut guardrails.tables_max, 1),
            ("guardrails.tables_per_keyspace_max", &mut guardrails.tables_per_keyspace_max, 1),
            ("guardrails.tombstones_max", &mut guardrails.tombstones_max, 1),
            ("guardrails.tombstones_warn", &mut guardrails.tombstones_warn, 1),
            ("guardrails.value_kib_max", &mut guardrails.value_bytes_max, KIB),
            ("guardrails.value_kib_warn", &mut guardrails.value_bytes_warn, KIB),
            ("hints.mib_per_s", &mut values.hints, MIB),
            ("log.slow_ms", &mut values.slow_ms, 1),
            ("repair.disk_mib_per_s", &mut values.repair_disk, MIB),
            ("repair.wan_mib_per_s", &mut values.repair_wan, MIB),
            ("replication.fetch_mib_per_s", &mut values.fetch, MIB),
            ("scrub.mib_per_s", &mut values.scrub, MIB),
            ("streaming.mib_per_s", &mut values.streaming, MIB),
            ("streaming.mib_per_s", &mut topology.stream_bytes_per_s, MIB),
            ("topology.abort_after_s", &mut topology.abort_after_ms, 1_000),
            ("topology.disk_percent_max", &mut topology.disk_percent_max, 1),
            ("topology.replace_after_s", &mut topology.replace_after_ms, 1_000),
        ];

        for (name, value, unit) in numbers {
            if let Some(number) = cluster.get(name).and_then(|text| text.parse::<u64>().ok()) {
                *value = number.saturating_mul(unit);
            }
        }
        values.log_level = cluster.get("log.level").and_then(|text| text.parse().ok()).unwrap_or(self.log_level);

        let name = cluster.get("replication.link_compression").map(String::as_str);
        let mode = LinkCompression::ALL.into_iter().find(|mode| Some(mode.name()) == name);
        values.link_compression = mode.unwrap_or(self.link_compression);
        values
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::path::Path;

    use super::*;
    use crate::config::Config;

    /// The settings of a node whose file also has `line` in `section`.
    fn with_line(section: &str, line: &str) -> NodeSettings {
        let heading = if section == "backup" { String::new() } else { format!("[{section}]\n") };
        let text = format!(
            "[cluster]\nname = \"c\"\n\
             initial_members = [{{ address = \"127.0.0.1:1\", region = \"r\", zone = \"a\" }}]\n\
             [node]\ndata_dir = \"data\"\nregion = \"r\"\nzone = \"a\"\n\
             [backup]\nregion = \"r\"\nbucket = \"backups\"\n{heading}{line}\n"
        );
        NodeSettings::new(&Config::parse(&text, Path::new("/")).unwrap())
    }

    #[test]
    fn every_live_setting_has_the_effect_that_it_has_in_a_file() {
        let plain = with_line("backup", "");
        let own = Values::of(&plain);
        assert_eq!(own.overridden(&BTreeMap::new()), own);
        for name in plain.catalog.live.keys() {
            let (section, key) = name.split_once('.').unwrap();
            let (value, written) = match key {
                "level" => ("debug", "\"debug\""),
                "link_compression" => ("off", "\"off\""),
                _ => ("37", "37"),
            };
            let expected = Values::of(&with_line(section, &format!("{key} = {written}")));
            let cluster = plain.catalog.accepted(&BTreeMap::from([(name.clone(), value.to_owned())]));
            assert_ne!(expected, own, "{name}");
            assert_eq!(own.overridden(&cluster), expected, "{name}");
        }
    }
}
