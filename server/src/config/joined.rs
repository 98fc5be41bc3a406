//! The settings of a node that has joined a running cluster. Each source overrides those before it:
//!
//! ```text
//!   DATA/joined.toml (the cluster's shared settings, the node's place) ─► --config ─► environment ─► flags
//! ```

use std::path::{Path, PathBuf};

use toml::{Table, Value};
use trefoil_certs::{CA_FILE, CERTIFICATE_FILE, KEY_FILE};

use super::environment::Environment;
use super::load::{NO_FILE, parse_table};
use super::{Config, ConfigError, Problem, network};
use crate::net::tls::issuing;
use crate::settings::{Catalog, Source};

/// The file in the data directory.
pub(crate) const JOINED_FILE: &str = "joined.toml";

const HEADER: &str = "# Written when this node joined its cluster. Changes take effect at the next start.\n\n";

/// Sections and settings that describe one machine. All others are shared.
const LOCAL_SECTIONS: [&str; 5] = ["node", "tls", "storage", "compaction", "log"];
const LOCAL_SETTINGS: [(&str, &str); 4] =
    [("cluster", "initial_members"), ("cluster", "seeds"), ("replication", "start_alone"), ("auth", "audit_dir")];

/// The settings that the operator has given: a file, variables and flags.
pub(crate) struct Sources {
    file: Option<PathBuf>,
    table: Table,
    environment: Environment,
}

/// The content of [`JOINED_FILE`].
#[derive(Clone)]
pub(crate) struct Joined(Table);

impl Sources {
    pub(crate) fn read(file: Option<&Path>, environment: Environment) -> Result<Sources, ConfigError> {
        let text = file.map_or(Ok(String::new()), std::fs::read_to_string).map_err(Problem::from);
        let table = text.and_then(|text| parse_table(&text));
        let table = table.map_err(|problem| ConfigError { file: file.unwrap_or(Path::new("")).to_owned(), problem })?;
        Ok(Sources { file: file.map(Path::to_owned), table, environment })
    }

    pub(crate) fn environment(&self) -> &Environment {
        &self.environment
    }

    /// The text that is given for `key` in `[node]`.
    pub(crate) fn node_setting(&self, key: &str) -> Option<String> {
        let in_file = || Some(self.table.get("node")?.get(key)?.as_str()?.to_owned());
        self.environment.get("node", key).or_else(in_file).filter(|text| !text.is_empty())
    }

    /// The absolute path of the data directory, if one is given.
    pub(crate) fn data_dir(&self) -> Option<PathBuf> {
        std::path::absolute(self.base().join(self.node_setting("data_dir")?)).ok()
    }

    /// Whether there is no file of settings, no variable of `[cluster]`, and no cluster that the node has joined.
    pub(crate) fn name_no_cluster(&self) -> bool {
        let has_joined = self.data_dir().is_some_and(|directory| directory.join(JOINED_FILE).exists());
        self.file.is_none() && !self.environment.has_section("cluster") && !has_joined
    }

    /// Ignores the certificate and key that the operator has named, if [`JOINED_FILE`] names its own.
    pub(crate) fn prefer_issued_certificate(&mut self) {
        let text = self.data_dir().and_then(|directory| std::fs::read_to_string(directory.join(JOINED_FILE)).ok());
        if !text.and_then(|text| parse_table(&text).ok()).is_some_and(|joined| joined.contains_key("tls")) {
            return;
        }

        for key in ["cert_file", "key_file"] {
            self.table.get_mut("tls").and_then(Value::as_table_mut).and_then(|tls| tls.remove(key));
            self.environment.remove("tls", key);
        }
    }

    /// The node's settings, and the names of the variables that they use.
    pub(crate) fn load(&self) -> Result<(Config, Vec<String>), ConfigError> {
        if let Some(directory) = self.data_dir() {
            let file = directory.join(JOINED_FILE);
            match std::fs::read_to_string(&file) {
                Err(_) if !file.exists() => {}
                text => {
                    let joined = text.map_err(Problem::from).and_then(|text| Joined::parse(&text));
                    return self.over(&joined.map_err(|problem| ConfigError { file, problem })?, &directory);
                }
            }
        }

        let config = Config::from_table(self.table.clone(), self.base(), &self.environment, false);
        config.map_err(|problem| ConfigError { file: self.file.clone().unwrap_or_else(|| NO_FILE.into()), problem })
    }

    /// Like `load`, for a node that has joined, or is about to, with the data directory `directory`.
    pub(crate) fn over(&self, joined: &Joined, directory: &Path) -> Result<(Config, Vec<String>), ConfigError> {
        let mut merged = joined.clone();
        for (section, key) in [("tls", "ca_file"), ("tls", "cert_file"), ("tls", "key_file"), ("auth", "audit_dir")] {
            if let Some(Value::String(path)) = merged.0.get_mut(section).and_then(|section| section.get_mut(key)) {
                *path = directory.join(&*path).to_string_lossy().into_owned();
            }
        }

        merged.extend(self.table.clone());
        let config = Config::from_table(merged.0, self.base(), &self.environment, true);
        let file = self.file.clone().unwrap_or_else(|| directory.join(JOINED_FILE));
        config.map_err(|problem| ConfigError { file, problem })
    }

    /// The settings of `config`, which these sources have given, each with its source.
    pub(crate) fn catalog(&self, config: &Config) -> Catalog {
        let joined = std::fs::read_to_string(config.node.data_dir.join(JOINED_FILE)).unwrap_or_default();
        let joined = parse_table(&joined).unwrap_or_default();
        config.catalog_with(|name| {
            let (section, key) = name.split_once('.')?;
            let is_in = |table: &Table| table.get(section).is_some_and(|section| section.get(key).is_some());
            match self.environment.name_of(section, key) {
                Some(flag) if flag.starts_with("--") => Some((Source::Flag, flag.to_owned())),
                Some(variable) => Some((Source::Environment, variable.to_owned())),
                None if is_in(&self.table) => Some((Source::File, String::new())),
                None => is_in(&joined).then(|| (Source::File, JOINED_FILE.to_owned())),
            }
        })
    }

    /// The directory at which relative paths start.
    fn base(&self) -> &Path {
        self.file.as_deref().and_then(Path::parent).unwrap_or(Path::new(""))
    }
}

impl Joined {
    pub(crate) fn parse(text: &str) -> Result<Joined, Problem> {
        parse_table(text).map(Joined)
    }

    pub(crate) fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) {
        let setting = Table::from_iter([(key.to_owned(), value.into())]);
        self.extend(Table::from_iter([(section.to_owned(), Value::Table(setting))]));
    }

    /// Names the TLS files in the data directory.
    pub(crate) fn use_tls(&mut self) {
        for (key, file) in [("ca_file", CA_FILE), ("cert_file", CERTIFICATE_FILE), ("key_file", KEY_FILE)] {
            self.set("tls", key, format!("{}/{file}", issuing::DIRECTORY));
        }
    }

    /// The text of the file, with the zone and the addresses of `config`.
    pub(crate) fn to_text(&self, config: &Config) -> Result<String, Problem> {
        let mut own = self.clone();
        own.extend(parse_table(&format!("[node]\n{}", network::text(&config.node, &config.network)))?);
        own.set("node", "region", config.node.zone.region.as_str());
        own.set("node", "zone", config.node.zone.name.as_str());
        Ok(format!("{HEADER}{}", own.0))
    }

    fn extend(&mut self, sections: Table) {
        for (name, section) in sections {
            match (self.0.get_mut(&name), section) {
                (Some(Value::Table(own)), Value::Table(other)) => own.extend(other),
                (_, section) => {
                    self.0.insert(name, section);
                }
            }
        }
    }
}

impl Config {
    /// The settings that a joining node takes over, in TOML. Credentials are never settings, so none is among them.
    pub(crate) fn shared_settings(&self) -> String {
        let mut shared = Joined(parse_table(&self.to_toml()).unwrap_or_default());
        shared.0.retain(|name, _| !LOCAL_SECTIONS.contains(&name));
        for (section, key) in LOCAL_SETTINGS {
            shared.0.get_mut(section).and_then(Value::as_table_mut).and_then(|section| section.remove(key));
        }

        shared.set("node", "allow_insecure", self.network.allow_insecure);
        if self.network.is_console_off {
            shared.set("node", "console", false);
        }
        if self.auth_settings().is_required {
            shared.set("auth", "required", true);
            // A node of release 0.1.3 has another default.
            shared.set("auth", "cql_requires_password", self.auth.cql_requires_password);
        }

        shared.0.to_string()
    }
}
