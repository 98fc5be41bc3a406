//! The gRPC service `Clock`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::clock_server::Clock;

use crate::admin::ClockAdmin;
use crate::api::grpc::service::{apply, service};

pub(crate) struct ClockService(pub(crate) Arc<ClockAdmin>);

#[apply(service!)]
impl Clock for ClockService {
    async fn show(&self, _: Request<v1::ShowClockRequest>) -> Result<Response<v1::ClockStatus>, Status> {
        Ok(Response::new(self.0.clock_status().await))
    }

    async fn resume_writes(&self, _: Request<v1::ResumeWritesRequest>) -> Result<Response<v1::ClockStatus>, Status> {
        self.0.resume_writes().await.map(Response::new)
    }
}
