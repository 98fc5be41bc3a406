//! Starts, reports on and controls repair jobs and their schedule.
//!
//! `report` and `conflicts` describe a job, and `verify` compares the replicas of a table. `rebuild` handles lost
//! vnodes, and remembers the `accepted_losses`.

pub(crate) mod accepted_losses;
pub(crate) mod conflicts;
pub(crate) mod rebuild;
pub(crate) mod report;
mod verify;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use tonic::Status;
use trefoil_cluster::repair::job::Progress;
use trefoil_meta::metadata::{
    Applied, ClusterState, Entry, REPAIR_HISTORY_MAX, RepairChange, RepairJob, RepairMode, RepairSchedule, RepairScope,
    RepairSpec, RepairStarter, RepairState,
};
use trefoil_proto::v1;
use uuid::Uuid;

use crate::admin::commit::{applied_everywhere, latest_state};
use crate::cluster::Cluster;
use crate::features::repair::job::{Repairs, time, time_to_record};
use crate::features::repair::verify::Verifier;
use crate::features::schema::admin::{PROPOSE_TIMEOUT, failure};

use report::{job_message, mode_message};

/// How long a job waits for a replica unless its request says otherwise, in seconds.
const GIVE_UP_AFTER_S: u32 = 120;

/// The time between two polls of the driver for a watcher.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How long a change waits for the live nodes to apply it, so that the caller's next call may go to any of them.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Controls repair jobs, and compares replicas.
pub(crate) struct RepairAdmin {
    cluster: Arc<Cluster>,
    repairs: Arc<Repairs>,
    verifier: Arc<Verifier>,
}

impl RepairAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, repairs: Arc<Repairs>, verifier: Arc<Verifier>) -> RepairAdmin {
        RepairAdmin { cluster, repairs, verifier }
    }

    pub(crate) async fn start_repair(
        &self,
        request: v1::StartRepairRequest,
    ) -> Result<v1::StartRepairResponse, Status> {
        let v1::StartRepairRequest { key, keyspace, table, regions, mode, dry_run, give_up_after_s, incremental } =
            request;
        let scope = match (keyspace.is_empty(), table.is_empty()) {
            (true, true) => RepairScope::All,
            (true, false) => return Err(invalid("a table needs its keyspace".to_owned())),
            (false, true) => RepairScope::Keyspace { keyspace },
            (false, false) => RepairScope::Table { keyspace, table },
        };
        let spec = RepairSpec {
            scope,
            regions: regions.into_iter().collect(),
            mode: mode_of(mode)?.unwrap_or(RepairMode::Audit),
            dry_run,
            give_up_after_s: if give_up_after_s == 0 { GIVE_UP_AFTER_S } else { give_up_after_s },
        };

        let key = if key.is_empty() { Uuid::new_v4().to_string() } else { key };
        let at = time_to_record(&self.cluster.shared).await;
        let starter = if incremental { RepairStarter::OperatorIncremental } else { RepairStarter::Operator };
        let start = RepairChange::Start { key: key.clone(), spec, starter, at };

        let (applied, state) = self.change_repairs(start).await?;
        let job = state.repairs().jobs().iter().find(|job| job.key == key).ok_or_else(not_applied_here)?;
        Ok(v1::StartRepairResponse {
            job: Some(self.describe_repair(&state, job).await),
            created: applied == Applied::Changed,
        })
    }

    pub(crate) async fn list_repairs(&self) -> v1::ListRepairsResponse {
        let state = self.cluster.log.state();
        let jobs = join_all(state.repairs().jobs().iter().map(|job| self.describe_repair(&state, job))).await;
        v1::ListRepairsResponse { jobs }
    }

    /// One job, or the newest if `id` is 0.
    pub(crate) async fn repair_status(&self, id: u64) -> Result<v1::RepairJob, Status> {
        let state = self.cluster.log.state();
        let job = match state.repairs().jobs().last() {
            Some(newest) if id == 0 => newest,
            _ => find(&state, id)?,
        };
        Ok(self.describe_repair(&state, job).await)
    }

    /// Streams a job's progress until it has ended.
    pub(crate) async fn watch_repair(
        self: Arc<Self>,
        id: u64,
    ) -> Result<BoxStream<'static, Result<v1::RepairJob, Status>>, Status> {
        let first = self.repair_status(id).await?;
        let later = stream::try_unfold((self, first.clone()), |(admin, last)| async move {
            if last.ended_at_us.is_some() {
                return Ok::<_, Status>(None);
            }
            let next = admin.next_progress(last).await?;
            Ok(Some((next.clone(), (admin, next))))
        });
        Ok(Box::pin(futures_util::StreamExt::chain(stream::iter([Ok(first)]), later)))
    }

    async fn next_progress(&self, last: v1::RepairJob) -> Result<v1::RepairJob, Status> {
        let mut epochs = self.cluster.log.watch();
        loop {
            if let Ok(Err(_)) = tokio::time::timeout(WATCH_INTERVAL, epochs.changed()).await {
                return Err(Status::unavailable("this node is stopping"));
            }
            let job = self.repair_status(last.id).await?;
            if job != (v1::RepairJob { elapsed_ms: job.elapsed_ms, ..last.clone() }) {
                return Ok(job);
            }
        }
    }

    pub(crate) async fn pause_repair(&self, id: u64, paused: bool) -> Result<v1::RepairJob, Status> {
        let (_, state) = self.change_repairs(RepairChange::Pause { job: id, paused }).await?;
        let job = find(&state, id)?;
        if !job.state.is_open() {
            return Err(has_ended(id));
        }
        Ok(self.describe_repair(&state, job).await)
    }

    pub(crate) async fn cancel_repair(&self, id: u64) -> Result<v1::RepairJob, Status> {
        let is_open = self.cluster.log.state().repairs().open_jobs().any(|job| job.id == id);
        let progress = if is_open { self.repairs.progress(id).await.ok() } else { None };
        let summary = progress.unwrap_or_default().summary;
        let cancel = RepairChange::End {
            job: id,
            state: RepairState::Cancelled,
            at: time_to_record(&self.cluster.shared).await,
            placement_sum: 0,
            unproven: BTreeSet::new(),
            summary,
            coverage: None,
            extent: None,
        };

        let (_, state) = self.change_repairs(cancel).await?;
        match find(&state, id)? {
            job if job.state == RepairState::Cancelled => Ok(self.describe_repair(&state, job).await),
            job if job.state.is_open() => Err(not_applied_here()),
            _ => Err(has_ended(id)),
        }
    }

    pub(crate) fn repair_schedule(&self) -> v1::RepairSchedule {
        let state = self.cluster.log.state();
        let RepairSchedule { enabled, mode, time_of_day_s, alarm_after_s } = state.repairs().schedule();
        v1::RepairSchedule {
            enabled,
            mode: mode_message(mode).into(),
            time_of_day_s,
            alarm_after_s,
            next_at_us: state.repairs().next_scheduled_repair().map(|next| next.0),
            window_s: state.audit_window_s(),
            cycle_nights: state.repairs().audit_cycle_nights(),
            incremental: Some(state.repairs().allows_nightly_incremental()),
        }
    }

    pub(crate) async fn set_repair_schedule(
        &self,
        request: v1::SetRepairScheduleRequest,
    ) -> Result<v1::RepairSchedule, Status> {
        let old = latest_state(&self.cluster).await.map_err(v1::Error::into_status)?.repairs().schedule();

        // The switch is an entry of its own. It is proposed last, so that a refused schedule changes nothing.
        let switch = request.incremental.map(|enabled| RepairChange::NightlyIncremental { enabled });

        let schedule = RepairSchedule {
            enabled: request.enabled.unwrap_or(old.enabled),
            mode: mode_of(request.mode)?.unwrap_or(old.mode),
            time_of_day_s: request.time_of_day_s.unwrap_or(old.time_of_day_s),
            alarm_after_s: request.alarm_after_s.unwrap_or(old.alarm_after_s),
        };
        let at = time_to_record(&self.cluster.shared).await;
        let change = RepairChange::Schedule { schedule, window_s: request.window_s, at };

        for change in [change].into_iter().chain(switch) {
            self.change_repairs(change).await?;
        }
        Ok(self.repair_schedule())
    }

    /// Proposes a change, and returns its effect and the state after it.
    async fn change_repairs(&self, change: RepairChange) -> Result<(Applied, Arc<ClusterState>), Status> {
        let failed = |error| failure(error, Default::default(), &self.cluster.log.state()).into_status();
        let proposed = self.cluster.log.propose(Entry::Repair(change), PROPOSE_TIMEOUT).await.map_err(failed)?;
        applied_everywhere(&self.cluster, proposed.epoch, APPLY_TIMEOUT).await;
        let state = self.cluster.log.state();
        if state.epoch() < proposed.epoch { Err(not_applied_here()) } else { Ok((proposed.applied, state)) }
    }

    /// A job with its recorded summary or, while it is open, with the driver's.
    async fn describe_repair(&self, state: &ClusterState, job: &RepairJob) -> v1::RepairJob {
        let message =
            |job: &RepairJob, progress: &Progress| job_message(state, job, progress, time(&self.cluster.shared));
        if !job.state.is_open() {
            return message(job, &Progress::default());
        }

        let driver = self.repairs.driver_node().0;
        match self.repairs.progress(job.id).await {
            Ok(progress) => v1::RepairJob { driver, ..message(job, &progress) },
            Err(reason) => match self.cluster.log.state().repairs().job(job.id).filter(|job| !job.state.is_open()) {
                Some(ended) => message(ended, &Progress::default()),
                None => {
                    let note = format!("no progress report from the driver: {reason}");
                    v1::RepairJob { driver, note, ..message(job, &Progress::default()) }
                }
            },
        }
    }
}

fn mode_of(number: i32) -> Result<Option<RepairMode>, Status> {
    match v1::RepairMode::try_from(number) {
        Ok(v1::RepairMode::Unspecified) => Ok(None),
        Ok(v1::RepairMode::Reconcile) => Ok(Some(RepairMode::Reconcile)),
        Ok(v1::RepairMode::Audit) => Ok(Some(RepairMode::Audit)),
        Err(_) => Err(invalid(format!("unknown repair mode {number}"))),
    }
}

fn find(state: &ClusterState, id: u64) -> Result<&RepairJob, Status> {
    state.repairs().job(id).ok_or_else(|| {
        let text = match state.repairs().jobs() {
            [] => "no repair job has been started".to_owned(),
            _ => format!(
                "there is no repair job {id}; the last {REPAIR_HISTORY_MAX} are kept, see `trefoil repair list`"
            ),
        };
        v1::Error::not_found(v1::InvalidDetail::new(text)).into_status()
    })
}

fn invalid(text: String) -> Status {
    v1::Error::invalid(v1::InvalidDetail::new(text)).into_status()
}

fn has_ended(id: u64) -> Status {
    Status::failed_precondition(format!("repair job {id} has already ended; see `trefoil repair status {id}`"))
}

fn not_applied_here() -> Status {
    Status::unavailable("the change is in the metadata log, but this node has not applied it yet; repeat the call")
}
