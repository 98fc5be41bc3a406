//! The gRPC service `Rewind`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::rewind_server::Rewind;

use crate::admin::RewindAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct RewindService(pub(crate) Arc<RewindAdmin>);

#[apply(service!)]
impl Rewind for RewindService {
    async fn plan_rewind(&self, request: Request<v1::RewindRequest>) -> Result<Response<v1::RewindPlan>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.plan(&call, request).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn run_rewind(&self, request: Request<v1::RewindRequest>) -> Result<Response<v1::RewindBegan>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.run(&call, request).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn list_rewinds(
        &self,
        _: Request<v1::ListRewindsRequest>,
    ) -> Result<Response<v1::ListRewindsResponse>, Status> {
        Ok(Response::new(self.0.list().await))
    }
}
