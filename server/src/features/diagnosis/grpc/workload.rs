//! The gRPC service `Workload`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::workload_server::Workload;

use crate::admin::DiagnosisAdmin;
use crate::api::grpc::service::{apply, service};

pub(crate) struct WorkloadService(pub(crate) Arc<DiagnosisAdmin>);

#[apply(service!)]
impl Workload for WorkloadService {
    async fn rank_statements(
        &self,
        request: Request<v1::RankStatementsRequest>,
    ) -> Result<Response<v1::RankStatementsResponse>, Status> {
        self.0.rank_statements(request.into_inner()).await.map(Response::new)
    }

    async fn list_clients(
        &self,
        request: Request<v1::ListClientsRequest>,
    ) -> Result<Response<v1::ListClientsResponse>, Status> {
        self.0.list_clients(request.into_inner()).await.map(Response::new)
    }
}
