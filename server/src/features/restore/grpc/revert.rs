//! The gRPC service `Revert`.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use trefoil_proto::v1;
use trefoil_proto::v1::revert_server::Revert;

use super::partition_rewind::forward;
use crate::admin::RowRewindAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::coordinate::{BlockingLane, Lane};

pub(crate) struct RevertService(pub(crate) Arc<RowRewindAdmin>, pub(crate) Arc<Lane>);

type Updates = BoxStream<'static, Result<v1::RevertProgress, Status>>;

#[apply(service!)]
impl Revert for RevertService {
    type PlanStream = Updates;
    type RunStream = Updates;

    async fn plan(&self, request: Request<v1::RevertRequest>) -> Result<Response<Updates>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.revert(&call, request, BlockingLane::new(self.1.clone()), None).await.map(Response::new)
    }

    async fn run(&self, request: Request<Streaming<v1::RevertRequest>>) -> Result<Response<Updates>, Status> {
        let (call, mut requests) = guard::open(request)?;
        let request = requests.message().await?.unwrap_or_default();
        let lane = BlockingLane::new(self.1.clone());
        self.0.revert(&call, request, lane, Some(forward(requests))).await.map(Response::new)
    }
}
