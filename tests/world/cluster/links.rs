//! A TCP proxy for each ordered pair of nodes.
//!
//! Unlike the WAN of `trefoild dev`, it admits nodes that join later, and faults on one link can overlap. A cut behaves
//! like packet loss: connections stay open, and their bytes arrive when it ends.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::Node;
use super::network::{PEER_PORT, PROXY_PORTS, listen};

const PACKET_BYTES_MAX: usize = 1_400;
const CHUNK_BYTES_MAX: usize = 32 << 10;
const CHUNKS_IN_TRANSIT_MAX: usize = 4_096;

/// Before a connection is closed because the target does not listen yet. Earlier releases would retry without a pause.
const REFUSAL_DELAY: Duration = Duration::from_millis(50);

pub struct Links {
    wan_delay: Duration,
    directions: Mutex<BTreeMap<(Ipv4Addr, Ipv4Addr), Arc<Direction>>>,
}

/// All traffic from one host to another, whichever of them dialled.
#[derive(Default)]
pub struct Direction {
    pub delay: Mutex<Duration>,
    cuts: watch::Sender<u32>,
    /// The faults that hold back large messages, and everything after them.
    pub mtu_faults: watch::Sender<u32>,
    /// The faults that hold back new connections in this direction.
    pub port_faults: watch::Sender<u32>,
    broken: Notify,
}

struct Proxy {
    address: SocketAddr,
    target: SocketAddr,
    forward: Arc<Direction>,
    back: Arc<Direction>,
}

struct Chunk {
    bytes: Vec<u8>,
    due: Instant,
}

/// The value of `TREFOIL_PEER_ROUTES` that sends a node through its proxies.
pub fn routes(from: &Node, hosts: &[Ipv4Addr]) -> String {
    let others = hosts.iter().filter(|host| **host != from.place.host);
    others.map(|host| format!("{host}:{PEER_PORT}={}", proxy(from, *host))).collect::<Vec<_>>().join(",")
}

fn proxy(from: &Node, to: Ipv4Addr) -> SocketAddr {
    (to, PROXY_PORTS + from.id as u16).into()
}

impl Links {
    pub(super) fn new(wan_delay: Duration) -> Links {
        Links { wan_delay, directions: Mutex::default() }
    }

    pub(super) fn connect(&self, one: &Node, other: &Node) {
        for (from, to) in [(one, other), (other, one)] {
            let forward = self.direction(from, to);
            if from.place.region != to.place.region {
                *forward.delay.lock() += self.wan_delay;
            }

            let proxy = Proxy {
                address: proxy(from, to.place.host),
                target: to.address(PEER_PORT),
                forward,
                back: self.direction(to, from),
            };
            tokio::spawn(proxy.serve(to.has_process.subscribe()));
        }
    }

    pub fn direction(&self, from: &Node, to: &Node) -> Arc<Direction> {
        self.directions.lock().entry((from.place.host, to.place.host)).or_default().clone()
    }
}

impl Direction {
    pub fn cut(&self) {
        self.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Ends one cut.
    pub fn mend(&self) {
        self.cuts.send_modify(|cuts| *cuts -= 1);
    }

    /// Closes the connections that were dialled in this direction, and discards their bytes in transit.
    pub fn break_connections(&self) {
        self.broken.notify_waiters();
    }

    async fn until_open(&self) {
        until_none(&self.cuts).await;
    }
}

async fn until_none(faults: &watch::Sender<u32>) {
    if *faults.borrow() > 0 {
        faults.subscribe().wait_for(|faults| *faults == 0).await.unwrap();
    }
}

impl Proxy {
    /// Listens only while the target has a process, so that a dead node refuses connections.
    async fn serve(self, mut has_process: watch::Receiver<bool>) {
        while has_process.wait_for(|has| *has).await.is_ok() {
            tokio::select! {
                biased;
                _ = has_process.wait_for(|has| !has) => {}
                () = self.accept(listen(self.address)) => {}
            }
        }
    }

    async fn accept(&self, listener: TcpListener) {
        loop {
            let (dialler, _) = listener.accept().await.unwrap();
            tokio::spawn(relay(dialler, self.target, self.forward.clone(), self.back.clone()));
        }
    }
}

/// Carries one connection. An error closes it, which is all that the dialler needs to know.
pub async fn relay(
    dialler: TcpStream,
    target: SocketAddr,
    forward: Arc<Direction>,
    back: Arc<Direction>,
) -> io::Result<()> {
    dialler.set_nodelay(true)?;
    let (from_dialler, to_dialler) = dialler.into_split();
    let (requests, queued_requests) = mpsc::channel(CHUNKS_IN_TRANSIT_MAX);
    let mut receive_requests = pin!(receive(from_dialler, requests, &forward));

    // The target never sees an attempt that was given up during a cut.
    tokio::select! {
        biased;
        _ = futures_util::future::join(forward.until_open(), until_none(&forward.port_faults)) => {}
        () = &mut receive_requests => return Ok(()),
    }

    let Ok(target) = TcpStream::connect(target).await else {
        sleep(REFUSAL_DELAY).await;
        return Ok(());
    };
    target.set_nodelay(true)?;
    let (from_target, to_target) = target.into_split();
    let (responses, queued_responses) = mpsc::channel(CHUNKS_IN_TRANSIT_MAX);

    let carry = futures_util::future::join4(
        receive_requests,
        deliver(queued_requests, to_target, &forward),
        receive(from_target, responses, &back),
        deliver(queued_responses, to_dialler, &back),
    );
    tokio::select! {
        biased;
        () = forward.broken.notified() => Ok(()),
        _ = carry => Ok(()),
    }
}

async fn receive(mut socket: OwnedReadHalf, queue: mpsc::Sender<Chunk>, direction: &Direction) {
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    while let Ok(length @ 1..) = socket.read(&mut buffer).await {
        let due = Instant::now() + *direction.delay.lock();
        if queue.send(Chunk { bytes: buffer[..length].to_vec(), due }).await.is_err() {
            return;
        }
    }
}

/// Dropping the socket passes the end of the stream on.
async fn deliver(mut queue: mpsc::Receiver<Chunk>, mut socket: OwnedWriteHalf, direction: &Direction) {
    while let Some(chunk) = queue.recv().await {
        // The timer rounds up to a millisecond, even for a time in the past.
        if chunk.due > Instant::now() {
            sleep_until(chunk.due).await;
        }

        if chunk.bytes.len() > PACKET_BYTES_MAX {
            until_none(&direction.mtu_faults).await;
        }
        direction.until_open().await;
        if socket.write_all(&chunk.bytes).await.is_err() {
            return;
        }
    }
    direction.until_open().await;
}
