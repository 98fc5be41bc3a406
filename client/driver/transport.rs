//! Channels to nodes: TCP, optionally TLS, and the headers that every call carries.

use std::error::Error as StdError;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper_util::rt::TokioIo;
use rustls::CertificateError;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Endpoint, Uri};
use tonic::{Code, Request, Status};
use trefoil_proto::CLUSTER_HEADER;

use crate::error::{Error, causes};
use crate::tls::{self, Tls};

/// HTTP/2 flow-control windows. They are fixed: with small or adaptive ones, the HTTP/2 library closes a connection
/// that carries many small responses.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The interval between pings on a silent connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A connection is closed if a ping is not answered within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for connecting, and separately for opening a stream.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to one node.
pub(crate) type Channel = InterceptedService<tonic::transport::Channel, Headers>;

/// How a client connects and authenticates.
#[derive(Debug, Clone, Default)]
pub(crate) struct Transport {
    /// If set, no connection is made without TLS, whatever the scheme of its address.
    pub(crate) tls: Option<Tls>,
    pub(crate) credentials: Credentials,
    /// Whether a password may be sent to another host without TLS.
    pub(crate) allows_plaintext_password: bool,
}

/// The `authorization` header, if any. It is marked sensitive, so Debug output does not show it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Credentials(Option<AsciiMetadataValue>);

/// The headers of every call on a channel.
#[derive(Debug, Clone)]
pub(crate) struct Headers {
    credentials: Credentials,
    /// The value of [`CLUSTER_HEADER`]. A channel reconnects by itself, so one check at its start is not enough.
    cluster: Option<AsciiMetadataValue>,
}

/// Why a connection or a stream failed.
#[derive(Debug)]
pub(crate) enum Broken {
    /// The connection may work later.
    Transient(String),
    /// The sides disagree on TLS or its certificates, or the password would have travelled unencrypted.
    Untrusted(String),
    /// The port speaks another protocol.
    WrongPort(String),
    /// The node rejected the client's identity.
    Denied(Box<Status>),
}

impl Credentials {
    /// HTTP Basic authentication.
    pub(crate) fn basic(user: &str, password: &str) -> Credentials {
        let header = format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")));
        // Base64 is always a valid header value.
        Credentials(header.parse().ok().map(|mut value: AsciiMetadataValue| {
            value.set_sensitive(true);
            value
        }))
    }
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.credentials.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        if let Some(value) = &self.cluster {
            request.metadata_mut().insert(CLUSTER_HEADER, value.clone());
        }
        Ok(request)
    }
}

impl Transport {
    /// Connects to `host:port`, or to a URL. With the ID of a `cluster`, nodes of any other refuse the channel's calls.
    pub(crate) async fn connect(&self, address: &str, cluster: Option<&[u8]>) -> Result<Channel, Broken> {
        self.connect_with_window(address, cluster, STREAM_WINDOW_BYTES).await
    }

    /// Like `connect`, but each call may have `window_bytes` of unread responses.
    pub(crate) async fn connect_with_window(
        &self,
        address: &str,
        cluster: Option<&[u8]>,
        window_bytes: u32,
    ) -> Result<Channel, Broken> {
        let authority = address.split_once("://").map_or(address, |(_, rest)| rest);
        // Not https: if the application enables tonic's own TLS, tonic would add a second layer.
        let endpoint = Endpoint::from_shared(format!("http://{authority}"))
            .and_then(|endpoint| endpoint.user_agent(concat!("trefoil-client/", env!("CARGO_PKG_VERSION"))))
            .map_err(|error| Broken::of(&error))?
            .initial_stream_window_size(window_bytes)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true);

        let connected = match self.tls.clone() {
            None if self.credentials.0.is_some() && !self.allows_plaintext_password && !is_loopback(endpoint.uri()) => {
                return Err(Broken::Untrusted("refusing to send a password to another host without TLS".to_owned()));
            }
            None => endpoint.connect().await,
            Some(tls) => {
                let origin: Uri = format!("https://{authority}").parse().map_err(|error| Broken::of(&error))?;
                let connector = tower::service_fn(move |uri| connect_tls(tls.clone(), uri));
                endpoint.origin(origin).connect_with_connector(connector).await
            }
        };

        let hex = cluster.map(hex::encode);
        // Hex digits are always a valid header value.
        let headers = Headers { credentials: self.credentials.clone(), cluster: hex.and_then(|hex| hex.parse().ok()) };
        Ok(InterceptedService::new(connected.map_err(|error| Broken::of(&error))?, headers))
    }
}

pub(crate) fn host(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(uri: &Uri) -> bool {
    host(uri).parse().map_or(host(uri).eq_ignore_ascii_case("localhost"), |ip: IpAddr| ip.is_loopback())
}

pub(crate) async fn connect_tls(tls: Tls, uri: Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let host = host(&uri);
    let loaded = tls.load().map_err(io::Error::other)?;
    let name = loaded.server_name.map_or_else(|| tls::server_name(host), Ok).map_err(io::Error::other)?;
    let socket = TcpStream::connect((host, uri.port_u16().unwrap_or(443))).await?;
    socket.set_nodelay(true)?;
    Ok(TokioIo::new(TlsConnector::from(loaded.config).connect(name, socket).await?))
}

impl Broken {
    /// Classifies an error by its chain of causes.
    pub(crate) fn of(error: &(dyn StdError + 'static)) -> Broken {
        let mut chain = std::iter::successors(Some(error), |error| (*error).source());
        let tls_error = |cause: &'_ (dyn StdError + 'static)| {
            cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<rustls::Error>().cloned()
        };
        if let Some(error) = chain.find_map(tls_error) {
            return Broken::of_tls(&error);
        }
        Broken::Transient(causes(error))
    }

    /// Classifies the status of a call.
    pub(crate) fn of_status(status: Status) -> Broken {
        if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) {
            return Broken::Denied(Box::new(status));
        }
        status.source().map_or_else(|| Broken::Transient(status.message().to_owned()), Broken::of)
    }

    fn of_tls(error: &rustls::Error) -> Broken {
        Broken::Untrusted(match error {
            rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => format!("{error}; set the TLS server name to nodes.<cluster>"),
            rustls::Error::InvalidCertificate(_) => format!("{error}; check the CA and the node's certificate"),
            rustls::Error::AlertReceived(_) => {
                format!("the node rejected the TLS connection ({error}); check the client's certificate")
            }
            rustls::Error::InvalidMessage(_) => format!("the port does not use TLS ({error})"),
            _ => return Broken::Transient(error.to_string()),
        })
    }

    /// The cause, for a message.
    pub(crate) fn reason(&self) -> &str {
        match self {
            Broken::Transient(reason) | Broken::Untrusted(reason) | Broken::WrongPort(reason) => reason,
            Broken::Denied(status) => status.message(),
        }
    }

    /// The error to return instead of waiting for a connection, if waiting is unlikely to help.
    pub(crate) fn rejection(&self, address: &str) -> Option<Error> {
        match self {
            Broken::Transient(_) => None,
            Broken::Untrusted(reason) => Some(Error::Unreachable { tried: address.to_owned(), reason: reason.clone() }),
            Broken::WrongPort(reason) => Some(Error::WrongPort { tried: address.to_owned(), reason: reason.clone() }),
            Broken::Denied(status) => Some(Error::from_status(status)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn only_this_host_counts_as_loopback() {
        let is = |host: &str| is_loopback(&format!("http://{host}:9440").parse().unwrap());
        assert_eq!(["127.0.0.1", "127.3.0.9", "[::1]", "LocalHost"].map(is), [true; 4]);
        assert_eq!(["10.0.0.1", "0.0.0.0", "[fd00::1]", "localhost.example", "127.0.0.1.example"].map(is), [false; 5]);
    }

    #[test]
    fn debug_output_has_no_secret() {
        let tls = Tls::from_pem("ca").identity("certificate", "hunter2");
        let credentials = Credentials::basic("ada", "hunter2");
        assert_eq!(credentials.0.as_ref().unwrap(), "Basic YWRhOmh1bnRlcjI=");
        let shown = format!("{:?}", Transport { tls: Some(tls), credentials, allows_plaintext_password: false });
        assert!(["hunter2", "YWRh", "104, 117"].iter().all(|secret| !shown.contains(secret)), "{shown}");
    }
}
