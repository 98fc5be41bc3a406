//! The gRPC service `Limits`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_meta::metadata::LimitChange;
use trefoil_proto::convert::limits as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::limits_server::Limits;

use crate::admin::LimitsAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::auth::Call;

pub(crate) struct LimitsService(pub(crate) Arc<LimitsAdmin>);

type Changed = Result<Response<v1::LimitsChanged>, Status>;

impl LimitsService {
    async fn change(&self, call: &Call, change: Result<LimitChange, v1::InvalidDetail>) -> Changed {
        let change = change.map_err(|invalid| v1::Error::invalid(invalid).into_status())?;
        self.0.change_limits(call, change).await.map(Response::new).map_err(v1::Error::into_status)
    }
}

#[apply(service!)]
impl Limits for LimitsService {
    async fn get_limits(&self, _: Request<v1::GetLimitsRequest>) -> Result<Response<v1::TrafficLimits>, Status> {
        Ok(Response::new(self.0.traffic_limits()))
    }

    async fn set_quota(&self, request: Request<v1::SetQuotaRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        let quota = convert::quota_to_model(request.quota.unwrap_or_default());
        self.change(&call, quota.map(|(subject, quota)| LimitChange::SetQuota(subject, quota))).await
    }

    async fn remove_quota(&self, request: Request<v1::RemoveQuotaRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.change(&call, convert::subject_to_model(request.subject).map(LimitChange::RemoveQuota)).await
    }

    async fn set_adaptive_limit(&self, request: Request<v1::SetAdaptiveLimitRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.change(&call, Ok(LimitChange::SetAdaptive(request.adaptive.map(convert::adaptive_to_model)))).await
    }
}
