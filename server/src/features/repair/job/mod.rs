//! Repair jobs: runs [`trefoil_cluster::repair::job`] on real links and disks.
//!
//! `driver` carries out the actions of this node's [`Driver`], and `worker` answers the driver's calls.

mod driver;
mod error;
mod ledger_file;
mod worker;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tonic::Status;
use trefoil_cluster::repair::job::{Answer, Call, Driver, Progress, Request, View, driver_of};
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1::CallKind;

use crate::clock;
use crate::cluster::Cluster;
use crate::coordinate::Shared;
use crate::features::repair::audit::Auditor;
use crate::replication::wait_for_epoch;
use error::{JobCallError, Refusal};
use worker::Worker;

pub(crate) use driver::run;

/// How long the driver may take to report a job's progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long [`time_to_record`] waits for another node's clock, and the time between two of its checks.
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(3);
const CLOCKS_POLL: Duration = Duration::from_millis(50);

/// One node's part in repair jobs.
pub(crate) struct Repairs {
    cluster: Arc<Cluster>,
    auditor: Arc<Auditor>,
    driver: Mutex<Driver>,
    /// Set by [`run`].
    worker: OnceLock<Arc<Worker>>,
}

/// The time for schedules, job records and the age of proofs. One node's wrong clock cannot advance it.
pub(crate) fn time(shared: &Shared) -> Stamp {
    let clock = shared.replica.trusted_clock();
    Stamp(clock.agreed_us().unwrap_or_else(|| clock.now_us()))
}

/// Like `time`, for a date that is recorded. A node that has just started first waits to hear another node's clock,
/// because until then its time lags by the length of its outage.
pub(crate) async fn time_to_record(shared: &Shared) -> Stamp {
    let deadline = clock::after(CLOCKS_TIMEOUT);
    while shared.replica.trusted_clock().agreed_us().is_none() && clock::now() < deadline {
        tokio::time::sleep(CLOCKS_POLL).await;
    }
    time(shared)
}

/// The alarm for tables that have gone without an audit for too long.
pub(crate) fn overdue_alarm(shared: &Shared) -> Option<String> {
    let state = shared.cluster.load();
    let now = time(shared);
    let mut overdue = state.schema().tables().filter(|table| state.repairs().is_verification_overdue(table.id, now));
    let first = overdue.next()?;
    let name = format!("{}.{}", state.schema().keyspace(first.keyspace)?.name, first.name);

    let subject = match overdue.count() {
        0 => format!("table {name} has"),
        more => format!("table {name} and {more} more have"),
    };
    let limit = match state.repairs().schedule().alarm_after_s {
        seconds if seconds % 3_600 == 0 => format!("{} h", seconds / 3_600),
        seconds => format!("{seconds} s"),
    };
    Some(format!(
        "{subject} not been verified for over {limit}; see `trefoil repair list`, or run `trefoil repair start`"
    ))
}

impl Repairs {
    pub(crate) fn new(cluster: Arc<Cluster>, auditor: Arc<Auditor>) -> Repairs {
        Repairs { cluster, auditor, driver: Mutex::new(Driver::new(clock::now())), worker: OnceLock::new() }
    }

    /// The node that drives all jobs, as this one sees it.
    pub(crate) fn driver_node(&self) -> NodeId {
        driver_of(&self.cluster.state(), &self.cluster.shared.peers.alive()).unwrap_or(self.cluster.node())
    }

    /// Asks the driver for the progress of an open job.
    pub(crate) async fn progress(&self, job: u64) -> Result<Progress, JobCallError> {
        let call = Call { epoch: self.cluster.state().epoch(), job, request: Request::Progress };
        match self.call(self.driver_node(), call, PROGRESS_TIMEOUT).await? {
            Answer::Progress { progress } => Ok(progress),
            _ => Err(JobCallError::Unexpected),
        }
    }

    /// Answers a call of another node.
    pub(crate) async fn answer(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = Call::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let answer = self.handle(call).await.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        Ok(answer.encode())
    }

    async fn call(&self, node: NodeId, call: Call, timeout: Duration) -> Result<Answer, JobCallError> {
        if node == self.cluster.node() {
            return self.handle(call).await.map_err(|cause| JobCallError::Refused { node, cause });
        }
        let answer = self.cluster.rpc.call(node, CallKind::RepairJob, call.encode(), timeout).await;
        let answer = answer.map_err(|cause| JobCallError::Failed { node, cause })?;
        Answer::decode(answer).map_err(|cause| JobCallError::Undecodable { node, cause })
    }

    async fn handle(&self, Call { epoch, job, request }: Call) -> Result<Answer, Refusal> {
        wait_for_epoch(&self.cluster.shared.cluster, epoch).await?;
        let worker = self.worker.get().ok_or(Refusal::Starting)?;
        let state = self.cluster.state();
        let job = state.repairs().open_jobs().find(|open| open.id == job).ok_or(Refusal::Ended)?.clone();

        match request {
            Request::Collect => worker.collect(job).await,
            Request::Audit { driver, batch } => worker.audit(job, driver, batch).await,
            Request::Reconcile => worker.reconcile(job).await,
            Request::Progress => {
                let progress = self.with_driver(|driver, view| driver.progress(view, job.id));
                Ok(Answer::Progress { progress: progress.ok_or(Refusal::NotTakenUp)? })
            }
        }
    }

    fn with_driver<T>(&self, work: impl FnOnce(&mut Driver, &View) -> T) -> T {
        let mut driver = self.driver.lock();
        let state = self.cluster.state();
        let alive = self.cluster.shared.peers.alive();
        let own = self.cluster.node();
        let time = time(&self.cluster.shared);
        work(&mut driver, &View { own, state: &state, alive: &alive, now: clock::now(), time })
    }
}
