//! The administrative operations that all front ends share: schema, status, snapshots, backups, restores and so on.
//!
//! [`Admin`] holds a service for each area, and a service holds only the handles that it uses. Arguments and results
//! are the messages of `trefoil_proto`, used as plain data. The node that receives a request fans it out to the nodes
//! concerned, where [`Admin::answer`] handles it.
//!
//! | part | job |
//! |---|---|
//! | `schema`, `statements` | schema changes and scripts; administrative CQL and the system tables |
//! | `ring`, `topology` | changes of the ring; what clients route by |
//! | `backup`, `restore` | backups and drills; restores, rewinds, reverts and undos |
//! | `storage`, `repair` | flushes, compactions, snapshots and hints; repair jobs and rebuilds |
//! | `security`, `control` | roles, certificates and joins; settings, limits, the clock and upgrades |
//! | `status`, `metrics`, `events`, `diagnosis` | reports and alarms; Prometheus; the event log; merged reports |
//! | `access`, `commit`, `catch_ups`, `fan_out`, `names` | steps that the services share |
//! | `job_handles`, `peer_calls` | the node's background jobs; the calls of other nodes |

pub(crate) mod access;
pub(crate) mod catch_ups;
pub(crate) mod commit;
pub(crate) mod fan_out;
mod job_handles;
pub(crate) mod names;
mod peer_calls;
pub(crate) mod statements;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use tonic::Code;
use trefoil_proto::v1;

use crate::cluster::Cluster;
use crate::coordinate::traces::TraceStore;
use crate::features::backup::job::BackupContext;
use crate::features::repair::audit::Auditor;
use crate::features::restore::job::task::RestoreTasks;
use crate::settings::Catalog;

use crate::features::repair::admin::accepted_losses::AcceptedLosses;
use crate::features::restore::admin::load_plan::LoadPlanner;
use crate::features::status::admin::availability::missing_voters;
use catch_ups::CatchUps;
use commit::latest_state;
use job_handles::JobHandles;

pub(crate) use crate::features::backup::admin::BackupAdmin;
pub(crate) use crate::features::clock::admin::ClockAdmin;
pub(crate) use crate::features::diagnosis::admin::DiagnosisAdmin;
pub(crate) use crate::features::diagnosis::admin::questions::Questions;
pub(crate) use crate::features::drill::admin::DrillAdmin;
pub(crate) use crate::features::events::admin::EventAdmin;
pub(crate) use crate::features::limits::admin::LimitsAdmin;
pub(crate) use crate::features::repair::admin::RepairAdmin;
pub(crate) use crate::features::repair::admin::rebuild::RebuildAdmin;
pub(crate) use crate::features::restore::admin::RestoreAdmin;
pub(crate) use crate::features::restore::admin::partition_rewind::RowRewindAdmin;
pub(crate) use crate::features::restore::admin::rewind::RewindAdmin;
pub(crate) use crate::features::restore::admin::undo::UndoAdmin;
pub(crate) use crate::features::ring::admin::RingAdmin;
pub(crate) use crate::features::routing::admin::TopologyAdmin;
pub(crate) use crate::features::schema::admin::SchemaAdmin;
pub(crate) use crate::features::security::admin::certificates::CertificateAdmin;
pub(crate) use crate::features::security::admin::join::JoinAdmin;
pub(crate) use crate::features::security::admin::roles::RoleAdmin;
pub(crate) use crate::features::settings::admin::SettingsAdmin;
pub(crate) use crate::features::status::admin::StatusAdmin;
pub(crate) use crate::features::status::admin::reports::NodeReports;
pub(crate) use crate::features::storage::admin::StorageAdmin;
pub(crate) use crate::features::upgrade::admin::UpgradeAdmin;
pub(crate) use statements::{StatementAdmin, SystemTables};

/// The entry point of a node's administrative operations. It holds the service of each area.
pub struct Admin {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) jobs: JobHandles,
    /// Set before the client port opens.
    pub(crate) catalog: Arc<OnceLock<Catalog>>,
    pub(crate) traces: Arc<TraceStore>,
    catch_ups: CatchUps,

    pub(crate) backups: Arc<BackupAdmin>,
    pub(crate) certificates: Arc<CertificateAdmin>,
    pub(crate) clock: Arc<ClockAdmin>,
    pub(crate) diagnosis: Arc<DiagnosisAdmin>,
    pub(crate) drills: Arc<DrillAdmin>,
    pub(crate) events: Arc<EventAdmin>,
    pub(crate) joins: Arc<JoinAdmin>,
    pub(crate) limits: Arc<LimitsAdmin>,
    pub(crate) questions: Arc<Questions>,
    pub(crate) rebuilds: Arc<RebuildAdmin>,
    pub(crate) repairs: Arc<RepairAdmin>,
    pub(crate) reports: Arc<NodeReports>,
    pub(crate) restores: Arc<RestoreAdmin>,
    pub(crate) rewinds: Arc<RewindAdmin>,
    pub(crate) ring: Arc<RingAdmin>,
    pub(crate) roles: Arc<RoleAdmin>,
    pub(crate) row_rewinds: Arc<RowRewindAdmin>,
    pub(crate) schema: Arc<SchemaAdmin>,
    pub(crate) settings: Arc<SettingsAdmin>,
    pub(crate) statements: Arc<StatementAdmin>,
    pub(crate) status: Arc<StatusAdmin>,
    pub(crate) storage: Arc<StorageAdmin>,
    pub(crate) system_tables: Arc<SystemTables>,
    pub(crate) topology: Arc<TopologyAdmin>,
    pub(crate) undos: Arc<UndoAdmin>,
    pub(crate) upgrade: Arc<UpgradeAdmin>,
}

impl Admin {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        tasks: Arc<RestoreTasks>,
        backups: Option<Arc<BackupContext>>,
        auditor: Auditor,
    ) -> Admin {
        let jobs = JobHandles::new(&cluster, tasks, backups, auditor);
        let catalog = Arc::new(OnceLock::new());
        let traces = Arc::new(TraceStore::default());
        let accepted_losses = Arc::new(AcceptedLosses::default());

        // The services that others use, each after those that it needs.
        let backups = Arc::new(BackupAdmin::new(cluster.clone(), jobs.backups.clone()));
        let events = Arc::new(EventAdmin::new(cluster.clone(), jobs.events.clone()));
        let planner = Arc::new(LoadPlanner::new(
            cluster.clone(),
            backups.clone(),
            events.clone(),
            jobs.restores.clone(),
            jobs.driver.clone(),
        ));
        let reports = Arc::new(NodeReports::new(cluster.clone(), backups.clone(), accepted_losses.clone()));
        let ring = Arc::new(RingAdmin::new(cluster.clone(), jobs.driver.clone(), reports.clone()));
        let schema = Arc::new(SchemaAdmin::new(cluster.clone(), ring.clone()));
        let joins = Arc::new(JoinAdmin::new(cluster.clone()));
        let roles = Arc::new(RoleAdmin::new(cluster.clone(), joins.clone()));
        let questions =
            Arc::new(Questions::new(cluster.clone(), traces.clone(), jobs.history.clone(), catalog.clone()));
        let system_tables = Arc::new(SystemTables::new(cluster.clone(), questions.clone()));

        Admin {
            certificates: Arc::new(CertificateAdmin::new(cluster.clone())),
            clock: Arc::new(ClockAdmin::new(cluster.clone(), reports.clone())),
            diagnosis: Arc::new(DiagnosisAdmin::new(cluster.clone(), questions.clone())),
            drills: Arc::new(DrillAdmin::new(cluster.clone(), backups.clone(), jobs.drills.clone())),
            limits: Arc::new(LimitsAdmin::new(cluster.clone())),
            rebuilds: Arc::new(RebuildAdmin::new(cluster.clone(), accepted_losses)),
            repairs: Arc::new(RepairAdmin::new(cluster.clone(), jobs.repairs.clone(), jobs.verifier.clone())),
            restores: Arc::new(RestoreAdmin::new(
                cluster.clone(),
                backups.clone(),
                planner.clone(),
                jobs.restores.clone(),
                joins.clone(),
            )),
            rewinds: Arc::new(RewindAdmin::new(
                cluster.clone(),
                events.clone(),
                planner.clone(),
                jobs.restores.clone(),
            )),
            row_rewinds: Arc::new(RowRewindAdmin::new(
                cluster.clone(),
                backups.clone(),
                events.clone(),
                planner.clone(),
            )),
            settings: Arc::new(SettingsAdmin::new(cluster.clone(), questions.clone(), catalog.clone())),
            statements: Arc::new(StatementAdmin::new(
                cluster.clone(),
                schema.clone(),
                roles.clone(),
                system_tables.clone(),
            )),
            status: Arc::new(StatusAdmin::new(cluster.clone(), reports.clone(), ring.clone())),
            storage: Arc::new(StorageAdmin::new(cluster.clone())),
            topology: Arc::new(TopologyAdmin::new(cluster.clone())),
            undos: Arc::new(UndoAdmin::new(
                cluster.clone(),
                backups.clone(),
                events.clone(),
                planner,
                questions.clone(),
            )),
            upgrade: Arc::new(UpgradeAdmin::new(cluster.clone(), reports.clone())),
            backups,
            events,
            reports,
            ring,
            schema,
            joins,
            roles,
            questions,
            system_tables,
            catch_ups: CatchUps::default(),
            cluster,
            jobs,
            catalog,
            traces,
        }
    }

    pub(crate) fn cluster_id(&self) -> uuid::Uuid {
        self.cluster.state().cluster()
    }

    /// Updates this node's metadata for a report. A node that is cut off fails at once, so that clients try another.
    pub(crate) async fn catch_up_metadata(&self) -> Result<(), v1::Error> {
        if let Some(text) = missing_voters(&self.cluster.log.state(), &self.cluster.shared.peers.alive()) {
            return Err(v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied));
        }
        self.catch_ups.join(async { latest_state(&self.cluster).await.map(drop) }).await
    }
}
