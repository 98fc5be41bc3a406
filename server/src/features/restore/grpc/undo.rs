//! The gRPC service `Undo`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::undo_server::Undo;

use crate::admin::UndoAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::coordinate::{BlockingLane, Lane};
use crate::features::restore::admin::undo::Undoing;

pub(crate) struct UndoService(pub(crate) Arc<UndoAdmin>, pub(crate) Arc<Lane>);

#[apply(service!)]
impl Undo for UndoService {
    async fn plan_undo(&self, request: Request<v1::UndoRequest>) -> Result<Response<v1::UndoPlan>, Status> {
        let (call, request) = guard::open(request)?;
        let undoing = Undoing { admin: &self.0, caller: &call, request };
        undoing.plan(BlockingLane::new(self.1.clone())).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn run_undo(&self, request: Request<v1::UndoRequest>) -> Result<Response<v1::UndoBegan>, Status> {
        let (call, request) = guard::open(request)?;
        let undoing = Undoing { admin: &self.0, caller: &call, request };
        undoing.run(BlockingLane::new(self.1.clone())).await.map(Response::new).map_err(v1::Error::into_status)
    }
}
