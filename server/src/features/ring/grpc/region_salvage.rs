//! The gRPC service `RegionSalvage`.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::region_salvage_server::RegionSalvage;

use crate::admin::RingAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::coordinate::{BlockingLane, Lane};

pub(crate) struct RegionSalvageService(pub Arc<RingAdmin>, pub Arc<Lane>);

type Updates = BoxStream<'static, Result<v1::RegionSalvageProgress, Status>>;

#[apply(service!)]
impl RegionSalvage for RegionSalvageService {
    type RunStream = Updates;

    async fn run(&self, request: Request<v1::RegionSalvageRequest>) -> Result<Response<Updates>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.salvage_region(&call, request, BlockingLane::new(self.1.clone())).await.map(Response::new)
    }
}
