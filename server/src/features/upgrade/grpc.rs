//! The gRPC service `Upgrade`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::upgrade_server::Upgrade;

use crate::admin::UpgradeAdmin;
use crate::api::grpc::service::{apply, service};

pub(crate) struct UpgradeService(pub(crate) Arc<UpgradeAdmin>);

#[apply(service!)]
impl Upgrade for UpgradeService {
    async fn status(&self, _: Request<v1::UpgradeStatusRequest>) -> Result<Response<v1::UpgradeStatus>, Status> {
        Ok(Response::new(self.0.upgrade_status().await))
    }

    async fn finish(
        &self,
        request: Request<v1::FinishUpgradeRequest>,
    ) -> Result<Response<v1::FinishUpgradeResponse>, Status> {
        self.0.finish_upgrade(request.into_inner()).await.map(Response::new)
    }
}
