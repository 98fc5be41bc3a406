//! The gRPC service `Top`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::top_server::Top;

use crate::admin::DiagnosisAdmin;
use crate::api::grpc::service::{apply, service};

pub(crate) struct TopService(pub(crate) Arc<DiagnosisAdmin>);

#[apply(service!)]
impl Top for TopService {
    async fn sample(&self, request: Request<v1::TopRequest>) -> Result<Response<v1::TopResponse>, Status> {
        self.0.top(request.into_inner()).await.map(Response::new)
    }
}
