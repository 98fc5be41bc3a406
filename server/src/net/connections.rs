//! Incoming connections, counted per port so that they cannot use up the process's file descriptors.
//!
//! A connection beyond its port's limit is closed at once, so that its client can try another node instead of hanging
//! in the backlog. The counts are statics because the descriptors belong to the process.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::probation::Probation;
use super::remote::Remote;
use super::tls::Socket;
use crate::clients::{OpenConnection, Registration, Registry};
use crate::clock;
use crate::memory::{Intake, Meter, OpenSocket, pressure};

/// For this long after a refusal, the alarm stays raised and further refusals are not logged.
const REFUSAL_ALARM_DURATION: Duration = Duration::from_secs(30);

/// While the memory of the process is critical, a port for clients accepts no more than this many connections.
const CRITICAL_CONNECTIONS_MAX: u64 = 64;

pub(crate) static CLIENT: Port = Port::new(Service::Client, "client");
pub(crate) static CQL: Port = Port::new(Service::Client, "cql");
pub(crate) static PEER: Port = Port::new(Service::Peer, "peer");
pub(crate) static HTTP: Port = Port::new(Service::Http, "http");

/// All ports of a node.
pub(crate) static PORTS: [&Port; 4] = [&CLIENT, &CQL, &PEER, &HTTP];

/// The purpose of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Client,
    Peer,
    Http,
}

/// The connections of one port; unlimited until [`Port::limit_to`].
pub(crate) struct Port {
    pub(super) service: Service,
    pub(crate) name: &'static str,
    /// The port's connections that have finished their TLS handshakes.
    pub(crate) clients: Registry,
    open: AtomicU64,
    max: AtomicU64,
    refused: AtomicU64,
    /// When the alarm of the last refusal ends, in microseconds of the monotonic clock.
    alarm_until_us: AtomicU64,
    /// Until when refusals are not logged, on the same clock.
    quiet_until_us: AtomicU64,
}

/// Counts one connection until it is dropped.
pub(crate) struct Slot(&'static Port);

/// A stream of bytes in both directions.
pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// An accepted socket, after its TLS handshake if it has one.
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<Socket>>),
}

/// An incoming connection that counts against its port's limit.
pub(crate) struct Connection {
    stream: Stream,
    _open: OpenSocket,
    _listed: Registration,
    remote: Remote,
    /// Moves into `probation`, if there is one.
    slot: Option<Slot>,
    probation: Option<Arc<Probation>>,
    /// `None` for a peer, which never waits for memory.
    intake: Option<Intake>,
}

impl Port {
    const fn new(service: Service, name: &'static str) -> Port {
        Port {
            service,
            name,
            clients: Registry::new(),
            open: AtomicU64::new(0),
            max: AtomicU64::new(u64::MAX),
            refused: AtomicU64::new(0),
            alarm_until_us: AtomicU64::new(0),
            quiet_until_us: AtomicU64::new(0),
        }
    }

    pub(crate) fn limit_to(&self, connections: u64) {
        self.max.store(connections, Ordering::Relaxed);
    }

    /// A slot for a new connection; `None` if the port is at its limit, or there is no memory for it.
    pub(crate) fn admit(&'static self) -> Option<Slot> {
        if self.service != Service::Peer && self.open() >= CRITICAL_CONNECTIONS_MAX && pressure::is_critical() {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }

        let max = self.max();
        if self.open.try_update(Ordering::Relaxed, Ordering::Relaxed, |open| (open < max).then_some(open + 1)).is_ok() {
            return Some(Slot(self));
        }

        self.refused.fetch_add(1, Ordering::Relaxed);
        let until_us = clock::after(REFUSAL_ALARM_DURATION).0;
        self.alarm_until_us.store(until_us, Ordering::Relaxed);
        if clock::now().0 >= self.quiet_until_us.load(Ordering::Relaxed) {
            self.quiet_until_us.store(until_us, Ordering::Relaxed);
            tracing::warn!("{}", self.refusal());
        }
        None
    }

    pub(crate) fn open(&self) -> u64 {
        self.open.load(Ordering::Relaxed)
    }

    pub(crate) fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }

    /// Connections refused since the start.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    fn refusal(&self) -> String {
        format!(
            "the {} port refused connections beyond its limit of {}; open fewer connections, or raise the hard limit \
             on open files and restart the node",
            self.name,
            self.max()
        )
    }
}

/// Describes the ports that have recently refused a connection, if any has.
pub(crate) fn alarm() -> Option<String> {
    let now_us = clock::now().0;
    let refusing = PORTS.iter().filter(|port| now_us < port.alarm_until_us.load(Ordering::Relaxed));
    let messages: Vec<String> = refusing.map(|port| port.refusal()).collect();
    (!messages.is_empty()).then(|| messages.join("; "))
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connection {
    pub(super) fn new(stream: Stream, remote: Remote, slot: Slot) -> Connection {
        let remote = Remote { meter: Meter::new(remote.address), ..remote };
        let (port, client): (&'static Port, _) = (slot.0, remote.meter.client.clone());
        let address = remote.address;
        let is_encrypted = remote.is_encrypted;
        let _listed = port.clients.add(OpenConnection { address, is_encrypted, since: clock::now(), client });
        let _open = OpenSocket(remote.meter.clone());
        let intake = match port.service {
            Service::Client => Some(Intake::default()),
            Service::Http => Some(Intake::always_busy()),
            Service::Peer => None,
        };
        Connection { stream, _open, _listed, remote, slot: Some(slot), probation: None, intake }
    }

    /// Makes a TLS connection without a certificate evictable, and returns the handle for that.
    pub(super) fn start_probation(&mut self) -> Option<Weak<Probation>> {
        let address = self.remote.address.filter(|_| self.remote.is_encrypted && self.remote.certificate.is_none())?;
        let probation = self.probation.insert(Arc::new(Probation::new(address, self.slot.take())));
        self.remote.probation = Arc::downgrade(probation);
        Some(self.remote.probation.clone())
    }

    /// Registers the socket with the current runtime, so that its events wake no other thread.
    pub(crate) fn adopt(self) -> io::Result<Connection> {
        let stream = match self.stream {
            Stream::Plain(socket) => Stream::Plain(TcpStream::from_std(socket.into_std()?)?),
            Stream::Tls(mut stream) => {
                // A TLS stream cannot be taken apart and put together again, so its socket is replaced by a duplicate.
                let socket = stream.get_mut().0.get_mut();
                *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
                Stream::Tls(stream)
            }
        };
        Ok(Connection { stream, ..self })
    }

    /// Waits for the first byte, and leaves it to be read. `None` if the connection ends without one.
    pub(crate) async fn peek(&mut self) -> io::Result<Option<u8>> {
        match &mut self.stream {
            Stream::Plain(socket) => {
                let mut first = [0];
                let length = socket.peek(&mut first).await?;
                Ok((length > 0).then_some(first[0]))
            }
            Stream::Tls(stream) => Ok(stream.fill_buf().await?.first().copied()),
        }
    }

    pub(crate) fn remote(&self) -> &Remote {
        &self.remote
    }

    fn count(&self, bytes: usize) -> usize {
        self.remote.meter.count(bytes);
        bytes
    }

    fn io(&mut self, context: &Context<'_>) -> io::Result<Pin<&mut dyn Io>> {
        self.remote.meter.check(context)?;
        if let Some(probation) = &self.probation {
            probation.check(context)?;
        }
        if let Some(lease) = &self.remote.lease {
            lease.check(context)?;
        }

        Ok(match &mut self.stream {
            Stream::Plain(socket) => Pin::new(socket),
            Stream::Tls(stream) => Pin::new(&mut **stream),
        })
    }
}

impl Connected for Connection {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.remote.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Connection { intake, remote, .. } = &mut *self;
        if let Some(intake) = intake {
            ready!(intake.poll_ready(&remote.meter, cx))?;
        }

        let before = buffer.filled().len();
        ready!(self.io(cx)?.poll_read(cx, buffer))?;
        let bytes = self.count(buffer.filled().len() - before);
        if let Some(intake) = &mut self.intake {
            intake.count(bytes);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write(cx, bytes).map_ok(|written| self.count(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write_vectored(cx, slices).map_ok(|written| self.count(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_shutdown(cx)
    }
}
