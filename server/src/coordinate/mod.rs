//! What a node does with requests: the thin shell around the state machines of [`trefoil::coordinator`].
//!
//! ```text
//!   service ──begin──► Lane ──► Op in a slab ──► own replica (completion)  ┐
//!                                            └─► Link to a peer (reply)    ├─► WriteOp / ReadOp ──► Reply
//!                                            deadlines, swept              ┘
//! ```
//!
//! A lane belongs to one runtime: a request lives and dies on the lane of its connection. There is no task, timer or
//! channel per operation; what is under way is an entry of the lane's slab, found again by the id that replies and
//! completions carry. Ids carry a generation, so that a late reply never meets another operation.
//!
//! **Invariants:** once a mutation was handed to any replica the operation owns it, whatever becomes of the caller (B073)
//! · every operation is answered once, by its deadline · an error after that point says UNKNOWN.

mod admission;
mod again;
mod counting;
mod early;
mod failure;
mod forward;
mod guardrails;
mod haste;
mod hinted;
mod naming;
mod ops;
mod pipe;
mod read;
mod request;
mod round;
mod served;
mod sweep;
#[cfg(test)]
mod tests;
mod unnamed;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use trefoil::coordinator::{Consistency, Distance, REPLICAS_MAX, ReplicaMask, Requirement, bit};
use trefoil::metadata::ClusterState;
use trefoil::model::{Identity, Keyspace, KeyspaceId, NodeId, ReadCommand, Stamp, Table, Target, Vnode};
use trefoil::received::namer::AHEAD_MAX_US;
use trefoil::ring::{Replica as RingReplica, Replicas};
use trefoil_proto::convert::schema;
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use crate::archive::Archive;
use crate::clock;
use crate::hints::Hints;
use crate::peers::{self, Link, LinkEvents, Peers};
use crate::replica::{Completion, Replica};
use crate::replication::Replication;

pub use admission::Admission;
pub use counting::CounterTurns;
pub use guardrails::{Guardrail, Guardrails};
pub use hinted::LanePostman;
pub use naming::{Naming, NoStamp};
pub use pipe::{AnswerQueue, Answers};
pub use request::{Kind, Reply};

use early::Early;
use haste::Haste;
use ops::Ops;
use request::Request;

/// Limits of what one request may ask, from the configuration.
#[derive(Debug, Clone)]
pub struct Limits {
    /// For requests that bring no deadline.
    pub timeout_default: Duration,
    /// No request takes longer, whatever it asks.
    pub timeout_max: Duration,
    /// Rows of a page that names no number.
    pub page_rows_default: u32,
    /// Bytes of a page that names no number, and the most one may ask.
    pub page_bytes_default: u32,
    /// Largest mutation of one partition, encoded.
    pub mutation_bytes_max: usize,
}

/// What all lanes of a node share.
pub struct Shared {
    /// Which node of which cluster.
    pub identity: Identity,
    /// The metadata that requests are served by: its tables are in the store.
    pub cluster: ArcSwap<ClusterState>,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// The node's own data.
    pub replica: Arc<Replica>,
    /// Names and stamps.
    pub naming: Naming,
    /// Who has what.
    pub replication: Arc<Replication>,
    /// What is in flight.
    pub admission: Arc<Admission>,
    /// What one request may ask.
    pub limits: Limits,
    /// What requests are held against.
    pub guardrails: Guardrails,
    /// What others have missed.
    pub hints: Arc<Hints>,
    /// Who adds to which counters.
    pub counters: CounterTurns,
    /// What goes to the backups; none: nothing does.
    pub archive: Option<Arc<Archive>>,
    /// Why this node takes no part in the metadata log any more, if it has dropped out.
    pub dropped_out: Arc<OnceLock<String>>,
    /// The start stamp of this run.
    pub incarnation: u64,
}

/// One runtime's share of the coordination.
pub struct Lane {
    number: usize,
    shared: Arc<Shared>,
    ops: Mutex<Ops>,
    early: Mutex<Early>,
    /// Told when something comes that has a deadline, where nothing had been under way.
    begun: Arc<Notify>,
    links: RwLock<BTreeMap<NodeId, Arc<Link>>>,
    haste: Mutex<Haste>,
}

/// An operation of a client, not looked at yet.
pub struct Incoming {
    /// What to do.
    pub operation: Operation,
    /// How many bytes it took on its way.
    pub bytes: usize,
    /// How long it may take, if it says so.
    pub timeout: Option<Duration>,
    /// Where the answer goes.
    pub reply: Reply,
}

/// A table with everything that routing a request to it needs.
struct Place {
    state: Arc<ClusterState>,
    keyspace: Arc<Keyspace>,
    table: Arc<Table>,
}

impl Shared {
    /// This node as it greets others.
    pub fn hello(&self) -> v1::Hello {
        v1::Hello {
            protocol_min: peers::PROTOCOL_MIN,
            protocol_max: peers::PROTOCOL_MAX,
            cluster_id: Bytes::copy_from_slice(self.identity.cluster.as_bytes()),
            node_id: self.identity.node.0,
            incarnation: self.incarnation,
            epoch: Some(peers::epoch_to_proto(self.cluster.load().epoch())),
            clock_us: clock::wall_us(),
        }
    }

    /// What cannot be written to the disk, and what that means, if there is something: a full disk heals without a
    /// restart, a metadata log that has stopped does not.
    pub fn storage_failure(&self) -> Option<String> {
        let failure = self.replica.storage_failure().or_else(|| self.replica.write_refusal());
        let failure = failure.map(|error| error.to_string()).or_else(|| self.naming.obstacle());
        let text = |reason: String| format!("files cannot be written, writes are refused meanwhile: {reason}");
        failure.map(text).or_else(|| self.dropped_out.get().cloned())
    }

    /// Why this node's storage makes it refuse writes, if it does. The health checks fail meanwhile. May block.
    pub(crate) fn write_failure(&self) -> Option<String> {
        if let Some(cause) = self.replica.store().log_failure() {
            return Some(format!("the commit log takes no more writes since {cause}"));
        }
        let cause = self.naming.obstacle().or_else(|| self.replica.write_refusal().map(|error| error.to_string()))?;
        Some(format!("writes are refused: {cause}"))
    }

    fn alive_mask(&self, replicas: &Replicas) -> ReplicaMask {
        let alive = self.peers.alive();
        let live = replicas.nodes.iter().enumerate().filter(|(_, replica)| alive.contains(&replica.node));
        live.fold(0, |mask, (at, _)| mask | bit(at))
    }

    /// Whether this node names mutations of these replicas: one that is none of them does not, nor one whose clock is off.
    fn may_coordinate(&self, keyspace: KeyspaceId, replicas: &Replicas) -> bool {
        replicas.contains(self.identity.node)
            && self.peers.own_clock_off().is_none()
            && clock::held_step_us().is_none()
            && self.replication.is_whole((keyspace, replicas.vnode))
    }

    /// What all replicas of everything that a read asks for have had for a while.
    fn known_through(&self, command: &ReadCommand) -> Stamp {
        let state = self.cluster.load();
        let Some(table) = state.table(command.table) else { return Stamp::default() };
        let bits = state.ring().vnode_bits();
        let vnodes = match &command.target {
            Target::Partition(key) => bits.vnode(key.token()).0..=bits.vnode(key.token()).0,
            Target::Scan(tokens) => {
                let first = tokens.after.map_or(0, |after| bits.vnode(after).0);
                first..=tokens.up_to.map_or(bits.count() - 1, |up_to| bits.vnode(up_to).0)
            }
        };
        let through = |vnode: u32| self.replication.known_through((table.keyspace, Vnode(vnode)));
        vnodes.map(through).min().unwrap_or_default()
    }

    /// Now, and not before anything that a reader is shown here: what it writes then is later. Stamps that only a wrong clock can have
    /// given are left out.
    fn now_seen(&self) -> Stamp {
        let (wall_us, seen) = (self.peers.stamp_us(), self.naming.seen());
        let is_credible = seen.0 <= wall_us.saturating_add(AHEAD_MAX_US);
        if is_credible { seen.max(Stamp(wall_us)) } else { Stamp(wall_us) }
    }

    /// What a level demands of these replicas.
    fn requirement(&self, level: Consistency, state: &ClusterState, replicas: &Replicas) -> Requirement {
        let mut regions = [0; REPLICAS_MAX];
        for (region, replica) in regions.iter_mut().zip(&replicas.nodes) {
            *region = replica.region.0;
        }
        // A node that is not in the ring holds nothing and is local to nothing.
        let own = self.own_place(replicas).map(|own| own.region).or_else(|| state.ring().region_of(self.identity.node));
        Requirement::new(level, &regions[..replicas.len().min(REPLICAS_MAX)], own.map_or(u16::MAX, |region| region.0))
    }

    /// This node among the replicas.
    fn own_place<'a>(&self, replicas: &'a Replicas) -> Option<&'a RingReplica> {
        replicas.nodes.iter().find(|replica| replica.node == self.identity.node)
    }

    fn distances(&self, state: &ClusterState, replicas: &Replicas) -> Vec<Distance> {
        if let Some(own) = self.own_place(replicas) {
            // No two replicas share a zone.
            let distance = |other: &RingReplica| match other {
                _ if other.node == own.node => Distance::Own,
                _ if other.region == own.region => Distance::Region,
                _ => Distance::Remote,
            };
            return replicas.nodes.iter().map(distance).collect();
        }
        let own = state.ring().node(self.identity.node).map(|node| &node.zone);
        let distance = |id: NodeId| match (own, state.ring().node(id).map(|node| &node.zone)) {
            (Some(own), Some(zone)) if own == zone => Distance::Zone,
            (Some(own), Some(zone)) if own.region == zone.region => Distance::Region,
            _ => Distance::Remote,
        };
        replicas.nodes.iter().map(|replica| distance(replica.node)).collect()
    }
}

impl Lane {
    /// A lane with nothing under way and no links yet.
    pub fn new(number: usize, shared: Arc<Shared>) -> Arc<Lane> {
        let begun = Arc::new(Notify::new());
        Arc::new(Lane {
            number,
            shared,
            ops: Mutex::new(Ops::new(begun.clone())),
            early: Mutex::default(),
            begun,
            links: RwLock::default(),
            haste: Mutex::default(),
        })
    }

    /// What all lanes share.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Begins an operation of a client; the answer goes to `reply`. Never blocks.
    pub fn begin(self: &Arc<Self>, operation: Operation, timeout: Option<Duration>, reply: Reply) {
        let bytes = operation.encoded_len();
        self.begin_together([Incoming { operation, bytes, timeout, reply }]);
    }

    /// Begins operations that have come together: all are checked, then all writes are made, then all reads. That way the code of
    /// each step is fetched once for all of them.
    pub fn begin_together(self: &Arc<Self>, operations: impl IntoIterator<Item = Incoming>) {
        let (limits, now) = (&self.shared.limits, clock::now());
        let (mut writes, mut reads) = (Vec::new(), Vec::new());
        for Incoming { operation, bytes, timeout, reply } in operations {
            let timeout = timeout.unwrap_or(limits.timeout_default).min(limits.timeout_max);
            let deadline = now.plus_us(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX));
            match operation {
                _ if timeout.is_zero() => {
                    let kind = Kind::of(&operation);
                    Request::new(kind, reply, deadline, Bytes::new(), None).fail(failure::no_time());
                }
                Operation::Mutate(request) => writes.extend(self.check(*request, bytes, deadline, reply, 0)),
                Operation::Batch(request) => self.batch(*request, deadline, reply),
                Operation::Read(request) => reads.extend(self.read(*request, bytes, deadline, reply)),
                Operation::Increment(request) => self.increment(*request, deadline, reply, 0),
            }
        }
        writes.into_iter().for_each(|write| self.write(write));
        self.run(reads);
    }

    /// Takes in what became of work of the own replica.
    pub fn complete(self: &Arc<Self>, completions: Vec<Completion>) {
        clock::tick();
        let mut steps = Vec::new();
        for completion in completions {
            self.gather(&mut steps, completion.id, || self.on_completion(completion));
        }
        self.go_on(steps);
    }

    /// Whether no peer waits for something that the own replica was asked to do.
    pub fn serves_nobody(&self) -> bool {
        self.ops.lock().serves_nobody()
    }

    /// Whether a write stamped at or before `through` is in flight. Exact only on the lane's own thread: a write leaves the
    /// slab for a moment when it is retried.
    pub(crate) fn has_write_through(&self, through: Stamp) -> bool {
        self.ops.lock().has_write_through(through)
    }

    /// The members that this lane is linked to.
    pub fn linked(&self) -> BTreeSet<NodeId> {
        self.links.read().keys().copied().collect()
    }

    /// Adds a link.
    pub fn add_link(&self, link: Arc<Link>) {
        self.links.write().insert(link.node, link);
    }

    /// Tells all peers at once that this node is there, and its metadata epoch.
    pub fn ping_all(&self) {
        let epoch = Some(peers::epoch_to_proto(self.shared.cluster.load().epoch()));
        for link in self.links.read().values() {
            link.ping(epoch);
        }
    }

    /// Tells a peer what this node has; whether it is linked.
    pub fn report(&self, node: NodeId, report: Bytes) -> bool {
        self.link(node).is_some_and(|link| link.report(report))
    }

    fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.links.read().get(&node).cloned()
    }

    /// The table that a request names.
    fn place(&self, reference: Option<&v1::TableRef>) -> Result<Place, v1::Error> {
        let Some(reference) = reference else {
            return Err(v1::Error::invalid(v1::InvalidDetail::new("the request names no table")));
        };
        let state = self.shared.cluster.load_full();
        let table = table_meant(&state, reference);
        let Some((table, keyspace)) = table.and_then(|table| Some((table, state.keyspace(table.keyspace)?))) else {
            let is_keyspace = reference.keyspace.is_empty() || state.keyspace_named(&reference.keyspace).is_some();
            let what = if is_keyspace { "there is no such table" } else { "there is no such keyspace" };
            let invalid = v1::InvalidDetail::new(what).table(&reference.keyspace, &reference.name);
            return Err(v1::Error::not_found(invalid));
        };
        if !schema::fits(reference, table) {
            return Err(v1::Error::schema_mismatch(v1::SchemaMismatchDetail {
                table_id: schema::table_id(table.id),
                version: table.version,
                epoch: Some(peers::epoch_to_proto(state.epoch())),
            }));
        }
        if let Some(restore) = state.restore_of(table.id) {
            return Err(failure::under_restore(&keyspace.name, &table.name, restore));
        }
        let (keyspace, table) = (keyspace.clone(), table.clone());
        Ok(Place { state, keyspace, table })
    }
}

/// The table of these names, or of this id where there are none.
fn table_meant<'a>(state: &'a ClusterState, reference: &v1::TableRef) -> Option<&'a Arc<Table>> {
    match reference.keyspace.is_empty() && reference.name.is_empty() {
        true => state.table(schema::table_id_to_model(&reference.id).ok()?),
        false => state.table_named(&reference.keyspace, &reference.name),
    }
}

impl LinkEvents for LaneHandle {
    fn replies(&self, peer: NodeId, replies: Vec<v1::PeerReply>) {
        self.0.on_replies(peer, replies);
    }

    fn lost(&self, peer: NodeId) {
        self.0.on_lost(peer);
    }

    fn hello(&self) -> v1::Hello {
        self.0.shared.hello()
    }
}

/// A lane as its links see it.
pub struct LaneHandle(pub Arc<Lane>);
