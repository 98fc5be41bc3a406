//! The client: its connections to a cluster, and the retry loop that every request goes through.

mod attempts;
mod builder;
mod detours;
mod gateways;
mod local_region;
mod measuring;
mod topology_watch;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tokio::task::coop::unconstrained;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, sleep, timeout_at};
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Token};
use trefoil_proto::v1::{self, Consistency, Options, Outcome, SerialConsistency, pipe_answer, pipe_operation};

use self::attempts::Attempts;
use crate::coordinator::note_attempt;
use crate::error::{Error, Result};
use crate::metrics::Recorder;
use crate::node::Node;
use crate::pipe::Deadlines;
use crate::retry::{ATTEMPTS_MAX, Budget, Decision, Failure, Repetition, backoff, decide};
use crate::routing::{Home, Order, Reach, Topology};
use crate::schema::SchemaCache;
use crate::telemetry::record_server;
use crate::timestamps::Timestamps;
use crate::transport::Channel;

pub use builder::ClientBuilder;

/// A connection to a cluster. Create one per process and clone it: clones share connections, caches and limits.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    /// Stops the topology watch when the last clone is dropped.
    _watcher: Arc<Watcher>,
}

#[derive(Debug)]
struct Watcher(JoinHandle<()>);

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The state that all clones of a client share with its background tasks.
#[derive(Debug)]
pub(crate) struct Shared {
    settings: ClientBuilder,
    /// Set once the first endpoint's region is decided. Without a region, no request at a local level is sent.
    home: OnceLock<Home>,
    /// See [`Client::is_local_region_assumed`].
    is_region_assumed: AtomicBool,
    view: ArcSwapOption<View>,
    /// Notified when the view or a connection changes.
    changed: watch::Sender<()>,
    /// The last failure to learn the topology.
    trouble: ArcSwap<String>,
    /// Set while every known address rejects the client, or is rejected by it.
    rejection: ArcSwapOption<Error>,
    /// The endpoints that have yet to be tried as a [detour](detours).
    untried_endpoints: AtomicUsize,
    /// The reason why the last attempt at a detour failed, if it did.
    detour_failure: ArcSwapOption<String>,
    budget: Budget,
    /// One permit per unfinished request.
    admission: Semaphore,
    /// The number of retries: attempts after the first of their request.
    retries: AtomicU64,
    /// The number of requests that needed a retry.
    retried: AtomicU64,
    /// A counter that rotates requests among equally good nodes.
    turn: AtomicU64,
    timestamps: Timestamps,
    request_prefix: u64,
    requests: AtomicU64,
    pub(crate) schema: SchemaCache,
    pub(crate) recorder: Recorder,
}

/// The topology, and the nodes in it with their connections.
#[derive(Debug)]
struct View {
    topology: Topology,
    nodes: BTreeMap<NodeId, Arc<Node>>,
}

/// The nodes to try for one request, in order.
struct Plan {
    view: Arc<View>,
    order: Order,
}

impl Plan {
    fn nodes(&self) -> impl Iterator<Item = (&NodeId, &Arc<Node>)> {
        self.order.iter().filter_map(|id| self.view.nodes.get_key_value(id))
    }
}

/// The options of one request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequestOptions {
    /// Overrides the client's setting.
    pub(crate) consistency: Option<Consistency>,
    /// Overrides the client's setting.
    pub(crate) timeout: Option<Duration>,
    /// Whether it may be retried after an unknown outcome.
    pub(crate) repetition: Repetition,
    /// Whether one attempt may take the whole timeout, instead of the client's attempt timeout.
    pub(crate) may_be_slow: bool,
    /// Set for a conditional write or a serial read, which is best sent to the partition's leader.
    pub(crate) serial: Option<SerialConsistency>,
    /// Whether the cluster records a trace.
    pub(crate) is_traced: bool,
}

impl Client {
    /// Starts to configure a client. `endpoints` are the addresses (`host:port`) of some nodes of the cluster, from
    /// which the client learns the others. One is enough, but list several so that it can connect while a node is down.
    pub fn builder<I: IntoIterator<Item: Into<String>>>(endpoints: I) -> ClientBuilder {
        ClientBuilder::new(endpoints.into_iter().map(Into::into).collect())
    }

    /// Connects with the default settings. See [`ClientBuilder::connect`].
    pub async fn connect(endpoint: impl Into<String>) -> Result<Client> {
        Client::builder([endpoint]).connect().await
    }

    async fn connect_with(settings: ClientBuilder) -> Result<Client> {
        let deadline = Instant::now() + settings.timeout;
        let budget = u32::try_from(settings.in_flight_max).unwrap_or(u32::MAX).saturating_mul(2);
        let shared = Arc::new(Shared {
            admission: Semaphore::new(settings.requests_max),
            untried_endpoints: AtomicUsize::new(settings.endpoints.len()),
            detour_failure: ArcSwapOption::empty(),
            settings,
            home: OnceLock::new(),
            is_region_assumed: AtomicBool::new(false),
            view: ArcSwapOption::empty(),
            changed: watch::Sender::new(()),
            trouble: ArcSwap::from_pointee("no node has responded yet".to_owned()),
            rejection: ArcSwapOption::empty(),
            budget: Budget::new(budget),
            retries: AtomicU64::new(0),
            retried: AtomicU64::new(0),
            turn: AtomicU64::new(rand::random()),
            timestamps: Timestamps::default(),
            request_prefix: rand::random(),
            requests: AtomicU64::new(0),
            schema: SchemaCache::default(),
            recorder: Recorder::new(),
        });

        let watcher = Arc::new(Watcher(tokio::spawn(topology_watch::follow(shared.clone()))));
        shared.plan(None, Reach::Anywhere, deadline).await?;
        shared.wait_for_nearest().await;
        Ok(Client { shared, _watcher: watcher })
    }

    /// The region that serves this client's requests at LOCAL_ONE and LOCAL_QUORUM; see [`ClientBuilder::region`].
    /// `None` while it is unknown.
    pub fn local_region(&self) -> Option<&str> {
        self.shared.home.get()?.region.as_deref()
    }

    /// Whether the local region was taken from the node that answered at the first endpoint, although that endpoint is
    /// no node's own address. Behind a load balancer for several regions, the next client may get another region.
    pub fn is_local_region_assumed(&self) -> bool {
        self.shared.is_region_assumed.load(Ordering::Relaxed)
    }

    /// The highest hybrid logical clock (HLC) timestamp seen in a response, in microseconds, except from a node whose
    /// clock is far ahead. Later writes of this client get higher timestamps. Pass it to [`Client::observe_stamp`] of
    /// another client to order that client's writes after everything this one has seen.
    pub fn observed_stamp(&self) -> i64 {
        self.shared.timestamps.observed()
    }

    /// Orders this client's later writes after `stamp`, the [`Client::observed_stamp`] of another client.
    pub fn observe_stamp(&self, stamp: i64) {
        self.shared.timestamps.follow(stamp);
    }

    /// The timestamp that this client would give a write now. Pass it to
    /// [`Write::clock_timestamp_us`](crate::Write::clock_timestamp_us) if you may have to send the write again.
    pub fn next_timestamp_us(&self) -> i64 {
        self.shared.next_timestamp()
    }

    /// The number of retries by this client and its clones.
    pub fn retries(&self) -> u64 {
        self.shared.retries.load(Ordering::Relaxed)
    }

    /// The number of requests of this client and its clones that were retried at least once.
    pub fn retried(&self) -> u64 {
        self.shared.retried.load(Ordering::Relaxed)
    }

    /// A channel to any connected node, for calls other than reads and writes.
    pub(crate) async fn any_channel(&self) -> Result<Channel> {
        let deadline = Instant::now() + self.shared.settings.timeout;
        let plan = self.shared.plan(None, Reach::Anywhere, deadline).await?;
        plan.nodes().find_map(|(_, node)| node.channel()).ok_or_else(|| self.shared.unreachable())
    }

    /// The channels of all connected nodes, the best first.
    pub(crate) async fn connected_channels(&self) -> Result<Vec<Channel>> {
        let deadline = Instant::now() + self.shared.settings.timeout;
        let plan = self.shared.plan(None, Reach::Anywhere, deadline).await?;
        Ok(plan.nodes().filter_map(|(_, node)| node.channel()).collect())
    }

    /// A channel to one node, if it is connected within `patience`.
    pub(crate) async fn channel_to(&self, node: NodeId, patience: Duration) -> Option<Channel> {
        self.await_channel(node, patience, |_| false).await
    }

    /// Like `channel_to`, but does not wait for a node whose connection has failed.
    pub(crate) async fn channel_unless_failed(&self, node: NodeId, patience: Duration) -> Option<Channel> {
        self.await_channel(node, patience, |node| node.failure().is_some()).await
    }

    async fn await_channel(&self, id: NodeId, patience: Duration, gives_up: fn(&Node) -> bool) -> Option<Channel> {
        let mut changed = self.shared.changed.subscribe();
        let deadline = Instant::now() + patience;
        loop {
            let node = self.shared.view.load().as_ref().and_then(|view| view.nodes.get(&id).cloned());
            let channel = node.as_ref().and_then(|node| node.channel());
            let is_decided = channel.is_some() || node.as_deref().is_some_and(gives_up);
            if is_decided || timeout_at(deadline, changed.changed()).await.is_err() {
                return channel;
            }
        }
    }

    /// All nodes of the topology, or none if the client has a fixed coordinator.
    pub(crate) fn nodes_to_survey(&self) -> Vec<NodeId> {
        let view = self.shared.view.load_full().filter(|_| self.shared.settings.coordinator.is_none());
        view.map(|view| view.nodes.keys().copied().collect()).unwrap_or_default()
    }
}

impl Shared {
    /// A new request ID, which all attempts of the request share.
    pub(crate) fn next_request_id(&self) -> u128 {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        u128::from(self.request_prefix) << 64 | u128::from(number)
    }

    /// The consistency level of a request.
    pub(crate) fn consistency(&self, request: &RequestOptions) -> Consistency {
        request.consistency.unwrap_or(self.settings.consistency)
    }

    /// The wire options of the request with this ID.
    pub(crate) fn options(&self, id: u128, request: &RequestOptions, default_timestamp_us: Option<i64>) -> Options {
        Options {
            consistency: self.consistency(request).into(),
            default_timestamp_us,
            trace: request.is_traced,
            traceparent: self.traceparent(),
            // The field has no effect.
            idempotent: false,
            request_id: Bytes::copy_from_slice(&id.to_be_bytes()),
            observed_stamp: self.timestamps.observed(),
        }
    }

    /// The next write timestamp, in microseconds since 1970. See [`Timestamps::next`].
    pub(crate) fn next_timestamp(&self) -> i64 {
        self.timestamps.next()
    }

    /// Sends a request until it succeeds, fails for good, or reaches its deadline. `again` rebuilds the operation for a
    /// retry; few requests need one, so no copy is kept. `target` is the keyspace and token by which the request is
    /// routed.
    ///
    /// The request is exempt from Tokio's cooperative budget. A task that drives many requests (`join_all`,
    /// `buffer_unordered`) would otherwise finish 128 per poll and poll all other ready ones in vain, at a quadratic
    /// cost. A request that is refused or late yields instead, so that a loop of them cannot starve the connections.
    pub(crate) fn execute_until(
        &self,
        op: pipe_operation::Op,
        again: impl Fn() -> Result<pipe_operation::Op>,
        target: Option<(&str, Token)>,
        request: &RequestOptions,
        deadline: Instant,
    ) -> impl Future<Output = Result<pipe_answer::Result>> {
        let timeout = self.timeout(request);
        let attempt_timeout = if request.may_be_slow { timeout } else { self.settings.attempt_timeout };
        let deadlines = Deadlines::new(deadline, timeout, attempt_timeout);
        let mut first = Some(op);

        unconstrained(async move {
            // The clock is read again only after a wait.
            let mut now = Instant::now();
            let Ok(_permit) = self.admission.try_acquire() else {
                yield_now().await;
                return Err(Error::Overloaded { requests_max: self.settings.requests_max });
            };
            self.budget.deposit();

            let reach = match self.consistency(request) {
                Consistency::LocalQuorum | Consistency::LocalOne | Consistency::Unspecified => Reach::Region,
                _ if request.serial == Some(SerialConsistency::LocalSerial) => Reach::Region,
                _ => Reach::Anywhere,
            };

            let mut attempt = Attempts { started: now, sent: 0, tries: 0, outcome: Outcome::NotApplied };
            loop {
                // Every round makes a new plan, because nodes that were down may be back.
                let mut plan = match self.plan_now(target, reach) {
                    Some(plan) => plan,
                    None => {
                        let plan = Box::pin(self.plan(target, reach, deadlines.request)).await;
                        now = Instant::now();
                        plan.map_err(|error| attempt.or_no_answer(error))?
                    }
                };

                if let (Some(serial), Some(target), Some(home)) = (request.serial, target, self.home.get()) {
                    let region = home.region.as_deref().filter(|_| serial == SerialConsistency::LocalSerial);
                    plan.view.topology.put_leader_first(&mut plan.order, target, region);
                }

                for (id, node) in plan.nodes() {
                    note_attempt(id.0);
                    let op = first.take().map_or_else(&again, Ok)?;
                    let failure = match node.call(op, now, &deadlines).await {
                        Ok(answer) => {
                            self.observe(&answer);
                            record_server(&node.address);
                            return Ok(answer);
                        }
                        Err(failure) => failure,
                    };

                    attempt.note(&failure);
                    Box::pin(self.wait_for_retry(&mut attempt, failure, request.repetition, &deadlines))
                        .await
                        .inspect_err(|_| record_server(&node.address))?;
                    now = Instant::now();
                }
            }
        })
    }

    /// Takes one retry from the budget. Returns false if it is exhausted.
    pub(crate) fn may_repeat(&self) -> bool {
        self.budget.withdraw()
    }

    /// The deadline of a request that starts now.
    pub(crate) fn deadline(&self, request: &RequestOptions) -> Instant {
        Instant::now() + self.timeout(request)
    }

    fn timeout(&self, request: &RequestOptions) -> Duration {
        request.timeout.unwrap_or(self.settings.timeout)
    }

    /// Waits until the next attempt may start, or returns the final error.
    async fn wait_for_retry(
        &self,
        attempt: &mut Attempts,
        failure: Failure,
        repetition: Repetition,
        deadlines: &Deadlines,
    ) -> Result<()> {
        let deadline = if failure == Failure::QueueTimeout { deadlines.queue } else { deadlines.request };
        let (delay, needs_budget) = match decide(&failure, repetition) {
            Decision::GiveUp => return Err(attempt.give_up(failure)),
            Decision::NextNode if attempt.tries < ATTEMPTS_MAX => (Duration::ZERO, false),
            Decision::Later { at_least } if attempt.tries < ATTEMPTS_MAX => {
                (at_least + backoff(attempt.tries, rand::random_range(0.0..=1.0)), true)
            }
            Decision::NextNode | Decision::Later { .. } => return Err(attempt.give_up(failure)),
        };

        if Instant::now() + delay >= deadline {
            // A request that starts too late gets here without having waited for anything.
            yield_now().await;
            return Err(attempt.give_up(failure));
        }
        if needs_budget && !self.budget.withdraw() {
            return Err(attempt.give_up(failure));
        }

        if !delay.is_zero() {
            sleep(delay).await;
        }

        self.retries.fetch_add(1, Ordering::Relaxed);
        self.recorder.count_retry();
        if attempt.tries == 1 {
            self.retried.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the nodes to try, waiting until there is at least one.
    async fn plan(&self, target: Option<(&str, Token)>, reach: Reach, deadline: Instant) -> Result<Plan> {
        let mut changed = self.changed.subscribe();
        loop {
            changed.mark_unchanged();
            if let Some(plan) = self.plan_now(target, reach) {
                return Ok(plan);
            }

            if let Some(failure) = self.coordinator_failure() {
                return Err(failure);
            }
            if reach == Reach::Region {
                self.check_local_region()?;
            }
            if let Some(rejection) = self.rejection.load_full() {
                return Err(Error::clone(&rejection));
            }

            if timeout_at(deadline, changed.changed()).await.is_err() {
                let view = self.view.load_full().filter(|_| reach == Reach::Region);
                let local = view.and_then(|view| self.local_region_unreachable(&view));
                return Err(local.unwrap_or_else(|| self.unreachable()));
            }
        }
    }

    fn plan_now(&self, target: Option<(&str, Token)>, reach: Reach) -> Option<Plan> {
        let view = self.view.load_full()?;
        let usable = |id| view.nodes.get(&id).is_some_and(|node| node.is_up());
        if let Some(id) = self.settings.coordinator.map(NodeId) {
            return usable(id).then(|| Plan { view: view.clone(), order: Order::from_iter([id]) });
        }

        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let home = self.home.get().filter(|home| home.region.is_some());
        let home = home.or((reach == Reach::Anywhere).then_some(&self.settings.home))?;
        let order = view.topology.plan(home, reach, target, usable, turn);
        (!order.is_empty()).then_some(Plan { view, order })
    }

    /// Why the node chosen with [`ClientBuilder::coordinator`] cannot be asked, once that is known.
    fn coordinator_failure(&self) -> Option<Error> {
        let id = self.settings.coordinator?;
        let view = self.view.load_full()?;
        let (tried, cause) = match view.nodes.get(&NodeId(id)) {
            Some(_) if self.untried_endpoints.load(Ordering::Relaxed) > 0 => return None,
            Some(node) => (node.address.clone(), node.failure()?),
            None => (self.settings.endpoints.join(", "), "the cluster has no such node".to_owned()),
        };
        Some(Error::Unreachable { tried, reason: format!("node {id} was chosen as the coordinator: {cause}") })
    }

    pub(crate) fn unreachable(&self) -> Error {
        let reason = match self.view.load().as_ref() {
            Some(view) => {
                let failure = view.nodes.values().find_map(|node| node.failure());
                let failures = failure.iter().cloned().chain(self.detour_failure.load().as_deref().cloned());
                let cause: String = failures.map(|failure| format!(" ({failure})")).collect();
                format!("the client has no connection to any node that can serve the request{cause}")
            }
            None => self.trouble.load().to_string(),
        };
        Error::Unreachable { tried: self.addresses().join(", "), reason }
    }

    fn observe(&self, answer: &pipe_answer::Result) {
        let written = |write: &v1::WriteResult| self.timestamps.observe(write.stamp, write.timestamp_us);
        let read = |page: &v1::ReadPage| self.timestamps.observe(page.stamp, 0);

        match answer {
            pipe_answer::Result::Write(write) => written(write),
            pipe_answer::Result::Page(page) => read(page),
            pipe_answer::Result::Batch(batch) => {
                let writes = batch.items.iter().filter_map(|item| match &item.result {
                    Some(v1::batch_item::Result::Write(write)) => Some(write),
                    _ => None,
                });
                writes.for_each(written);
            }
            pipe_answer::Result::Executed(result) => self.timestamps.observe(result.stamp, result.timestamp_us),
            pipe_answer::Result::Conditional(result) => match &result.result {
                Some(v1::conditional_write_result::Result::Applied(write)) => written(write),
                Some(v1::conditional_write_result::Result::Current(page)) => read(page),
                None => {}
            },
            pipe_answer::Result::Prepared(_) | pipe_answer::Result::Error(_) => {}
        }
    }

    /// The addresses of the connected nodes, then those of the other known nodes, then the configured endpoints.
    fn addresses(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        if let Some(view) = self.view.load().as_ref() {
            let (up, down): (Vec<_>, Vec<_>) = view.nodes.values().partition(|node| node.is_up());
            addresses.extend(up.iter().chain(&down).map(|node| node.working_address()));
        }

        for endpoint in &self.settings.endpoints {
            if !addresses.contains(endpoint) {
                addresses.push(endpoint.clone());
            }
        }
        addresses
    }

    /// Whether the topology comes from a different cluster that now uses one of the known addresses.
    fn is_of_another_cluster(&self, topology: &Topology) -> bool {
        self.view.load().as_ref().is_some_and(|view| view.topology.cluster != topology.cluster)
    }

    /// Adopts a topology, unless it is older than the current one.
    fn set_topology(&self, topology: Topology) {
        let before = self.view.load_full();
        if before.as_ref().is_some_and(|view| view.topology.epoch > topology.epoch) {
            return;
        }
        if before.as_ref().is_some_and(|view| view.topology == topology) {
            return;
        }

        let node = |(id, address): (NodeId, &str)| {
            let kept = before.as_ref().and_then(|view| view.nodes.get(&id)).filter(|node| node.address == address);
            let ClientBuilder { transport, in_flight_max, .. } = &self.settings;
            let start = || {
                let cluster = topology.cluster.clone();
                Node::start(address.to_owned(), cluster, transport.clone(), *in_flight_max, self.changed.clone())
            };
            (id, kept.cloned().unwrap_or_else(|| Arc::new(start())))
        };
        let nodes = topology.addresses().map(node).collect_map();

        self.view.store(Some(Arc::new(View { topology, nodes })));
        self.changed.send_replace(());
    }
}

#[cfg(test)]
impl Shared {
    /// Lets tests wait for a change of the topology or of a connection.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn nodes_up(&self) -> usize {
        self.view.load().as_ref().map_or(0, |view| view.nodes.values().filter(|node| node.is_up()).count())
    }

    pub(crate) fn epoch(&self) -> Option<(u32, u64)> {
        self.view.load().as_ref().map(|view| view.topology.epoch)
    }
}
