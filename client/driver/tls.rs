//! The client's TLS settings: whom it trusts, which name it expects, and its own certificate.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use crate::error::{Error, Result};

/// TLS settings for [`ClientBuilder::tls`](crate::ClientBuilder::tls).
///
/// A node's certificate must be issued by a trusted CA, and be valid for the [server name](Tls::server_name) or, without
/// one, for the host that was dialled.
#[derive(Clone)]
pub struct Tls {
    /// If set, its files are read again for each new connection.
    directory: Option<PathBuf>,
    /// Takes precedence over the files of the directory.
    explicit: Pem,
    /// The latest valid settings.
    last: Arc<Mutex<Option<Loaded>>>,
}

/// The settings as text. Without `ca`, the system's CAs are trusted.
#[derive(Clone, Default, PartialEq, Eq)]
struct Pem {
    ca: Option<Vec<u8>>,
    /// The certificate chain and its private key.
    identity: Option<(Vec<u8>, Vec<u8>)>,
    server_name: Option<String>,
}

/// The settings, parsed.
#[derive(Clone)]
pub(crate) struct Loaded {
    pem: Pem,
    pub(crate) config: Arc<ClientConfig>,
    pub(crate) server_name: Option<ServerName<'static>>,
}

impl Tls {
    /// Uses the files of a directory, as written by `trefoil certs`: `ca.crt`, optionally `tls.crt` with `tls.key`, and
    /// optionally `server-name`. They are read again for each new connection, so renewed certificates need no restart.
    ///
    /// # Errors
    ///
    /// [`Error::Tls`] if a file cannot be read or is invalid.
    pub fn from_directory(directory: impl Into<PathBuf>) -> Result<Tls> {
        let tls = Tls { directory: Some(directory.into()), ..Tls::system_roots() };
        tls.load()?;
        Ok(tls)
    }

    /// Trusts the CA certificates in this PEM text, and no others.
    pub fn from_pem(ca: impl Into<Vec<u8>>) -> Tls {
        Tls { explicit: Pem { ca: Some(ca.into()), ..Pem::default() }, ..Tls::system_roots() }
    }

    /// Trusts the operating system's CAs. This is the default for `https://` endpoints.
    pub fn system_roots() -> Tls {
        Tls { directory: None, explicit: Pem::default(), last: Arc::default() }
    }

    /// Authenticates the client by a certificate chain and its private key, both in PEM form.
    pub fn identity(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Tls {
        self.explicit.identity = Some((certificate.into(), key.into()));
        Tls { last: Arc::default(), ..self }
    }

    /// Expects this name in every node's certificate, whatever the node's address: usually `nodes.<cluster>`.
    pub fn server_name(mut self, name: impl Into<String>) -> Tls {
        self.explicit.server_name = Some(name.into());
        Tls { last: Arc::default(), ..self }
    }

    /// The current settings and the server name, for a connection that the command line opens itself.
    pub fn client_config(&self) -> Result<(ClientConfig, Option<ServerName<'static>>)> {
        self.load().map(|loaded| (ClientConfig::clone(&loaded.config), loaded.server_name))
    }

    /// The current settings without the client's certificate.
    pub(crate) fn without_identity(&self) -> Option<Tls> {
        let current = self.load().ok()?.pem;
        Some(Tls { explicit: Pem { identity: None, ..current }, ..Tls::system_roots() })
    }

    /// Loads the current settings. While the files are invalid, as they are halfway through a renewal, it returns the
    /// previous settings.
    pub(crate) fn load(&self) -> Result<Loaded> {
        let mut last = self.last.lock();
        let loaded = self.read().and_then(|pem| match last.as_ref().filter(|last| last.pem == pem) {
            Some(unchanged) => Ok(unchanged.clone()),
            None => pem.parse(),
        });

        match (loaded, last.as_ref()) {
            (Ok(loaded), _) => Ok(last.insert(loaded).clone()),
            (Err(reason), Some(previous)) => {
                tracing::warn!(target: crate::LOG_TARGET, reason, "cannot reload the TLS files; keeping the old ones");
                Ok(previous.clone())
            }
            (Err(reason), None) => Err(Error::Tls {
                reason: match &self.directory {
                    Some(directory) => format!("{}: {reason}", directory.display()),
                    None => reason,
                },
            }),
        }
    }

    fn read(&self) -> Result<Pem, String> {
        let Pem { ca, identity, server_name } = self.explicit.clone();
        let Some(directory) = &self.directory else { return Ok(Pem { ca, identity, server_name }) };

        let ca = read_file(directory, "ca.crt")?.ok_or("ca.crt is missing; `trefoil certs` makes such a directory")?;
        let own = match (read_file(directory, "tls.crt")?, read_file(directory, "tls.key")?) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => return Err("only one of tls.crt and tls.key exists; provide both or neither".to_owned()),
        };

        let named = read_file(directory, "server-name")?.map(|name| String::from_utf8_lossy(&name).trim().to_owned());
        Ok(Pem { ca: Some(ca), identity: identity.or(own), server_name: server_name.or(named) })
    }
}

/// Leaves out the private key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("directory", &self.directory)
            .field("server_name", &self.explicit.server_name)
            .finish_non_exhaustive()
    }
}

fn read_file(directory: &Path, name: &str) -> Result<Option<Vec<u8>>, String> {
    match std::fs::read(directory.join(name)) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {name}: {error}")),
    }
}

impl Pem {
    fn parse(self) -> Result<Loaded, String> {
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(self.roots()?);

        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => {
                let chain = certificates(chain, "the client certificate")?;
                // The parser's error may quote the key.
                let key = PrivateKeyDer::from_pem_slice(key)
                    .map_err(|_| "the private key is not an unencrypted key in PEM form")?;
                builder
                    .with_client_auth_cert(chain, key)
                    .map_err(|error| format!("the private key does not fit the client certificate: {error}"))?
            }
        };

        config.alpn_protocols = vec![b"h2".to_vec()];
        let server_name = self.server_name.as_deref().map(server_name).transpose()?;
        Ok(Loaded { pem: self, config: Arc::new(config), server_name })
    }

    fn roots(&self) -> Result<RootCertStore, String> {
        let mut roots = RootCertStore::empty();
        let Some(ca) = &self.ca else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return match roots.is_empty() {
                true => Err("this system has no CA certificates; name the cluster's CA".to_owned()),
                false => Ok(roots),
            };
        };

        for certificate in certificates(ca, "the CA certificate")? {
            roots.add(certificate).map_err(|error| format!("the CA certificate is invalid: {error}"))?;
        }
        Ok(roots)
    }
}

fn certificates(pem: &[u8], what: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let parsed = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok();
    parsed.filter(|all| !all.is_empty()).ok_or_else(|| format!("{what} is not in PEM form (BEGIN CERTIFICATE)"))
}

/// A DNS name or an IP address, as certificates are checked against it.
pub(crate) fn server_name(name: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(name.to_owned()).map_err(|_| format!("{name:?} is neither a DNS name nor an IP address"))
}
