//! One GET request to a node's HTTP port, with TLS if the port has it.
//!
//! TLS is tried first, because a node logs each plaintext connection to a TLS port, and not the reverse.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use trefoil_driver::Tls;

/// The time limit of a request, with its connections.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The limit of a response, which is more than any node sends.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// The address of an HTTP port.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
}

/// A node's answer to a health check.
pub(super) struct Answer {
    pub(super) is_healthy: bool,
    pub(super) text: String,
}

/// Why there is no answer.
pub(super) enum Failure {
    Connect(io::Error),
    Tls(String),
    /// A node on another machine has TLS, and no CA was given.
    Unverified,
    NotHealthz,
    Timeout,
}

impl Failure {
    pub(super) fn explain(&self, Target { host, port }: &Target) -> String {
        let problem = match self {
            Failure::Connect(error) => format!("{error}; start the node, or set --address to its node.http_address"),
            Failure::Tls(reason) => format!("TLS failed: {reason}; check --tls-dir, and that the node has TLS"),
            Failure::Unverified => "it has TLS and is on another machine; pass --tls-dir".to_owned(),
            Failure::NotHealthz => "it is not a node's HTTP port; use node.http_address, 9442 by default".to_owned(),
            Failure::Timeout => format!("no answer within {} s", TIMEOUT.as_secs()),
        };
        format!("cannot check {host}:{port}: {problem}")
    }
}

impl Target {
    pub(super) async fn get(&self, path: &str, tls: Option<&Tls>) -> Result<Answer, Failure> {
        timeout(TIMEOUT, self.get_without_limit(path, tls)).await.unwrap_or(Err(Failure::Timeout))
    }

    async fn get_without_limit(&self, path: &str, tls: Option<&Tls>) -> Result<Answer, Failure> {
        let (mut config, name) = match tls {
            Some(tls) => tls.client_config().map_err(|error| Failure::Tls(error.to_string()))?,
            None => (unverifying().map_err(|error| Failure::Tls(error.to_string()))?, None),
        };
        config.alpn_protocols.clear();
        let name = name.map_or_else(|| ServerName::try_from(self.host.clone()), Ok);
        let name = name.map_err(|error| Failure::Connect(io::Error::other(error)))?;

        let socket = self.connect().await?;
        let ends = socket.local_addr().and_then(|own| Ok((own.ip(), socket.peer_addr()?.ip())));
        let is_local = ends.is_ok_and(|(own, other)| own == other || other.is_loopback());

        match (TlsConnector::from(Arc::new(config)).connect(name, socket).await, tls) {
            (Ok(_), None) if !is_local => Err(Failure::Unverified),
            (Ok(stream), _) => exchange(stream, path).await,
            (Err(error), Some(_)) => Err(Failure::Tls(error.to_string())),
            (Err(_), None) => exchange(self.connect().await?, path).await,
        }
    }

    async fn connect(&self) -> Result<TcpStream, Failure> {
        TcpStream::connect((self.host.as_str(), self.port)).await.map_err(Failure::Connect)
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, path: &str) -> Result<Answer, Failure> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    let mut response = Vec::new();
    let exchanged = async {
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await
    };
    exchanged.await.map_err(|_| Failure::NotHealthz)?;

    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").ok_or(Failure::NotHealthz)?;
    let is_healthy = match head.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)) {
        Some("200") => true,
        Some("503") => false,
        _ => return Err(Failure::NotHealthz),
    };
    Ok(Answer { is_healthy, text: body.to_owned() })
}

fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

fn unverifying() -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()));
    let builder = builder.with_safe_default_protocol_versions()?.dangerous();
    Ok(builder.with_custom_certificate_verifier(Arc::new(AnyServer)).with_no_client_auth())
}

/// Accepts every server. A probe in a node's container has no CA file of its own.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
