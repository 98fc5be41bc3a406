//! The gRPC services `Backup` and `BackupDamage`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::backup_damage_server::BackupDamage;
use trefoil_proto::v1::backup_server::Backup;
use uuid::Uuid;

use crate::admin::{BackupAdmin, access};
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct BackupService(pub(crate) Arc<BackupAdmin>);

#[apply(service!)]
impl BackupDamage for BackupService {
    async fn report_damage(
        &self,
        request: Request<v1::ReportDamageRequest>,
    ) -> Result<Response<v1::ReportDamageResponse>, Status> {
        self.0.report_damage(&request.into_inner().objects).await?;
        Ok(Response::new(v1::ReportDamageResponse {}))
    }
}

#[apply(service!)]
impl Backup for BackupService {
    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<v1::BackupJob>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(access::table_or_keyspace(request.table.as_ref(), &request.keyspace));
        self.0.create_backup(request).await.map(Response::new)
    }

    async fn backup_status(
        &self,
        request: Request<v1::BackupStatusRequest>,
    ) -> Result<Response<v1::BackupStatusResponse>, Status> {
        self.0.backup_status(request.into_inner()).await.map(Response::new)
    }

    async fn pause_backup(&self, request: Request<v1::PauseBackupRequest>) -> Result<Response<v1::BackupJob>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(backup(&request.backup));
        self.0.pause_backup(request).await.map(Response::new)
    }

    async fn resume_backup(
        &self,
        request: Request<v1::ResumeBackupRequest>,
    ) -> Result<Response<v1::BackupJob>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(backup(&request.backup));
        self.0.resume_backup(request).await.map(Response::new)
    }

    async fn cancel_backup(
        &self,
        request: Request<v1::CancelBackupRequest>,
    ) -> Result<Response<v1::BackupJob>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(backup(&request.backup));
        self.0.cancel_backup(request).await.map(Response::new)
    }

    async fn list_backups(
        &self,
        _: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        self.0.list_backups().await.map(Response::new)
    }

    async fn get_backup_location(
        &self,
        _: Request<v1::GetBackupLocationRequest>,
    ) -> Result<Response<v1::BackupLocation>, Status> {
        self.0.backup_location().await.map(Response::new)
    }
}

/// Names a backup for the audit log.
fn backup(id: &[u8]) -> String {
    Uuid::from_slice(id).map_or_else(|_| "backup".to_owned(), |id| format!("backup {id}"))
}
