//! Incoming connections: binds ports, accepts sockets, distributes them over the lanes and serves gRPC on them.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use super::connections::{Connection, Port, Slot};
use super::{CONNECTION_WINDOW, STREAM_WINDOW};
use crate::runtime::ThreadRuntime;

/// Connections that may wait to be accepted.
const BACKLOG: u32 = 1_024;

/// TCP keepalive closes a connection whose other side is silent for this long.
const SILENCE: Duration = Duration::from_secs(20);

/// Concurrent calls per connection.
const STREAMS_MAX: u32 = 1_024;

/// An accepted socket, not yet registered with a runtime, and its slot in the port's limit.
pub(crate) type Counted = (std::net::TcpStream, Slot);

/// Binds `address` without listening: a port that is in use is detected at once, and nobody can connect before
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

/// Serves `routes` on `runtime` for the sockets of [`accept_within`], until `stop` turns true.
pub(crate) fn serve(
    runtime: &ThreadRuntime,
    routes: Routes,
    sockets: mpsc::UnboundedReceiver<Counted>,
    stop: watch::Receiver<bool>,
) {
    let register = |(socket, slot)| TcpStream::from_std(socket).map(|stream| Connection::new(stream, slot));
    serve_incoming(runtime, routes, UnboundedReceiverStream::new(sockets).map(register), stop);
}

/// As [`serve`], for any stream of connections.
pub(crate) fn serve_incoming<T: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static>(
    runtime: &ThreadRuntime,
    routes: Routes,
    incoming: impl Stream<Item = io::Result<T>> + Send + 'static,
    mut stop: watch::Receiver<bool>,
) {
    runtime.handle().spawn(async move {
        let stopped = async move {
            // An error means that the node is gone.
            let _ = stop.wait_for(|stop| *stop).await;
        };
        let served = Server::builder()
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(STREAMS_MAX)
            .add_routes(routes)
            .serve_with_incoming_shutdown(incoming, stopped)
            .await;
        if let Err(error) = served {
            tracing::error!(%error, "a gRPC server stopped unexpectedly");
        }
    });
}

/// Enables TCP keepalive. HTTP/2 pings would cost a lock and a clock reading for every frame.
pub(crate) fn set_up(socket: &TcpStream) -> io::Result<()> {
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

/// As [`distribute`], closing the connections that exceed the port's limit.
pub(crate) async fn accept_within(
    port: &'static Port,
    listener: TcpListener,
    lanes: Vec<mpsc::UnboundedSender<Counted>>,
) {
    distribute(listener, lanes, |socket| Some((socket, port.admit()?))).await;
}

/// Hands accepted sockets to the lanes in turn, until the task is dropped. A failed accept is retried.
pub(crate) async fn distribute<T>(
    listener: TcpListener,
    lanes: Vec<mpsc::UnboundedSender<T>>,
    admit: impl Fn(std::net::TcpStream) -> Option<T>,
) {
    for lane in lanes.iter().cycle() {
        let accepted = match listener.accept().await {
            Ok((socket, _)) => set_up(&socket).and_then(|()| socket.into_std()),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        match accepted {
            Ok(socket) => {
                if admit(socket).is_some_and(|socket| lane.send(socket).is_err()) {
                    return;
                }
            }
            Err(error) => tracing::debug!(%error, "a connection closed before it was served"),
        }
    }
}
