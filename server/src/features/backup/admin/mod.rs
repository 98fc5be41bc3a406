//! Backup operations: start, pause, resume and cancel a backup, show its progress, and list the complete ones.
//!
//! `drill` tests that a backup can be restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::Status;
use trefoil_backup::objects::checkpoints::is_checkpoint_id;
use trefoil_backup::objects::damage::is_backup_object;
use trefoil_backup::objects::{Index, IndexEntry, Intent, PARTIAL_TAG, Phase, Scope, TAKE_OVER_TAG};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Stamp;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_proto::v1;
use trefoil_s3::Location;
use uuid::Uuid;

use crate::archive::writer::Access;
use crate::archive::{Archive, JobError, NewJob};
use crate::clock;
use crate::cluster::Cluster;
use crate::features::backup::job::{BackupContext, phase_to_proto};
use crate::features::restore::job::{failed, place};

/// The maximum length of a backup's name and of its tag, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// How long `status` and `cancel` wait for the bucket before they continue without it.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(10);

/// The most objects in one report of damage.
const REPORTED_OBJECTS_MAX: usize = 64;

const DAY_US: i64 = 86_400 * 1_000_000;

/// The backups and points in time that can be restored from the bucket.
pub(crate) struct Restorable {
    /// The earliest and the latest point in time, if there is a full backup.
    pub(crate) window: Option<(Stamp, Stamp)>,
    /// The keyspaces that no backup has. The window disregards them.
    pub(crate) unprotected: Vec<String>,
    /// The complete backups, oldest first.
    pub(crate) backups: Vec<v1::CompleteBackup>,
}

/// Starts, controls and lists backups.
pub(crate) struct BackupAdmin {
    cluster: Arc<Cluster>,
    /// `None` if the node makes no backups.
    backups: Option<Arc<BackupContext>>,
}

impl BackupAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, backups: Option<Arc<BackupContext>>) -> BackupAdmin {
        BackupAdmin { cluster, backups }
    }

    async fn change_backup(
        &self,
        backup: &Bytes,
        change: impl Fn(&mut Intent) -> bool,
    ) -> Result<v1::BackupJob, Status> {
        let backups = self.backups()?;
        let changed = backups.archive().change_original(id(backup)?, change).await.map_err(refused)?;
        Ok(job(&changed, &self.state()))
    }

    /// The jobs as the live nodes last saw them, oldest first. Of each job, the most advanced version is returned.
    async fn jobs_in_memory(&self, backups: &BackupContext) -> Vec<v1::BackupJob> {
        let mut all = self.own_jobs(backups);
        all.extend(backups.jobs_of_peers().await);
        all.cold_sort_by_key(|job| (job.phase() == v1::BackupPhase::Complete, is_over(job), job.driven_at_us));
        let newest: BTreeMap<Bytes, v1::BackupJob> = all.into_iter().map(|job| (job.backup.clone(), job)).collect_map();
        newest.into_values().collect()
    }

    pub(crate) async fn report_damage(&self, objects: &[String]) -> Result<(), Status> {
        let archive = self.backups()?.archive();
        if objects.len() > REPORTED_OBJECTS_MAX || !objects.iter().all(|key| is_backup_object(key)) {
            let reason =
                format!("report at most {REPORTED_OBJECTS_MAX} keys of SSTables, log chunks, parts or manifests");
            return Err(v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status());
        }

        for key in objects {
            let recorded = archive.reader().damage().record(key, "reported by a client").await;
            recorded.map_err(|error| failed(error).into_status())?;
        }
        archive.damage.recorded.notify_one();
        Ok(())
    }

    pub(crate) async fn create_backup(&self, request: v1::CreateBackupRequest) -> Result<v1::BackupJob, Status> {
        let backups = self.backups()?;
        let v1::CreateBackupRequest { name, tag, keyspace, table, take_over } = request;
        for (what, text) in [("name", &name), ("tag", &tag)] {
            if text.len() > NAME_BYTES_MAX || text.chars().any(char::is_control) {
                let reason =
                    format!("the backup's {what} must have at most {NAME_BYTES_MAX} bytes and no control characters");
                return Err(v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status());
            }
        }
        if tag == PARTIAL_TAG {
            let reason = format!("the tag {PARTIAL_TAG} is reserved for backups that lack a region; choose another");
            return Err(v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status());
        }

        let state = self.state();
        let scope = scope_named(&state, &keyspace, table.as_ref())?;

        if backups.archive().buckets.is_cut_off(self.cluster.node()) {
            let advice = "ask a node of another region, as with --local-region";
            return Err(Status::unavailable(format!("the bucket of this node's region is unavailable; {advice}")));
        }

        let writer = &backups.archive().writer;
        let changes_writer = take_over && writer.settled().await != Access::Granted;
        require_writer(if take_over { writer.take_over().await } else { writer.settled().await })?;

        let tag = if changes_writer && tag.is_empty() { TAKE_OVER_TAG.to_owned() } else { tag };
        let intent = backups.begin(NewJob { name, tag, scope }).await.map_err(refused)?;
        Ok(job(&intent, &state))
    }

    pub(crate) async fn backup_status(
        &self,
        request: v1::BackupStatusRequest,
    ) -> Result<v1::BackupStatusResponse, Status> {
        let backups = self.backups()?;
        let named = request.backup;
        let backup = if named.is_empty() { None } else { Some(id(&named)?) };

        let intents = with_bucket_timeout(backups.archive().intents()).await;
        let state = self.state();
        let (mut jobs, bucket_error): (Vec<v1::BackupJob>, String) = match intents {
            Ok(intents) => (intents.iter().map(|intent| job(intent, &state)).collect(), String::new()),
            Err(error) => (self.jobs_in_memory(backups).await, error.to_string()),
        };

        let is_checkpoint = |job: &v1::BackupJob| Uuid::from_slice(&job.backup).is_ok_and(is_checkpoint_id);
        let last_checkpoint = jobs.iter().rev().find(|job| is_checkpoint(job)).map(|job| job.backup.clone());
        let is_listed =
            |job: &v1::BackupJob| !is_checkpoint(job) || !is_over(job) || Some(&job.backup) == last_checkpoint.as_ref();
        jobs.retain(|job| if named.is_empty() { is_listed(job) } else { job.backup == named });
        if let Some(backup) = backup.filter(|_| jobs.is_empty()) {
            let is_read = bucket_error.is_empty();
            return Err(refused(if is_read { JobError::Unknown(backup) } else { JobError::Bucket(bucket_error) }));
        }

        for job in &mut jobs {
            if !is_over(job) {
                job.parts = backups.tell_parts(id(&job.backup)?).await;
                job.wait_left_ms = job.parts.iter().map(|part| part.wait_left_ms).max().unwrap_or(0);
            }
        }
        Ok(v1::BackupStatusResponse { jobs, bucket_error })
    }

    pub(crate) async fn pause_backup(&self, request: v1::PauseBackupRequest) -> Result<v1::BackupJob, Status> {
        self.change_backup(&request.backup, set_phase(Phase::Paused)).await
    }

    pub(crate) async fn resume_backup(&self, request: v1::ResumeBackupRequest) -> Result<v1::BackupJob, Status> {
        self.change_backup(&request.backup, set_phase(Phase::Running)).await
    }

    pub(crate) async fn cancel_backup(&self, request: v1::CancelBackupRequest) -> Result<v1::BackupJob, Status> {
        let cancel = |intent: &mut Intent| {
            (intent.phase, intent.reason) = (Phase::Cancelled, "cancelled by an operator".to_owned());
            true
        };

        let backups = self.backups()?;
        let named = request.backup;
        let backup = id(&named)?;
        let error = match with_bucket_timeout(backups.archive().change(backup, cancel)).await {
            Ok(intent) => return Ok(job(&intent, &self.state())),
            Err(error @ JobError::Bucket(_)) => error,
            Err(error) => return Err(refused(error)),
        };

        let known = self.jobs_in_memory(backups).await.into_iter().find(|job| job.backup == named);
        let Some(known) = known else { return Err(refused(error)) };
        if known.phase() == v1::BackupPhase::Complete {
            return Err(refused(JobError::Over(backup, Phase::Complete)));
        }

        let reason = format!("cancelled by an operator; the bucket has not recorded that yet: {error}");
        backups.cancel_unrecorded(backup, reason.clone()).await;
        Ok(v1::BackupJob { phase: v1::BackupPhase::Cancelled.into(), reason, ..known })
    }

    pub(crate) async fn list_backups(&self) -> Result<v1::ListBackupsResponse, Status> {
        let index = all_backups(self.backups()?.archive()).await.map_err(refused)?;
        let state = self.state();
        Ok(v1::ListBackupsResponse { backups: without_checkpoints(&index.entries, &state) })
    }

    /// The window starts at the oldest full backup within the retention settings. Prune may have removed the logs after
    /// an older one that it kept for its tag, and those before the horizon of a thinned history.
    pub(crate) async fn restorable(&self) -> Result<Restorable, Status> {
        let archive = self.backups()?.archive();
        let index = with_bucket_timeout(all_backups(archive)).await.map_err(refused)?;
        let horizon = async { archive.reader().thinned_before().await.map_err(|it| JobError::Bucket(it.to_string())) };
        let horizon = with_bucket_timeout(horizon).await.map_err(refused)?;

        let settings = archive.settings();
        let now_us = clock::wall_us();
        let state = self.state();
        let kept_since_us = now_us.saturating_sub((settings.keep_days as i64).saturating_mul(DAY_US));
        let full = index.entries.iter().rev().filter(|entry| entry.is_full() && Some(entry.cut) >= horizon);
        let kept = (0..).zip(full).filter(|(rank, it)| *rank < settings.keep_count.max(1) || it.cut.0 >= kept_since_us);
        let cuts: BTreeSet<Stamp> = kept.map(|(_, entry)| entry.cut).collect();

        let (protected, unprotected): (Vec<_>, Vec<_>) =
            archive.recovery_points().into_iter().partition(|point| point.has_backup);
        let latest = protected.iter().map(|point| Stamp(now_us - point.age.as_micros() as i64)).min();

        Ok(Restorable {
            window: cuts.first().copied().zip(cuts.last().copied().max(latest)),
            unprotected: unprotected.into_iter().map(|point| point.keyspace).collect(),
            backups: without_checkpoints(&index.entries, &state),
        })
    }

    /// A clone does not answer, so that no prune or mirror that is meant for it reaches the original's backups.
    pub(crate) async fn backup_location(&self) -> Result<v1::BackupLocation, Status> {
        let backups = self.backups()?;
        let writer = &backups.archive().writer;
        if !writer.is_original() {
            require_writer(writer.settled().await)?;
        }

        let settings = backups.archive().settings();
        let location = backups.archive().location();
        let location = location
            .ok_or_else(|| Status::unavailable("the backup bucket is in this process's memory and has no address"))?;
        Ok(v1::BackupLocation {
            place: Some(place(location)),
            cluster_id: Bytes::copy_from_slice(self.state().cluster().as_bytes()),
            keep_days: settings.keep_days,
            keep_count: settings.keep_count,
            keep_log_days: settings.keep_log_days,
            give_up_s: settings.give_up.as_secs(),
            encryption: settings.bucket.encryption().mode().to_owned(),
            kms_key_id: settings.bucket.encryption().kms_key_id().unwrap_or_default().to_owned(),
        })
    }

    /// The backup context. Fails if backups are not configured on this node.
    fn backups(&self) -> Result<&Arc<BackupContext>, Status> {
        self.backups.as_ref().ok_or_else(|| {
            Status::failed_precondition(
                "backups are not configured on this node; add a [backup] section to its settings",
            )
        })
    }

    /// Answers the call of another node, unless it is about a drill.
    pub(crate) async fn answer_call(&self, call: v1::BackupCall) -> Result<Bytes, Status> {
        let backups = self.backups()?;
        if call.list_jobs {
            let known = v1::BackupStatusResponse { jobs: self.own_jobs(backups), bucket_error: String::new() };
            return Ok(known.encode_to_vec().into());
        }
        if let Some(round) = call.drain {
            return Ok(backups.answer_drain(round).await.encode_to_vec().into());
        }
        if call.find_bucket {
            require_writer(backups.archive().writer.access())?;
            backups.archive().buckets.outdated.notify_one();
            return Ok(self.backup_location().await?.encode_to_vec().into());
        }
        if call.list_logs {
            return Ok(backups.followed_logs().encode_to_vec().into());
        }
        Ok(backups.answer(call).await?.encode_to_vec().into())
    }

    /// The jobs as this node last saw them.
    fn own_jobs(&self, backups: &BackupContext) -> Vec<v1::BackupJob> {
        let state = self.state();
        backups.archive().known_intents().iter().map(|intent| job(intent, &state)).collect()
    }

    /// Adds the running restores and the archive to a report.
    pub(crate) fn report_backup(&self, report: &mut v1::NodeReport) {
        report.tables_restoring =
            self.state().loads().closed().values().map(|restore| restore.tables.len() as u64).sum();
        let Some(archive) = self.backups.as_ref().map(|backups| backups.archive()) else { return };

        let standing = archive.standing();
        let points = archive.recovery_points();
        let rpo = points.iter().map(|point| point.age).max().unwrap_or(standing.rpo);
        let keyspaces = points.into_iter().map(|point| v1::KeyspaceRecoveryPoint {
            keyspace: point.keyspace,
            age_ms: point.age.as_millis() as u64,
            has_backup: point.has_backup,
            regions_behind: point.regions_behind,
        });

        report.archive = Some(v1::ArchiveStanding {
            rpo_ms: Some(rpo.as_millis() as u64),
            log_lag_ms: Some(standing.rpo.as_millis() as u64),
            keyspaces: keyspaces.collect(),
            rpo_max_ms: standing.rpo_max.as_millis() as u64,
            newest_age_ms: standing.newest_age.map(|age| age.as_millis() as u64),
            files_waiting: standing.files_waiting,
            troubles: standing.troubles,
            gaps: standing.gaps,
            gaps_covered: !archive.has_open_gap(),
            locks_unknown: archive.locks_unknown.lock().clone().unwrap_or_default(),
            has_drilled: archive.drills.lock().last.is_some(),
            newest_age_max_ms: standing.newest_age_max.map(|most| most.as_millis() as u64),
        });
    }

    /// This node's archive. Fails if backups are not configured on this node.
    pub(crate) fn archive(&self) -> Result<&Arc<Archive>, Status> {
        Ok(self.backups()?.archive())
    }

    /// Refuses a clone that would take the archive of its original for its own history.
    pub(crate) fn check_own_history(&self) -> Result<(), v1::Error> {
        let access = self.backups.as_ref().map(|backups| backups.archive().writer.access());
        let Some(Access::Refused { reason, .. }) = access else { return Ok(()) };

        let text = format!("the archive does not have this cluster's history, because {reason}");
        Err(v1::Error::new(tonic::Code::FailedPrecondition, text, v1::Outcome::NotApplied))
    }

    /// The address of this cluster's backups, if it has any.
    pub(crate) fn location(&self) -> Option<&Location> {
        self.backups.as_ref()?.archive().location()
    }

    /// The addresses of the cluster's buckets, if it has several.
    pub(crate) fn locations(&self) -> Vec<Location> {
        self.backups.as_ref().map(|backups| backups.archive().buckets.locations()).unwrap_or_default()
    }

    fn state(&self) -> Arc<ClusterState> {
        self.cluster.state()
    }
}

/// The complete backups in all buckets that are available.
async fn all_backups(archive: &Archive) -> Result<Index, JobError> {
    match archive.buckets.get() {
        Some(_) => archive.reader().index().await.map_err(|error| JobError::Bucket(error.to_string())),
        None => archive.index().await,
    }
}

fn require_writer(access: Access) -> Result<(), Status> {
    match access {
        Access::Granted => Ok(()),
        Access::Undecided(reason) => Err(Status::unavailable(reason)),
        Access::Watching(reason) => {
            let mut error = v1::Error::new(tonic::Code::Unavailable, reason, v1::Outcome::NotApplied);
            error.detail.get_or_insert_default().archive_lags = true;
            Err(error.into_status())
        }
        Access::Refused { reason, .. } => Err(Status::failed_precondition(reason)),
    }
}

/// Returns a change that sets the phase of an unfinished backup, to pause or resume it. The change returns whether the
/// phase was different.
fn set_phase(phase: Phase) -> impl Fn(&mut Intent) -> bool {
    move |intent| std::mem::replace(&mut intent.phase, phase) != phase
}

/// Treats a bucket that does not answer within [`BUCKET_TIMEOUT`] as one that failed.
pub(crate) async fn with_bucket_timeout<T>(requests: impl Future<Output = Result<T, JobError>>) -> Result<T, JobError> {
    let silent = |_| Err(JobError::Bucket(format!("the bucket did not answer within {} s", BUCKET_TIMEOUT.as_secs())));
    tokio::time::timeout(BUCKET_TIMEOUT, requests).await.unwrap_or_else(silent)
}

fn is_over(job: &v1::BackupJob) -> bool {
    !matches!(job.phase(), v1::BackupPhase::Running | v1::BackupPhase::Paused)
}

pub(crate) fn refused(error: JobError) -> Status {
    match error {
        JobError::Bucket(reason) => Status::unavailable(reason),
        JobError::Unknown(_) => v1::Error::not_found(v1::InvalidDetail::new(error.to_string())).into_status(),
        JobError::Over(..) => Status::failed_precondition(error.to_string()),
    }
}

fn id(bytes: &Bytes) -> Result<Uuid, Status> {
    let invalid = || v1::Error::invalid(v1::InvalidDetail::new("a backup ID must have 16 bytes")).into_status();
    Uuid::from_slice(bytes).map_err(|_| invalid())
}

pub(crate) fn scope_named(state: &ClusterState, keyspace: &str, table: Option<&v1::TableRef>) -> Result<Scope, Status> {
    let missing = |detail: v1::InvalidDetail| v1::Error::not_found(detail).into_status();
    match (keyspace, table) {
        ("", None) => Ok(Scope::All),
        (name, None) => match state.schema().keyspace_named(name) {
            Some(keyspace) => Ok(Scope::Keyspace(keyspace.id)),
            None => Err(missing(v1::InvalidDetail::new(format!("there is no keyspace {name}")))),
        },
        ("", Some(v1::TableRef { keyspace, name, .. })) => match state.schema().table_named(keyspace, name) {
            Some(table) => Ok(Scope::Table(table.id)),
            None => Err(missing(v1::InvalidDetail::new("there is no such table").table(keyspace, name))),
        },
        _ => Err(v1::Error::invalid(v1::InvalidDetail::new("name a keyspace or a table, not both")).into_status()),
    }
}

/// Describes a scope by name, or by ID if the keyspace or table has been dropped.
fn scope(scope: Scope, state: &ClusterState) -> String {
    let keyspace_name = |id| state.schema().keyspace(id).map(|keyspace| keyspace.name.clone());
    match scope {
        Scope::All => "everything".to_owned(),
        Scope::Keyspace(id) => format!("keyspace {}", keyspace_name(id).unwrap_or_else(|| id.0.to_string())),
        Scope::Table(id) => match state.schema().tables().find(|table| table.id == id) {
            Some(table) => format!("table {}.{}", keyspace_name(table.keyspace).unwrap_or_default(), table.name),
            None => format!("table {}", id.0),
        },
    }
}

fn job(intent: &Intent, state: &ClusterState) -> v1::BackupJob {
    v1::BackupJob {
        backup: Bytes::copy_from_slice(intent.backup.as_bytes()),
        name: intent.name.clone(),
        tag: intent.tag.clone(),
        scope: scope(intent.scope, state),
        began_at_us: intent.began_at.0,
        driver: intent.driver.0,
        driven_at_us: intent.driven_at.0,
        cut_us: intent.cut.unwrap_or_default().0,
        phase: phase_to_proto(intent.phase).into(),
        reason: intent.reason.clone(),
        parts: Vec::new(),
        wait_left_ms: 0,
    }
}

fn without_checkpoints(entries: &[IndexEntry], state: &ClusterState) -> Vec<v1::CompleteBackup> {
    entries.iter().filter(|entry| !entry.is_checkpoint()).map(|entry| complete(entry, state)).collect()
}

fn complete(entry: &IndexEntry, state: &ClusterState) -> v1::CompleteBackup {
    v1::CompleteBackup {
        backup: Bytes::copy_from_slice(entry.backup.as_bytes()),
        name: entry.name.clone(),
        tag: entry.tag.clone(),
        scope: scope(entry.scope, state),
        began_at_us: entry.began_at.0,
        cut_us: entry.cut.0,
        bytes: entry.bytes,
        objects: entry.objects,
        absent: entry.absent,
    }
}
