//! The gRPC service `History`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::history_server::History;

use crate::admin::DiagnosisAdmin;
use crate::api::grpc::service::{apply, service};

pub(crate) struct HistoryService(pub(crate) Arc<DiagnosisAdmin>);

#[apply(service!)]
impl History for HistoryService {
    async fn fetch(&self, request: Request<v1::HistoryRequest>) -> Result<Response<v1::HistoryResponse>, Status> {
        self.0.fetch_history(request.into_inner()).await.map(Response::new)
    }
}
