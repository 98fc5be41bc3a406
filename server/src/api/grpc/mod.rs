//! The gRPC services of the client port.
//!
//! ```text
//!   Data, Changes, statements on stored tables ─► the lane of the connection's runtime
//!   the other services of trefoil.v1           ─► Admin
//!   health, reflection                         answered here
//! ```
//!
//! Every call first passes `middleware`, which checks its cluster and its caller's rights. `data` and `changes` serve
//! applications. `backups`, `operations`, `security` and `diagnosis` group the administrative services.

pub(crate) mod data;
pub(crate) mod deadline;
pub(crate) mod health;
pub(crate) mod latest;
pub(crate) mod middleware;
pub(crate) mod service;

use std::sync::Arc;

use tonic::codec::CompressionEncoding;
use tonic::service::{Routes, RoutesBuilder};
use tonic_health::pb::health_server::HealthServer;
use trefoil_cluster::overload::SMALL_BYTES;
use trefoil_proto::v1::backup_damage_server::BackupDamageServer;
use trefoil_proto::v1::backup_server::BackupServer;
use trefoil_proto::v1::bundle_server::BundleServer;
use trefoil_proto::v1::certificates_server::CertificatesServer;
use trefoil_proto::v1::changes_server::ChangesServer;
use trefoil_proto::v1::clock_server::ClockServer;
use trefoil_proto::v1::cluster_server::ClusterServer;
use trefoil_proto::v1::cql_server::CqlServer;
use trefoil_proto::v1::data_server::DataServer;
use trefoil_proto::v1::drills_server::DrillsServer;
use trefoil_proto::v1::events_server::EventsServer;
use trefoil_proto::v1::history_server::HistoryServer;
use trefoil_proto::v1::instant_restore_server::InstantRestoreServer;
use trefoil_proto::v1::join_tokens_server::JoinTokensServer;
use trefoil_proto::v1::limits_server::LimitsServer;
use trefoil_proto::v1::partition_rewind_server::PartitionRewindServer;
use trefoil_proto::v1::queries_server::QueriesServer;
use trefoil_proto::v1::region_salvage_server::RegionSalvageServer;
use trefoil_proto::v1::repair_server::RepairServer;
use trefoil_proto::v1::restore_server::RestoreServer;
use trefoil_proto::v1::revert_server::RevertServer;
use trefoil_proto::v1::rewind_server::RewindServer;
use trefoil_proto::v1::ring_server::RingServer;
use trefoil_proto::v1::ring_size_server::RingSizeServer;
use trefoil_proto::v1::role_access_server::RoleAccessServer;
use trefoil_proto::v1::roles_server::RolesServer;
use trefoil_proto::v1::routing_server::RoutingServer;
use trefoil_proto::v1::schema_server::SchemaServer;
use trefoil_proto::v1::settings_server::SettingsServer;
use trefoil_proto::v1::statements_server::StatementsServer;
use trefoil_proto::v1::tables_server::TablesServer;
use trefoil_proto::v1::top_server::TopServer;
use trefoil_proto::v1::traces_server::TracesServer;
use trefoil_proto::v1::undo_server::UndoServer;
use trefoil_proto::v1::upgrade_server::UpgradeServer;
use trefoil_proto::v1::workload_server::WorkloadServer;
use trefoil_proto::{FILE_DESCRIPTOR_SET, MESSAGE_BYTES_MAX};

use super::statements::PreparedCache;
use crate::admin::Admin;
use crate::auth::Auth;
use crate::coordinate::Lane;
use crate::features::diagnosis::grpc::{history, tables, top, traces, workload};
use crate::features::restore::grpc::{instant_restore, partition_rewind, restore, revert, rewind, undo};
use crate::features::ring::grpc::{region_salvage, ring};
use crate::features::security::grpc::{certificates, join, roles};
use crate::features::{backup, clock, drill, events, limits, repair, routing, schema, settings, status, upgrade};
use data::cql;
pub(crate) use health::HealthService;
pub use middleware::methods::request_memory;
use middleware::{buffers, cluster_check, guard};

/// The services that reflection lists: those of the client port.
const SERVICES: &[&str] = &[
    "trefoil.v1.Data",
    "trefoil.v1.Schema",
    "trefoil.v1.Cql",
    "trefoil.v1.Statements",
    "trefoil.v1.Queries",
    "trefoil.v1.Routing",
    "trefoil.v1.Changes",
    "trefoil.v1.Cluster",
    "trefoil.v1.Ring",
    "trefoil.v1.RingSize",
    "trefoil.v1.Roles",
    "trefoil.v1.RoleAccess",
    "trefoil.v1.Certificates",
    "trefoil.v1.Limits",
    "trefoil.v1.Top",
    "trefoil.v1.Workload",
    "trefoil.v1.JoinTokens",
    "trefoil.v1.Join",
    "trefoil.v1.PartitionRewind",
    "trefoil.v1.Repair",
    "trefoil.v1.Restore",
    "trefoil.v1.InstantRestore",
    "trefoil.v1.Rewind",
    "trefoil.v1.Revert",
    "trefoil.v1.RegionSalvage",
    "trefoil.v1.Backup",
    "trefoil.v1.BackupDamage",
    "trefoil.v1.Clock",
    "trefoil.v1.Drills",
    "trefoil.v1.Events",
    "trefoil.v1.Settings",
    "trefoil.v1.Bundle",
    "trefoil.v1.Traces",
    "trefoil.v1.History",
    "trefoil.v1.Tables",
    "trefoil.v1.Undo",
    "trefoil.v1.Upgrade",
    "grpc.health.v1.Health",
];

/// All services of the client port, for the connections of one lane. The caller keeps `health` up to date.
pub(crate) fn routes(
    lane: Arc<Lane>,
    admin: Arc<Admin>,
    auth: Arc<Auth>,
    prepared: Arc<PreparedCache>,
    health: HealthService,
) -> Routes {
    macro_rules! limited {
        ($server:expr) => {
            $server
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX)
                .accept_compressed(CompressionEncoding::Gzip)
        };
    }

    let cluster_id = admin.cluster_id();
    let memory = lane.shared().admission.memory().clone();
    let cql = cql::CqlService { lane: lane.clone(), admin: admin.clone(), prepared };
    let region_salvage = region_salvage::RegionSalvageService(admin.ring.clone(), lane.clone());
    let revert = revert::RevertService(admin.row_rewinds.clone(), lane.clone());
    let partitions = partition_rewind::PartitionRewindService(admin.row_rewinds.clone(), lane.clone());
    let changes = crate::features::changes::grpc::ChangesService {
        lane: lane.clone(),
        admin: admin.clone(),
        health: health.clone(),
    };
    let undo = undo::UndoService(admin.undos.clone(), lane);

    let data = data::DataService(cql.clone());

    let mut routes = RoutesBuilder::default();
    routes
        .add_service(limited!(DataServer::new(data.clone())))
        .add_service(limited!(SchemaServer::new(schema::grpc::SchemaService(admin.clone()))))
        .add_service(limited!(StatementsServer::new(cql.clone())))
        .add_service(limited!(QueriesServer::new(cql.clone())))
        .add_service(limited!(RoutingServer::new(routing::grpc::RoutingService(admin.topology.clone()))))
        .add_service(limited!(CqlServer::new(cql)))
        .add_service(limited!(ChangesServer::new(changes)))
        .add_service(limited!(PartitionRewindServer::new(partitions)))
        .add_service(limited!(RevertServer::new(revert)))
        .add_service(limited!(RegionSalvageServer::new(region_salvage)))
        .add_service(limited!(RolesServer::new(roles::RolesService(admin.roles.clone()))))
        .add_service(limited!(RoleAccessServer::new(roles::RolesService(admin.roles.clone()))))
        .add_service(limited!(CertificatesServer::new(certificates::CertificatesService(admin.certificates.clone()))))
        .add_service(limited!(LimitsServer::new(limits::grpc::LimitsService(admin.limits.clone()))))
        .add_service(limited!(TopServer::new(top::TopService(admin.diagnosis.clone()))))
        .add_service(limited!(WorkloadServer::new(workload::WorkloadService(admin.diagnosis.clone()))))
        .add_service(limited!(JoinTokensServer::new(join::TokensService(admin.joins.clone()))))
        .add_service(join::server(admin.joins.clone(), auth.clone()))
        .add_service(limited!(ClusterServer::new(status::grpc::ClusterService(admin.clone()))))
        .add_service(limited!(EventsServer::new(events::grpc::EventsService(admin.events.clone()))))
        .add_service(limited!(TracesServer::new(traces::TracesService(admin.questions.clone()))))
        .add_service(limited!(HistoryServer::new(history::HistoryService(admin.diagnosis.clone()))))
        .add_service(limited!(TablesServer::new(tables::TablesService(admin.clone()))))
        .add_service(limited!(DrillsServer::new(drill::grpc::DrillsService(admin.drills.clone()))))
        .add_service(limited!(SettingsServer::new(settings::grpc::SettingsService(admin.settings.clone()))))
        .add_service(limited!(BundleServer::new(settings::grpc::BundleService(admin.cluster.clone()))))
        .add_service(limited!(UndoServer::new(undo)))
        .add_service(limited!(RingServer::new(ring::RingService(admin.clone()))))
        .add_service(limited!(RingSizeServer::new(ring::RingService(admin.clone()))))
        .add_service(limited!(ClockServer::new(clock::grpc::ClockService(admin.clock.clone()))))
        .add_service(limited!(UpgradeServer::new(upgrade::grpc::UpgradeService(admin.upgrade.clone()))))
        .add_service(limited!(RewindServer::new(rewind::RewindService(admin.rewinds.clone()))))
        .add_service(limited!(InstantRestoreServer::new(instant_restore::InstantRestoreService(
            admin.restores.clone()
        ))))
        .add_service(limited!(RepairServer::new(repair::grpc::RepairService(admin.repairs.clone()))))
        .add_service(limited!(BackupDamageServer::new(backup::grpc::BackupService(admin.backups.clone()))))
        .add_service(limited!(BackupServer::new(backup::grpc::BackupService(admin.backups.clone()))))
        .add_service(limited!(RestoreServer::new(restore::RestoreService(admin))))
        .add_service(HealthServer::new(health).max_decoding_message_size(SMALL_BYTES));

    // The descriptors are built into the program, and a test checks that they can be read. Nothing depends on
    // reflection, so a failure is only logged.
    let v1 = reflection().build_v1();
    let v1alpha = reflection().build_v1alpha();
    match (v1, v1alpha) {
        (Ok(v1), Ok(v1alpha)) => {
            routes.add_service(v1.max_decoding_message_size(SMALL_BYTES));
            routes.add_service(v1alpha.max_decoding_message_size(SMALL_BYTES));
        }
        (Err(error), _) | (_, Err(error)) => tracing::error!(%error, "cannot start gRPC reflection"),
    }

    let routes = data::pipe_route::add(routes.routes(), data);
    cluster_check::protect(guard::protect(buffers::count(routes, memory), auth), cluster_id)
}

fn reflection() -> tonic_reflection::server::Builder<'static> {
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    SERVICES.iter().fold(builder, |builder, service| builder.with_service_name(*service))
}

#[cfg(test)]
mod tests {
    use super::reflection;

    #[test]
    fn reflection_can_read_the_descriptors() {
        assert!(reflection().build_v1().is_ok());
        assert!(reflection().build_v1alpha().is_ok());
    }
}
