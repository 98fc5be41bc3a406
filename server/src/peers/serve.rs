//! Serves the links and calls that other nodes open to this one.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use trefoil_meta::metadata::{ClusterState, Epoch, Level};
use trefoil_model::{Instant, NodeId};
use trefoil_proto::v1;
use trefoil_proto::v1::peer_server::Peer;
use uuid::Uuid;

use super::compression::LinkCompression;
use super::frames::{self, FrameReader};
use super::heartbeat::{Heartbeats, in_step, padding};
use super::queue::{Outbox, OutgoingReplies, ReplyQueue};
use super::turns::Turns;
use super::wan::count_call;
use super::{PROTOCOL_MAX, PROTOCOL_MIN, epoch_from_proto, expulsion, level, link, target};
use crate::clock;
use crate::net::connections::Io;
use crate::net::remote::Remote;
use crate::runtime::eager;

/// How long a stopping node waits for a peer to end its link.
const CLOSE_PATIENCE: Duration = Duration::from_secs(2);

/// How long the open links of a node that a plan has retired are served, so that it can finish its clients' requests.
const RETIREMENT_GRACE: Duration = Duration::from_secs(15);

/// The node's handlers for the requests of peers, and the information that it gives them.
#[tonic::async_trait]
pub trait PeerEvents: Send + Sync + 'static {
    /// Handles the operations of `peer` that came in one message. Their replies go to `replies`. It must not block.
    fn operations(&self, peer: NodeId, operations: Vec<v1::PeerOperation>, replies: &ReplyQueue);

    /// Records that `peer` has applied the metadata up to `epoch`.
    fn observe_epoch(&self, peer: NodeId, epoch: Epoch);

    /// Handles a replication report, which says which mutations `peer` has.
    fn reported(&self, peer: NodeId, report: Bytes);

    /// Answers a unary call.
    async fn call(&self, kind: v1::CallKind, from: NodeId, body: Bytes) -> Result<Bytes, Status>;

    /// This node's current handshake message. Fails while the node does not serve yet.
    fn hello(&self) -> Result<v1::Hello, Status>;

    /// The hash of this node's metadata, for its heartbeats.
    fn state_hash(&self) -> Option<v1::StateHash> {
        None
    }

    /// This node's view of its region, for its heartbeats.
    fn neighbours(&self) -> Option<v1::Neighbours> {
        None
    }

    /// Whether this node sees `peer` alive, and has opened all its standing links to this incarnation of it.
    fn is_linked_to(&self, _peer: NodeId, _incarnation: u64) -> Option<bool> {
        None
    }

    /// This node's health report about itself and `peer`, for its heartbeats.
    fn health_report(&self, _peer: NodeId) -> Option<v1::HealthReport> {
        None
    }

    /// Handles the health report in a heartbeat of `peer`.
    fn health_reported(&self, _peer: NodeId, _report: &v1::HealthReport) {}

    /// Which links this node compresses.
    fn link_compression(&self) -> LinkCompression {
        LinkCompression::default()
    }

    /// Whether this node has begun to stop.
    fn is_draining(&self) -> bool {
        false
    }

    /// The cluster that this node belongs to. The node answers calls long before it serves, and must know its cluster
    /// from the first call on.
    fn cluster(&self) -> Option<Uuid>;

    /// The cluster level, as far as this node knows.
    fn level(&self) -> Level {
        Level::ONE
    }

    /// The metadata, once this node has any. Without it, peers are treated as part of this node's region.
    fn metadata(&self) -> Option<Arc<ClusterState>> {
        None
    }

    /// This node's ID, from the moment that it knows it.
    fn node(&self) -> Option<NodeId> {
        self.hello().ok().map(|hello| NodeId(hello.node_id))
    }

    /// Records the addresses that the member `peer` has announced as its own.
    fn announced(&self, _peer: NodeId, _address: v1::NodeAddress) {}

    /// This node's addresses, for the handshake of a link.
    fn announcement(&self) -> Option<v1::NodeAddress> {
        None
    }

    /// Whether `node` is a member of the cluster, as far as this node knows.
    fn is_member(&self, node: NodeId) -> bool;
}

/// Serves the links of peers, and the gRPC service `Peer`.
pub struct PeerService<E> {
    events: Arc<E>,
    stop: watch::Receiver<bool>,
    /// Has a receiver for each link, until its last reply is sent.
    links: watch::Sender<()>,
}

impl<E: PeerEvents> PeerService<E> {
    /// Serves peers with `events` until `stop` turns true. Each link then ends after its last reply.
    pub fn new(events: Arc<E>, stop: watch::Receiver<bool>) -> PeerService<E> {
        PeerService { events, stop, links: watch::Sender::default() }
    }

    /// Counts the open links as receivers of `links`.
    pub(crate) fn counted_by(self, links: watch::Sender<()>) -> PeerService<E> {
        PeerService { links, ..self }
    }

    /// Serves a connection that carries a link as frames, until it ends.
    pub(crate) async fn serve_frames(self: Arc<Self>, remote: Remote, connection: impl Io + 'static) {
        let (mut reader, writer) = frames::split(Box::new(connection));
        let first = timeout(link::HANDSHAKE_TIMEOUT, reader.first()).await;
        let first = match first.unwrap_or_else(|_| Err("the handshake timed out".to_owned())) {
            Ok(first) => first,
            Err(reason) => {
                tracing::debug!(reason, "closing a connection that has sent no handshake");
                return;
            }
        };

        let accepts_packed_frames = first.accepts_packed_frames;
        match self.accept(&remote, first) {
            Ok((theirs, replies, mut outgoing)) => {
                if accepts_packed_frames {
                    replies.0.allow_packed_frames();
                }

                let counted = self.links.subscribe();
                reader.spawn_writer(async move {
                    writer.send(outgoing.messages()).await;
                    drop(counted);
                });

                // Replies that are ready at once are written by this task, after all the messages that have arrived.
                let serving = serve_operations(self.events.clone(), theirs, &mut reader, replies, self.stop.clone());
                eager::gathering(serving).await;
                reader.linger().await;
            }
            Err(status) => {
                let refusal = v1::PeerMessage { refusal: status.message().to_owned(), ..v1::PeerMessage::default() };
                let (replies, mut outgoing) = ReplyQueue::open(refusal);
                replies.0.end();
                reader.spawn_writer(async move { writer.send(outgoing.messages()).await });
                reader.linger().await;
            }
        }
    }

    /// Checks the first message of a link. Returns the peer's handshake, and the queue of replies with its stream.
    fn accept(
        &self,
        remote: &Remote,
        first: v1::PeerMessage,
    ) -> Result<(v1::Hello, ReplyQueue, OutgoingReplies), Status> {
        let mut theirs =
            first.hello.ok_or_else(|| Status::invalid_argument("the first message of a link must be a handshake"))?;
        remote.check_claim(theirs.node_id)?;
        let ours = v1::Hello { address: self.events.announcement(), ..self.events.hello()? };
        target::check_target(theirs.target_id, Some(NodeId(ours.node_id)))?;
        check_hello(&theirs, &ours).map_err(Status::failed_precondition)?;
        check_not_expelled(&*self.events, &theirs)?;
        if !self.events.is_member(NodeId(theirs.node_id)) {
            let text =
                format!("node {} is not a member of the cluster according to node {}", theirs.node_id, ours.node_id);
            return Err(Status::failed_precondition(text));
        }

        if let Some(address) = theirs.address.take() {
            self.events.announced(NodeId(theirs.node_id), address);
        }

        let hello = v1::PeerMessage { hello: Some(ours), accepts_packed_frames: true, ..v1::PeerMessage::default() };
        let (replies, outgoing) = ReplyQueue::open(hello);
        Ok((theirs, replies, outgoing))
    }
}

#[tonic::async_trait]
impl<E: PeerEvents> Peer for PeerService<E> {
    async fn call(&self, request: Request<v1::CallRequest>) -> Result<Response<v1::CallResponse>, Status> {
        Remote::of(&request).check_claim(request.get_ref().node_id)?;
        let request = request.into_inner();
        let kind =
            v1::CallKind::try_from(request.kind).ok().filter(|kind| *kind != v1::CallKind::Unspecified).ok_or_else(
                || Status::unimplemented(format!("this build does not support request kind {}", request.kind)),
            )?;

        // A caller that has not been bootstrapped sends no cluster ID, and is not foreign.
        let is_foreign = |ours: Uuid| !request.cluster_id.is_empty() && request.cluster_id != ours.as_bytes()[..];
        if self.events.cluster().is_some_and(is_foreign) {
            let refusal = Status::failed_precondition("the request comes from a node of another cluster");
            return Err(target::misdirected(refusal));
        }

        let own = self.events.node();
        target::check_target(request.target_id, own)?;
        level::check(request.node_id, request.level_max, self.events.level().0).map_err(Status::failed_precondition)?;
        let caller = NodeId(request.node_id);
        let is_of_this_cluster = self.events.cluster().is_some_and(|ours| request.cluster_id == ours.as_bytes()[..]);
        // This also applies to a caller that names no cluster, so that the certificate of a removed node is useless.
        if let Some(state) = self.events.metadata() {
            expulsion::check(&state, caller, request.generation)?;
        }

        if is_of_this_cluster && self.events.is_member(caller) {
            if let Some(address) = request.address {
                self.events.announced(caller, address);
            }
        } else if kind == v1::CallKind::Addresses {
            return Err(Status::failed_precondition("only members of the same cluster exchange addresses"));
        }

        let body = self.events.call(kind, caller, request.body).await?;
        if let Some((state, own)) = self.events.metadata().zip(own) {
            count_call(&state, own, caller, &body);
        }

        Ok(Response::new(v1::CallResponse { body, node_id: own.map_or(0, |own| own.0) }))
    }
}

/// Serves one peer's operations until its stream ends. A stopping node asks the peer to end the stream, because
/// operations that are in flight when this side ends it have an unknown outcome.
async fn serve_operations<E: PeerEvents>(
    events: Arc<E>,
    theirs: v1::Hello,
    messages: &mut FrameReader,
    replies: ReplyQueue,
    mut stop: watch::Receiver<bool>,
) {
    let peer = NodeId(theirs.node_id);
    let outbox = &replies.0;
    let heartbeats = Heartbeats::new();
    let beat = |closing: bool, receiving: bool, padding: Bytes| {
        if let Some(ping) = heartbeat(&*events, &theirs, &heartbeats) {
            outbox.ping(v1::Ping { closing, receiving, padding, ..ping });
        }
    };
    let locate = || {
        if let Some((state, own)) = events.metadata().zip(events.node()) {
            outbox.locate(&state, own, peer, events.link_compression());
        }
    };

    locate();
    let mut pings = in_step(link::PING_INTERVAL);
    let mut turns = Turns::new();
    let mut closes_at = None::<Instant>;
    let mut grace_ends = None;
    let mut stopped = pin!(async { stop.wait_for(|stop| *stop).await.map(drop) });

    loop {
        tokio::select! {
            // Messages are the most frequent event, so they are polled first. Even a busy link pauses between its
            // reads.
            biased;
            message = next_message(messages, outbox) => match message {
                Ok(Some(message)) => {
                    if let Some(ping) = message.ping {
                        let is_first = !heartbeats.has_heard();
                        heartbeats.heard(&ping);
                        // Probes and the first heartbeat are answered at once. A starting node should learn soon
                        // whether its clock is right.
                        if !ping.padding.is_empty() {
                            beat(closes_at.is_some(), false, padding());
                        } else if is_first {
                            beat(closes_at.is_some(), false, Bytes::new());
                        }

                        if let Some(report) = &ping.health {
                            events.health_reported(peer, report);
                        }
                        if let Some(epoch) = ping.epoch {
                            events.observe_epoch(peer, epoch_from_proto(&epoch));
                        }
                    }

                    if !message.report.is_empty() {
                        events.reported(peer, message.report);
                    }

                    outbox.opened(message.operations.len());
                    turns.serve(message.operations, |operations| events.operations(peer, operations, &replies)).await;
                }
                Ok(None) => return outbox.end(),
                Err(reason) => {
                    tracing::debug!(peer = peer.0, reason, "closing a peer's link");
                    return outbox.close();
                }
            },
            _ = pings.tick() => {
                if !may_stay(&*events, &theirs, &mut grace_ends) || closes_at.is_some_and(|at| clock::now() >= at) {
                    return outbox.end();
                }

                locate();
                beat(closes_at.is_some(), messages.take_progress() || outbox.is_full(), Bytes::new());
            }
            // An error means that the node has been dropped.
            _ = &mut stopped, if closes_at.is_none() => {
                closes_at = Some(clock::after(CLOSE_PATIENCE));
                beat(true, false, Bytes::new());
            }
        }
    }
}

/// A heartbeat of the side that accepted the link.
fn heartbeat(events: &impl PeerEvents, theirs: &v1::Hello, heartbeats: &Heartbeats) -> Option<v1::Ping> {
    let hello = events.hello().ok()?;
    Some(v1::Ping {
        state_hash: events.state_hash(),
        neighbours: events.neighbours(),
        linked: events.is_linked_to(NodeId(theirs.node_id), theirs.incarnation),
        draining: events.is_draining(),
        health: events.health_report(NodeId(theirs.node_id)),
        ..heartbeats.beat(hello.epoch)
    })
}

/// Whether a link may stay open. Since its handshake, the level may have risen or the peer been removed.
fn may_stay(events: &impl PeerEvents, theirs: &v1::Hello, grace_ends: &mut Option<Instant>) -> bool {
    if level::check(theirs.node_id, theirs.level_max, events.level().0).is_err() {
        return false;
    } else if check_not_expelled(events, theirs).is_ok() {
        return true;
    }

    if events.metadata().is_some_and(|state| expulsion::has_just_retired(&state, NodeId(theirs.node_id))) {
        grace_ends.get_or_insert_with(|| clock::after(RETIREMENT_GRACE));
    }
    grace_ends.is_some_and(|end| clock::now() < end)
}

fn check_not_expelled(events: &impl PeerEvents, theirs: &v1::Hello) -> Result<(), Status> {
    let generation = theirs.epoch.map(|epoch| epoch.generation);
    events.metadata().map_or(Ok(()), |state| expulsion::check(&state, NodeId(theirs.node_id), generation))
}

/// Reads a peer's next message. A peer that does not read its replies is not read from either.
async fn next_message(messages: &mut FrameReader, outbox: &Outbox) -> Result<Option<v1::PeerMessage>, String> {
    outbox.room().await;
    messages.message().await
}

/// Checks that two nodes can communicate: they are different nodes of one cluster, with a common protocol and level.
pub(super) fn check_hello(theirs: &v1::Hello, ours: &v1::Hello) -> Result<(), String> {
    if theirs.cluster_id != ours.cluster_id {
        return Err(format!("node {} belongs to another cluster", theirs.node_id));
    }
    if theirs.protocol_min > PROTOCOL_MAX || theirs.protocol_max < PROTOCOL_MIN {
        return Err(format!(
            "node {} supports protocol versions {} to {}, this node {PROTOCOL_MIN} to {PROTOCOL_MAX}; upgrade the \
             older node",
            theirs.node_id, theirs.protocol_min, theirs.protocol_max
        ));
    }
    if theirs.node_id == ours.node_id {
        return Err(format!("the peer also claims to be node {}", ours.node_id));
    }
    level::check(theirs.node_id, theirs.level_max, ours.level)?;
    level::check(ours.node_id, ours.level_max, theirs.level)
}
