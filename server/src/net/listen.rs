//! Incoming connections: binds ports, accepts sockets, distributes them over the lanes and serves gRPC on them.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;

use super::accept::Acceptor;
use super::connections::Connection;
use super::{CONNECTION_WINDOW, STREAM_WINDOW};
use crate::runtime::ThreadRuntime;
use crate::runtime::erased::spawn_on;

/// The maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 1_024;

/// TCP keepalive closes a connection whose other side is silent for this long.
const SILENCE: Duration = Duration::from_secs(20);

/// The maximum number of concurrent calls per connection.
const STREAMS_MAX: u32 = 1_024;

/// A connection is closed if it has more calls that were cancelled before the node saw them. This guards against floods
/// of resets (CVE-2023-44487). Clients replace each expired call, so one stall can leave several per stream.
const EXPIRED_STREAMS_MAX: usize = 8 * STREAMS_MAX as usize;

/// Binds `address` without listening, so that a port in use is detected at once, but no client can connect before
/// [`open`].
pub(crate) fn bind(address: &str) -> io::Result<TcpSocket> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Connections of the previous run may still be closing.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Starts listening on a bound socket.
pub(crate) fn open(socket: TcpSocket) -> io::Result<TcpListener> {
    socket.listen(BACKLOG)
}

/// Serves `routes` on `runtime` for the connections of [`distribute`], until `stop` turns true.
pub(crate) fn serve(
    runtime: &ThreadRuntime,
    routes: Routes,
    connections: mpsc::UnboundedReceiver<Connection>,
    mut stop: watch::Receiver<bool>,
) {
    let incoming = UnboundedReceiverStream::new(connections).map(Connection::adopt);
    spawn_on(runtime.handle(), async move {
        let stopped = async move {
            // An error means that the node is gone.
            let _ = stop.wait_for(|stop| *stop).await;
        };
        let served = Server::builder()
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(STREAMS_MAX)
            // During a stall, every call of a connection may expire before it is accepted.
            .http2_max_pending_accept_reset_streams(Some(EXPIRED_STREAMS_MAX))
            .add_routes(routes)
            .serve_with_incoming_shutdown(incoming, stopped)
            .await;
        if let Err(error) = served {
            tracing::error!(%error, "a gRPC server stopped unexpectedly");
        }
    });
}

/// Enables TCP keepalive. HTTP/2 pings would cost a lock and a clock reading for every frame.
fn set_up(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, SILENCE / 2)?;
    sockopt::set_tcp_keepintvl(socket, SILENCE / 4)?;
    sockopt::set_tcp_keepcnt(socket, 2)?;
    // Covers data that was sent and is never acknowledged.
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(socket, SILENCE.as_millis() as u32)?;
    Ok(())
}

/// Hands the connections of a port to the lanes in turn, until the task is dropped.
pub(crate) async fn distribute(mut acceptor: Acceptor, lanes: Vec<mpsc::UnboundedSender<Connection>>) {
    for lane in lanes.iter().cycle() {
        if lane.send(acceptor.next().await).is_err() {
            return;
        }
    }
}

/// As [`distribute`], but closes the listener as soon as `stop` turns true: a connection that is accepted and never
/// served would fail its first request.
pub(crate) async fn distribute_until(
    acceptor: Acceptor,
    lanes: Vec<mpsc::UnboundedSender<Connection>>,
    mut stop: watch::Receiver<bool>,
) {
    tokio::select! {
        () = distribute(acceptor, lanes) => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}

/// The next socket, and the address of its other side. A failed accept is retried.
pub(crate) async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((socket, address)) => match set_up(&socket) {
                Ok(()) => return (socket, address),
                Err(error) => tracing::debug!(%error, "a connection closed before it was served"),
            },
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}
