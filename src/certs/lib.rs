//! A private certificate authority (CA) for a cluster, and the names that bind a certificate to a node.
//!
//! ```text
//!   DIR/ca/        ca.crt, ca.key, cluster                  needed only to issue and renew
//!   DIR/node-1/    ca.crt, tls.crt, tls.key                 for the [tls] settings of node 1
//!   DIR/admin/     ca.crt, tls.crt, tls.key, server-name    for `--tls-dir`
//!   DIR/issuer.pem an intermediate CA and its key           lets the cluster issue certificates to joining nodes
//! ```
//!
//! Applications use this crate as `trefoil_client::certs`, with the feature `certs`. `docs/security.md` is the guide.
//! They need [`Directory`], [`Authority`] and [`Description`], with the types that these take and return.
//! [`NodeIssuer`] and [`NodeKey`] are public only for the server.

mod authority;
mod describe;
mod directory;
mod issuer;
mod names;
mod signer;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

pub use authority::{Authority, Issued, Validity};
pub use describe::{Description, Holder, certificate_pem, fingerprint, format_time, now_s, read_certificates};
pub use directory::{ADMIN, CA_FILE, CERTIFICATE_FILE, Directory, Host, KEY_FILE, SERVER_NAME_FILE};
pub use issuer::{ISSUER_FILE, NodeIssuer, NodeKey};
pub use names::{domain, node_name, nodes_name};

/// Why a certificate cannot be issued or read. No message contains any part of a key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file or directory is not accessible.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Writing would replace existing keys.
    #[error("{} exists already, and keys are never overwritten; move it away, or choose another directory", .0.display())]
    Exists(PathBuf),
    /// A file does not have the expected content.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The reason why its content is not acceptable.
        reason: String,
    },
    /// A name, a host or a period is not acceptable.
    #[error("{0}")]
    Invalid(String),
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Error {
        Error::Invalid(format!("cannot create the certificate: {error}"))
    }
}
