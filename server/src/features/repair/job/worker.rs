//! A replica's part in repair jobs: runs one batch of an audit at a time, and confirms its writes for a reconcile job.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use trefoil_cluster::repair::job::{Answer, Batch, Confirmation, driver_of};
use trefoil_cluster::repair::outcome::AuditTask;
use trefoil_meta::metadata::RepairJob;
use trefoil_model::NodeId;

use super::Repairs;
use super::error::Refusal;
use super::ledger_file::LedgerFile;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::repair::audit::Auditor;
use crate::replication::off_runtime;

/// The time between two checks of a condition that a call waits for.
const POLL: Duration = Duration::from_millis(200);

/// How long a reconcile call waits for the reports of other replicas before it answers with the gaps.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);

/// How much later than a worker the driver may learn of a metadata change.
const DRIVER_LAG: Duration = Duration::from_secs(5);

/// How long a batch waits for its results to be saved, in case the disk hangs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Answers the driver's calls.
pub(super) struct Worker {
    cluster: Arc<Cluster>,
    auditor: Arc<Auditor>,
    /// A runtime of low priority, away from the lanes.
    background: Handle,
    /// Held while a batch runs.
    slot: tokio::sync::Mutex<()>,
    file: Mutex<LedgerFile>,
    confirmation: Mutex<Option<Confirmation>>,
}

impl Worker {
    pub(super) fn new(repairs: &Repairs, file: LedgerFile, background: Handle) -> Worker {
        Worker {
            cluster: repairs.cluster.clone(),
            auditor: repairs.auditor.clone(),
            background,
            slot: tokio::sync::Mutex::default(),
            file: Mutex::new(file),
            confirmation: Mutex::default(),
        }
    }

    pub(super) async fn collect(self: &Arc<Self>, job: RepairJob) -> Result<Answer, Refusal> {
        let worker = self.clone();
        let ledger = off_runtime(move || worker.file.lock().ledgers.of(&job)).await.ok_or(Refusal::Aborted)?;
        Ok(Answer::Audited { ledger, gaps: Vec::new() })
    }

    /// Runs a batch until it ends, the call is dropped, the job stops running, or another node becomes the driver.
    pub(super) async fn audit(
        self: &Arc<Self>,
        job: RepairJob,
        driver: NodeId,
        batch: Batch,
    ) -> Result<Answer, Refusal> {
        let mut task = JoinSet::new();
        task.spawn_on(self.clone().run_batch(job.clone(), batch), &self.background);
        loop {
            let state = self.cluster.state();
            if !state.repairs().is_running(&job) {
                // The driver drops this call once it learns of a pause. An earlier error would count as a failure.
                drop(task);
                tokio::time::sleep(DRIVER_LAG).await;
                return Err(Refusal::NotRunning);
            }
            if driver_of(&state, &self.cluster.shared.peers.alive()) != Some(driver) {
                return Err(Refusal::OtherDriver(driver));
            }
            if let Ok(ended) = tokio::time::timeout(POLL, task.join_next()).await {
                return ended.and_then(Result::ok).flatten().ok_or(Refusal::Aborted);
            }
        }
    }

    async fn run_batch(self: Arc<Self>, job: RepairJob, Batch { keyspace, vnodes, tables }: Batch) -> Option<Answer> {
        let _slot = self.slot.lock().await;
        let vnodes = vnodes.iter().collect();
        let regions = job.spec.regions.iter().cloned().collect();
        let task = AuditTask { keyspace, vnodes, tables, regions, heal: !job.spec.dry_run };
        let (outcome, extent) = self.auditor.audit_for_job(task, &job).await;

        let worker = self.clone();
        let saved = off_runtime(move || {
            let mut file = worker.file.lock();
            let gaps = file.ledgers.record(&worker.cluster.state(), &job, keyspace, &outcome, &extent);
            file.save();
            Answer::Audited { ledger: file.ledgers.of(&job), gaps }
        });
        tokio::time::timeout(SAVE_TIMEOUT, saved).await.ok().flatten()
    }

    pub(super) async fn reconcile(self: &Arc<Self>, job: RepairJob) -> Result<Answer, Refusal> {
        let job = Arc::new(job);
        let deadline = clock::after(CONFIRM_WAIT);
        loop {
            let worker = self.clone();
            let job = job.clone();
            let (is_confirmed, answer) = off_runtime(move || worker.confirm(&job)).await.ok_or(Refusal::Aborted)??;
            if is_confirmed || clock::now() >= deadline {
                return Ok(answer);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Checks once whether this node's writes are confirmed, and returns that with the answer for the driver. Blocks.
    fn confirm(&self, job: &RepairJob) -> Result<(bool, Answer), Refusal> {
        let state = self.cluster.state();
        let replication = &self.cluster.shared.replication;
        let mut kept = self.confirmation.lock();
        let confirmation = match kept.take().filter(|confirmation| confirmation.is_for(&state, job)) {
            Some(confirmation) => confirmation,
            None => {
                // A table with periodic durability acknowledges writes before their IDs enter the received set.
                replication.store.sync().map_err(Refusal::Sync)?;
                Confirmation::new(&state, job, self.cluster.node(), |slice| replication.store.received_of(slice))
            }
        };

        let confirmation = kept.insert(confirmation);
        Ok((confirmation.check(|| replication.exchange.lock()), confirmation.answer()))
    }
}
