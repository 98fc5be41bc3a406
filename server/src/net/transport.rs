//! How one node's connections are protected: with TLS, or not at all. Its ports and its outgoing channels share this.

use std::path::PathBuf;
use std::sync::Arc;

use super::tls::{Tls, TlsConfig, TlsError, issuer_keys};

/// The settings of a node's transport. The default is plaintext on loopback.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransportSettings {
    pub(crate) tls: Option<TlsConfig>,
    /// Whether any listen or advertised address is beyond loopback.
    pub(crate) is_exposed: bool,
    /// The setting `node.allow_insecure`.
    pub(crate) allow_insecure: bool,
    /// The node's data directory, where it remembers the join issuers.
    pub(crate) data_directory: Option<PathBuf>,
}

/// Why a node's connections cannot be protected as they must be.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// There is no TLS beyond loopback.
    #[error(
        "the settings have addresses beyond loopback but no [tls] section; create certificates with `trefoil certs \
         init` (see docs/security.md), or on a private network set node.allow_insecure = true"
    )]
    NoTls,
    /// TLS is optional beyond loopback.
    #[error("tls.allow_plaintext = true with addresses beyond loopback needs node.allow_insecure = true")]
    Plaintext,
    /// The certificate, its key or the CAs cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A cheap handle. The default is plaintext.
#[derive(Clone, Default)]
pub(crate) struct Transport {
    tls: Option<Arc<Tls>>,
    /// Whether the node uses the opt-out from TLS and authentication.
    is_opted_out: bool,
}

impl TransportSettings {
    /// Beyond loopback, every connection needs TLS unless the operator has opted out.
    pub(crate) fn check(&self) -> Result<(), TransportError> {
        match &self.tls {
            _ if !self.is_exposed || self.allow_insecure => Ok(()),
            None => Err(TransportError::NoTls),
            Some(tls) if tls.allow_plaintext => Err(TransportError::Plaintext),
            Some(_) => Ok(()),
        }
    }
}

impl Transport {
    /// Loads the TLS files, if there are any, of a node of `cluster`. Needs a runtime, on which they are reloaded.
    pub(crate) fn open(settings: &TransportSettings, cluster: &str) -> Result<Transport, TransportError> {
        settings.check()?;
        let tls = settings.tls.as_ref().map(|config| Tls::open(config, cluster)).transpose()?;

        if let Some((tls, directory)) = tls.as_ref().zip(settings.data_directory.as_ref()) {
            tls.issuer_keys.load(directory.join(issuer_keys::FILE));
        }

        let transport = Transport { tls, is_opted_out: settings.is_exposed && settings.allow_insecure };
        if let Some(warning) = transport.insecure_alarm() {
            tracing::warn!("{warning}");
        }
        Ok(transport)
    }

    pub(crate) fn tls(&self) -> Option<&Arc<Tls>> {
        self.tls.as_ref()
    }

    /// The message of the alarm `insecure`, while it is raised.
    pub(crate) fn insecure_alarm(&self) -> Option<String> {
        let message = match &self.tls {
            Some(tls) if tls.allows_plaintext() => {
                "tls.allow_plaintext is set, so connections without TLS are accepted; remove it once all nodes and \
                 clients use TLS"
            }
            Some(_) if self.is_opted_out => {
                "node.allow_insecure is set, so authentication may be off beyond loopback; remove it"
            }
            None if self.is_opted_out => {
                "node.allow_insecure is set and TLS is off: whoever reaches this node's ports can read and change all \
                 data; see docs/security.md"
            }
            _ => return None,
        };
        Some(message.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_beyond_loopback_needs_the_opt_out() {
        let tls = |allow_plaintext| Some(TlsConfig { allow_plaintext, ..TlsConfig::in_directory("tls") });
        for (tls, is_closed) in [(None, false), (tls(true), false), (tls(false), true)] {
            let starts = |is_exposed, allow_insecure| {
                TransportSettings { tls: tls.clone(), is_exposed, allow_insecure, data_directory: None }.check().is_ok()
            };
            assert_eq!([starts(false, false), starts(true, true), starts(true, false)], [true, true, is_closed]);
        }
    }
}
