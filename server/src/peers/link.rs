//! The stream from one lane of this node to one other node, for as long as the other is a member.
//!
//! A *standing* link is always kept connected. Any other link connects when an operation is queued, and disconnects
//! when it is idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use tokio::time::timeout;
use trefoil_cluster::coordinator::FailureReason;
use trefoil_cluster::liveness::LinkId;
use trefoil_cluster::liveness::probation::{Fault, LinkWatch, LossWatch};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;
use trefoil_model::pacing::backoff;
use trefoil_proto::v1;
use trefoil_proto::v1::peer_operation::Op;

use super::frames::{self, FrameReader};
use super::heartbeat::{Heartbeats, in_step, padding};
use super::parts::Reassembly;
use super::queue::{Outbox, Outgoing, Refused, is_last};
use super::{Peers, epoch_from_proto, level, serve};
use crate::clock;
use crate::net::dial;
use crate::net::segments::SegmentCounter;

/// The timeout for the other side's hello, from the moment of connecting.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a large heartbeat to reach a suspect peer and be echoed.
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);

/// An echo that takes more microseconds than this shows a backlog in the socket or the network.
const BACKLOG_ECHO_US: u64 = 700_000;

/// The shortest and the longest pause between attempts to connect. The pause doubles after each attempt.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How often each side sends a heartbeat.
pub(super) const PING_INTERVAL: Duration = Duration::from_micros(trefoil_cluster::liveness::HEARTBEAT_US);

/// How often a link checks whether its peer is still there. [`LinkWatch`] treats a gap of 250 ms between checks as a
/// pause of this node.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A link that is not standing disconnects after this many heartbeats without an operation: a minute.
const IDLE_PINGS_MAX: u32 = 120;

/// The link from one lane to one peer.
pub struct Link {
    /// The peer.
    pub node: NodeId,
    /// The address to dial, unless the peer has announced another.
    address: String,
    open: Mutex<Option<Open>>,
    /// Operations that were sent on the present connection and not replied to.
    in_flight: AtomicI64,
    is_standing: AtomicBool,
    was_dialled: AtomicBool,
    /// Notified when a disconnected link may have a reason to connect: an operation is queued, or it has become
    /// standing.
    wanted: Notify,
}

/// The present connection, or the queue for the next one.
#[derive(Default)]
struct Open {
    outbox: Arc<Outbox>,
    /// `None` until the handshake is complete.
    heartbeats: Option<Arc<Heartbeats>>,
    idle_pings: u32,
    /// The peer's incarnation, from its handshake.
    incarnation: u64,
    /// Whether the peer has opened all its standing links to this node.
    is_mutual: bool,
}

/// The receiving side of an established connection.
struct Receiving {
    id: LinkId,
    /// The peer's highest supported level, from its handshake.
    level_max: u32,
    incarnation: u64,
    outbox: Arc<Outbox>,
    heartbeats: Arc<Heartbeats>,
    replies: FrameReader,
    /// Valid for as long as `replies` exists.
    segments: SegmentCounter,
}

/// The lane's handlers for the events of a link.
pub trait LinkEvents: Send + Sync + 'static {
    /// Handles replies from the peer.
    fn replies(&self, peer: NodeId, replies: Vec<v1::PeerReply>);

    /// Handles a broken link. The outcome of every operation in flight on it is unknown.
    fn lost(&self, peer: NodeId);

    /// This node's current handshake message.
    fn hello(&self) -> v1::Hello;

    /// The metadata in force. Without it, the peer is treated as part of this node's region.
    fn metadata(&self) -> Option<Arc<ClusterState>> {
        None
    }
}

impl Link {
    /// A link that is not connected yet.
    pub fn new(node: NodeId, address: String) -> Link {
        let in_flight = AtomicI64::new(0);
        let is_standing = AtomicBool::new(true);
        let was_dialled = AtomicBool::new(false);
        let wanted = Notify::new();
        Link { node, address, open: Mutex::new(None), in_flight, is_standing, was_dialled, wanted }
    }

    /// Sets whether the link stays connected while it is idle.
    pub(crate) fn set_standing(&self, is_standing: bool) {
        if self.is_standing.swap(is_standing, Ordering::Relaxed) != is_standing {
            self.wanted.notify_one();
        }
    }

    /// Whether the link is connected.
    pub(crate) fn is_open(&self) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.heartbeats.is_some())
    }

    /// Whether the link stays connected while it is idle.
    pub(crate) fn is_standing(&self) -> bool {
        self.is_standing.load(Ordering::Relaxed)
    }

    /// Whether the first attempt to connect has ended, with either result.
    pub(crate) fn was_dialled(&self) -> bool {
        self.was_dialled.load(Ordering::Acquire)
    }

    /// Whether the link is connected to this incarnation of the peer.
    pub(crate) fn reaches(&self, incarnation: u64) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.incarnation == incarnation)
    }

    /// Whether the link is connected, and so are all the peer's standing links to this node.
    pub(crate) fn is_mutual(&self) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.is_mutual)
    }

    /// Follows what a heartbeat says about the peer's start or stop.
    fn follow_peer(&self, peers: &Peers, ping: &v1::Ping) {
        let mut open = self.open.lock();
        let Some(open) = open.as_mut() else { return };
        open.is_mutual = ping.linked == Some(true);
        peers.set_draining(self.node, open.incarnation, ping.draining);
        if ping.closing {
            open.outbox.end();
        }
    }

    /// Empties the queue of a connection that could not be made, and returns refusals for its forwarded requests. These
    /// certainly had no effect, so even an increment or a conditional write may be sent to another replica.
    fn refuse_unsent(&self) -> Vec<v1::PeerReply> {
        let unsent = self.open.lock().as_ref().map(|open| open.outbox.take_unsent()).unwrap_or_default();
        let refuse = |operation: v1::PeerOperation| {
            let text = format!("node {} cannot be reached", self.node.0);
            let error = v1::Error::new(tonic::Code::Unavailable, text, v1::Outcome::NotApplied);
            let answer = v1::PipeAnswer { id: 0, result: Some(v1::pipe_answer::Result::Error(Box::new(error))) };
            v1::PeerReply {
                id: operation.id,
                result: Some(v1::peer_reply::Result::Answer(Box::new(answer))),
                trace: None,
            }
        };
        unsent.into_iter().filter(|it| matches!(it.op, Some(Op::Forward(_) | Op::Serial(_)))).map(refuse).collect()
    }

    /// Counts a heartbeat, and disconnects the link if it has been idle for long enough. Returns whether it did.
    fn close_if_idle(&self) -> bool {
        let mut open = self.open.lock();
        let is_needed = self.is_standing() || self.in_flight() > 0;
        let idle = open.take_if(|open| {
            open.idle_pings = if is_needed { 0 } else { open.idle_pings + 1 };
            open.idle_pings > IDLE_PINGS_MAX
        });
        idle.map(|open| open.outbox.close()).is_some()
    }

    /// Queues an operation for the peer.
    pub fn send(&self, operation: v1::PeerOperation) -> Result<(), FailureReason> {
        let mut open = self.open.lock();
        if open.is_none() && !self.is_standing() {
            *open = Some(Open::default());
            self.wanted.notify_one();
        }

        let open = open.as_mut().ok_or(FailureReason::Disconnected)?;
        open.idle_pings = 0;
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

    /// Discards the queue. Returns whether there was one.
    pub(crate) fn close(&self) -> bool {
        let mut open = self.open.lock();
        self.in_flight.store(0, Ordering::Relaxed);
        open.take().map(|open| open.outbox.close()).is_some()
    }

    /// Updates how messages are counted and compressed, from the metadata and the setting.
    fn locate(&self, peers: &Peers, events: &dyn LinkEvents) {
        let setting = *peers.compression.lock();
        if let (Some(state), Some(open)) = (events.metadata(), &*self.open.lock()) {
            open.outbox.locate(&state, peers.own, self.node, setting);
        }
    }

    /// Sends a report with the next message, replacing any that still waits. Returns whether there is a connection.
    pub fn report(&self, report: Bytes) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.outbox.report(report))
    }

    /// Sends a heartbeat with this node's epoch.
    pub fn ping(&self, epoch: Option<v1::Epoch>) {
        if let Some(Open { outbox, heartbeats: Some(heartbeats), .. }) = &*self.open.lock() {
            outbox.ping(heartbeats.beat(epoch));
        }
    }
}

/// Keeps `link` connected until the task is dropped.
pub async fn run_link(link: Arc<Link>, peers: Arc<Peers>, events: Arc<dyn LinkEvents>) {
    let mut pause = BACKOFF.0;
    loop {
        while !link.is_standing() && link.open.lock().is_none() {
            link.wanted.notified().await;
        }

        let connected = connect(&link, &peers, events.as_ref()).await;
        link.was_dialled.store(true, Ordering::Release);
        match connected {
            Ok(receiving) => {
                pause = BACKOFF.0;
                tracing::info!(peer = link.node.0, "peer connection established");
                let Receiving { id, incarnation, .. } = receiving;
                let Err(reason) = receive(&link, &peers, events.as_ref(), receiving).await else {
                    peers.disconnected(link.node, id, "no node of its region hears it".to_owned());
                    continue;
                };

                tracing::warn!(peer = link.node.0, reason, "peer connection lost");
                link.close();
                peers.health.probation().lost(link.node, incarnation);
                peers.disconnected(link.node, id, reason);
                events.lost(link.node);
            }
            Err(reason) => {
                tracing::debug!(peer = link.node.0, reason, "cannot connect to a peer");
                peers.refused(link.node, reason);
                let refusals = link.refuse_unsent();
                if link.close() {
                    events.replies(link.node, refusals);
                    events.lost(link.node);
                }
            }
        }

        tokio::time::sleep(pause).await;
        pause = backoff(pause, 1, BACKOFF.1);
    }
}

async fn connect(link: &Link, peers: &Peers, events: &dyn LinkEvents) -> Result<Receiving, String> {
    let address = peers.addresses().of(link.node).map_or_else(|| link.address.clone(), |newest| newest.peer_address);
    let uri = dial::endpoint(&address)?.uri().clone();
    let connected = dial::connect(peers.transport(), uri, Some(link.node)).await;
    let (stream, segments) = connected.map_err(|error| with_causes(&*error))?;
    let (mut replies, writer) = frames::split(stream);

    link.locate(peers, events);
    let queued = link.open.lock().as_ref().map(|queued| queued.outbox.clone());
    let outbox = queued.clone().unwrap_or_default();
    let hello = v1::Hello { target_id: link.node.0, address: peers.addresses().own_message(), ..events.hello() };
    let hello = v1::PeerMessage {
        hello: Some(hello),
        accepts_reply_parts: true,
        accepts_packed_frames: true,
        ..v1::PeerMessage::default()
    };

    let mut outgoing = Outgoing::new(hello, outbox.clone());
    replies.spawn_writer(async move { writer.send(&mut outgoing).await });
    let first =
        timeout(HANDSHAKE_TIMEOUT, replies.first()).await.map_err(|_| "the handshake timed out".to_owned())??;
    if !first.refusal.is_empty() {
        return Err(first.refusal);
    }

    let hello = first.hello.ok_or("the peer's first message is not a handshake")?;
    serve::check_hello(&hello, &events.hello())?;
    if hello.node_id != link.node.0 {
        return Err(format!("{address} is node {}, not {}", hello.node_id, link.node.0));
    }

    peers.addresses().learn_from(link.node, hello.address);
    peers.health.probation().record_handshake(link.node, hello.incarnation, clock::now());
    if first.accepts_packed_frames {
        outbox.allow_packed_frames();
    }

    // The proof is skipped if operations were queued, because they are already on their way.
    let heartbeats = Arc::new(Heartbeats::new());
    let needs_proof = queued.is_none() && peers.health.probation().needs_proof(link.node);
    if needs_proof && !carries_large_messages(&outbox, &heartbeats, &mut replies).await? {
        outbox.close();
        peers.health.probation().failed(link.node, hello.incarnation, Fault::Unproven, clock::now());
        peers.health.probe(link.node);
        return Err(Fault::Unproven.cause().to_owned());
    }

    let open = Open {
        outbox: outbox.clone(),
        heartbeats: Some(heartbeats.clone()),
        incarnation: hello.incarnation,
        ..Open::default()
    };
    // Another queue exists only if the link ceased to be standing during the handshake.
    if link.open.lock().replace(open).is_some_and(|queued| !Arc::ptr_eq(&queued.outbox, &outbox)) {
        return Err("operations were queued during the handshake".to_owned());
    }

    let id = peers.connected(link.node);
    if let Some(epoch) = hello.epoch {
        peers.observe_epoch(link.node, epoch_from_proto(&epoch));
    }
    Ok(Receiving {
        id,
        level_max: hello.level_max,
        incarnation: hello.incarnation,
        outbox,
        heartbeats,
        replies,
        segments,
    })
}

/// The text of an error, followed by its causes.
fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// Sends a large heartbeat on a new link, and returns whether it is echoed in time.
async fn carries_large_messages(
    outbox: &Outbox,
    heartbeats: &Heartbeats,
    replies: &mut FrameReader,
) -> Result<bool, String> {
    outbox.ping(v1::Ping { padding: padding(), ..heartbeats.beat(None) });
    let echoed = async {
        loop {
            let message = replies.message().await?.ok_or("the peer closed the stream")?;
            if message.ping.is_some_and(|ping| ping.echo_us.is_some()) {
                return Ok(true);
            }
        }
    };
    timeout(PROOF_TIMEOUT, echoed).await.unwrap_or(Ok(false))
}

/// Passes on messages until the link is closed as idle, or fails.
async fn receive(
    link: &Link,
    peers: &Peers,
    events: &dyn LinkEvents,
    Receiving { id, level_max, incarnation, outbox, heartbeats, mut replies, segments }: Receiving,
) -> Result<(), String> {
    let mut looks = in_step(CHECK_INTERVAL);
    let mut pings = in_step(PING_INTERVAL);
    let mut large_reply = Reassembly::default();
    let mut stalls = LinkWatch::default();
    let mut losses = LossWatch::default();
    let mut probed = peers.health.last_probe(link.node);
    let blame = |fault: Fault| peers.health.probation().failed(link.node, incarnation, fault, clock::now());
    let check = || peers.fault(link.node, id).inspect(|_| blame(Fault::TimedOut)).map_or(Ok(()), Err);

    link.locate(peers, events);
    link.ping(events.hello().epoch);
    loop {
        let message = tokio::select! {
            // Messages are the most frequent event, so they are polled first. Even a busy link pauses between its
            // reads.
            biased;
            message = replies.message() => message,
            _ = pings.tick() => {
                let ours = events.hello();
                level::check(link.node.0, level_max, ours.level)?;
                if link.close_if_idle() {
                    return Ok(());
                }
                link.locate(peers, events);
                if let Some(counts) = segments.read()
                    && let Some(fault) = losses.look(counts)
                {
                    blame(fault);
                }

                let wanted = peers.health.last_probe(link.node);
                let padding = if std::mem::replace(&mut probed, wanted) == wanted { Bytes::new() } else { padding() };
                let health = Some(peers.health.report_for(link.node, true));
                outbox.ping(v1::Ping { health, padding, ..heartbeats.beat(ours.epoch) });
                continue;
            }
            _ = looks.tick() => {
                if replies.take_progress() {
                    peers.heard(link.node, id);
                }
                if let Some(fault) = stalls.look(clock::now()) {
                    blame(fault);
                }
                check()?;
                continue;
            }
        };

        let mut message = message?.ok_or("the peer closed the stream")?;
        peers.heard(link.node, id);
        if let Some(part) = message.reply_part {
            message.replies.extend(add_reply_part(&mut large_reply, part)?);
        }

        if let Some(ping) = message.ping {
            link.follow_peer(peers, &ping);
            peers.heard_clock(link.node, &ping);
            peers.heard_neighbours(link.node, ping.neighbours.as_ref());
            peers.heartbeat(link.node, id, heartbeats.heard(&ping));

            let unechoed_us = heartbeats.unechoed_us();
            stalls.heartbeat(unechoed_us, ping.receiving);
            if (outbox.stayed_busy() || unechoed_us > BACKLOG_ECHO_US) && ping.receiving {
                peers.health.backlogs.lock().observed(link.node, clock::now());
            }

            if let Some(report) = &ping.health {
                peers.health.reported(link.node, report);
            }
            if let Some(epoch) = ping.epoch {
                peers.observe_epoch(link.node, epoch_from_proto(&epoch));
            }
            if let Some(theirs) = ping.state_hash {
                peers.agreement().compare(link.node, theirs);
            }

            // Each link is judged by itself: the peer's other links may be healthy.
            check()?;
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
