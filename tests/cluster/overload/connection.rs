//! One connection to one node, with the same requests and answers over gRPC and CQL. Nothing is retried.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use trefoil_proto::v1::Consistency;

use crate::wait::PATIENCE;

#[derive(Debug, Clone, Copy)]
pub(super) enum Protocol {
    Grpc,
    Cql,
}

pub(super) const PROTOCOLS: [Protocol; 2] = [Protocol::Grpc, Protocol::Cql];

/// The password of every role.
pub(super) const PASSWORD: &str = "planted-tenant-secret";

/// Who connects.
#[derive(Debug, Clone, Copy)]
pub(super) enum Tenant {
    /// A client without a login at 127.0.0.x.
    Host(u8),
    /// A client at 127.0.0.1 that logs in.
    Role(&'static str),
}

impl Tenant {
    pub(super) fn address(self) -> IpAddr {
        match self {
            Tenant::Host(host) => [127, 0, 0, host].into(),
            Tenant::Role(_) => [127, 0, 0, 1].into(),
        }
    }

    pub(super) async fn dial(self, node: SocketAddr) -> std::io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((self.address(), 0).into())?;
        let stream = socket.connect(node).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// Sets `v` to the key.
    Write,
    Read,
    /// Reads the first page of the table, and ignores the key.
    Scan,
}

/// A request for a table of the keyspace `app`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub(super) kind: Kind,
    pub(super) table: &'static str,
    pub(super) key: i64,
    pub(super) level: Consistency,
}

impl Request {
    /// A write to `app.kv` at ONE.
    pub(super) fn write(key: i64) -> Request {
        Request { kind: Kind::Write, table: "kv", key, level: Consistency::One }
    }

    pub(super) fn read(key: i64) -> Request {
        Request { kind: Kind::Read, ..Request::write(key) }
    }

    pub(super) fn scan(key: i64) -> Request {
        Request { kind: Kind::Scan, ..Request::write(key) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Served,
    /// Not applied, because of the limit with this name. The refusal had a retry delay.
    Refused(String),
    /// Dropped before it started, because its deadline had passed.
    Expired,
    /// Started, but not finished by its deadline.
    TimedOut,
    /// Any other error, or a malformed refusal.
    Failed(String),
}

impl Answer {
    pub(super) fn refused(limit: &str) -> Answer {
        Answer::Refused(limit.to_owned())
    }
}

/// Receives an answer.
pub(super) type Reply = oneshot::Sender<Answer>;

/// The requests that a protocol's task has yet to send.
pub(super) type Outgoing = mpsc::UnboundedReceiver<(Request, Reply)>;

/// A handle of the task that owns the socket. Dropping it ends the task.
pub(super) struct Connection(mpsc::UnboundedSender<(Request, Reply)>);

/// A request in flight.
pub(super) struct Pending(oneshot::Receiver<Answer>);

impl Connection {
    pub(super) fn new() -> (Connection, Outgoing) {
        let (sender, outgoing) = mpsc::unbounded_channel();
        (Connection(sender), outgoing)
    }

    /// Sends a request without waiting. Requests leave in the order of these calls.
    pub(super) fn send(&self, request: Request) -> Pending {
        let (reply, answer) = oneshot::channel();
        assert!(self.0.send((request, reply)).is_ok(), "the node closed the connection");
        Pending(answer)
    }

    /// Sends all requests at once, and returns their answers in the same order.
    pub(super) async fn burst(&self, requests: impl Iterator<Item = Request>) -> Vec<Answer> {
        join_all(requests.map(|request| self.send(request).answer())).await
    }
}

impl Pending {
    /// Panics if the node never answers.
    pub(super) async fn answer(self) -> Answer {
        let answered = timeout(PATIENCE, self.0).await.expect("the node answers every request");
        answered.expect("the node keeps the connection open")
    }
}
