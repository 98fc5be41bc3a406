//! Simulated WAN links for `trefoild dev` and the cluster tests: they delay, count bytes, and can be cut.
//!
//! ```text
//!   node a ──dials──► proxy (a, b) ──dials──► node b
//!   node b ──dials──► proxy (b, a) ──dials──► node a
//! ```
//!
//! Each ordered pair of nodes in different regions has a TCP proxy on loopback, which the dialling node finds through
//! `TREFOIL_PEER_ROUTES`. Bytes from a to b, requests on one proxy and responses on the other, share one direction.
//! With `trefoild dev --chaos`, the pairs within a region have proxies too.
//!
//! A cut behaves like packet loss under TCP: connections stay open, and their bytes arrive once the link is mended.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use crate::net::dial::ROUTES;
use crate::runtime::erased::spawn;

/// Bytes in transit in one direction of one connection. At a round trip of 100 ms this allows over 600 MiB/s.
const IN_TRANSIT_BYTES_MAX: usize = 32 << 20;

/// Bytes taken from a socket at once.
const READ_BYTES: usize = 64 << 10;

/// Bytes taken at once on a throttled link, so that they arrive steadily.
const THROTTLED_READ_BYTES: usize = 8 << 10;

/// Idle time that a throttled link may make up for, because timers fire late.
const THROTTLE_BURST: Duration = Duration::from_millis(5);

/// The payload of an emulated packet.
const PACKET_BYTES: usize = 1_400;

/// The delay after a lost packet: the minimum retransmission timeout of Linux.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// Pause after a failed `accept`, which usually means that no file descriptor is free.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The links between the regions of a cluster. Nodes are numbered from 1. Dropping it closes all connections.
pub struct Wan {
    links: BTreeMap<(u32, u32), Link>,
    /// The proxies have their own thread, so that a busy caller adds no delay. `None` only while dropping.
    runtime: Option<Runtime>,
}

/// The link from one node to another.
struct Link {
    from_region: String,
    to_region: String,
    target: SocketAddr,
    proxy: SocketAddr,
    direction: Arc<Direction>,
}

/// All traffic from one node to another, whichever of them dialled.
#[derive(Default)]
struct Direction {
    delay: Duration,
    /// While throttled: when the bytes read so far have been transmitted.
    busy_until: Mutex<Option<Instant>>,
    faults: watch::Sender<Faults>,
    delivered_bytes: AtomicU64,
}

/// The two commands that cut links do not mend each other's cuts.
#[derive(Default)]
struct Faults {
    is_cut_by_wan: bool,
    chaos: LinkFault,
}

/// The faults of `trefoil chaos` from one node to another.
#[derive(Clone, Copy, Default)]
pub(super) struct LinkFault {
    pub delay: Duration,
    pub is_cut: bool,
    /// Holds back both directions of the connections that the first node dials.
    pub blocks_dialled: bool,
    /// A connection stalls at the first read of more than [`PACKET_BYTES`].
    pub stalls_large: bool,
    pub mbit_per_s: Option<u16>,
    pub loss_percent: u8,
}

/// Bytes in transit.
struct Chunk {
    bytes: Vec<u8>,
    due: Instant,
    _room: OwnedSemaphorePermit,
}

impl Wan {
    /// Starts the proxies for nodes that are given by region and peer address.
    /// With `within_regions`, also starts proxies without a delay between the nodes of each region.
    pub fn start(nodes: &[(String, SocketAddr)], round_trip: Duration, within_regions: bool) -> io::Result<Wan> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let handle = runtime.handle().clone();
        let _entered = handle.enter();
        let mut wan = Wan { links: BTreeMap::new(), runtime: Some(runtime) };

        let mut listeners = Vec::new();
        for (from, (from_region, _)) in (1..).zip(nodes) {
            for (to, (to_region, target)) in (1..).zip(nodes) {
                if to == from || (to_region == from_region && !within_regions) {
                    continue;
                }
                let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                listener.set_nonblocking(true)?;
                let delay = if to_region == from_region { Duration::ZERO } else { round_trip / 2 };
                let link = Link {
                    from_region: from_region.clone(),
                    to_region: to_region.clone(),
                    target: *target,
                    proxy: listener.local_addr()?,
                    direction: Arc::new(Direction { delay, ..Direction::default() }),
                };
                wan.links.insert((from, to), link);
                listeners.push((from, to, TcpListener::from_std(listener)?));
            }
        }

        for (from, to, listener) in listeners {
            let forward = &wan.links[&(from, to)];
            let back = &wan.links[&(to, from)];
            handle.spawn(accept(listener, forward.target, forward.direction.clone(), back.direction.clone()));
        }

        Ok(wan)
    }

    /// The environment variable, name and value, that makes `node` use its proxies.
    pub fn routes(&self, node: u32) -> (String, String) {
        let own = self.links.range((node, 0)..=(node, u32::MAX));
        let routes: Vec<String> = own.map(|(_, link)| format!("{}={}", link.target, link.proxy)).collect();
        (ROUTES.to_owned(), routes.join(","))
    }

    /// The bytes delivered from one region to another since the start, without TCP/IP headers.
    pub fn bytes(&self, from: &str, to: &str) -> u64 {
        self.between(from, to).map(|direction| direction.delivered_bytes.load(Ordering::Relaxed)).sum()
    }

    /// Whether any traffic from one region to another is held back.
    pub fn is_cut(&self, from: &str, to: &str) -> bool {
        self.between(from, to).any(|direction| direction.faults.borrow().is_cut_by_wan)
    }

    /// Cuts a region off from all others, in both directions.
    pub fn cut(&self, region: &str) {
        for link in self.links.values().filter(|link| (link.from_region == region) != (link.to_region == region)) {
            link.direction.faults.send_modify(|faults| faults.is_cut_by_wan = true);
        }
    }

    /// Holds back the traffic from one node to another. Panics unless they are in different regions.
    pub fn cut_one_way(&self, from: u32, to: u32) {
        self.links[&(from, to)].direction.faults.send_modify(|faults| faults.is_cut_by_wan = true);
    }

    /// Ends all cuts.
    pub fn mend(&self) {
        for link in self.links.values() {
            link.direction.faults.send_modify(|faults| faults.is_cut_by_wan = false);
        }
    }

    /// Sets the faults of `trefoil chaos`.
    pub(super) fn disturb(&self, fault: impl Fn(u32, u32) -> LinkFault) {
        for ((from, to), Link { direction, .. }) in &self.links {
            direction.faults.send_modify(|faults| faults.chaos = fault(*from, *to));
        }
    }

    fn between(&self, from: &str, to: &str) -> impl Iterator<Item = &Direction> {
        let links = self.links.values().filter(move |link| link.from_region == from && link.to_region == to);
        links.map(|link| &*link.direction)
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        // A plain drop would block, which panics in an asynchronous caller.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Direction {
    fn fault(&self) -> LinkFault {
        self.faults.borrow().chaos
    }

    async fn until(&self, condition: impl FnMut(&Faults) -> bool) {
        // Fails only without a sender, and `self` holds it.
        let _ = self.faults.subscribe().wait_for(condition).await;
    }

    /// Waits until `length` bytes may pass on a connection that was opened in the direction `dialled`.
    async fn until_open(&self, dialled: &Direction, length: usize) {
        dialled.until(|faults| !faults.chaos.blocks_dialled).await;
        let is_large = length > PACKET_BYTES;
        self.until(|faults| !(faults.is_cut_by_wan || faults.chaos.is_cut || (is_large && faults.chaos.stalls_large)))
            .await;
    }

    /// Reserves bandwidth, which all connections share. Returns the time at which `length` bytes will have been
    /// transmitted.
    fn reserve(&self, length: usize, mbit_per_s: u16) -> Instant {
        let mut busy_until = self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = Instant::now() - THROTTLE_BURST;
        let start = busy_until.unwrap_or(earliest).max(earliest);
        let end = start + Duration::from_micros(8 * length as u64) / u32::from(mbit_per_s.max(1));
        *busy_until = Some(end);
        end
    }
}

impl LinkFault {
    fn read_bytes(self) -> usize {
        if self.mbit_per_s.is_some() { THROTTLED_READ_BYTES } else { READ_BYTES }
    }

    /// The extra delay of `length` bytes, with a retransmission if one of their packets is lost.
    fn draw_delay(self, length: usize) -> Duration {
        let is_lost = self.loss_percent > 0
            && (0..length.div_ceil(PACKET_BYTES)).any(|_| rand::random::<u32>() % 100 < u32::from(self.loss_percent));
        if is_lost { self.delay + RETRANSMISSION } else { self.delay }
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, forward: Arc<Direction>, back: Arc<Direction>) {
    loop {
        let Ok((dialler, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let forward = forward.clone();
        let back = back.clone();
        // On an error the connection is closed, which is all that the dialler needs to know.
        spawn(async move { relay(dialler, target, &forward, &back).await });
    }
}

async fn relay(dialler: TcpStream, target: SocketAddr, forward: &Direction, back: &Direction) -> io::Result<()> {
    dialler.set_nodelay(true)?;
    let (from_dialler, to_dialler) = dialler.into_split();
    let (requests, queued_requests) = mpsc::unbounded_channel();
    let mut receive_requests = pin!(receive(from_dialler, requests, forward));

    // The target never sees an attempt that was given up during a cut, so retries cannot pile up.
    tokio::select! {
        biased;
        () = forward.until_open(forward, 0) => {}
        () = &mut receive_requests => return Ok(()),
    }

    let target = TcpStream::connect(target).await?;
    target.set_nodelay(true)?;
    let (from_target, to_target) = target.into_split();
    let (responses, queued_responses) = mpsc::unbounded_channel();
    let delivered = async {
        tokio::join!(
            deliver(queued_requests, to_target, forward, forward),
            deliver(queued_responses, to_dialler, back, forward),
        );
    };
    // While large messages stall, nodes keep reconnecting. Connections that both have closed must not pile up.
    let abandoned = async {
        tokio::join!(receive_requests, receive(from_target, responses, back));
        forward.until(|faults| faults.chaos.stalls_large).await;
    };

    tokio::select! {
        biased;
        () = abandoned => {}
        () = delivered => {}
    }
    Ok(())
}

/// Queues the bytes of a socket, each with its time of arrival, until either end is closed.
async fn receive(mut socket: OwnedReadHalf, queue: mpsc::UnboundedSender<Chunk>, direction: &Direction) {
    let room = Arc::new(Semaphore::new(IN_TRANSIT_BYTES_MAX));
    let mut buffer = vec![0; READ_BYTES];
    while let Ok(length @ 1..) = socket.read(&mut buffer[..direction.fault().read_bytes()]).await {
        let Ok(permit) = room.clone().acquire_many_owned(length as u32).await else { return };
        let fault = direction.fault();
        if let Some(mbit_per_s) = fault.mbit_per_s {
            tokio::time::sleep_until(direction.reserve(length, mbit_per_s)).await;
        }

        let delay = direction.delay + fault.draw_delay(length);
        if queue.send(Chunk { bytes: buffer[..length].to_vec(), due: Instant::now() + delay, _room: permit }).is_err() {
            return;
        }
    }
}

/// Writes queued bytes when they are due. Dropping the socket passes the end of the stream on.
async fn deliver(
    mut queue: mpsc::UnboundedReceiver<Chunk>,
    mut socket: OwnedWriteHalf,
    direction: &Direction,
    dialled: &Direction,
) {
    while let Some(chunk) = queue.recv().await {
        // The timer rounds up to a millisecond, even for a time in the past.
        if chunk.due > Instant::now() {
            tokio::time::sleep_until(chunk.due).await;
        }

        direction.until_open(dialled, chunk.bytes.len()).await;
        direction.delivered_bytes.fetch_add(chunk.bytes.len() as u64, Ordering::Relaxed);
        if socket.write_all(&chunk.bytes).await.is_err() {
            return;
        }
    }
    direction.until_open(dialled, 0).await;
}
