//! One request thread: its operations in flight, its links to the other nodes, and its deadline sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use trefoil_cluster::requests::{Context, Coordinator, InFlight, OpenBatch, Reply};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;

use super::entrance::JobQueue;
use super::group_turns::GroupTurns;
use super::host::{LaneHost, NodeCallers, PartitionQueues};
use super::peer_wire;
use super::shared::Shared;
use super::workload::Ledger;
use crate::clock;
use crate::peers::{self, Link, LinkEvents, ReplyQueue};
use crate::replica::{Completer, Completion, Outcome};
use crate::runtime::eager;

/// One sweep of all deadlines at this interval replaces a timer per operation.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);

/// Sweeping stops after this many consecutive sweeps found the lane idle. An idle node thus sleeps, while occasional
/// requests do not each need a wake-up.
const IDLE_SWEEPS_MAX: u32 = 100;

/// One runtime's share of request handling.
pub struct Lane {
    pub(super) number: usize,
    pub(super) shared: Arc<Shared>,
    pub(super) this: Weak<Lane>,
    /// Taken by the lane's own thread for each batch, and briefly by other threads. Never taken while holding the
    /// lock of [`super::Naming`].
    in_flight: Mutex<InFlight<NodeCallers>>,
    /// Notified when the lane stops being idle.
    busy: Notify,
    pub(super) queue: JobQueue,
    pub(crate) group_turns: GroupTurns,
    pub(super) ledger: Arc<Ledger>,
    pub(super) links: RwLock<BTreeMap<NodeId, Arc<Link>>>,
}

/// A lane as its links see it.
pub struct LaneHandle(pub Arc<Lane>);

/// A lane and its runtime, as the threads that insert its writes see them.
struct LaneCompleter(Arc<Lane>, Handle);

impl Lane {
    /// A lane without operations or links.
    pub fn new(number: usize, shared: Arc<Shared>) -> Arc<Lane> {
        shared.replica.limit_undelivered_pages();
        Arc::new_cyclic(|this| Lane {
            number,
            ledger: shared.admission.ledgers().open(),
            shared,
            this: this.clone(),
            in_flight: Mutex::default(),
            busy: Notify::new(),
            queue: JobQueue::default(),
            group_turns: GroupTurns::default(),
            links: RwLock::default(),
        })
    }

    /// The state that all lanes share.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Calls into the core with the lane's operations.
    pub(super) fn coordinate<T>(&self, call: impl FnOnce(&mut Coordinator<'_, LaneHost<'_>>) -> T) -> T {
        self.coordinate_locked(&mut self.in_flight.lock(), call)
    }

    fn coordinate_locked<T>(
        &self,
        in_flight: &mut InFlight<NodeCallers>,
        call: impl FnOnce(&mut Coordinator<'_, LaneHost<'_>>) -> T,
    ) -> T {
        let (was_idle, PartitionQueues(counters, partitions)) = (in_flight.is_idle(), &self.shared.counters);
        let result =
            self.with_node(|node| call(&mut Coordinator { node, in_flight: &mut *in_flight, counters, partitions }));

        if was_idle && !in_flight.is_idle() {
            self.busy.notify_one();
        }
        self.queue.wake_if_held();
        result
    }

    /// Calls into the core without the lane's operations, and without its lock.
    pub(super) fn with_node<T>(&self, call: impl FnOnce(Context<'_, LaneHost<'_>>) -> T) -> T {
        let state = self.shared.cluster.load();
        call(Context { host: LaneHost(self, None), state: &state, stamper: &self.shared.naming.0 })
    }

    /// Executes the requests of one message from `peer`; the replies are sent to `replies`.
    pub fn serve(self: &Arc<Self>, peer: NodeId, mut operations: Vec<v1::PeerOperation>, replies: &ReplyQueue) {
        replies.count_against(&self.shared.admission.memory().peers);

        let now = clock::now();
        let traced: Vec<_> = operations.extract_if(.., |operation| operation.trace_us != 0).collect();
        let decode = |operation: v1::PeerOperation| peer_wire::decode_request(peer, operation, replies, now);
        self.coordinate(|coordinator| coordinator.serve(operations.into_iter().filter_map(decode)));
        for operation in traced {
            self.serve_traced(peer, operation, replies, now);
        }
    }

    /// Handles results from the node's own replica.
    pub fn complete(self: &Arc<Self>, completions: Vec<Completion>) {
        self.complete_locked(&mut self.in_flight.lock(), completions.into_iter());
    }

    /// Lets the thread that inserts a few of this lane's writes complete them too, until the result is dropped.
    pub(crate) fn complete_directly(self: &Arc<Self>, runtime: Handle) -> Arc<dyn Completer> {
        let completer: Arc<dyn Completer> = Arc::new(LaneCompleter(self.clone(), runtime));
        self.shared.replica.set_completer(self.number, &completer);
        completer
    }

    fn complete_locked(&self, in_flight: &mut InFlight<NodeCallers>, completions: impl Iterator<Item = Completion>) {
        clock::tick();
        let reply = |Completion { id, outcome }: Completion| match outcome {
            Outcome::Written => (id, Reply::Acknowledged),
            Outcome::Read(page, cost) => {
                self.shared.replica.page_delivered(&page);
                (id, Reply::Page(page, cost, None))
            }
            Outcome::Synced => (id, Reply::Synced),
            Outcome::Failed(reason, text) => {
                tracing::debug!(reason = text, "the local replica refused an operation");
                (id, Reply::Failed(reason, text))
            }
        };

        let own = self.shared.identity.node;
        self.coordinate_locked(in_flight, |coordinator| coordinator.on_replies(own, completions.map(reply)));
    }

    /// Handles deadlines, retries and requests that wait for the schema or in the queue, until the future is dropped.
    pub async fn keep_deadlines(self: Arc<Self>) {
        tokio::join!(self.run_sweeps(), self.run_queue());
    }

    async fn run_sweeps(&self) {
        let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut idle_sweeps = 0;

        loop {
            if idle_sweeps >= IDLE_SWEEPS_MAX {
                // An operation that started since the last sweep has left a permit.
                self.busy.notified().await;
                idle_sweeps = 0;
            }

            ticks.tick().await;
            let is_idle = self.coordinate(|coordinator| {
                coordinator.sweep();
                coordinator.in_flight.is_idle()
            });
            idle_sweeps = if is_idle { idle_sweeps + 1 } else { 0 };
        }
    }

    /// Queues a record that was fetched from another replica's log. Returns whether it was accepted.
    pub fn take_found(&self, record: Bytes) -> bool {
        self.with_node(|mut node| node.accept_fetched(record))
    }

    /// Completes logged batches whose coordinator has failed.
    pub(crate) fn replay_batches(&self, open: Vec<OpenBatch>) {
        self.coordinate(|coordinator| {
            for batch in open {
                coordinator.serial_ops().replay_batch(batch);
            }
        });
    }

    /// Ends all writes because the node is stopping. Replicas that have not acknowledged get hints.
    pub fn give_up_writes(&self) {
        self.coordinate(|coordinator| coordinator.replicator().end_all_writes());
    }

    /// Whether no peer waits for the node's own replica.
    pub fn serves_nobody(&self) -> bool {
        !self.in_flight.lock().is_serving_peers()
    }

    /// Whether a write with a timestamp at or before `through` is in flight.
    pub(crate) fn has_write_through(&self, through: Stamp) -> bool {
        self.in_flight.lock().has_write_through(through)
    }

    /// The nodes that this lane has links to.
    pub fn linked(&self) -> BTreeSet<NodeId> {
        self.links.read().keys().copied().collect()
    }

    /// Adds a link.
    pub fn add_link(&self, link: Arc<Link>) {
        self.links.write().insert(link.node, link);
    }

    /// Removes the link to a former member.
    pub(crate) fn remove_link(&self, node: NodeId) {
        self.links.write().remove(&node);
    }

    /// The nodes that this lane is connected to.
    pub(crate) fn connected(&self) -> Vec<NodeId> {
        self.links.read().values().filter(|link| link.is_open()).map(|link| link.node).collect()
    }

    /// The links that stay connected while they are idle.
    pub(crate) fn standing_links(&self) -> Vec<Arc<Link>> {
        self.links.read().values().filter(|link| link.is_standing()).cloned().collect()
    }

    /// Whether this lane can send to this incarnation of `node`.
    pub(crate) fn reaches(&self, node: NodeId, incarnation: u64) -> bool {
        self.links.read().get(&node).is_some_and(|link| !link.is_standing() || link.reaches(incarnation))
    }

    /// Sends a heartbeat with the metadata epoch to all peers now.
    pub fn ping_all(&self) {
        let epoch = Some(peers::epoch_to_proto(self.shared.cluster.load().epoch()));
        for link in self.links.read().values() {
            link.ping(epoch);
        }
    }

    /// Sends a replication report. Returns whether the peer is connected.
    pub fn report(&self, node: NodeId, report: Bytes) -> bool {
        self.links.read().get(&node).is_some_and(|link| link.report(report))
    }
}

impl Completer for LaneCompleter {
    fn try_complete(&self, completions: &mut Vec<Completion>) {
        let LaneCompleter(lane, runtime) = self;
        // Tasks that the operations start belong on the lane.
        let _entered = runtime.enter();
        eager::gather(|| {
            if let Some(mut in_flight) = lane.in_flight.try_lock() {
                lane.complete_locked(&mut in_flight, completions.drain(..));
            }
        });
    }
}

impl LinkEvents for LaneHandle {
    fn replies(&self, peer: NodeId, mut replies: Vec<v1::PeerReply>) {
        clock::tick();
        let decode = |reply: v1::PeerReply| (reply.id, peer_wire::decode_reply(peer, reply.result, &self.0.shared));
        self.0.coordinate(|coordinator| {
            for reply in &mut replies {
                if let Some(steps) = reply.trace.take()
                    && let Some(trace) = coordinator.in_flight.trace_of(reply.id)
                {
                    peers::trace::adopt(trace, *steps);
                }
            }
            coordinator.on_replies(peer, replies.into_iter().map(decode));
        });
    }

    fn lost(&self, peer: NodeId) {
        clock::tick();
        self.0.coordinate(|coordinator| coordinator.on_disconnected(peer));
    }

    fn hello(&self) -> v1::Hello {
        self.0.shared.hello()
    }

    fn metadata(&self) -> Option<Arc<ClusterState>> {
        Some(self.0.shared.cluster.load_full())
    }
}
