//! Reads a node's certificate, key and CAs, checks that they belong together, and builds the rustls configurations.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use trefoil_certs::{self as certs, Description, Holder};
use trefoil_meta::metadata::PinnedAuthority;
use trefoil_model::NodeId;

use super::refusal::explain;
use super::{TlsConfig, TlsError};

/// The maximum size of a TLS file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The ALPN name of HTTP/2, which gRPC clients require.
const HTTP2: &[u8] = b"h2";

/// The contents of the three files. It holds the key, so it is not `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Files {
    pub(super) ca: Vec<u8>,
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
}

/// Everything that handshakes need.
pub(super) struct Credentials {
    pub(super) node: NodeId,
    /// The node's certificate, its intermediate CAs and the trusted CA that signs them.
    pub(super) path: Vec<Description>,
    /// That CA, for join tokens.
    pub(super) authority: Option<PinnedAuthority>,
    /// All trusted CAs in PEM, without anything else that their file may hold.
    pub(super) authorities: String,
    /// The descriptions of the trusted CAs.
    pub(super) trusted: Vec<Description>,
    pub(super) peer_port: Arc<ServerConfig>,
    pub(super) client_port: Arc<ServerConfig>,
    pub(super) http_port: Arc<ServerConfig>,
    pub(super) dial: Arc<ClientConfig>,
}

impl TlsError {
    fn ca(config: &TlsConfig, reason: impl ToString) -> TlsError {
        TlsError { setting: "ca_file", file: config.ca_file.clone(), reason: reason.to_string() }
    }

    pub(super) fn certificate(config: &TlsConfig, reason: impl ToString) -> TlsError {
        TlsError { setting: "cert_file", file: config.cert_file.clone(), reason: reason.to_string() }
    }

    fn key(config: &TlsConfig, reason: impl ToString) -> TlsError {
        TlsError { setting: "key_file", file: config.key_file.clone(), reason: reason.to_string() }
    }
}

impl Files {
    pub(super) fn read(config: &TlsConfig) -> Result<Files, TlsError> {
        Ok(Files {
            ca: read(&config.ca_file).map_err(|reason| TlsError::ca(config, reason))?,
            certificate: read(&config.cert_file).map_err(|reason| TlsError::certificate(config, reason))?,
            key: read(&config.key_file).map_err(|reason| TlsError::key(config, reason))?,
        })
    }
}

fn read(file: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    match File::open(file).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > FILE_BYTES_MAX => Err(format!("it is larger than {FILE_BYTES_MAX} bytes")),
        Ok(_) => Ok(bytes),
        Err(error) => Err(error.to_string()),
    }
}

impl Credentials {
    /// Fails unless the peers of a node of `cluster` with the same CAs would accept these files now.
    pub(super) fn new(files: &Files, config: &TlsConfig, cluster: &str) -> Result<Credentials, TlsError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let authorities = certs::read_certificates(&files.ca).map_err(|reason| TlsError::ca(config, reason))?;
        let mut roots = RootCertStore::empty();
        for (der, _) in &authorities {
            roots.add(der.clone()).map_err(|error| TlsError::ca(config, error))?;
        }

        let chain = certs::read_certificates(&files.certificate);
        let (chain, mut path): (Vec<_>, Vec<_>) =
            chain.map_err(|reason| TlsError::certificate(config, reason))?.into_iter().unzip();
        let node = node_of(&path[0], cluster).map_err(|reason| TlsError::certificate(config, reason))?;
        let key =
            certified_key(chain.clone(), &files.key, &provider).map_err(|reason| TlsError::key(config, reason))?;

        let anchors = roots.roots.clone();
        let verifiers = Verifiers::new(roots, &provider).map_err(|error| TlsError::ca(config, error))?;
        let verified = verifiers.verify(&chain, certs::node_name(cluster, node.0));
        verified.map_err(|error| TlsError::certificate(config, explain(&error).1))?;

        // rustls does not look at the dates of a trusted CA, but other clients do.
        let signers = authorities.iter().map(|(_, authority)| authority).zip(anchors);
        let signers = signers.filter(|(authority, _)| path.iter().any(|link| link.issuer == authority.subject));
        let (signer, anchor) = signers.max_by_key(|(authority, _)| authority.validity.until_s).unzip();
        path.extend(signer.cloned());
        let authority = anchor.map(|anchor| PinnedAuthority {
            subject: anchor.subject.to_vec().into(),
            public_key: anchor.subject_public_key_info.to_vec().into(),
        });

        let (authorities, trusted): (String, Vec<_>) =
            authorities.into_iter().map(|(der, ca)| (certs::certificate_pem(&der), ca)).unzip();
        let credentials = verifiers.configure(node, path, key, &provider);
        Ok(Credentials {
            authority,
            authorities,
            trusted,
            ..credentials.map_err(|error| TlsError::certificate(config, error))?
        })
    }

    pub(super) fn log(&self, message: &str) {
        let Description { serial, validity, .. } = &self.path[0];
        tracing::info!(node = self.node.0, serial, expires = certs::format_time(validity.until_s), "{message}");
    }
}

fn node_of(certificate: &Description, cluster: &str) -> Result<NodeId, String> {
    let domain = certs::domain(cluster);
    match &certificate.holder {
        Holder::Node { id, domain: found } if *found == domain => Ok(NodeId(*id)),
        _ => Err(format!(
            "it is not the certificate of a node of cluster {cluster}, which needs the DNS name nodes.{domain} and one \
             name node-<id>.{domain}; it has the subject {:?} and the names {:?}",
            certificate.subject, certificate.hosts
        )),
    }
}

/// Loads the private key, and checks it against `chain`. The errors of the PEM parser are dropped, because they can
/// quote the key.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    pem: &[u8],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, &'static str> {
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| "it holds no complete, unencrypted private key in PEM")?;
    let key = provider.key_provider.load_private_key(key);
    let key = key.map_err(|_| "the key must be ECDSA (P-256 or P-384), Ed25519, or RSA of 2048 to 4096 bits")?;
    let certified = CertifiedKey::new(chain, key);
    certified.keys_match().map_err(|_| "the key does not match the certificate in tls.cert_file")?;
    Ok(certified)
}

/// The checks of the other side's certificate against one set of CAs.
struct Verifiers {
    server: Arc<WebPkiServerVerifier>,
    required: Arc<dyn ClientCertVerifier>,
    optional: Arc<dyn ClientCertVerifier>,
}

impl Verifiers {
    fn new(roots: RootCertStore, provider: &Arc<CryptoProvider>) -> Result<Self, rustls::server::VerifierBuilderError> {
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        Ok(Verifiers {
            server: WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build()?,
            required: clients.clone().build()?,
            optional: clients.allow_unauthenticated().build()?,
        })
    }

    /// Verifies a node's own chain, which is not empty, in both of its roles.
    fn verify(&self, chain: &[CertificateDer<'static>], name: String) -> Result<(), rustls::Error> {
        let name = ServerName::try_from(name).map_err(|_| rustls::Error::UnsupportedNameType)?;
        self.server.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now())?;
        self.required.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map(drop)
    }

    fn configure(
        self,
        node: NodeId,
        path: Vec<Description>,
        key: CertifiedKey,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Credentials, rustls::Error> {
        let own = Arc::new(SingleCertAndKey::from(key));
        let port = |versions: &[&'static SupportedProtocolVersion], verifier, protocols: &[&[u8]]| {
            let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions)?;
            let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(own.clone());
            config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Ok::<_, rustls::Error>(Arc::new(config))
        };

        let builder = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13])?;
        let mut dial = builder.with_webpki_verifier(self.server).with_client_cert_resolver(own.clone());
        dial.alpn_protocols = vec![HTTP2.to_vec()];
        dial.resumption = Resumption::disabled();

        Ok(Credentials {
            node,
            path,
            authority: None,
            authorities: String::new(),
            trusted: Vec::new(),
            peer_port: port(&[&TLS13], self.required, &[HTTP2])?,
            client_port: port(&[&TLS13, &TLS12], self.optional.clone(), &[HTTP2])?,
            http_port: port(&[&TLS13, &TLS12], self.optional, &[])?,
            dial: Arc::new(dial),
        })
    }
}
