//! The gRPC service `Traces`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::traces_server::Traces;

use crate::admin::Questions;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::features::diagnosis::admin::traces;

pub(crate) struct TracesService(pub(crate) Arc<Questions>);

#[apply(service!)]
impl Traces for TracesService {
    async fn list_traces(&self, request: Request<v1::ListTracesRequest>) -> Result<Response<v1::TraceList>, Status> {
        let (call, request) = guard::open(request)?;
        let visible = traces::Traces::new(&self.0, &call);
        let trace_id = u128::from(request.parent_high) << 64 | u128::from(request.parent_low);
        visible.within(trace_id).list(request.limit).await.map(Response::new)
    }

    async fn get_trace(&self, request: Request<v1::GetTraceRequest>) -> Result<Response<v1::Trace>, Status> {
        let (call, request) = guard::open(request)?;
        let visible = traces::Traces::new(&self.0, &call);
        visible.get(&request.id).await.map(Response::new)
    }
}
