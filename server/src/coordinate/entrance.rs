//! How a client request enters a lane: admission, and the lane's fair queue.
//!
//! With the fixed limit, a point request starts as soon as it is admitted. Scans, and all requests while the adaptive
//! limit is on, wait in the queue.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::overload::{Batch, Caller, Claim, FairQueue, FlowKey, Limit, Next, TURN_US, Tenant};
use trefoil_cluster::requests::{Failure, OBSERVED_AHEAD_US};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Instant;
use trefoil_proto::v1;
use trefoil_storage::store::Store;

use super::admission::{Permit, refuse};
use super::lane::Lane;
use super::workload::Origin;
use super::{cql, fragments, grpc};
use crate::clock;
use crate::memory::Account;
use crate::metrics::labels::Kind;

/// How long the queue waits when all its flows have a full window, unless a request ends earlier.
const HELD_PAUSE: Duration = Duration::from_millis(1);

/// A group reserves room for at most this many requests in advance.
const RESERVED_JOBS_MAX: usize = 256;

/// For overload tests: a lane sleeps this many microseconds for each client request that it starts.
pub(crate) const SLOW_VARIABLE: &str = "TREFOIL_SLOW_US";

static SLOWDOWN: LazyLock<Option<Duration>> =
    LazyLock::new(|| std::env::var(SLOW_VARIABLE).ok()?.parse().ok().map(Duration::from_micros));

/// The alarm of a node that is slowed.
pub(crate) fn slowed_alarm() -> Option<String> {
    let pause = SLOWDOWN.filter(|pause| !pause.is_zero())?;
    Some(format!("{SLOW_VARIABLE} delays every request by {pause:?}; unset it and restart the node"))
}

/// The properties of a request that admission needs before the request is resolved.
pub(super) trait Demand {
    fn kind(&self) -> Kind;

    /// Whether the request reads token ranges. This node's `store` is taken as representative of how far the replicas
    /// have built their indexes.
    fn is_scan(&self, store: &Store) -> bool;

    /// Its consistency level; `None` if it needs Paxos.
    fn level(&self) -> Option<Consistency>;

    /// The default timestamp of a write, in microseconds.
    fn timestamp_us(&self) -> Option<i64>;

    /// The keyspace and table of the read, or of each mutation.
    fn tables<'a>(&'a self, state: &'a ClusterState) -> Vec<(&'a str, &'a str)>;
}

/// Admits requests that arrived together from one caller.
pub(super) struct Entrance<'a> {
    lane: &'a Lane,
    state: &'a ClusterState,
    caller: &'a Caller,
    account: &'a Arc<Account>,
    tenant: Tenant,
    now: Instant,
    /// Read when a request first needs it.
    wall_us: OnceLock<i64>,
}

/// An admitted request that has not started.
#[allow(clippy::large_enum_variant, reason = "a box would cost every request an allocation")]
pub(super) enum Job {
    Grpc(grpc::Admitted),
    Cql(cql::Admitted),
    Fragments(fragments::Admitted),
}

/// The jobs that wait for a lane.
#[derive(Default)]
pub(super) struct JobQueue {
    jobs: Mutex<FairQueue<Job>>,
    filled: Notify,
    /// Whether its jobs wait for running ones to end.
    is_held: AtomicBool,
    /// Held by the one running scan that may take its next step.
    scan_turn: tokio::sync::Mutex<()>,
}

impl JobQueue {
    /// Wakes the queue if it waits for running requests, because some may have ended.
    pub(super) fn wake_if_held(&self) {
        if self.is_held.load(Ordering::Relaxed) {
            self.filled.notify_one();
        }
    }
}

impl<'a> Entrance<'a> {
    pub(super) fn new(
        lane: &'a Lane,
        state: &'a ClusterState,
        caller: &'a Caller,
        account: &'a Arc<Account>,
        now: Instant,
    ) -> Entrance<'a> {
        Entrance { lane, state, caller, account, tenant: caller.tenant(), now, wall_us: OnceLock::new() }
    }

    /// Admits a request of `bytes`. If a flow is returned, the request must be passed to [`Entrance::enqueue`].
    pub(super) fn admit(&self, demand: &impl Demand, bytes: usize) -> Result<(Permit, Option<FlowKey>), v1::Error> {
        let admitted = self.check(demand, bytes);
        // A queued request is counted when it leaves the queue, because it may still be refused.
        if !matches!(admitted, Ok((_, Some(_)))) {
            self.lane.count_tenant(&self.tenant, || demand.kind(), admitted.is_err());
        }
        admitted
    }

    pub(super) fn enqueue(&self, flow: FlowKey, job: Job, deadline: Instant) {
        let push = if job.kind() == Kind::Read { FairQueue::push_read } else { FairQueue::push };
        push(&mut self.lane.queue.jobs.lock(), flow, job, deadline, self.now);
        self.lane.queue.filled.notify_one();
    }

    fn check(&self, demand: &impl Demand, bytes: usize) -> Result<(Permit, Option<FlowKey>), v1::Error> {
        let limits = self.state.traffic_limits();
        let is_scan = demand.is_scan(self.lane.shared.replica.store());
        if self.account.is_backlogged() {
            return Err(refuse(Limit::Bytes.into()));
        }

        let mut flow = None;
        if is_scan || limits.adaptive.is_some() {
            let key = FlowKey { tenant: self.tenant.clone(), is_scan, is_slow: self.is_slow(demand) };
            let mut jobs = self.lane.queue.jobs.lock();
            jobs.set_limit(limits.adaptive);
            if !jobs.has_room(&key, self.now) {
                return Err(refuse(Limit::Queue.into()));
            }
            flow = Some(key);
        }

        let mut permit = self.lane.shared.admission.admit_tenant(&self.tenant, bytes, is_scan)?;
        permit.account = Some(self.account.clone());
        permit.origin = Some(Origin { ledger: self.lane.ledger.clone(), role: self.caller.role.clone() });

        if !limits.quotas.is_empty() {
            let mut tables = demand.tables(self.state);
            // A batch above the guardrail fails when it starts, so it counts as one request.
            if tables.len() as u64 > self.lane.shared.guardrails().batch_mutations_max {
                tables.truncate(1);
            }
            if let Some(claim) = Claim::of(limits, self.caller, &tables) {
                permit.claim(claim, self.now)?;
            }
        }

        if flow.is_some() {
            permit.wait();
        }
        Ok((permit, flow))
    }

    /// Whether a request may wait for other writers, for another region, for one stalled replica, or for the clock.
    fn is_slow(&self, demand: &impl Demand) -> bool {
        let is_ahead = |us: i64| us > self.wall_us.get_or_init(clock::wall_us) + OBSERVED_AHEAD_US;
        match demand.level() {
            _ if demand.timestamp_us().is_some_and(is_ahead) => true,
            Some(Consistency::LocalOne | Consistency::LocalQuorum) => false,
            Some(Consistency::All | Consistency::Three) | None => true,
            Some(_) => self.state.ring().region_names().nth(1).is_some(),
        }
    }
}

/// The number of reads or writes for which a group of `jobs` reserves room. Growing its vectors would copy large
/// elements.
pub(super) fn group_capacity(jobs: &impl Iterator) -> usize {
    jobs.size_hint().1.unwrap_or(0).min(RESERVED_JOBS_MAX)
}

/// Sleeps if a test has slowed this node.
pub(super) fn slow_down() {
    if let Some(pause) = *SLOWDOWN {
        std::thread::sleep(pause);
    }
}

impl Lane {
    /// Starts queued jobs until the future is dropped. Between turns the lane serves its sockets, so that refusals,
    /// health checks and other nodes' requests never wait for the queue.
    pub(super) async fn run_queue(&self) {
        let mut turn_began = clock::now();
        loop {
            let began = clock::now();
            match self.next_batch(began) {
                Next::Batch(batch) => {
                    let flow = self.run_batch(batch);
                    let now = clock::now();
                    self.queue.jobs.lock().charge(flow, began, now);

                    if now.since_us(turn_began) < TURN_US {
                        continue;
                    }

                    // The first yield only wakes the connections. The second lets the tasks that they wake finish.
                    yield_now().await;
                    yield_now().await;
                }
                Next::Held => {
                    self.queue.is_held.store(true, Ordering::Relaxed);
                    // Either outcome is a reason to look again.
                    let _ = tokio::time::timeout(HELD_PAUSE, self.queue.filled.notified()).await;
                    self.queue.is_held.store(false, Ordering::Relaxed);
                }
                Next::Empty => self.queue.filled.notified().await,
            }

            turn_began = clock::now();
        }
    }

    /// Runs a further step of a scan that has started. The lane serves its sockets and its queue between any two such
    /// steps, however many scans are running.
    pub(crate) async fn continue_scan(&self, step: impl FnOnce()) {
        let _turn = self.queue.scan_turn.lock().await;
        yield_now().await;
        let began = clock::now();
        step();
        let pause_us = self.queue.jobs.lock().scan_pause_us(clock::now().since_us(began));
        if pause_us > 0 {
            tokio::time::sleep(Duration::from_micros(pause_us)).await;
        }
    }

    fn next_batch(&self, now: Instant) -> Next<Job> {
        let mut jobs = self.queue.jobs.lock();
        jobs.set_limit(self.shared.cluster.load().traffic_limits().adaptive);
        jobs.next(now)
    }

    /// Starts or fails the jobs of a batch, and returns its flow.
    fn run_batch(&self, Batch { flow, start, shed, expired }: Batch<Job>) -> FlowKey {
        for job in shed {
            self.count_tenant(&flow.tenant, || job.kind(), true);
            job.fail(self, refuse(Limit::Queue.into()));
        }
        for job in expired {
            self.count_tenant(&flow.tenant, || job.kind(), false);
            job.fail(self, grpc::encode_failure(Failure::expired_in_queue()));
        }

        self.start_jobs(start.into_iter().map(|(mut job, running)| {
            self.count_tenant(&flow.tenant, || job.kind(), false);
            job.permit().run(running);
            job
        }));
        flow
    }

    /// Counts a request for `trefoil top`, if that is running.
    fn count_tenant(&self, tenant: &Tenant, kind: impl FnOnce() -> Kind, is_refused: bool) {
        let sampler = self.shared.admission.sampler();
        if sampler.is_active() {
            sampler.count_tenant(tenant, !matches!(kind(), Kind::Read | Kind::SerialRead), is_refused);
        }
    }

    fn start_jobs(&self, jobs: impl Iterator<Item = Job>) {
        let state = self.shared.cluster.load();
        let mut statements = Vec::new();
        let mut stream_reads = Vec::new();
        let operations = jobs.filter_map(|job| match job {
            Job::Grpc(operation) => Some(operation),
            Job::Cql(statement) => {
                statements.push(statement);
                None
            }
            Job::Fragments(reads) => {
                stream_reads.push(reads);
                None
            }
        });

        self.start_operations(&state, operations);
        self.start_statements(&state, statements.into_iter());
        for reads in stream_reads {
            reads.start(self);
        }
    }
}

impl Job {
    fn kind(&self) -> Kind {
        match self {
            Job::Grpc(operation) => operation.kind(),
            Job::Cql(statement) => statement.kind(),
            Job::Fragments(_) => Kind::Read,
        }
    }

    fn permit(&mut self) -> &mut Permit {
        match self {
            Job::Grpc(operation) => &mut operation.permit,
            Job::Cql(statement) => &mut statement.permit,
            Job::Fragments(reads) => &mut reads.permit,
        }
    }

    fn fail(self, lane: &Lane, error: v1::Error) {
        match self {
            Job::Grpc(operation) => operation.fail(&lane.shared.cluster.load(), error),
            Job::Cql(statement) => statement.fail(&lane.shared, error),
            Job::Fragments(reads) => reads.fail(&error),
        }
    }
}
