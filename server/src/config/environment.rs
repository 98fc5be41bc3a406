//! Environment variables that override settings: `TREFOIL_NODE_PEER_ADDRESS` is `peer_address` in `[node]`.
//!
//! The prefix `TREFOILD_` works too and takes precedence. It is the only way to give the node a setting whose
//! `TREFOIL_` name belongs to the `trefoil` command.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use trefoil_model::cold::CollectMap;

use super::host::Host;

/// Variables of the `trefoil` command that have the names of settings, without their prefix. A shell that has them set for a
/// restore must not redirect the backups of a node that it starts.
const COMMAND_VARIABLES: [&str; 5] =
    ["BACKUP_BUCKET", "BACKUP_ENDPOINT", "BACKUP_PATH_STYLE", "BACKUP_PREFIX", "BACKUP_REGION"];

/// Variables of the `trefoil` command that begin like settings but name none.
const NO_SETTINGS: [&str; 3] = ["BACKUP_CLUSTER", "TLS_DIR", "TLS_SERVER_NAME"];

#[derive(Clone)]
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) value: OsString,
}

/// Measures the host, given the data directory.
type Measure = Arc<dyn Fn(&Path) -> Host + Send + Sync>;

/// The variables that may be settings, and the host that sizes follow.
#[derive(Clone, Default)]
pub(crate) struct Environment {
    /// By name without the prefix.
    variables: BTreeMap<String, Variable>,
    /// The backup variables of the `trefoil` command that are set, without their prefix.
    ignored: Vec<String>,
    /// Measures the host; `None` if the settings are not those of a whole process.
    host: Option<Measure>,
}

impl Environment {
    /// The variables and the host of this process.
    pub(crate) fn of_process() -> Environment {
        Environment::new(std::env::vars_os()).on_host(Host::measure)
    }

    pub(super) fn on_host(self, measure: impl Fn(&Path) -> Host + Send + Sync + 'static) -> Environment {
        Environment { host: Some(Arc::new(measure)), ..self }
    }

    pub(super) fn host(&self, data_dir: &Path) -> Option<Host> {
        self.host.as_ref().map(|measure| measure(data_dir))
    }

    pub(super) fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Environment {
        let mut environment = Environment::default();
        for (name, value) in all {
            let Ok(name) = name.into_string() else { continue };
            let Some((prefix, key)) = name.split_once('_') else { continue };
            let key = key.to_owned();
            match prefix {
                _ if is_service_link(&key) => {}
                "TREFOIL" if NO_SETTINGS.contains(&key.as_str()) => {}
                "TREFOIL" if COMMAND_VARIABLES.contains(&key.as_str()) => environment.ignored.push(key),
                "TREFOIL" => {
                    environment.variables.entry(key).or_insert(Variable { name, value });
                }
                "TREFOILD" => {
                    environment.variables.insert(key, Variable { name, value });
                }
                _ => {}
            }
        }
        environment
    }

    /// Lets the flag that is named like the setting `key` take the place of its variable.
    pub(crate) fn set_flag(&mut self, section: &str, key: &str, value: OsString) {
        let name = format!("--{}", key.replace('_', "-"));
        self.variables.insert(prefix(section) + &key.to_ascii_uppercase(), Variable { name, value });
    }

    /// Ignores the variable for a setting.
    pub(super) fn remove(&mut self, section: &str, key: &str) {
        self.variables.remove(&(prefix(section) + &key.to_ascii_uppercase()));
    }

    /// The value of the variable for a setting.
    pub(super) fn get(&self, section: &str, key: &str) -> Option<String> {
        let variable = self.variables.get(&(prefix(section) + &key.to_ascii_uppercase()))?;
        variable.value.to_str().map(str::to_owned)
    }

    /// The name of the variable or flag that gives a setting.
    pub(super) fn name_of(&self, section: &str, key: &str) -> Option<&str> {
        self.variables.get(&(prefix(section) + &key.to_ascii_uppercase())).map(|variable| variable.name.as_str())
    }

    /// Removes the variables of `section` and returns them, by the name of their setting in upper case.
    pub(super) fn take_section(&mut self, section: &str) -> BTreeMap<String, Variable> {
        let prefix = prefix(section);
        let keys: Vec<String> = self.variables.keys().filter(|key| key.starts_with(&prefix)).cloned().collect();
        keys.iter().filter_map(|key| Some((key[prefix.len()..].to_owned(), self.variables.remove(key)?))).collect_map()
    }

    /// Whether any variable belongs to `section`.
    pub(super) fn has_section(&self, section: &str) -> bool {
        let prefix = prefix(section);
        self.variables.keys().any(|key| key.starts_with(&prefix))
    }

    /// The names of the variables that are missing from `rest`, because a section took them.
    pub(super) fn taken(&self, rest: &Environment) -> Vec<String> {
        let taken = self.variables.iter().filter(|(key, _)| !rest.variables.contains_key(*key));
        taken.map(|(_, variable)| variable.name.clone()).filter(|name| !name.starts_with("--")).collect()
    }

    /// Logs the variables that seem to be settings but are not read.
    pub(crate) fn warn_of_ignored(&self) {
        for key in self.ignored.iter().filter(|key| !self.variables.contains_key(*key)) {
            tracing::warn!("TREFOIL_{key} configures the trefoil command only; for the node, set TREFOILD_{key}");
        }
    }
}

/// The names of this process's variables that belong to one of `sections`.
pub(crate) fn variables_of(sections: &[&str]) -> Vec<String> {
    let mut environment = Environment::of_process();
    let variables = sections.iter().flat_map(|section| {
        let keys = environment.take_section(section).into_keys();
        keys.map(move |key| prefix(section) + &key)
    });
    variables.flat_map(|key| [format!("TREFOIL_{key}"), format!("TREFOILD_{key}")]).collect()
}

fn prefix(section: &str) -> String {
    section.to_ascii_uppercase() + "_"
}

/// Whether Kubernetes sets such a variable for a service, as it sets `TREFOIL_NODE_PORT` for one called `trefoil-node`.
fn is_service_link(key: &str) -> bool {
    key.ends_with("_PORT") || ["_PORT_", "_SERVICE_HOST"].iter().any(|part| key.contains(part))
}
