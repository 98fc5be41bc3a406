//! The gRPC connection through which `trefoild dev` sets up its own cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Request;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;
use trefoil_certs::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, SERVER_NAME_FILE};

use crate::net::connections::Io;

/// The time limit of a call. A schema change waits up to ten seconds for slow nodes.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

type DialError = Box<dyn std::error::Error + Send + Sync>;

/// A channel to the first of `endpoints` that accepts a connection. With TLS, it identifies as the client `admin`.
pub(super) fn channel(endpoints: Vec<String>, tls_dir: Option<&Path>) -> Channel {
    let tls_dir = tls_dir.map(Path::to_owned);
    let connector = service_fn(move |_: Uri| {
        let endpoints = endpoints.clone();
        let tls_dir = tls_dir.clone();
        async move { dial(&endpoints, tls_dir.as_deref()).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://trefoil").connect_with_connector_lazy(connector)
}

/// A request with the usual time limit.
pub(super) fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

async fn dial(endpoints: &[String], tls_dir: Option<&Path>) -> Result<Box<dyn Io>, DialError> {
    let mut socket = Err(io::Error::other("no node is running"));
    for endpoint in endpoints {
        socket = TcpStream::connect(endpoint.as_str()).await;
        if socket.is_ok() {
            break;
        }
    }
    let socket = socket?;
    socket.set_nodelay(true)?;

    let Some(directory) = tls_dir else { return Ok(Box::new(socket)) };
    let unusable = |error| format!("cannot use the TLS files in {}: {error}", directory.display());
    let config = tls_config(directory).map_err(unusable)?;
    let name = std::fs::read_to_string(directory.join(SERVER_NAME_FILE))?;
    let name = ServerName::try_from(name.trim().to_owned())?;
    Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, socket).await?))
}

fn tls_config(directory: &Path) -> Result<ClientConfig, DialError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&directory.join(CA_FILE))? {
        roots.add(certificate)?;
    }
    let chain = certificates(&directory.join(CERTIFICATE_FILE))?;
    // The parser's error may quote the key.
    let key = PrivateKeyDer::from_pem_file(directory.join(KEY_FILE)).map_err(|_| "the private key cannot be read")?;

    let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, DialError> {
    Ok(CertificateDer::pem_file_iter(file)?.collect::<Result<Vec<_>, _>>()?)
}
