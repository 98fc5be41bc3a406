//! The peer port: opens first, and routes each message from another node to the part of this node that handles it.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::service::Routes;
use trefoil_convert::link_frames::PREAMBLE;
use trefoil_meta::metadata::{ClusterState, Epoch, Level};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_proto::v1::CallKind as K;

use super::clock_check;
use crate::admin::Admin;
use crate::bootstrap::{BootstrapHandler, certificate};
use crate::coordinate::Lane;
use crate::metadata_log::MetadataLog;
use crate::net::accept::Acceptor;
use crate::net::connections::Connection;
use crate::net::listen;
use crate::peers::{LinkCompression, PeerEvents, PeerService, ReplyQueue};
use crate::replication::{HeardClocks, handshake};
use crate::runtime::erased::{spawn, spawn_on};
use crate::runtime::{ThreadRuntime, run_on};

/// The parts of a node that peers can reach. Those in a `OnceLock` are set as the start proceeds.
pub(super) struct PeerPort {
    pub(super) bootstrap: Arc<BootstrapHandler>,
    replicating: Handle,
    pub(super) heard: OnceLock<Arc<HeardClocks>>,
    pub(super) lanes: OnceLock<Vec<Arc<Lane>>>,
    pub(super) admin: OnceLock<Arc<Admin>>,
    /// Set to true when the node stops.
    pub(super) stop: watch::Sender<bool>,
    /// Has a receiver for each link of a peer.
    pub(super) links: watch::Sender<()>,
}

impl PeerPort {
    pub(super) fn new(bootstrap: Arc<BootstrapHandler>, replicating: Handle) -> PeerPort {
        PeerPort {
            bootstrap,
            replicating,
            heard: OnceLock::new(),
            lanes: OnceLock::new(),
            admin: OnceLock::new(),
            stop: watch::Sender::default(),
            links: watch::Sender::default(),
        }
    }

    /// Answers the handshake of a starting node, with as much as this node knows at its own stage of startup.
    fn answer_handshake(&self, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        match (self.admin.get(), self.heard.get()) {
            (Some(admin), _) => admin.answer_handshake(from, body),
            (None, Some(heard)) => Ok(handshake::answer_while_starting(heard, from).encode_to_vec().into()),
            (None, None) => Err(Status::unavailable("this node is starting")),
        }
    }

    fn exchange_addresses(&self, body: Bytes) -> Result<Bytes, Status> {
        let log = self.bootstrap.log().ok_or_else(|| Status::unavailable("this node is starting"))?;
        let theirs = v1::AddressList::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.bootstrap.addresses().learn_list(&log.state(), theirs);
        Ok(self.bootstrap.addresses().list().encode_to_vec().into())
    }
}

/// The peer port of one lane.
pub(super) struct LanePort {
    pub(super) lane: usize,
    pub(super) port: Arc<PeerPort>,
}

pub(super) fn serve_peers(acceptor: Acceptor, runtimes: &[ThreadRuntime], port: &Arc<PeerPort>) -> JoinHandle<()> {
    let mut sockets = Vec::new();
    let stop = &port.stop;
    for (lane, runtime) in runtimes.iter().enumerate() {
        let ((sender, accepted), (grpc, receiver)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let events = Arc::new(LanePort { lane, port: port.clone() });
        let peers = Arc::new(PeerService::new(events, stop.subscribe()).counted_by(port.links.clone()));
        spawn_on(runtime.handle(), route_connections(accepted, peers.clone(), grpc));

        let transfer = v1::peer_transfer_server::PeerTransferServer::from_arc(peers.clone());
        let service = v1::peer_server::PeerServer::from_arc(peers)
            .max_decoding_message_size(trefoil_proto::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(trefoil_proto::MESSAGE_BYTES_MAX);
        listen::serve(runtime, Routes::new(service).add_service(transfer), receiver, stop.subscribe());
        sockets.push(sender);
    }

    spawn(listen::distribute_until(acceptor, sockets, stop.subscribe()))
}

/// Routes the connections that one lane is given. Runs on that lane.
async fn route_connections(
    mut accepted: mpsc::UnboundedReceiver<Connection>,
    peers: Arc<PeerService<LanePort>>,
    grpc: mpsc::UnboundedSender<Connection>,
) {
    while let Some(connection) = accepted.recv().await {
        let routed = route(connection, peers.clone(), grpc.clone());
        spawn(async move {
            if let Err(error) = routed.await {
                tracing::debug!(%error, "a connection to the peer port failed before it was served");
            }
        });
    }
}

/// Serves a framed link, and passes any other connection to the gRPC server.
async fn route(
    mut connection: Connection,
    peers: Arc<PeerService<LanePort>>,
    grpc: mpsc::UnboundedSender<Connection>,
) -> io::Result<()> {
    let Some(first) = connection.peek().await? else { return Ok(()) };
    if first == PREAMBLE[0] {
        let remote = connection.remote().clone();
        let connection = connection.adopt()?;
        peers.serve_frames(remote, connection).await;
    } else {
        // An error means that the node is stopping.
        let _ = grpc.send(connection);
    }
    Ok(())
}

#[tonic::async_trait]
impl PeerEvents for LanePort {
    fn operations(&self, peer: NodeId, operations: Vec<v1::PeerOperation>, replies: &ReplyQueue) {
        // Links are refused until the lanes are set, so the lane always exists here.
        if let Some(lane) = self.port.lanes.get().and_then(|lanes| lanes.get(self.lane)) {
            lane.serve(peer, operations, replies);
        }
    }

    fn observe_epoch(&self, peer: NodeId, epoch: Epoch) {
        if let Some(lane) = self.port.lanes.get().and_then(|lanes| lanes.get(self.lane)) {
            lane.shared().peers.observe_epoch(peer, epoch);
        }
    }

    fn reported(&self, peer: NodeId, report: Bytes) {
        if let Some(lane) = self.port.lanes.get().and_then(|lanes| lanes.get(self.lane)) {
            // A report can take milliseconds, which is too long for a lane. Using a single thread keeps the reports in
            // order.
            let replication = lane.shared().replication.clone();
            self.port.replicating.spawn(async move { replication.on_report(peer, report).await });
        }
    }

    async fn call(&self, kind: v1::CallKind, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        if kind == K::Addresses {
            return self.port.exchange_addresses(body);
        }
        if kind == K::Greet {
            return self.port.answer_handshake(from, body);
        }
        if let Some(admin) = self.port.admin.get().filter(|_| kind == K::Certificate) {
            return admin.joins.answer_certificate(from, body).await;
        }
        if kind == K::Birth {
            certificate::check_request(from, &body)?;
        }

        let is_own = matches!(kind, K::Report | K::Flush | K::Snapshot | K::Compaction | K::Hints | K::Replication)
            || matches!(kind, K::Restore | K::Backup | K::Rebuild | K::Audit | K::RepairJob | K::Stream | K::Events)
            || matches!(kind, K::Observe | K::TopologyProgress | K::Top);
        let own = if is_own { self.port.admin.get() } else { None };

        match own {
            // These calls move to the replication thread, because a lane's blocking threads have the priority of
            // requests.
            Some(admin) if matches!(kind, K::Stream | K::Audit) => {
                let admin = admin.clone();
                let answered = run_on(&self.port.replicating, async move { admin.answer(kind, body).await }).await;
                answered.ok_or_else(|| Status::unavailable("the task was aborted"))?
            }
            Some(admin) => admin.answer(kind, body).await,
            None if kind == K::Report => Ok(clock_check::report_while_starting()),
            None => self.port.bootstrap.handle(kind, body).await.map_err(Status::from),
        }
    }

    fn hello(&self) -> Result<v1::Hello, Status> {
        let lanes = self.port.lanes.get().ok_or_else(|| Status::unavailable("this node is starting"))?;
        Ok(lanes[self.lane].shared().hello())
    }

    fn link_compression(&self) -> LinkCompression {
        self.port.lanes.get().map_or(LinkCompression::Off, |lanes| *lanes[self.lane].shared().peers.compression.lock())
    }

    fn state_hash(&self) -> Option<v1::StateHash> {
        self.port.lanes.get()?[self.lane].shared().peers.agreement().own()
    }

    fn neighbours(&self) -> Option<v1::Neighbours> {
        self.port.lanes.get()?[self.lane].shared().peers.neighbours()
    }

    fn is_linked_to(&self, peer: NodeId, incarnation: u64) -> Option<bool> {
        let lanes = self.port.lanes.get()?;
        Some(
            lanes[0].shared().peers.alive().contains(&peer) && lanes.iter().all(|lane| lane.reaches(peer, incarnation)),
        )
    }

    fn health_report(&self, peer: NodeId) -> Option<v1::HealthReport> {
        let peers = &self.port.lanes.get()?[self.lane].shared().peers;
        Some(peers.health.report_for(peer, peers.alive().contains(&peer)))
    }

    fn health_reported(&self, peer: NodeId, report: &v1::HealthReport) {
        if let Some(lanes) = self.port.lanes.get() {
            lanes[self.lane].shared().peers.health.reported(peer, report);
        }
    }

    fn is_draining(&self) -> bool {
        self.port.lanes.get().is_some_and(|lanes| lanes[self.lane].shared().peers.is_draining())
    }

    fn cluster(&self) -> Option<uuid::Uuid> {
        self.port.bootstrap.log().map(|log| log.state().cluster())
    }

    fn level(&self) -> Level {
        self.port.bootstrap.log().map_or(Level::ONE, |log| log.state().level())
    }

    fn metadata(&self) -> Option<Arc<ClusterState>> {
        self.port.bootstrap.log().map(|log| log.state())
    }

    fn node(&self) -> Option<NodeId> {
        self.port.bootstrap.log().map(|log| log.me())
    }

    fn announced(&self, peer: NodeId, address: v1::NodeAddress) {
        self.port.bootstrap.addresses().learn_from(peer, Some(address));
    }

    fn announcement(&self) -> Option<v1::NodeAddress> {
        self.port.bootstrap.addresses().own_message()
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.port.bootstrap.log().is_some_and(|log| log.state().ring().is_member(node))
    }
}
