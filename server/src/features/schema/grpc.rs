//! The gRPC service `Schema`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::convert::schema::ddl_to_model;
use trefoil_proto::v1;
use trefoil_proto::v1::schema_server::Schema;

use crate::admin::Admin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::api::grpc::{deadline, latest};

pub(crate) struct SchemaService(pub(crate) Arc<Admin>);

#[apply(service!)]
impl Schema for SchemaService {
    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Result<Response<v1::ApplyResponse>, Status> {
        let timeout = deadline::timeout(request.metadata());
        let (call, request) = guard::open(request)?;
        let ddl = request.ddl.ok_or_else(|| v1::InvalidDetail::new("the request contains no schema change"));
        let statement = ddl.and_then(ddl_to_model).map_err(|invalid| v1::Error::invalid(invalid).into_status())?;
        self.0.schema.apply_schema(&call, statement, timeout).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn describe(&self, request: Request<v1::DescribeRequest>) -> Result<Response<v1::DescribeResponse>, Status> {
        latest::catch_up_if_asked(&self.0, request.metadata()).await?;
        let (call, request) = guard::open(request)?;
        self.0.schema.describe_schema(&call, &request).map(Response::new).map_err(v1::Error::into_status)
    }
}
