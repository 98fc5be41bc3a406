//! Restore operations: plan, start and cancel a restore, and show its progress.
//!
//! `instant` and `service` add options to a restore. The other ways to bring data back are `rewind` (of tables),
//! `partition_rewind`, `revert` and `undo`. `load_plan` has the planning steps that they share.

mod instant;
pub(crate) mod load_plan;
pub(crate) mod partition_rewind;
mod revert;
pub(crate) mod rewind;
mod service;
pub(crate) mod undo;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use rustix::process::{Resource, getrlimit};
use tonic::{Code, Status};
use trefoil_backup::restore::hazards::Recovery;
use trefoil_meta::events::removal::EVENT_SKEW_US_MAX;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Refusal, UndoNotice, UndoOutcome};
use trefoil_model::{NodeId, Stamp, TableId};
use trefoil_proto::v1;
use trefoil_s3::Limits;
use trefoil_s3::repository::REQUESTS_AT_ONCE;
use uuid::Uuid;

use crate::admin::access;
use crate::admin::commit::{applied_everywhere, commit_everywhere, latest_state};
use crate::auth::Call;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::backup::admin::BackupAdmin;
use crate::features::restore::job::instant::require_hold;
use crate::features::restore::job::outage::outage;
use crate::features::restore::job::{Plan, RestoreContext, call, id, invalid, place};
use crate::features::schema;
use crate::features::security::admin::join::JoinAdmin;
use crate::metadata_log::ENTRY_BYTES_MAX;

use instant::InstantOptions;
use load_plan::LoadPlanner;
use service::ServiceRestore;

/// How long the metadata log may take to commit an entry.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the live nodes may take to apply the entry.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between the plans of a restore that waits for the archive.
const ARCHIVE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A plan may open one connection per this many file descriptors of the process's limit.
const DESCRIPTORS_PER_REQUEST: u64 = 64;

pub(crate) fn plan_limits() -> Limits {
    let affordable = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / DESCRIPTORS_PER_REQUEST;
    let limits = Limits::default();
    let requests_at_once = (affordable.min(REQUESTS_AT_ONCE as u64) as usize).max(limits.requests_at_once);
    Limits { requests_at_once, ..limits }
}

/// Plans, starts, follows and cancels restores.
pub(crate) struct RestoreAdmin {
    cluster: Arc<Cluster>,
    backups: Arc<BackupAdmin>,
    planner: Arc<LoadPlanner>,
    restores: Arc<RestoreContext>,
    joins: Arc<JoinAdmin>,
}

impl RestoreAdmin {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        backups: Arc<BackupAdmin>,
        planner: Arc<LoadPlanner>,
        restores: Arc<RestoreContext>,
        joins: Arc<JoinAdmin>,
    ) -> RestoreAdmin {
        RestoreAdmin { cluster, backups, planner, restores, joins }
    }

    /// Plans a restore. The latest time of this cluster's own archive must have the writes that precede the call, so it
    /// is awaited for up to twice the recovery point objective. An archive that the request names may never advance.
    async fn plan(&self, caller: &Call, request: v1::RestoreRequest) -> Result<Plan, v1::Error> {
        let is_own = request.cluster.is_empty()
            && (request.place.is_none() || request.place == self.backups.location().map(place));
        let rpo_max = self.cluster.shared.archive.as_ref().filter(|_| is_own).map(|archive| archive.rpo_max());
        let needed_us = clock::wall_us().saturating_add(EVENT_SKEW_US_MAX);
        let began = Instant::now();

        loop {
            let waited = began.elapsed();
            let planned = self.plan_once(caller, request.clone()).await?;
            let at = Stamp(planned.reported.at_us);
            let is_behind = planned.is_latest && clock::catch_up().wall_us(at) < needed_us;
            let Some(rpo_max) = rpo_max.filter(|_| is_behind) else { return Ok(planned) };

            if waited > 2 * rpo_max {
                let at = at.pasteable();
                let text = format!(
                    "the archive reaches only {at}, so the restore would lack the latest writes; see `trefoil status` \
                     and try again in a minute, or pass --at {at} to do without them"
                );
                return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied));
            }
            tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await;
        }
    }

    async fn plan_once(&self, caller: &Call, request: v1::RestoreRequest) -> Result<Plan, v1::Error> {
        let instant = InstantOptions { instant: request.instant, no_hold: request.no_hold }.check()?;
        let mut planned = self.planner.plan_from_bucket(caller, request, Recovery::Restore).await?;
        // Roles and settings alone have no entry of their own here, and do not pause a plan.
        if !planned.has_data() {
            return Ok(planned);
        }
        instant.apply(&mut planned.begun.plan, &mut planned.reported);

        // Planning can take minutes, in which the schema may have changed.
        let state = self.cluster.state();
        let refused = |refusal: Refusal| schema::admin::refused(refusal.into(), &state);
        planned.reported.warnings.extend(state.schema().check_restored_types(&planned.begun.types).map_err(refused)?);
        let (_, warnings) = self
            .planner
            .try_entry(&state, &planned.entry(), (planned.begun.restore, planned.begun.tables.len()))
            .await?;
        planned.reported.warnings.extend(warnings);
        Ok(planned)
    }

    /// The progress of a restore on these nodes.
    async fn progress(
        &self,
        state: &ClusterState,
        restore: Uuid,
        plan: &Bytes,
        tables: &BTreeSet<TableId>,
        nodes: &BTreeSet<NodeId>,
    ) -> v1::RestoreProgress {
        let look = |node: &NodeId| self.restores.call_task(*node, call(restore, v1::RestoreAction::Look, None));
        let shares = join_all(nodes.iter().map(look)).await;

        let stalled = nodes.iter().zip(&shares).filter(|(node, share)| {
            let is_stopped = share.as_ref().map_or(true, |share| share.state() == v1::RestoreShareState::Stopped);
            is_stopped && !state.loads().has_loaded(restore, **node) && !state.loads().is_instant(restore)
        });
        let stalled = stalled.map(|(node, _)| *node).collect();
        let waits_for = outage(&self.cluster.shared, state, restore).needed(state, tables, &stalled);

        let shares = nodes.iter().zip(shares).map(|(node, share)| match share {
            Ok(share) => v1::NodeRestore { node: node.0, share: Some(share), error: String::new() },
            Err(error) => v1::NodeRestore { node: node.0, share: None, error: error.to_string() },
        });
        let tables = tables.iter().filter_map(|id| {
            let table = state.schema().table(*id)?;
            Some(format!("{}.{}", state.schema().keyspace(table.keyspace)?.name, table.name))
        });

        let record = v1::RestoreRecord::decode(plan.clone()).unwrap_or_default();
        v1::RestoreProgress {
            restore: Bytes::copy_from_slice(restore.as_bytes()),
            tables: tables.collect(),
            nodes: shares.collect(),
            began_us: record.began_us,
            estimated_open_s: record.estimated_open_s,
            estimated_s: record.estimated_s,
            waits_for: waits_for.into_iter().map(|node| node.0).collect(),
            instant: record.instant,
        }
    }
}

/// Fails if the metadata entry that begins a restore, and describes all of its tables, is too large. A voter must
/// receive an entry within a heartbeat interval, even from another continent.
pub(crate) fn check_size(bytes: usize, tables: usize) -> Result<(), v1::Error> {
    if bytes <= ENTRY_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(&format!(
        "{tables} tables are too many for one restore: their definitions take {bytes} bytes and the limit is \
         {ENTRY_BYTES_MAX}; restore keyspace by keyspace, or table by table"
    )))
}

impl RestoreAdmin {
    pub(crate) async fn plan_restore(
        &self,
        caller: &Call,
        request: v1::RestoreRequest,
    ) -> Result<v1::RestorePlan, Status> {
        let service = ServiceRestore::new(self, caller, &request);
        let mut planned = self.plan(caller, request).await.map_err(v1::Error::into_status)?;
        service.plan(&mut planned).map_err(v1::Error::into_status)?;
        Ok(planned.reported)
    }

    pub(crate) async fn run_restore(
        &self,
        caller: &Call,
        request: v1::RestoreRequest,
    ) -> Result<v1::RestoreBegan, Status> {
        let service = ServiceRestore::new(self, caller, &request).for_result();
        if request.with_roles || request.with_settings {
            latest_state(&self.cluster).await.map_err(v1::Error::into_status)?;
        }

        let mut planned = self.plan(caller, request).await.map_err(v1::Error::into_status)?;
        planned.check_complete("pass --accept-incomplete to restore the rest").map_err(v1::Error::into_status)?;
        require_hold(&self.restores, planned.begun.restore, &planned.begun.plan)
            .await
            .map_err(v1::Error::into_status)?;
        if let Some(changes) = service.plan(&mut planned).map_err(v1::Error::into_status)? {
            return service.run(planned, changes).await.map_err(v1::Error::into_status);
        }

        let restore = planned.begun.restore;
        let proposed = self.cluster.log.propose(planned.entry(), PROPOSE_TIMEOUT).await;
        let proposed =
            proposed.map_err(|error| schema::admin::refused(error, &self.cluster.log.state()).into_status())?;
        // The driver later informs the nodes that have not applied the entry by then.
        applied_everywhere(&self.cluster, proposed.epoch, APPLY_TIMEOUT).await;

        let restore = Bytes::copy_from_slice(restore.as_bytes());
        Ok(v1::RestoreBegan { restore, plan: Some(planned.reported) })
    }

    pub(crate) async fn restore_status(
        &self,
        request: v1::RestoreStatusRequest,
    ) -> Result<v1::RestoreStatusResponse, Status> {
        let asked = request.restore;
        let asked = if asked.is_empty() { None } else { Some(id("restore", &asked).map_err(v1::Error::into_status)?) };
        let response = self.restore_progress(asked).await;
        // A caller that learns that a restore has ended, even just from its absence, must find its tables open on every
        // node.
        applied_everywhere(&self.cluster, self.cluster.state().epoch(), APPLY_TIMEOUT).await;
        Ok(response)
    }

    /// The progress of one restore, or of all. Makes no call if there is none.
    pub(crate) async fn restore_progress(&self, asked: Option<Uuid>) -> v1::RestoreStatusResponse {
        let is_asked = |restore: Uuid| asked.is_none_or(|asked| asked == restore);
        let state = self.cluster.state();
        let nodes: BTreeSet<NodeId> = state.ring().data_nodes().map(|node| node.id).collect();
        let outcome = asked.and_then(|asked| state.history().outcome_of(asked));
        let undo_abandoned = outcome.map(|outcome| outcome == UndoOutcome::Abandoned);
        let mut response = v1::RestoreStatusResponse { undo_abandoned, ..v1::RestoreStatusResponse::default() };

        for (restore, known) in state.loads().closed() {
            if is_asked(*restore) {
                response.restores.push(self.progress(&state, *restore, &known.plan, &known.tables, &nodes).await);
            }
        }
        let open: Vec<_> = state.loads().catch_ups().filter(|(restore, _)| is_asked(*restore)).collect();
        for (restore, open) in open {
            response.catching_up.push(self.progress(&state, restore, &open.plan, &open.tables, &open.pending).await);
        }
        response
    }

    pub(crate) async fn cancel_restore(
        &self,
        caller: &Call,
        request: v1::CancelRestoreRequest,
    ) -> Result<v1::CancelRestoreResponse, Status> {
        let restore = id("restore", &request.restore).map_err(v1::Error::into_status)?;
        let not_running = || {
            let text = "no restore with this ID is running; see `trefoil restore status`";
            v1::Error::not_found(v1::InvalidDetail::new(text)).into_status()
        };
        // A node whose disk is full cannot catch up, so it does so only if the entry has changed nothing.
        let latest = || async { latest_state(&self.cluster).await.map_err(v1::Error::into_status) };

        let state = self.cluster.state();
        if let Some(undo) = state.loads().catch_up(restore).filter(|_| state.loads().is_undo(restore)) {
            access::check_cancel(caller, &state, &undo.tables)?;
            let committed = commit_everywhere(&self.cluster, Entry::RestoreGivenUp(restore)).await;
            let (is_changed, _) = committed.map_err(v1::Error::into_status)?;
            if !is_changed
                && !state.loads().is_undo_cancelled(restore)
                && !latest().await?.loads().is_undo_cancelled(restore)
            {
                return Err(not_running());
            }
            if let Some(release) = UndoNotice::release(&state, restore).filter(|_| request.accept_lost_writes) {
                commit_everywhere(&self.cluster, release).await.map_err(v1::Error::into_status)?;
            }
            return Ok(v1::CancelRestoreResponse {});
        }

        let too_late = || {
            let advice = match state.rewinds().get(restore) {
                Some(_) => "use `trefoil rewind undo` with its ID",
                None => "drop them if they are unwanted",
            };
            let text = format!("restore {restore} cannot be cancelled: its tables are open; {advice}");
            v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied).into_status()
        };

        let Some(known) = state.loads().closed().get(&restore) else {
            return Err(if state.loads().catch_up(restore).is_some() { too_late() } else { not_running() });
        };
        access::check_cancel(caller, &state, &known.tables)?;

        let proposed = self.cluster.log.propose(Entry::RestoreGivenUp(restore), PROPOSE_TIMEOUT).await;
        let proposed =
            proposed.map_err(|error| schema::admin::refused(error, &self.cluster.log.state()).into_status())?;
        applied_everywhere(&self.cluster, proposed.epoch, APPLY_TIMEOUT).await;

        // It had finished, or had been cancelled, before the entry was applied.
        if proposed.applied == Applied::AlreadySo {
            let after = latest().await?;
            if known.tables.iter().any(|table| after.schema().table(*table).is_some()) {
                return Err(too_late());
            }
        }
        Ok(v1::CancelRestoreResponse {})
    }
}
