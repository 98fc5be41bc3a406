//! Runtimes of one thread: those of the data path, with one lane each, and one for what no request waits for.
//!
//! A socket is handed to one lane's runtime when it is accepted and stays there: a request never crosses threads but for the
//! log and for cold reads.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use crate::allocator::shelf;
use crate::connections::{Connection, Port, Slot};
use crate::priority::{Behind, step_back};

/// Windows of HTTP/2, as on the client side: fixed, never adaptive.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// A connection whose other side does not answer for so long, system to system, is closed.
const SILENCE: Duration = Duration::from_secs(20);

/// Calls that one connection may have open.
const STREAMS_MAX: u32 = 1_024;

/// What a runtime's server takes sockets from. They belong to no runtime on the way.
pub type Sockets = mpsc::UnboundedReceiver<std::net::TcpStream>;

/// An accepted socket with its place in the port's limit.
pub(crate) type Counted = (std::net::TcpStream, Slot);

/// A thread with a runtime on which tasks can be started from anywhere.
pub struct ThreadRuntime {
    handle: tokio::runtime::Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ThreadRuntime {
    /// Starts the thread of a lane.
    pub fn start_lane(number: usize) -> io::Result<ThreadRuntime> {
        ThreadRuntime::start(format!("lane-{number}"), &mut Builder::new_current_thread(), shelf::open)
    }

    /// Starts a thread that steps back behind the lanes, and so do those on which its tasks block.
    pub fn start_behind(name: &str, behind: Behind) -> io::Result<ThreadRuntime> {
        let mut builder = Builder::new_current_thread();
        builder.thread_name(name).on_thread_start(move || step_back(behind));
        ThreadRuntime::start(name.to_owned(), &mut builder, move || step_back(behind))
    }

    /// What `prepare` answers is kept as long as the thread runs.
    fn start<T>(
        name: String,
        builder: &mut Builder,
        prepare: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<ThreadRuntime> {
        let runtime = builder.enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            let _prepared = prepare();
            // An error says that the runtime's owner is gone: the same as being told to stop.
            let _ = runtime.block_on(stopped);
            runtime.shutdown_timeout(Duration::from_millis(200));
        })?;
        Ok(ThreadRuntime { handle, stop: Some(stop), thread: Some(thread) })
    }

    /// Where tasks of this runtime are started.
    pub fn handle(&self) -> &tokio::runtime::Handle {
        &self.handle
    }

    /// Serves `routes` on the sockets that come, until `stop` turns true.
    pub fn serve(&self, routes: Routes, sockets: Sockets, stop: watch::Receiver<bool>) {
        self.serve_incoming(routes, UnboundedReceiverStream::new(sockets).map(TcpStream::from_std), stop);
    }

    /// As [`ThreadRuntime::serve`], for the sockets of [`accept_within`].
    pub(crate) fn serve_counted(
        &self,
        routes: Routes,
        sockets: mpsc::UnboundedReceiver<Counted>,
        stop: watch::Receiver<bool>,
    ) {
        let register = |(socket, slot)| TcpStream::from_std(socket).map(|stream| Connection::new(stream, slot));
        self.serve_incoming(routes, UnboundedReceiverStream::new(sockets).map(register), stop);
    }

    fn serve_incoming<T: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static>(
        &self,
        routes: Routes,
        incoming: impl Stream<Item = io::Result<T>> + Send + 'static,
        mut stop: watch::Receiver<bool>,
    ) {
        self.handle.spawn(async move {
            let stopped = async move {
                // An error says that the node is gone.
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
                tracing::error!(%error, "a server ended");
            }
        });
    }
}

impl Drop for ThreadRuntime {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread of a runtime panicked");
        }
    }
}

/// Has the system find out that the other side is gone: HTTP/2 could, at the cost of a lock and a look at the clock for every frame.
pub(crate) fn set_up(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, SILENCE / 2)?;
    sockopt::set_tcp_keepintvl(socket, SILENCE / 4)?;
    sockopt::set_tcp_keepcnt(socket, 2)?;
    // What was sent and nobody takes.
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(socket, SILENCE.as_millis() as u32)?;
    Ok(())
}

/// Accepts sockets and deals them out to the lanes in turn, until the task is dropped. A listener that cannot accept (no
/// file descriptors left) is tried again.
pub async fn accept(listener: TcpListener, lanes: Vec<mpsc::UnboundedSender<std::net::TcpStream>>) {
    deal(listener, lanes, Some).await;
}

/// As [`accept`], but closes the connections that are beyond the port's limit.
pub(crate) async fn accept_within(
    port: &'static Port,
    listener: TcpListener,
    lanes: Vec<mpsc::UnboundedSender<Counted>>,
) {
    deal(listener, lanes, |socket| Some((socket, port.admit()?))).await;
}

async fn deal<T>(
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
            Err(error) => tracing::debug!(%error, "a socket was gone before it was served"),
        }
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use rustix::process::getpriority_process;

    use super::*;

    /// Tasks of a thread that steps back, and what they wait for off it, do not come before a lane.
    #[test]
    fn behind_the_lanes_a_thread_steps_back_and_so_do_those_on_which_its_tasks_block() {
        let priority = || getpriority_process(None).unwrap();
        let own = priority();
        let (lane, behind) =
            (ThreadRuntime::start_lane(0).unwrap(), ThreadRuntime::start_behind("behind", Behind::Short).unwrap());
        let priorities = |runtime: &ThreadRuntime| {
            let (sender, receiver) = std::sync::mpsc::channel();
            runtime.handle().spawn(async move {
                let blocking = tokio::task::spawn_blocking(priority).await.unwrap();
                sender.send((priority(), blocking)).unwrap();
            });
            receiver.recv().unwrap()
        };
        assert_eq!(priorities(&lane), (own, own));
        assert_eq!(priorities(&behind), (own + 5, own + 5));
    }
}
