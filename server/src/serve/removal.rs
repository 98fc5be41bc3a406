//! The mark in the data directory of a node that has been removed from its cluster. It stops later starts at once, even
//! if no node that it knows is left to refuse it.

use std::path::Path;

use super::ServeError;
use crate::net::tls::issuing::write_private;
use crate::{join, peers};

const FILE: &str = "removed";

/// Whether `directory` is that of a removed node.
pub(crate) fn is_removed(directory: &Path) -> bool {
    directory.join(FILE).exists()
}

/// Refuses the data directory of a removed node.
pub(super) fn check(directory: &Path) -> Result<(), ServeError> {
    if !is_removed(directory) {
        return Ok(());
    }
    let reason = format!("its node has been removed from the cluster, and {}", peers::CANNOT_RETURN);
    Err(ServeError::Start(trefoil_model::Error::invalid(directory.display().to_string(), reason).into()))
}

/// Waits until a peer expels this node, and returns its explanation.
pub(super) async fn expelled(directory: &Path) -> &'static str {
    let expulsion = peers::expelled().await;
    let reason = expulsion.reason.as_str();
    // An empty directory can still join.
    if expulsion.is_final && join::has_identity(directory) {
        mark(directory, reason);
    }
    reason
}

/// Marks the directory, unless it is marked.
pub(super) fn mark(directory: &Path, reason: &str) {
    if !is_removed(directory)
        && let Err(error) = write_private(&directory.join(FILE), &format!("{reason}\n"))
    {
        tracing::warn!(%error, "cannot mark the data directory as that of a removed node");
    }
}
