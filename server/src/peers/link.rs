//! The stream from one lane of this node to one other node, kept up for as long as the other is a member.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::Channel;
use trefoil::coordinator::FailureReason;
use trefoil::liveness::LinkId;
use trefoil::metadata::ClusterState;
use trefoil::model::NodeId;
use trefoil_proto::convert::batch;
use trefoil_proto::v1;
use trefoil_proto::v1::peer_client::PeerClient as Stub;

use super::heartbeat::{Heartbeats, in_step};
use super::parts::Reassembly;
use super::queue::{Outbox, Outgoing, Refused, is_last};
use super::wan::WanSender;
use super::{Peers, epoch_from_proto, level, rpc, serve};
use crate::net::dial;

/// Time from the call to the other side's hello.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits between attempts to connect, doubling from the first to the last.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How often each side says that it is there.
pub(super) const PING_INTERVAL: Duration = Duration::from_micros(trefoil::liveness::HEARTBEAT_US);

/// How often it is looked whether the peer is still there.
const LOOK: Duration = Duration::from_millis(100);

/// One lane's way to one peer.
pub struct Link {
    /// The peer.
    pub node: NodeId,
    /// Dialled unless the peer has announced another.
    address: String,
    open: Mutex<Option<Open>>,
    /// Operations that were sent on the present connection and not replied to.
    in_flight: AtomicI64,
}

/// The present connection.
struct Open {
    outbox: Arc<Outbox>,
    heartbeats: Arc<Heartbeats>,
}

/// A connection that was made, as it is received from.
struct Receiving {
    id: LinkId,
    /// As in the peer's handshake.
    level_max: u32,
    heartbeats: Arc<Heartbeats>,
    replies: Streaming<v1::PeerMessage>,
}

/// What a lane does with what comes over a link.
pub trait LinkEvents: Send + Sync + 'static {
    /// Replies of the peer.
    fn replies(&self, peer: NodeId, replies: Vec<v1::PeerReply>);

    /// The link broke: the outcome of everything under way on it is unknown.
    fn lost(&self, peer: NodeId);

    /// This node as it greets others now.
    fn hello(&self) -> v1::Hello;

    /// The metadata in force. Without it, the peer is treated as part of this node's region.
    fn metadata(&self) -> Option<Arc<ClusterState>> {
        None
    }
}

impl Link {
    /// A link that is not connected yet.
    pub fn new(node: NodeId, address: String) -> Link {
        Link { node, address, open: Mutex::new(None), in_flight: AtomicI64::new(0) }
    }

    /// Queues an operation for the peer.
    pub fn send(&self, operation: v1::PeerOperation) -> Result<(), FailureReason> {
        let open = self.open.lock();
        let open = open.as_ref().ok_or(FailureReason::Disconnected)?;
        open.outbox.operation(operation).map_err(|refused| match refused {
            Refused::Full => FailureReason::Overloaded,
            Refused::TooLarge => FailureReason::Malformed,
            Refused::Closed => FailureReason::Disconnected,
        })?;
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Operations that were sent and not replied to.
    pub fn in_flight(&self) -> u64 {
        u64::try_from(self.in_flight.load(Ordering::Relaxed)).unwrap_or(0)
    }

    /// What is queued is not sent any more: nobody waits for it.
    fn close(&self) {
        if let Some(open) = self.open.lock().take() {
            open.outbox.close();
        }
        self.in_flight.store(0, Ordering::Relaxed);
    }

    /// Follows the metadata in how messages are sent to another region.
    fn update_wan(&self, own: NodeId, events: &dyn LinkEvents) {
        let wan = events.metadata().and_then(|state| WanSender::between(&state, own, self.node));
        if let Some(open) = &*self.open.lock() {
            open.outbox.set_wan(wan);
        }
    }

    /// Sends a report with the next message, in the place of one that still waits; whether there is a connection.
    pub fn report(&self, report: Bytes) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.outbox.report(report))
    }

    /// Says that this node is there, and its epoch.
    pub fn ping(&self, epoch: Option<v1::Epoch>) {
        if let Some(open) = &*self.open.lock() {
            open.outbox.ping(open.heartbeats.beat(epoch));
        }
    }
}

/// Keeps `link` connected until the task is dropped.
pub async fn run_link(link: Arc<Link>, peers: Arc<Peers>, events: Arc<dyn LinkEvents>) {
    let mut backoff = BACKOFF.0;
    loop {
        match connect(&link, &peers, events.as_ref()).await {
            Ok(receiving) => {
                backoff = BACKOFF.0;
                tracing::info!(peer = link.node.0, "peer connection established");
                let id = receiving.id;
                let reason = receive(&link, &peers, events.as_ref(), receiving).await;
                tracing::warn!(peer = link.node.0, reason, "peer connection lost");
                link.close();
                peers.disconnected(link.node, id, reason);
                events.lost(link.node);
            }
            Err(reason) => {
                tracing::debug!(peer = link.node.0, reason, "cannot connect to a peer");
                peers.refused(link.node, reason);
            }
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF.1);
    }
}

async fn connect(link: &Link, peers: &Peers, events: &dyn LinkEvents) -> Result<Receiving, String> {
    let address = peers.addresses().of(link.node).map_or_else(|| link.address.clone(), |newest| newest.peer_address);
    let (endpoint, connector) = (dial::endpoint(&address)?, dial::connector(peers.transport(), Some(link.node)));
    let channel: Channel = endpoint.connect_with_connector(connector).await.map_err(|error| chain(&error))?;
    let outbox = Arc::new(Outbox::default());
    let hello = v1::Hello { target_id: link.node.0, address: peers.addresses().own_message(), ..events.hello() };
    let hello = v1::PeerMessage { hello: Some(hello), accepts_reply_parts: true, ..v1::PeerMessage::default() };
    let outgoing = Outgoing::new(hello, outbox.clone());
    let greeted = timeout(HANDSHAKE_TIMEOUT, async {
        let mut stub = rpc::stub(Stub::new(channel));
        let mut replies = stub.link(outgoing).await?.into_inner();
        let first = replies.message().await?;
        Ok::<_, tonic::Status>((replies, first))
    });
    let (replies, first) = match greeted.await {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(status)) => return Err(status.message().to_owned()),
        Err(_) => return Err("the handshake timed out".to_owned()),
    };
    let hello = first.and_then(|message| message.hello).ok_or("the peer's first message is not a handshake")?;
    serve::check_hello(&hello, &events.hello())?;
    if hello.node_id != link.node.0 {
        return Err(format!("{address} is node {}, not {}", hello.node_id, link.node.0));
    }
    peers.addresses().learn_from(link.node, hello.address);
    let heartbeats = Arc::new(Heartbeats::new());
    *link.open.lock() = Some(Open { outbox, heartbeats: heartbeats.clone() });
    let id = peers.connected(link.node);
    if let Some(epoch) = hello.epoch {
        peers.told(link.node, epoch_from_proto(&epoch));
    }
    Ok(Receiving { id, level_max: hello.level_max, heartbeats, replies })
}

/// Hands on what comes until the stream ends, and says why it did.
async fn receive(
    link: &Link,
    peers: &Peers,
    events: &dyn LinkEvents,
    Receiving { id, level_max, heartbeats, mut replies }: Receiving,
) -> String {
    let (mut looks, mut pings) = (in_step(LOOK), in_step(PING_INTERVAL));
    let mut large_reply = Reassembly::default();
    link.update_wan(peers.own, events);
    link.ping(events.hello().epoch);
    loop {
        let message = tokio::select! {
            // What comes all the time is looked at first; there is always a moment when nothing more has come.
            biased;
            message = replies.message() => message,
            _ = pings.tick() => {
                let ours = events.hello();
                if let Err(fault) = level::check(link.node.0, level_max, ours.level) {
                    return fault;
                }
                link.update_wan(peers.own, events);
                link.ping(ours.epoch);
                continue;
            }
            _ = looks.tick() => match peers.fault(link.node, id) {
                Some(fault) => return fault,
                None => continue,
            },
        };
        let mut message = match message.map(|message| message.map(batch::decompress)) {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(fault))) => return fault,
            Ok(None) => return "the peer closed the stream".to_owned(),
            Err(status) => return status.message().to_owned(),
        };
        peers.heard(link.node, id);
        if let Some(part) = message.reply_part {
            match add_reply_part(&mut large_reply, part) {
                Ok(reply) => message.replies.extend(reply),
                Err(fault) => return fault,
            }
        }
        if let Some(ping) = message.ping {
            peers.heard_clock(link.node, &ping);
            peers.heartbeat(link.node, id, heartbeats.heard(&ping));
            if let Some(epoch) = ping.epoch {
                peers.told(link.node, epoch_from_proto(&epoch));
            }
            if let Some(theirs) = ping.state_hash {
                peers.agreement().compare(link.node, theirs);
            }
            // Each link is judged by itself: the peer's other links may be healthy.
            if let Some(fault) = peers.fault(link.node, id) {
                return fault;
            }
        }
        if !message.replies.is_empty() {
            let ended = message.replies.iter().filter(|reply| is_last(reply)).count();
            link.in_flight.fetch_sub(ended as i64, Ordering::Relaxed);
            events.replies(link.node, message.replies);
        }
    }
}

/// Adds a part of a reply that exceeds one message; returns the reply once it is complete.
fn add_reply_part(reply: &mut Reassembly, part: v1::MessagePart) -> Result<Option<v1::PeerReply>, String> {
    let decode = |bytes| v1::PeerReply::decode(bytes).map_err(|error| format!("a reply is malformed: {error}"));
    reply.add(part)?.map(decode).transpose()
}

/// An error with its causes, since tonic's own text is "transport error".
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
