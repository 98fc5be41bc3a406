//! Resolves the name of a table.

use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::Table;

use crate::syntax::Name;
use crate::{Error, Result, system};

/// The keyspace in `name`, or else the one in use.
pub(crate) fn keyspace_of<'a>(name: &'a Name, in_use: Option<&'a str>) -> Result<&'a str> {
    name.keyspace.as_deref().or(in_use).ok_or_else(|| {
        Error::invalid(format!("No keyspace has been specified; run USE keyspace, or write keyspace.{}", name.name))
    })
}

/// Fails unless there is a keyspace of this name, stored or of the system.
pub(crate) fn check_keyspace(state: &ClusterState, keyspace: &str) -> Result<()> {
    match state.schema().keyspace_named(keyspace).is_some() || system::is_computed(state, keyspace) {
        true => Ok(()),
        false => Err(no_keyspace(keyspace)),
    }
}

/// A stored table.
pub(crate) fn table<'a>(state: &'a ClusterState, keyspace: &str, name: &str) -> Result<&'a Arc<Table>> {
    check_keyspace(state, keyspace)?;
    state.schema().table_named(keyspace, name).ok_or_else(|| match state.schema().view_named(keyspace, name) {
        Some((base, _)) => {
            Error::invalid(format!("{keyspace}.{name} is a materialized view; write to its table, {}", base.name))
        }
        None => no_table(keyspace, name),
    })
}

/// The error about a keyspace that does not exist.
pub(crate) fn no_keyspace(keyspace: &str) -> Error {
    Error::invalid(format!("keyspace {keyspace} does not exist"))
}

/// The error about a table that does not exist. Older versions of Cassandra, and ScyllaDB, use the last words.
pub(crate) fn no_table(keyspace: &str, name: &str) -> Error {
    Error::invalid(format!("table {name} does not exist in keyspace {keyspace} (unconfigured table {name})"))
}
