//! The mark in the data directory of a node that has been removed from its cluster. It stops later starts at once, even
//! if no node that it knows is left to refuse it.

use std::path::Path;

const FILE: &str = "removed";

/// Whether `directory` is that of a removed node.
pub(crate) fn is_removed(directory: &Path) -> bool {
    directory.join(FILE).exists()
}
