//! The section `[auth]`: whether callers must identify themselves, the first administrators, and the audit log.

use std::path::{Path, PathBuf};

use toml::Value;

use super::section::Section;
use super::settings::Number;
use super::write::{line, quoted};
use super::{Config, Problem};
use crate::auth::AuthSettings;

const AUDIT_MIB: Number =
    Number::new("audit_mib", 1, 1 << 20, 256, "Disk space of the audit log; beyond it the oldest records are removed");

const SUPERUSERS: &str = "a list of the common names of client certificates, such as [\"admin\"]";

/// Authentication and the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthConfig {
    /// Whether callers must identify themselves. `None`: only beyond loopback.
    pub required: Option<bool>,
    /// The common names of the client certificates that have all rights.
    pub superusers: Vec<String>,
    /// Whether the CQL port asks for a password even if a certificate identifies the client.
    pub cql_requires_password: bool,
    /// Whether creators get rights on their keyspaces and tables, and `write` allows TRUNCATE.
    pub cassandra_rights: bool,
    /// The directory of the audit log. `None`: `audit` in the data directory, if authentication is required.
    pub audit_dir: Option<PathBuf>,
    /// The disk space of the audit log.
    pub audit_mib: u64,
}

impl Default for AuthConfig {
    fn default() -> AuthConfig {
        AuthConfig {
            required: None,
            superusers: Vec::new(),
            cql_requires_password: true,
            cassandra_rights: false,
            audit_dir: None,
            audit_mib: AUDIT_MIB.default,
        }
    }
}

impl Config {
    /// The settings of the node's authenticator.
    pub(crate) fn auth_settings(&self) -> AuthSettings {
        let is_required = self.auth.required.unwrap_or_else(|| self.must_authenticate());
        let directory = self.auth.audit_dir.clone().or_else(|| is_required.then(|| self.node.data_dir.join("audit")));
        let audit = directory.map(|directory| (directory, self.auth.audit_mib << 20));
        AuthSettings {
            is_required,
            superusers: self.auth.superusers.clone(),
            cql_requires_password: self.auth.cql_requires_password,
            cassandra_rights: self.auth.cassandra_rights,
            audit,
        }
    }

    fn must_authenticate(&self) -> bool {
        !self.is_loopback_only() && !self.network.allow_insecure
    }
}

/// Reads the section. Relative paths start at `base`.
pub(super) fn load(mut section: Section, base: &Path) -> Result<AuthConfig, Problem> {
    let is_text = |text: &str| !text.is_empty();
    let config = AuthConfig {
        required: section.has("required").then(|| section.flag("required", false)).transpose()?,
        superusers: section.texts("superusers", SUPERUSERS, is_text)?,
        cql_requires_password: section.flag("cql_requires_password", true)?,
        cassandra_rights: section.flag("cassandra_rights", false)?,
        audit_dir: section.text_or_none("audit_dir", "the path of a directory", is_text)?.map(|path| base.join(path)),
        audit_mib: section.number(&AUDIT_MIB)?,
    };
    section.end()?;
    Ok(config)
}

/// Refuses to turn authentication off beyond loopback without the opt-out.
pub(super) fn check(config: &Config) -> Result<(), Problem> {
    if config.auth.required != Some(false) || !config.must_authenticate() {
        return Ok(());
    }
    let reason = "must be true on a node with addresses beyond loopback, unless node.allow_insecure is true".to_owned();
    Err(Problem::Value { setting: "auth.required".to_owned(), value: "false".to_owned(), reason })
}

/// The section as text. The default of `cql_requires_password` is only a comment, because release 0.1.3 has another.
pub(super) fn text(config: &AuthConfig) -> String {
    let required = config.required.map_or("#required = true".to_owned(), |required| format!("required = {required}"));
    let password =
        if config.cql_requires_password { "#cql_requires_password = true" } else { "cql_requires_password = false" };
    let audit_dir = match &config.audit_dir {
        Some(path) => format!("audit_dir = {}", quoted(&path.to_string_lossy())),
        None => "#audit_dir = \"/var/log/trefoil\"".to_owned(),
    };

    format!(
        "[auth]\n\
         # Whether clients must identify themselves (default true beyond loopback, unless node.allow_insecure is set).\n\
         {required}\n\
         # Common names of client certificates that have all rights without a role (default none).\n\
         superusers = {}\n\
         # Whether the CQL port asks for a password even if a certificate identifies the client (default true).\n\
         {password}\n\
         # Whether creators get rights on their keyspaces and tables, and `write` allows TRUNCATE (default false).\n\
         cassandra_rights = {}\n\
         # Where the audit log is written (default: `audit` in data_dir if authentication is required, else nowhere).\n\
         {audit_dir}\n\
         {}",
        Value::from(config.superusers.clone()),
        config.cassandra_rights,
        line(&AUDIT_MIB, config.audit_mib)
    )
}
