//! The TLS state of one node: its current certificate, key and trusted CAs.
//!
//! ```text
//!   credentials   reads and checks the files, and builds the rustls configurations
//!   reload        replaces them when the files change
//!   handshake     accepts a connection and identifies the other side
//!   issuing       writes the files of a joined node, and checks an issuing key
//!   issuer_keys   the issuing keys, whose certificates identify no client
//!   leases        the certificates that were presented; closes the connections of revoked ones
//!   refusal       classifies, logs and counts refused connections
//! ```
//!
//! A handshake uses the credentials that are current when it starts. Established connections are not affected by a
//! reload. Sessions are never resumed, so every connection is verified against the current CAs and time.

mod credentials;
mod handshake;
pub(crate) mod issuer_keys;
pub(crate) mod issuing;
pub(crate) mod leases;
pub(super) mod refusal;
mod reload;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client};
use trefoil_certs::{self as certs, Description, Holder, Validity};
use trefoil_model::NodeId;
use trefoil_proto::v1::SeenCertificate;

use credentials::{Credentials, Files};
use issuer_keys::IssuerKeys;
use leases::{Leased, Leases};
use refusal::Refusals;

use crate::runtime::erased::spawn;

/// The alarm is raised this long before a certificate expires, or in the last quarter of a shorter lifetime.
const EXPIRY_WARNING_S: i64 = 30 * 24 * 3_600;

/// rustls reads 4 KiB at a time. This buffer saves the system calls of larger messages.
const READ_BUFFER_BYTES: usize = 32 << 10;

/// The socket under a TLS stream.
pub(super) type Socket = BufReader<TcpStream>;

/// The section `[tls]` of the settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfig {
    /// The CAs that sign the certificates of nodes and clients.
    pub ca_file: PathBuf,
    /// This node's certificate, followed by any intermediate CAs.
    pub cert_file: PathBuf,
    /// The private key of that certificate.
    pub key_file: PathBuf,
    /// Whether connections without TLS are accepted and made too, while a cluster is switched to TLS.
    pub allow_plaintext: bool,
}

/// Why the TLS files cannot be used. It quotes nothing of their contents but names and dates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use tls.{setting} = {}: {reason}", file.display())]
pub struct TlsError {
    setting: &'static str,
    file: PathBuf,
    reason: String,
}

/// The TLS state of a node. See the module's documentation.
pub(crate) struct Tls {
    config: TlsConfig,
    cluster: String,
    credentials: ArcSwap<Credentials>,
    /// Why the files on disk are not in use, if they are not.
    reload_failure: Mutex<Option<TlsError>>,
    pub(super) refusals: Refusals,
    pub(crate) issuer_keys: Arc<IssuerKeys>,
    pub(crate) leases: Leases,
}

impl TlsConfig {
    /// The settings for a directory with the files `ca.crt`, `tls.crt` and `tls.key`.
    pub fn in_directory(directory: impl Into<PathBuf>) -> TlsConfig {
        let directory = directory.into();
        TlsConfig {
            ca_file: directory.join(certs::CA_FILE),
            cert_file: directory.join(certs::CERTIFICATE_FILE),
            key_file: directory.join(certs::KEY_FILE),
            allow_plaintext: false,
        }
    }
}

impl Tls {
    /// Loads the files of a node of `cluster`, and reloads them on the current runtime until the result is dropped.
    pub(super) fn open(config: &TlsConfig, cluster: &str) -> Result<Arc<Tls>, TlsError> {
        let files = Files::read(config)?;
        let credentials = Credentials::new(&files, config, cluster)?;
        credentials.log("loaded the TLS certificate");

        let tls = Arc::new(Tls {
            config: config.clone(),
            cluster: cluster.to_owned(),
            credentials: ArcSwap::from_pointee(credentials),
            reload_failure: Mutex::new(None),
            refusals: Refusals::default(),
            issuer_keys: Arc::default(),
            leases: Leases::default(),
        });

        spawn(reload::run(Arc::downgrade(&tls), files));
        Ok(tls)
    }

    /// The node that the certificate identifies. A reload never changes it.
    pub(crate) fn node(&self) -> NodeId {
        self.credentials.load().node
    }

    pub(super) fn allows_plaintext(&self) -> bool {
        self.config.allow_plaintext
    }

    /// When the node's certificate, or a CA that it depends on, expires first; in seconds since 1970.
    pub(crate) fn expires_s(&self) -> i64 {
        self.credentials.load().path.iter().map(|link| link.validity.until_s).min().unwrap_or_default()
    }

    /// The whole validity period of the certificate that expires first, in seconds.
    pub(crate) fn lifetime_s(&self) -> i64 {
        let credentials = self.credentials.load();
        let first = credentials.path.iter().min_by_key(|link| link.validity.until_s);
        first.map_or(0, |link| link.validity.until_s - link.validity.from_s)
    }

    /// The message of the alarm `certificate_expiry`, while it is raised.
    pub(crate) fn expiry_alarm(&self) -> Option<String> {
        expiry_warning(&self.credentials.load().path, certs::now_s())
    }

    /// The message of the alarm `certificate_reload`, while it is raised.
    pub(crate) fn reload_alarm(&self) -> Option<String> {
        self.reload_failure.lock().as_ref().map(|error| format!("{error}; the previous files stay in use"))
    }

    /// The message of the alarm `certificate_revoked`, while it is raised.
    pub(crate) fn revoked_alarm(&self) -> Option<String> {
        self.leases.is_revoked(&self.own_certificate()).then(|| {
            format!(
                "this node's certificate is revoked, so its peers refuse it; install the files of `trefoil certs node \
                 {}`; see docs/security.md",
                self.node().0
            )
        })
    }

    /// This node's certificate, and those that it has seen.
    pub(crate) fn seen(&self) -> Vec<SeenCertificate> {
        self.leases.seen().into_iter().chain([self.own_certificate()]).collect()
    }

    /// When the last of the trusted CAs expires, in seconds since 1970.
    pub(crate) fn authorities_expire_s(&self) -> i64 {
        self.credentials.load().trusted.iter().map(|ca| ca.validity.until_s).max().unwrap_or_default()
    }

    fn own_certificate(&self) -> SeenCertificate {
        SeenCertificate { in_use: true, ..leases::summary(&self.credentials.load().path[0]) }
    }

    /// Performs the client's side of a handshake with `node`, or with any node of the cluster.
    pub(super) async fn connect(
        &self,
        socket: TcpStream,
        node: Option<NodeId>,
    ) -> io::Result<Leased<client::TlsStream<Socket>>> {
        let name = node.map_or_else(|| certs::nodes_name(&self.cluster), |id| certs::node_name(&self.cluster, id.0));
        let server_name = ServerName::try_from(name).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.credentials.load().dial.clone());
        let address = socket.peer_addr()?.ip();
        let stream = connector.connect(server_name, buffered(socket)).await?;

        let refused = |error: CertificateError| io::Error::other(rustls::Error::from(error));
        // rustls also accepts a wildcard for the name.
        let is_wanted = |found: NodeId| node.is_none_or(|node| node == found);
        let theirs = leaf(stream.get_ref().1).filter(|it| self.member(Some(&it.holder)).is_some_and(is_wanted));
        let theirs = theirs.ok_or_else(|| refused(CertificateError::NotValidForName))?;

        let lease = self.leases.issue(&theirs, address).ok_or_else(|| refused(CertificateError::Revoked))?;
        Ok(Leased { stream, lease })
    }

    /// The ID of `holder`, if it is a node of this cluster.
    fn member(&self, holder: Option<&Holder>) -> Option<NodeId> {
        match holder? {
            Holder::Node { id, domain } if *domain == certs::domain(&self.cluster) => Some(NodeId(*id)),
            _ => None,
        }
    }
}

fn buffered(socket: TcpStream) -> Socket {
    BufReader::with_capacity(READ_BUFFER_BYTES, socket)
}

/// The verified certificate of the other side; `None` if it presented none, or none that can be read.
fn leaf(session: &rustls::CommonState) -> Option<Description> {
    Description::of(session.peer_certificates()?.first()?)
}

fn expiry_warning(path: &[Description], now_s: i64) -> Option<String> {
    let is_due = |link: &&Description| {
        let Validity { from_s, until_s } = link.validity;
        until_s - now_s < EXPIRY_WARNING_S.min((until_s - from_s) / 4)
    };
    let due = path.iter().filter(is_due).min_by_key(|link| link.validity.until_s)?;
    let (what, remedy) = match due.holder {
        Holder::Authority => (format!("the CA {:?}", due.subject), "rotate the CA"),
        _ => ("the node's TLS certificate".to_owned(), "renew it (`trefoil certs renew`) and replace tls.cert_file"),
    };
    let verb = if due.validity.until_s < now_s { "expired" } else { "expires" };
    let time = certs::format_time(due.validity.until_s);
    Some(format!("{what} {verb} at {time}, after which new connections fail; {remedy}; see docs/security.md"))
}
