//! The connection of a joining node to the client port of a member, which it verifies by the CA in its token.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::pki_types::{ServerName, TrustAnchor};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;
use trefoil_certs::nodes_name;
use trefoil_meta::metadata::{JoinToken, PinnedAuthority};

use super::connections::Io;
use super::tls::refusal::{explain, tls_error};

/// The timeout of the TCP connection attempt, and separately of the TLS handshake.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a step of joining has failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A retry may succeed.
    Transient(String),
    /// A retry will not succeed.
    Final(String),
}

/// Connects to `address`. Returns a channel for that one connection, and this host's address on it.
pub(crate) async fn connect(address: &str, token: &JoinToken) -> Result<(Channel, std::net::IpAddr), Failure> {
    let transient = |error: io::Error| Failure::Transient(error.to_string());
    let socket = in_time(TcpStream::connect(address)).await.map_err(transient)?;
    let own = socket.local_addr().map_err(transient)?.ip();

    let stream: Box<dyn Io> = match &token.authority {
        None => Box::new(socket),
        Some(authority) => {
            let name = ServerName::try_from(nodes_name(&token.cluster_name));
            let name = name.map_err(|error| Failure::Final(error.to_string()))?;
            let connector = connector(authority).map_err(|error| Failure::Final(error.to_string()))?;
            Box::new(in_time(connector.connect(name, socket)).await.map_err(|error| match tls_error(&error) {
                Some(refusal) => Failure::Final(format!(
                    "it is not verified as a node of the token's cluster {:?}, so the token was not sent: {}; check \
                     the address and the token",
                    token.cluster_name,
                    explain(refusal).1
                )),
                None => Failure::Transient(format!("the TLS handshake failed: {error}")),
            })?)
        }
    };

    let mut stream = Some(TokioIo::new(stream));
    let once = service_fn(move |_| std::future::ready(stream.take().ok_or("the connection was closed")));
    // The connector ignores this URL.
    let channel = Endpoint::from_static("http://trefoil").connect_with_connector(once).await;
    Ok((channel.map_err(|error| Failure::Transient(error.to_string()))?, own))
}

fn connector(PinnedAuthority { subject, public_key }: &PinnedAuthority) -> Result<TlsConnector, rustls::Error> {
    let anchor = TrustAnchor {
        subject: subject.to_vec().into(),
        subject_public_key_info: public_key.to_vec().into(),
        name_constraints: None,
    };
    let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(RootCertStore { roots: vec![anchor] })
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(TIMEOUT, step).await?
}
