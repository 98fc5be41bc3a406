//! The gRPC services `Ring` and `RingSize`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::ring_server::Ring;
use trefoil_proto::v1::ring_size_server::RingSize;

use crate::admin::Admin;
use crate::api::grpc::latest;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct RingService(pub(crate) Arc<Admin>);

type Answer<T> = Result<Response<T>, Status>;

#[apply(service!)]
impl Ring for RingService {
    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> Answer<v1::ListNodesResponse> {
        latest::catch_up_if_asked(&self.0, request.metadata()).await?;
        Ok(Response::new(self.0.ring.list_nodes().await))
    }

    async fn plan(&self, request: Request<v1::RingGoal>) -> Answer<v1::RingPlan> {
        self.0.ring.plan_ring(request.into_inner()).await.map(Response::new)
    }

    async fn apply(&self, request: Request<v1::ApplyRingRequest>) -> Answer<v1::RingStatus> {
        let (call, request) = guard::open(request)?;
        self.0.ring.apply_ring(&call, request).await.map(Response::new)
    }

    async fn status(&self, request: Request<v1::RingStatusRequest>) -> Answer<v1::RingStatus> {
        latest::catch_up_if_asked(&self.0, request.metadata()).await?;
        Ok(Response::new(self.0.ring.ring_status().await))
    }

    async fn abort(&self, request: Request<v1::AbortRingRequest>) -> Answer<v1::RingStatus> {
        let (call, request) = guard::open(request)?;
        self.0.ring.abort_ring(&call, &request.plan_id).await.map(Response::new)
    }
}

#[apply(service!)]
impl RingSize for RingService {
    async fn set_target(&self, request: Request<v1::SetRingTargetRequest>) -> Answer<v1::RingStatus> {
        let (call, request) = guard::open(request)?;
        self.0.ring.set_target(&call, request).await.map(Response::new)
    }

    async fn park(&self, request: Request<v1::ParkRequest>) -> Answer<v1::RingStatus> {
        let (call, request) = guard::open(request)?;
        self.0.ring.park(&call, request).await.map(Response::new)
    }
}
