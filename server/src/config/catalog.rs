//! Lists the settings of a [`Config`] with their sources, and names those that can change while the node runs.

use std::collections::BTreeMap;

use toml::Value;

use super::declared::Declared;
use super::load::parse_table;
use super::settings::{self, Number};
use super::{
    CompactionConfig, Config, GuardrailsConfig, HintsConfig, LinkCompression, NO_CQL, RepairConfig, ReplicationConfig,
    ScrubConfig, StreamingConfig, TopologyConfig, backup,
};
use crate::settings::{Catalog, Domain, Source};

/// The numeric live settings, by section. `node::live_settings` applies each of them.
fn live_numbers() -> [(&'static str, Vec<Number>); 10] {
    [
        ("backup", vec![backup::MIB_PER_S, backup::DRILL_MIB_PER_S]),
        ("compaction", vec![CompactionConfig::mib_per_s()]),
        ("guardrails", GuardrailsConfig::numbers()),
        ("hints", vec![HintsConfig::mib_per_s()]),
        ("log", vec![settings::SLOW_MS]),
        ("repair", RepairConfig::numbers()),
        ("replication", vec![ReplicationConfig::fetch_mib_per_s()]),
        ("scrub", vec![ScrubConfig::mib_per_s()]),
        ("streaming", StreamingConfig::numbers()),
        ("topology", TopologyConfig::numbers()),
    ]
}

impl Config {
    /// The catalog of a configuration that was built in code. All settings but the derived ones count as read from a
    /// file.
    pub(crate) fn catalog(&self) -> Catalog {
        let derived = self.derived_values();
        self.catalog_with(|name| (!derived.contains_key(name)).then(|| (Source::File, String::new())))
    }

    /// Builds the catalog. `given` maps the name of a setting to its source and origin, if the operator has given it.
    pub(super) fn catalog_with(&self, given: impl Fn(&str) -> Option<(Source, String)>) -> Catalog {
        let mut catalog = Catalog::default();
        let mut values = self.derived_values();
        let derived: Vec<String> = values.keys().cloned().collect();
        values.extend(self.written_values());

        for (name, value) in values {
            let otherwise = if derived.contains(&name) { Source::Derived } else { Source::Default };
            let (source, origin) = given(&name).unwrap_or((otherwise, String::new()));
            catalog.values.insert(name, source.gives(value, origin));
        }

        for (section, numbers) in live_numbers() {
            for Number { key, min, max, .. } in numbers {
                catalog.live.insert(format!("{section}.{key}"), Domain::Number(min..=max));
            }
        }
        catalog.live.insert("log.level".to_owned(), Domain::LogLevel);
        let modes = LinkCompression::ALL.map(LinkCompression::name);
        catalog.live.insert("replication.link_compression".to_owned(), Domain::Word(modes.to_vec()));
        catalog
    }

    /// The settings whose defaults follow the host, the cluster or other settings.
    fn derived_values(&self) -> BTreeMap<String, String> {
        let mut values = self.sizing.derived_values();
        let auth = self.auth_settings();
        values.insert("auth.required".to_owned(), auth.is_required.to_string());
        values.extend(auth.audit.map(|(directory, _)| ("auth.audit_dir".to_owned(), directory.display().to_string())));
        if let Some(backup) = self.backup.as_ref().filter(|backup| backup.derives_log_every()) {
            values.insert("backup.log_every_s".to_owned(), backup.log_every_s.to_string());
        }
        values
    }

    /// The other settings, normalized so that equivalent values have the same text.
    fn written_values(&self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        for (section, table) in parse_table(&self.to_toml()).unwrap_or_default() {
            for (key, value) in table.as_table().into_iter().flatten() {
                values.insert(
                    format!("{section}.{key}"),
                    value.as_str().map_or_else(|| value.to_string(), str::to_owned),
                );
            }
        }

        let mut superusers = self.auth.superusers.clone();
        superusers.sort();
        superusers.dedup();

        // The file omits these while they have their defaults, or has them in another form.
        let further = [
            ("auth.cql_requires_password", self.auth.cql_requires_password.to_string()),
            ("auth.superusers", Value::from(superusers).to_string()),
            ("cluster.initial_members", format!("{} listed", self.cluster.initial_members.len())),
            ("node.console", (!self.network.is_console_off).to_string()),
            ("node.cql_optional", self.network.cql.as_ref().is_some_and(|cql| cql.is_optional).to_string()),
        ];
        values.extend(further.map(|(name, value)| (name.to_owned(), value)));

        if self.network.cql.is_none() {
            values.insert("node.cql_address".to_owned(), NO_CQL.to_owned());
        }
        if let Some(backup) = &self.backup {
            values.insert("backup.prefix".to_owned(), backup.prefix.trim_end_matches('/').to_owned());
        }
        values
    }
}
