//! The gRPC service `Drills`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::drills_server::Drills;

use crate::admin::{DrillAdmin, access};
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct DrillsService(pub(crate) Arc<DrillAdmin>);

#[apply(service!)]
impl Drills for DrillsService {
    async fn plan_drill(&self, request: Request<v1::DrillRequest>) -> Result<Response<v1::DrillReport>, Status> {
        self.0.plan_drill(request.into_inner()).await.map(Response::new)
    }

    async fn start_drill(&self, request: Request<v1::DrillRequest>) -> Result<Response<v1::DrillReport>, Status> {
        let (call, request) = guard::open(request)?;
        call.about(access::table_or_keyspace(request.table.as_ref(), &request.keyspace));
        self.0.start_drill(request).await.map(Response::new)
    }

    async fn drill_status(
        &self,
        request: Request<v1::DrillStatusRequest>,
    ) -> Result<Response<v1::DrillReport>, Status> {
        self.0.drill_status(request.into_inner()).await.map(Response::new)
    }
}
