//! The errors of a node's start.

use std::io;

use crate::bootstrap::BootstrapError;
use crate::net::transport::TransportError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port could not be opened.
    #[error("cannot listen on {setting} = {address}: {source}")]
    Listen {
        /// The setting that names it.
        setting: &'static str,
        /// The address.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The node could not establish its identity.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The data directory could not be opened.
    #[error(transparent)]
    Core(#[from] trefoil_model::Error),
    /// The backup bucket cannot be used.
    #[error("cannot use the backup bucket: {0}; check the [backup] settings")]
    Backup(#[from] trefoil_s3::Error),
    /// The audit log could not be opened.
    #[error("cannot open the audit log: {0}; check auth.audit_dir")]
    Audit(io::Error),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// TLS is required but missing, or its files cannot be used.
    #[error(transparent)]
    Transport(#[from] TransportError),
}
