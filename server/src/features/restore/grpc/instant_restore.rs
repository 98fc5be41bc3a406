//! The gRPC service `InstantRestore`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::instant_restore_server::InstantRestore;

use crate::admin::RestoreAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct InstantRestoreService(pub(crate) Arc<RestoreAdmin>);

#[apply(service!)]
impl InstantRestore for InstantRestoreService {
    async fn switch_restore(
        &self,
        request: Request<v1::SwitchRestoreRequest>,
    ) -> Result<Response<v1::SwitchRestoreResponse>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.switch_restore(&call, request).await.map_err(v1::Error::into_status)?;
        Ok(Response::new(v1::SwitchRestoreResponse {}))
    }
}
