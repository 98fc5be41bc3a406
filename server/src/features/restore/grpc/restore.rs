//! The gRPC service `Restore`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::restore_server::Restore;
use uuid::Uuid;

use crate::admin::Admin;
use crate::api::grpc::latest;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct RestoreService(pub(crate) Arc<Admin>);

#[apply(service!)]
impl Restore for RestoreService {
    async fn plan_restore(&self, request: Request<v1::RestoreRequest>) -> Result<Response<v1::RestorePlan>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.restores.plan_restore(&call, request).await.map(Response::new)
    }

    async fn run_restore(&self, request: Request<v1::RestoreRequest>) -> Result<Response<v1::RestoreBegan>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.restores.run_restore(&call, request).await.map(Response::new)
    }

    async fn restore_status(
        &self,
        request: Request<v1::RestoreStatusRequest>,
    ) -> Result<Response<v1::RestoreStatusResponse>, Status> {
        latest::catch_up_if_asked(&self.0, request.metadata()).await?;
        self.0.restores.restore_status(request.into_inner()).await.map(Response::new)
    }

    async fn cancel_restore(
        &self,
        request: Request<v1::CancelRestoreRequest>,
    ) -> Result<Response<v1::CancelRestoreResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(format_args!("restore {}", Uuid::from_slice(&request.restore).unwrap_or_default()));
        self.0.restores.cancel_restore(&call, request).await.map(Response::new)
    }
}
