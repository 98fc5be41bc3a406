//! The TLS files that a node writes itself, and its use of an issuing key.
//!
//! ```text
//!   DATA/tls/   ca.crt, tls.crt, tls.key   of a node that has joined
//!               issuer.pem                 sent to a voter by another node
//!               issuer-keys                the hashes of all issuers' public keys
//! ```

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use trefoil_certs::{NodeIssuer, NodeKey, Validity};
use trefoil_meta::metadata::PinnedAuthority;

use super::credentials::{Credentials, Files};
use super::{Tls, TlsConfig, issuer_keys};

/// The subdirectory of the data directory.
pub(crate) const DIRECTORY: &str = "tls";

/// Replaces a file atomically and durably, and creates its directory. Only the node's user can read it.
pub(crate) fn write_private(file: &Path, text: &str) -> io::Result<()> {
    let write = || {
        let directory = file.parent().ok_or(io::ErrorKind::InvalidInput)?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let temporary = file.with_added_extension("new");
        let mut new = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;

        fs::rename(&temporary, file)?;
        File::open(directory)?.sync_all()
    };
    write().map_err(|error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", file.display())))
}

impl Tls {
    pub(crate) fn config(&self) -> &TlsConfig {
        &self.config
    }

    /// The trusted CA that this node's certificate depends on.
    pub(crate) fn authority(&self) -> Option<PinnedAuthority> {
        self.credentials.load().authority.clone()
    }

    /// The trusted CAs in PEM.
    pub(crate) fn authorities(&self) -> String {
        self.credentials.load().authorities.clone()
    }

    /// The period of this node's certificate.
    pub(crate) fn validity(&self) -> Validity {
        self.credentials.load().path[0].validity
    }

    /// Reads the text of an issuer's file, and checks that this node would accept its certificates. From then on
    /// they identify no client. Blocks.
    pub(crate) fn issuer(&self, pem: &str) -> Result<NodeIssuer, String> {
        let issuer = NodeIssuer::from_pem(&self.cluster, pem).map_err(|error| error.to_string())?;
        let key = NodeKey::generate().map_err(|error| error.to_string())?;
        let sample = issuer.node(self.node().0, &[], &key.public_key(), Validity::days(1));
        let certificate = sample.map_err(|error| error.to_string())?.into_bytes();
        let files = Files { ca: self.authorities().into_bytes(), certificate, key: key.to_pem().into_bytes() };

        match Credentials::new(&files, &self.config, &self.cluster) {
            Ok(sample) => {
                self.issuer_keys.add(sample.path.get(1).map(issuer_keys::hash));
                Ok(issuer)
            }
            Err(error) => Err(format!("the nodes would refuse its certificates: {}", error.reason)),
        }
    }
}
