//! Runs audits, and answers the audit calls of other nodes. The protocol is [`trefoil_cluster::repair::audit`]; this module
//! gives it peer calls, threads, the commit log and the throttles.
//!
//! Every step runs on a blocking thread, never on a lane. Work happens only while a call is being answered, so dropping
//! an audit stops it on all replicas.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tonic::Status;
use trefoil_cluster::repair::audit::{Action, Audit, Call, Input, Local, Replies, Serving, Sessions, Standing};
use trefoil_cluster::repair::extent::Extent;
use trefoil_cluster::repair::outcome::{AuditOutcome, AuditTask};
use trefoil_meta::metadata::RepairJob;
use trefoil_model::Stamp;
use trefoil_proto::v1;
use trefoil_s3::ByteRate;
use trefoil_storage::received::Slice;

use crate::clock;
use crate::cluster::Cluster;
use crate::features::repair::healing::Healer;
use crate::net::rpc::CallError;
use crate::replication::off_runtime;

/// The interval between two checks for abandoned sessions.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a replica has not answered a call of an audit. The messages are written to follow its name.
#[derive(Debug, thiserror::Error)]
enum AnswerError {
    #[error("the task was aborted")]
    Aborted,
    #[error("it is down or unreachable")]
    Down,
    #[error("it did not answer within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Call(#[from] CallError),
    /// The refusal of this node's [`Serving`], which is sent as it is.
    #[error("{0}")]
    Refused(String),
}

/// This node's part in audits.
pub(crate) struct Auditor {
    cluster: Arc<Cluster>,
    sessions: Arc<Sessions>,
    pub(crate) healer: Arc<Healer>,
    disk: ByteRate,
    wan: ByteRate,
}

/// Keeps the purge watermarks of some vnodes from rising.
struct Pins(Arc<Cluster>, Vec<Slice>);

impl Pins {
    fn add(&mut self, slices: Vec<Slice>) {
        let mut exchange = self.0.shared.replication.exchange.lock();
        for slice in &slices {
            exchange.pin(*slice);
        }
        self.1.extend(slices);
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        for slice in &self.1 {
            self.0.shared.replication.exchange.lock().unpin(*slice);
        }
    }
}

impl Auditor {
    /// Creates the auditor. The limits apply to all audits of this node together.
    pub(crate) fn new(cluster: Arc<Cluster>, disk_mib_per_s: u64, wan_mib_per_s: u64) -> Auditor {
        let [disk, wan] = [disk_mib_per_s, wan_mib_per_s].map(|mib| ByteRate::new(mib.max(1).saturating_mul(1 << 20)));
        let healer = Arc::new(Healer::new(cluster.clone()));
        Auditor { cluster, sessions: Arc::default(), healer, disk, wan }
    }

    /// Changes the throughput limits, also for audits that are running.
    pub(crate) fn set_rates(&self, disk_bytes_per_s: u64, wan_bytes_per_s: u64) {
        self.disk.set(disk_bytes_per_s);
        self.wan.set(wan_bytes_per_s);
    }

    /// Runs one audit, and describes the first `names` differing partitions. Every failure is part of the outcome, and
    /// the future may be dropped at any point.
    pub(crate) async fn audit(&self, task: AuditTask, names: usize) -> AuditOutcome {
        self.finish(self.run(task, |audit| audit.naming(names)).await).await
    }

    /// Runs one batch of a repair job.
    pub(crate) async fn audit_for_job(&self, task: AuditTask, job: &RepairJob) -> (AuditOutcome, Extent) {
        let is_incremental = self.cluster.state().repairs().is_incremental(job.id);
        let audit = self.run(task, |audit| audit.for_job(job.id, job.started_at, is_incremental)).await;

        let extent = audit.extent();
        (self.finish(audit).await, extent)
    }

    /// Makes all calls of an audit.
    async fn run(&self, task: AuditTask, adapt: impl Fn(Audit) -> Audit) -> Audit {
        let plan = || {
            let wall = Stamp(self.cluster.shared.peers.wall_us());
            adapt(Audit::new(self.cluster.node(), &self.cluster.state(), &task, rand::random(), wall))
        };

        let mut audit = plan();
        let mut replies = Replies::new();
        loop {
            let stepped = off_runtime(move || (audit.step(replies), audit)).await;
            let calls;
            // After a panic, an audit that has not begun reports everything as not proven.
            (calls, audit) = stepped.unwrap_or_else(|| (Vec::new(), plan()));
            if calls.is_empty() {
                return audit;
            }
            replies = self.call_all(calls).await;
        }
    }

    /// Records the conflicts between replicas that have appeared or ended. If that fails, the next audit does it.
    async fn finish(&self, audit: Audit) -> AuditOutcome {
        let (outcome, entry) = audit.finish(&self.cluster.state());
        if let Some(entry) = entry
            && let Err(error) = self.cluster.log.propose(entry, PROPOSE_TIMEOUT).await
        {
            tracing::warn!(%error, "cannot record conflicts between replicas in the metadata log; audit them again");
        }
        outcome
    }

    /// Answers a call of another node.
    pub(crate) async fn answer(&self, body: Bytes) -> Result<Bytes, Status> {
        self.serve(body).await.map_err(|error| Status::failed_precondition(error.to_string()))
    }

    /// Frees the memory of audits whose driver has stopped. Runs until it is dropped.
    pub(crate) async fn expire_sessions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            self.sessions.expire(clock::now());
        }
    }

    /// Boxed, because answering a call can make further calls to this node.
    fn call_all(&self, calls: Vec<Call>) -> BoxFuture<'_, Replies> {
        let reply = |call| self.call(call).map(|answer| answer.map_err(|error| error.to_string()));
        join_all(calls.into_iter().map(reply)).boxed()
    }

    async fn call(&self, Call { to, body, timeout_us }: Call) -> Result<Bytes, AnswerError> {
        let cluster = &self.cluster;
        let timeout = Duration::from_micros(timeout_us);
        if to == cluster.node() {
            let answer = tokio::time::timeout(timeout, self.serve(body)).await;
            return answer.map_err(|_| AnswerError::Timeout(timeout))?;
        }
        if !cluster.shared.peers.alive().contains(&to) {
            return Err(AnswerError::Down);
        }

        let ring = cluster.state().ring().clone();
        let is_remote = ring.region_of(to) != ring.region_of(cluster.node());
        self.wan.pass(if is_remote { body.len() as u64 } else { 0 }).await;
        let answer = cluster.rpc.call(to, v1::CallKind::Audit, body, timeout).await?;
        self.wan.pass(if is_remote { answer.len() as u64 } else { 0 }).await;
        Ok(answer)
    }

    async fn serve(&self, body: Bytes) -> Result<Bytes, AnswerError> {
        let mut serving = off_runtime(move || Serving::new(body).map_err(AnswerError::Refused))
            .await
            .ok_or(AnswerError::Aborted)??;
        let mut pins = Pins(self.cluster.clone(), Vec::new());
        let mut input = Input::Continue;
        loop {
            let cluster = self.cluster.clone();
            let sessions = self.sessions.clone();
            let stepped = off_runtime(move || {
                let action = cluster.foreground.step(|| step(&cluster, &sessions, &mut serving, input));
                (serving, action)
            });
            let action;
            (serving, action) = stepped.await.ok_or(AnswerError::Aborted)?;

            input = Input::Continue;
            match action? {
                Action::Throttle(bytes) => self.disk.pass(bytes).await,
                Action::Wait(micros) => tokio::time::sleep(Duration::from_micros(micros)).await,
                Action::Pin(slices) => pins.add(slices),
                Action::Call(calls) => input = Input::Replies(self.call_all(calls).await),
                Action::Log(records) => {
                    let mut kept = Pins(self.cluster.clone(), Vec::new());
                    kept.add(pins.1.clone());
                    let written = self.healer.write(records, kept).await;
                    input = Input::Logged(written.map_err(|error| error.to_string()));
                }
                Action::Reply(answer) => return Ok(answer),
            }
        }
    }
}

fn step(cluster: &Cluster, sessions: &Sessions, serving: &mut Serving, input: Input) -> Result<Action, AnswerError> {
    let state = cluster.state();
    let replication = &cluster.shared.replication;
    let local = Local {
        node: cluster.node(),
        state: &state,
        store: &replication.store,
        sessions,
        standing: &|slice| Standing::of(&replication.exchange.lock(), slice),
        now: clock::now(),
        wall: Stamp(cluster.shared.peers.wall_us()),
    };
    serving.step(&local, input).map_err(AnswerError::Refused)
}
