//! The client's side of TLS, with any certificate or none: raw streams, gRPC channels and HTTP requests.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use trefoil_client::certs::{Description, Issued};

use crate::process::get_over;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Whom a client trusts, and what it presents.
#[derive(Debug, Clone)]
pub struct Identity {
    pub ca: String,
    pub server_name: String,
    pub own: Option<Issued>,
}

impl Identity {
    /// The identity in a client's TLS directory.
    pub fn read(directory: &Path) -> Identity {
        let read = |name| fs::read_to_string(directory.join(name)).unwrap();
        let own = Issued { certificate: read("tls.crt"), key: read("tls.key") };
        Identity { ca: read("ca.crt"), server_name: read("server-name").trim().to_owned(), own: Some(own) }
    }

    /// The same trust, with another certificate or none.
    pub fn presenting(&self, own: Option<Issued>) -> Identity {
        Identity { own, ..self.clone() }
    }

    /// With TLS 1.3 this succeeds even if the node refuses the certificate; the first read fails then.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<TlsStream<TcpStream>> {
        let certificates = |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<Vec<_>>();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.ca));
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = match &self.own {
            Some(Issued { certificate, key }) => {
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                builder.with_client_auth_cert(certificates(certificate), key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        let name = ServerName::try_from(self.server_name.clone()).unwrap();
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        TlsConnector::from(Arc::new(config)).connect(name, socket).await
    }

    /// The certificate that a port presents to a new connection.
    pub async fn certificate_at(&self, address: SocketAddr) -> io::Result<Description> {
        let stream = self.connect(address).await?;
        Ok(Description::of(&stream.get_ref().1.peer_certificates().unwrap()[0]).unwrap())
    }

    /// Connects with the first request, and again whenever the connection was lost.
    pub fn channel(&self, address: SocketAddr) -> Channel {
        let identity = self.clone();
        let connector = tower::service_fn(move |_| {
            let identity = identity.clone();
            async move { identity.connect(address).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        endpoint.connect_timeout(TIMEOUT).connect_with_connector_lazy(connector)
    }

    /// An HTTPS response with its head.
    pub async fn get(&self, address: SocketAddr, path: &str) -> io::Result<String> {
        get_over(self.connect(address), address, path).await
    }
}
