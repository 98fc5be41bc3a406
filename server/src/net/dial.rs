//! Outgoing connections: the settings of every channel to another node, and its TLS handshake.

use std::collections::HashMap;
use std::error::Error;
use std::sync::LazyLock;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Endpoint, Uri};
use tower::util::BoxCloneService;
use tower::{ServiceExt, service_fn};
use trefoil_model::NodeId;

use super::connections::Io;
use super::segments::SegmentCounter;
use super::tls::refusal::{Reason, explain, tls_error};
use super::transport::Transport;
use super::{CONNECTION_WINDOW, STREAM_WINDOW};

/// The timeout of the TCP connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of the TLS handshake that follows it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

type DialError = Box<dyn Error + Send + Sync>;

/// Proxies through which peers are dialled: `address=proxy,...`. For the simulated WAN of `trefoild dev` and the tests.
pub(crate) const ROUTES: &str = "TREFOIL_PEER_ROUTES";

fn routed(address: &str) -> &str {
    static GIVEN: LazyLock<HashMap<String, String>> = LazyLock::new(|| {
        let given = std::env::var(ROUTES).unwrap_or_default();
        let pair = |route: &str| route.split_once('=').map(|(address, other)| (address.to_owned(), other.to_owned()));
        given.split(',').filter_map(pair).collect()
    });
    GIVEN.get(address).map_or(address, String::as_str)
}

/// The settings of a channel between nodes, to be connected with a [`connector`]. Errors name the address.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint, String> {
    let address = routed(address);
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| format!("{address}: {error}"))?;
    Ok(endpoint.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW))
}

/// Opens the connections of a channel. With TLS, the other side must be `node`, or any node of the cluster if that is
/// `None`, whatever its address is.
pub(crate) fn connector(
    transport: &Transport,
    node: Option<NodeId>,
) -> BoxCloneService<Uri, TokioIo<Box<dyn Io>>, DialError> {
    let transport = transport.clone();
    BoxCloneService::new(service_fn(move |uri| {
        let transport = transport.clone();
        async move { connect(&transport, uri, node).await.map(|(stream, _)| TokioIo::new(stream)) }
    }))
}

/// Opens one connection, as [`connector`] does.
pub(crate) async fn connect(
    transport: &Transport,
    uri: Uri,
    node: Option<NodeId>,
) -> Result<(Box<dyn Io>, SegmentCounter), DialError> {
    let (socket, counter) = connect_tcp(uri.clone()).await?;
    let Some(tls) = transport.tls() else { return Ok((Box::new(socket), counter)) };

    let error = match timeout(HANDSHAKE_TIMEOUT, tls.connect(socket, node)).await {
        Ok(Ok(stream)) => return Ok((Box::new(stream), counter)),
        Ok(Err(error)) => error,
        Err(_) => return Err("the TLS handshake timed out".into()),
    };

    match tls_error(&error).map(explain) {
        // A node without TLS answers in HTTP/2, or closes the connection.
        None | Some((Reason::Protocol, _)) if tls.allows_plaintext() => {
            let (socket, counter) = connect_tcp(uri).await?;
            Ok((Box::new(socket), counter))
        }
        None | Some((Reason::Protocol, _)) => {
            Err(format!("the TLS handshake failed ({error}); check that the other node has [tls] settings").into())
        }
        Some((_, detail)) => Err(format!("TLS: {detail}").into()),
    }
}

async fn connect_tcp(uri: Uri) -> Result<(TcpStream, SegmentCounter), DialError> {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));

    let socket = tcp.oneshot(uri).await?.into_inner();
    let counter = SegmentCounter::of(&socket);
    Ok((socket, counter))
}
