//! The keys of the CAs that issue the certificates of joining nodes. Voters hold their private keys, so a certificate
//! that depends on one identifies no client.
//!
//! A key is never forgotten, because a replaced issuer is still on the voters' disks.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use trefoil_certs::Description;

use super::issuing::write_private;

/// The file in the data directory, with one hash in Base64 on each line.
pub(crate) const FILE: &str = "tls/issuer-keys";

/// The maximum number of keys that are kept: enough for a new issuer every day for ten years.
const KEYS_MAX: usize = 4_096;

/// The SHA-256 hash of a public key.
pub(crate) type KeyHash = [u8; 32];

/// The keys that a node knows.
#[derive(Debug, Default)]
pub(crate) struct IssuerKeys {
    keys: ArcSwap<BTreeSet<KeyHash>>,
    /// Locked during a change.
    file: Mutex<Option<PathBuf>>,
}

/// The keys on which the certificate of a connection may depend.
#[derive(Debug)]
pub(crate) struct Chain {
    keys: Vec<KeyHash>,
    issuers: Arc<IssuerKeys>,
}

impl IssuerKeys {
    /// Reads `file`, and saves changes to it from now on. The voters supply what a damaged file lacks.
    pub(crate) fn load(&self, file: PathBuf) {
        match std::fs::read(&file) {
            Ok(text) => {
                let lines = text.split(|byte| *byte == b'\n');
                self.add(lines.filter_map(|line| KeyHash::try_from(BASE64_STANDARD.decode(line).ok()?).ok()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "cannot read {}; asking the voters instead", file.display()),
        }
        *self.file.lock() = Some(file);
    }

    pub(crate) fn all(&self) -> Arc<BTreeSet<KeyHash>> {
        self.keys.load_full()
    }

    /// Adds keys. If one is new, it blocks while the file is written.
    pub(crate) fn add(&self, keys: impl IntoIterator<Item = KeyHash>) {
        let file = self.file.lock();
        let known = self.all();
        let mut new: BTreeSet<KeyHash> = keys.into_iter().take(KEYS_MAX).filter(|key| !known.contains(key)).collect();
        if new.is_empty() {
            return;
        }

        new.extend(known.iter().copied());
        if new.len() > KEYS_MAX {
            tracing::error!("more than {KEYS_MAX} join issuers; rotate the CA, stop all nodes and remove {FILE}");
            return;
        }

        let text: String = new.iter().map(|key| BASE64_STANDARD.encode(key) + "\n").collect();
        if let Some(Err(error)) = file.as_ref().map(|file| write_private(file, &text)) {
            tracing::warn!(%error, "cannot save the keys of the join issuers; the next start asks the voters");
        }
        self.keys.store(Arc::new(new));
    }
}

impl Chain {
    /// The keys of the `presented` certificates, and of the `trusted` CAs that they name as issuers, which a client
    /// need not present. `None` if a certificate cannot be read.
    pub(super) fn of(
        presented: &[CertificateDer<'_>],
        trusted: &[Description],
        issuers: Arc<IssuerKeys>,
    ) -> Option<Chain> {
        let links = presented.iter().map(|der| Description::of(der)).collect::<Option<Vec<_>>>()?;
        let anchors = trusted.iter().filter(|ca| links.iter().any(|link| link.issuer == ca.subject));
        Some(Chain { keys: links.iter().chain(anchors).map(hash).collect(), issuers })
    }

    /// Whether one of the keys is now known as a join issuer's.
    pub(crate) fn has_join_issuer(&self) -> bool {
        let issuers = self.issuers.keys.load();
        self.keys.iter().any(|key| issuers.contains(key))
    }
}

pub(super) fn hash(certificate: &Description) -> KeyHash {
    let mut hash = KeyHash::default();
    hash.copy_from_slice(digest(&SHA256, &certificate.public_key).as_ref());
    hash
}
