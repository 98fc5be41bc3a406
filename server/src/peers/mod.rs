//! The other nodes of the cluster: their liveness, their metadata epochs, and the streams to them.
//!
//! ```text
//!   lane 0 ──Link──► peer 2       one stream from each lane to each partner: requests out, replies back
//!   lane 0 ──Link──► peer 3       (peers open their own streams for their requests: serve.rs)
//! ```
//!
//! Whenever a link can write, it sends everything queued as one message; it never waits for more. Its queue is bounded
//! in bytes, so requests to a slow peer fail as "overloaded" and do not delay those to other peers.

mod addresses;
mod agreement;
mod clocks;
mod compression;
mod expulsion;
mod frames;
mod health;
mod hearsay;
mod heartbeat;
mod lane_load;
mod level;
mod link;
mod packing;
mod parts;
mod queue;
mod readiness;
mod rpc;
mod serve;
mod target;
pub(crate) mod trace;
mod transfer;
mod turns;
mod wan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use tokio::sync::watch;
use trefoil_cluster::ddl::RemovalHistory;
use trefoil_cluster::liveness::{Heartbeat, LinkId, Liveness, OwnClock, View};
use trefoil_meta::metadata::Epoch;
use trefoil_meta::ring::Ring;
use trefoil_model::NodeId;
use trefoil_proto::v1;

use crate::clock;
use crate::net::transport::Transport;
use agreement::Agreement;

pub(crate) use addresses::Addresses;
pub use compression::LinkCompression;
pub(crate) use expulsion::{CANNOT_RETURN, expelled};
pub use link::{Link, LinkEvents, run_link};
pub use queue::{ITEM_BYTES_MAX, OutgoingReplies, ReplyQueue};
pub(crate) use rpc::Envelope;
pub use rpc::{Caller, PeerClient};
pub use serve::{PeerEvents, PeerService};
pub(crate) use wan::{call_bytes, count_call};

/// The oldest version of the protocol between nodes that this build supports.
pub const PROTOCOL_MIN: u32 = 1;
/// The newest version of that protocol that this build supports.
pub const PROTOCOL_MAX: u32 = 1;

/// This node's knowledge of the other nodes, shared by all lanes.
pub struct Peers {
    own: NodeId,
    liveness: Mutex<Liveness>,
    /// Locked after `liveness`.
    hearsay: Mutex<hearsay::Hearsay>,
    alive: ArcSwap<BTreeSet<NodeId>>,
    pub(crate) health: health::Health,
    own_clock: AtomicI64,
    steps: clocks::Steps,
    epochs: Mutex<BTreeMap<NodeId, Epoch>>,
    /// The removals that peers may have missed. Locked before `epochs`.
    pub(crate) removals: Mutex<RemovalHistory>,
    agreement: Agreement,
    readiness: Mutex<readiness::Readiness>,
    transport: Transport,
    /// The setting in force. Links follow it with their next heartbeat.
    pub(crate) compression: Mutex<LinkCompression>,
    addresses: Arc<Addresses>,
    /// Incremented whenever a peer comes up, goes down or reports a new epoch.
    changes: watch::Sender<u64>,
}

impl Peers {
    /// Creates an instance that knows no peers yet. Its links use `transport`.
    pub(crate) fn new(own: NodeId, transport: Transport) -> Peers {
        Peers {
            transport,
            own,
            compression: Mutex::default(),
            liveness: Mutex::default(),
            hearsay: Mutex::default(),
            alive: ArcSwap::from_pointee(BTreeSet::from([own])),
            health: health::Health::new(own),
            own_clock: AtomicI64::new(0),
            steps: clocks::Steps::default(),
            epochs: Mutex::default(),
            removals: Mutex::default(),
            agreement: Agreement::default(),
            readiness: Mutex::default(),
            addresses: Arc::default(),
            changes: watch::channel(0).0,
        }
    }

    /// How this node's connections are protected.
    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Makes links dial the newest of these addresses.
    pub(crate) fn with_addresses(self, addresses: Arc<Addresses>) -> Peers {
        Peers { addresses, ..self }
    }

    /// The announced addresses of the nodes.
    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The nodes that requests may be sent to, this one included.
    pub fn alive(&self) -> Guard<Arc<BTreeSet<NodeId>>> {
        self.alive.load()
    }

    /// Subscribes to changes: a peer comes up, goes down or reports a new metadata epoch.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether this node's metadata agrees with its peers'.
    pub(crate) fn agreement(&self) -> &Agreement {
        &self.agreement
    }

    /// The newest metadata epoch that a peer has reported.
    pub fn epoch_of(&self, node: NodeId) -> Option<Epoch> {
        self.epochs.lock().get(&node).copied()
    }

    /// The live nodes of `ring` that have not reported applying `epoch`.
    pub fn behind(&self, ring: &Ring, epoch: Epoch) -> Vec<NodeId> {
        let alive = self.alive.load();
        let epochs = self.epochs.lock();
        ring.nodes()
            .map(|node| node.id)
            .filter(|id| *id != self.own && alive.contains(id))
            .filter(|id| epochs.get(id).is_none_or(|known| *known < epoch))
            .collect()
    }

    /// Records that a handshake with `node` was completed on a new link.
    pub fn connected(&self, node: NodeId) -> LinkId {
        let id = self.liveness.lock().connected(node, clock::now());
        self.refresh();
        id
    }

    /// Records that a link to `node` has broken.
    pub fn disconnected(&self, node: NodeId, link: LinkId, reason: String) {
        self.liveness.lock().disconnected(node, link, reason);
        self.refresh();
    }

    /// Records that no link to `node` can be made.
    pub fn refused(&self, node: NodeId, reason: String) {
        self.liveness.lock().refused(node, reason);
    }

    /// Records that a message has arrived from `node` over a link.
    pub fn heard(&self, node: NodeId, link: LinkId) {
        self.liveness.lock().heard(node, link, clock::now());
    }

    /// Records that a heartbeat has arrived from `node` over a link.
    pub fn heartbeat(&self, node: NodeId, link: LinkId, heartbeat: Heartbeat) {
        self.liveness.lock().heartbeat(node, link, heartbeat, clock::now());
    }

    /// Returns the reason why a link must be closed, if it must. The link's reader calls this when nothing has arrived.
    pub fn fault(&self, node: NodeId, link: LinkId) -> Option<String> {
        self.liveness.lock().fault(node, link, clock::now())
    }

    /// The latest heartbeat round trip to `node`, in microseconds.
    pub(crate) fn round_trip_us(&self, node: NodeId) -> Option<u64> {
        self.liveness.lock().round_trip_us(node)
    }

    /// The number of open links to other nodes.
    pub(crate) fn links(&self) -> usize {
        self.liveness.lock().links()
    }

    /// This node's view of each other node.
    pub fn views(&self) -> Vec<View> {
        self.liveness.lock().views(clock::now()).collect()
    }

    /// How far this node's clock is ahead of the majority's, in microseconds, if it is off.
    pub fn own_clock_off(&self) -> Option<i64> {
        Some(self.own_clock.load(Ordering::Relaxed)).filter(|off| *off != 0)
    }

    /// The current time in microseconds by the majority's clocks. This is the node's own time unless its clock is off.
    pub fn wall_us(&self) -> i64 {
        clock::wall_us().saturating_sub(self.own_clock.load(Ordering::Relaxed))
    }

    /// Records that `node` has reported applying the metadata up to `epoch`.
    pub fn observe_epoch(&self, node: NodeId, epoch: Epoch) {
        let mut epochs = self.epochs.lock();
        let known = epochs.entry(node).or_default();
        if *known < epoch {
            *known = epoch;
            drop(epochs);
            self.changes.send_modify(|version| *version += 1);
        }
    }

    /// Recomputes the set of live nodes. It is called a few times per second, because silence triggers no event.
    pub fn refresh(&self) {
        // Locked until the end, so that concurrent callers cannot store an older set over a newer one.
        let mut liveness = self.liveness.lock();
        let hearsay = self.hearsay.lock();
        let now = clock::now();
        liveness.forget(|node| hearsay.is_former(node));
        let vouched = hearsay.vouched(|node| liveness.is_linked(node, now));
        liveness.vouch(&vouched);
        let alive: BTreeSet<NodeId> = liveness.refresh(now).into_iter().chain([self.own]).collect();
        self.note_clock(liveness.own_clock());

        // Health is refreshed first, so that a node which returns on probation is not trusted even briefly.
        let mut has_changed = self.health.refresh(&alive);
        if **self.alive.load() != alive {
            tracing::info!(alive = ?alive.iter().map(|node| node.0).collect::<Vec<_>>(), "the live nodes changed");
            self.alive.store(Arc::new(alive));
            self.forget_stopped(&self.alive());
            has_changed = true;
        }

        if has_changed {
            self.changes.send_modify(|version| *version += 1);
        }
    }
}

impl Peers {
    fn note_clock(&self, own_clock: OwnClock) {
        let off_us = match own_clock {
            OwnClock::Right => 0,
            OwnClock::Off(off_us) => off_us,
        };
        let before = self.own_clock.swap(off_us, Ordering::Relaxed);
        match (before, off_us) {
            (0, 0) => {}
            (0, _) => tracing::error!(
                ahead_ms = off_us / 1_000,
                "this node's clock disagrees with a majority of the nodes; it coordinates no writes until the clock \
                 is corrected"
            ),
            (_, 0) => tracing::info!("this node's clock agrees with the majority again"),
            _ => {}
        }
    }
}

/// Converts an epoch to its protobuf form.
pub fn epoch_to_proto(epoch: Epoch) -> v1::Epoch {
    v1::Epoch { generation: epoch.generation, index: epoch.index }
}

/// Converts an epoch from its protobuf form.
pub fn epoch_from_proto(epoch: &v1::Epoch) -> Epoch {
    Epoch { generation: epoch.generation, index: epoch.index }
}
