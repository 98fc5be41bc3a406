//! The gRPC service `Tables`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::tables_server::Tables;

use crate::admin::Admin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct TablesService(pub(crate) Arc<Admin>);

#[apply(service!)]
impl Tables for TablesService {
    async fn statistics(
        &self,
        request: Request<v1::TableStatisticsRequest>,
    ) -> Result<Response<v1::TableStatisticsResponse>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.diagnosis.table_statistics(&call, request).await.map(Response::new)
    }

    async fn replicas(
        &self,
        request: Request<v1::KeyReplicasRequest>,
    ) -> Result<Response<v1::KeyReplicasResponse>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.topology.key_replicas(&call, request).map(Response::new)
    }
}
