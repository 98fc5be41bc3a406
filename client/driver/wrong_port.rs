//! Recognizes an endpoint that is a node's CQL, HTTP or peer port, so that connecting fails at once.
//!
//! | Answer | Port |
//! |---|---|
//! | HTTP status 404 to the first call, or `HTTP/` to the HTTP/2 preface | HTTP |
//! | any other UNIMPLEMENTED | peer |
//! | TLS demands a certificate, and closes the connection of a client that has one | peer |
//! | a CQL error frame to the preface | CQL |
//! | a TLS alert to a plaintext preface | any but HTTP, with TLS |

use std::error::Error;
use std::io;

use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Uri;
use tonic::{Code, Status};

use crate::tls::Tls;
use crate::transport::{Broken, CONNECT_TIMEOUT, connect_tls, host};

/// The HTTP/2 preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The first bytes of an answer, which in a CQL frame end with its opcode.
type Prefix = [u8; 5];

/// Explains the failure of a first call, if its cause is the port. It may connect again, but sends no password.
pub(crate) async fn diagnose(address: &str, tls: Option<&Tls>, status: &Status) -> Option<Broken> {
    if status.code() == Code::Unimplemented {
        // tonic keeps the HTTP status only in its message.
        let is_http = status.message().contains("HTTP status code 404");
        return Some(advice(if is_http { "an HTTP port" } else { "a peer port or another gRPC service" }));
    }

    // A status without a source is the answer of a gRPC server.
    status.source()?;
    let authority = address.split_once("://").map_or(address, |(_, rest)| rest);
    let uri: Uri = format!("http://{authority}").parse().ok()?;
    timeout(CONNECT_TIMEOUT, probe(&uri, tls)).await.ok().flatten()
}

async fn probe(uri: &Uri, tls: Option<&Tls>) -> Option<Broken> {
    let Ok(prefix) = first_bytes(uri, tls).await else {
        // The gRPC port also closes the connection of a revoked certificate, but it accepts clients without one.
        let anonymous = tls?.without_identity()?;
        let error = first_bytes(uri, Some(&anonymous)).await.err()?;
        let cause = error.get_ref()?.downcast_ref::<rustls::Error>()?;
        let is_demanded = matches!(cause, rustls::Error::AlertReceived(AlertDescription::CertificateRequired));
        return is_demanded.then(|| advice("a peer port, or a proxy that requires another client certificate"));
    };

    match prefix {
        [b'H', b'T', b'T', b'P', b'/'] => Some(advice("an HTTP port")),
        [0x83..=0x85, _, _, _, 0] => Some(advice("a CQL port, for Cassandra drivers")),
        [0x15, 0x03, ..] => Some(Broken::Untrusted("the port requires TLS".to_owned())),
        _ => None,
    }
}

fn advice(kind: &str) -> Broken {
    Broken::WrongPort(format!("this is {kind}; use a node's gRPC port (its client_address, 9440 by default)"))
}

async fn first_bytes(uri: &Uri, tls: Option<&Tls>) -> io::Result<Prefix> {
    match tls {
        Some(tls) => exchange(connect_tls(tls.clone(), uri.clone()).await?.into_inner()).await,
        None => exchange(TcpStream::connect((host(uri), uri.port_u16().unwrap_or(80))).await?).await,
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<Prefix> {
    stream.write_all(PREFACE).await?;
    stream.flush().await?;
    let mut prefix = Prefix::default();
    stream.read_exact(&mut prefix).await?;
    Ok(prefix)
}
